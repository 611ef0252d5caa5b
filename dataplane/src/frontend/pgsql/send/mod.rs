//! The send step: a request becomes the one in flight on its connection.

pub(crate) mod execute;
pub(crate) mod reuse;
pub(crate) mod statements;
pub(crate) mod unnamed;
pub(crate) mod warnings;

use std::ops::ControlFlow::{self, Break, Continue};
use std::rc::Rc;

use quorumsql_config::Protocol;
use quorumsql_errors::NodeError;
use quorumsql_policy::pipeline::attempts::Failure;
use quorumsql_servers::backend::pgsql::pending::{Expects, OnSuccess, PendingResponse};
use quorumsql_servers::backend::pgsql::prepared::{ServerName, StatementMap, next_id};
use quorumsql_servers::fence;
use quorumsql_servers::pool::pipelining::PlainRead;
use quorumsql_servers::pool::snapshot::Snapshot;
use quorumsql_wire::pgsql::backend::TransactionStatus;
use quorumsql_wire::pgsql::error_fields::ErrorFields;
use quorumsql_wire::pgsql::frame::Header;
use quorumsql_wire::pgsql::frontend::{self, Target};
use quorumsql_wire::sql::{StatementClass, Transaction};

use super::attached::required;
use super::failure::lost::{failed_context, outcome_unknown};
use super::input::deadline::Deadline;
use super::input::messages::{MessageStep, Passing};
use super::request::{Opening, Request, Writes};
use super::{AttachedServer, PgsqlCore, PgsqlSession, Phase};
use crate::session::parts::Route;

impl PgsqlSession {
    /// Makes `request` the request in flight. Its messages are forwarded to the server from here
    /// on.
    #[inline]
    pub(crate) fn send(&mut self, config: &Snapshot, mut request: Request) {
        let server = required(self.server.as_deref_mut());
        if server.conn.due.awaits_sync() {
            server.continue_sequences_with_query(&mut self.state.sequences, &mut request);
            server.end_batch_with(request);
        } else {
            self.send_to_server(config, request);
        }
    }

    /// Starts a request on a connection that has no open batch.
    #[inline]
    fn send_to_server(&mut self, config: &Snapshot, mut request: Request) {
        if self.identity.is_welcome_guessed
            && let server = required(self.server.as_deref())
            && server.conn.state.settings == self.state.settings
        {
            let corrections = self.identity.correct_welcome(&server.conn.state);
            self.write_to_client(&corrections);
        }
        self.deadline = Deadline::New;
        self.core.stats().forwarded.add(1);
        let server = required(self.server.as_deref_mut());
        server.resume_hold();
        server.mark_if(request.verdict.needs_reset, &self.core);
        server.begin_stored_code(self.entry.id(), &request.verdict);
        server.close_old_statements(&self.state, &request);
        server.begin_sequences(
            &mut self.state.sequences,
            config,
            (&self.identity.worker.writes, self.core.account.key.hash()),
            &mut request,
            self.begin.is_some(),
        );
        (request.cache).on_sent(self.core.scope(), &config.pgsql, &server.conn);
        server.conn.cells().queries.add(1);
        server.conn.traffic().queries.add(1);
        server.pins.follow_rule(request.multiplex);
        server.awaits_write = request.is_write();
        request.read.iter_mut().for_each(PlainRead::note_sent);
        server.request = request;
        server.show_warnings(config);
        server.begin_exchange();
        // Code can run before its statement is executed, while the server plans it.
        if !server.request.verdict.suspects.is_empty() {
            let verdict = &server.request.verdict;
            let suspects = verdict.suspects.clone();
            let text = verdict.texts().next().cloned();
            server.suspect(&self.core, &suspects, text.as_ref());
        }
        if server.request.may_notify() {
            server.note_notifier(&self.core.ctx.shared().notifiers, self.entry.id());
        }
    }

    /// Notes whether a request writes, and refuses it if a fence or a missing proof forbids it
    /// on its hostgroup. An open transaction is rolled back by closing its connection.
    pub(crate) fn pass_fence(
        &mut self,
        request: &mut Request,
        header: Header,
    ) -> ControlFlow<MessageStep> {
        let open = self.server.as_ref().filter(|server| {
            server.conn.status != TransactionStatus::Idle || server.conn.due.awaits_sync()
        });
        let has_written = open.is_some_and(|server| server.request.is_write());
        // A call of `set_config` raises a SELECT to the class of writes.
        request.is_harmless |=
            request.writes == Writes::Settings && request.class == StatementClass::Write;
        request.follows_change = open.is_some_and(|server| server.request.may_change_data());
        // Preparing a write is no write.
        let may_write =
            (has_written || request.begins() || request.retry_after != Some(Failure::Lost))
                && fence::may_write(request.class, request.effects, has_written);
        request.writes = match request.writes {
            _ if has_written => Writes::Data,
            _ if !may_write => Writes::Nothing,
            Writes::Settings => Writes::Settings,
            Writes::Nothing | Writes::Data => Writes::Data,
        };
        let hostgroup = self
            .server
            .as_ref()
            .map_or(request.route.hostgroup(), |server| server.conn.hostgroup());
        let is_open = open.is_some();
        let refusal = match self.core.ctx.fenced(Protocol::Pgsql, hostgroup, may_write) {
            None if may_write => self.check_write(request, hostgroup)?,
            refusal => refusal,
        };
        let Some(text) = refusal else {
            return Continue(());
        };
        let fields = ErrorFields::error(NodeError::Fenced.with(text.as_str()));
        if !is_open {
            return Break(if request.sets_context {
                MessageStep::End(failed_context(&fields))
            } else {
                self.refuse(&fields, header)
            });
        }
        if self.is_in_batch() {
            return Break(MessageStep::End(outcome_unknown(text)));
        }
        if let Err(end) = self.lose(text) {
            return Break(MessageStep::End(end));
        }
        self.lost_transaction
            .iter_mut()
            .for_each(|lost| lost.error = fields.clone());
        // The message is read again, now as one of a lost transaction.
        Break(MessageStep::Pass(Passing::default()))
    }

    /// Sends the deferred BEGIN. The request `first` waits until the BEGIN has succeeded, because
    /// it would otherwise autocommit after a failed BEGIN.
    #[inline(never)]
    pub(crate) fn send_begin(&mut self, config: &Snapshot, first: &Request) {
        let begin = self.begin.as_deref().expect("a BEGIN is deferred");
        let mut sql = begin.sql().to_string();
        let facts = Rc::clone(begin.facts());
        if begin.has_failed() {
            // The line break ends a trailing `--` comment. The EXECUTE fails, which puts the
            // server's transaction in the failed state too.
            sql += "\n;EXECUTE __qsql_poison";
        }
        let class = facts.class;
        let request = Request {
            route: Route::to(first.route.hostgroup()),
            class,
            effects: facts.effects,
            opening: Opening::Begin,
            writes: if class.is_plain_read() {
                Writes::Nothing
            } else {
                Writes::Data
            },
            multiplex: begin.multiplex(),
            verdict: first.verdict.for_begin(),
            ..Request::default()
        };
        self.send_to_server(config, request);
        let server = self.attached().server;
        server.note_local_settings(&facts, None);
        server.send_question(OnSuccess::Begin, &sql);
    }
}

impl AttachedServer {
    /// Sends a Query or FunctionCall inside an open batch. The message ends the batch and belongs
    /// to its transaction. node-postgres does this after a cursor.
    fn end_batch_with(&mut self, mut request: Request) {
        request.is_harmless = request.has_harmless_class() && self.request.has_harmless_class();
        request.class = request.class.join(self.request.class);
        request.effects |= self.request.effects;
        request.ends |= self.request.ends;
        request.executed = self.request.executed.then(request.executed);
        if !request.begins() {
            let is_in_block = self.conn.status != TransactionStatus::Idle || self.request.begins();
            request.opening = if is_in_block {
                Opening::Nothing
            } else {
                Opening::EndsPipeline
            };
        }
        self.pins.follow_rule(request.multiplex);
        self.awaits_write = request.is_write();
        self.request = request;
    }

    /// Appends the proxy's own messages for the server.
    pub(crate) fn write(&mut self, encode: impl FnOnce(&mut Vec<u8>)) {
        let mut bytes = Vec::with_capacity(128);
        encode(&mut bytes);
        self.append(&bytes);
    }

    /// Lets `map` turn a message into bytes for the server, and into the responses that are due.
    #[inline]
    pub(crate) fn map<T>(&mut self, map: impl FnOnce(StatementMap<'_>, &mut Vec<u8>) -> T) -> T {
        let mut bytes = Vec::new();
        let mapped = map(self.conn.statements(), &mut bytes);
        if !bytes.is_empty() {
            self.append(&bytes);
        }
        mapped
    }

    fn append(&mut self, bytes: &[u8]) {
        let output = self.output.get_or_insert_with(|| self.chunks.take());
        output.extend_from_slice(bytes);
    }

    /// Sends an internal statement in the extended protocol. Unlike a Query, this leaves the
    /// client's unnamed portal open.
    #[cold]
    pub(crate) fn send_own_statement(&mut self, sql: &str) {
        let name = ServerName::of(next_id());
        self.send_internal_command(OnSuccess::Nothing, |out| {
            frontend::parse(out, &name, sql.as_bytes(), b"");
            frontend::bind(out, &name, &name, &[0; 6]);
            frontend::execute(out, &name, 0);
            frontend::close(out, Target::Portal, &name);
            frontend::close(out, Target::Statement, &name);
            frontend::sync(out);
        });
    }

    /// Sends internal commands, which must yield exactly one ReadyForQuery. The client does not see
    /// their answer.
    #[cold]
    pub(crate) fn send_internal_command(
        &mut self,
        on_success: OnSuccess,
        encode: impl FnOnce(&mut Vec<u8>),
    ) {
        self.write(encode);
        self.conn
            .due
            .push(PendingResponse::own(Expects::OwnCommands, on_success));
    }

    /// Sends an internal Query.
    #[cold]
    pub(crate) fn send_question(&mut self, on_success: OnSuccess, sql: &str) {
        self.send_internal_command(on_success, |out| frontend::query(out, sql.as_bytes()));
    }

    /// Ends the session if the route lease has ended since the request was checked. Execute, Sync
    /// and CopyDone can commit long after that check.
    pub(crate) fn pass_fence_again(
        &self,
        core: &PgsqlCore,
        phase: &Phase,
    ) -> ControlFlow<MessageStep> {
        if !self.request.is_write() {
            return Continue(());
        }
        let rolls_back = self.request.class == StatementClass::Transaction(Transaction::Rollback)
            || matches!(phase, Phase::SkipToSync);
        let refusal = core
            .ctx
            .fenced(Protocol::Pgsql, self.conn.hostgroup(), true)
            .filter(|_| !rolls_back);
        refusal.map_or(Continue(()), |text| {
            Break(MessageStep::End(outcome_unknown(text)))
        })
    }
}
