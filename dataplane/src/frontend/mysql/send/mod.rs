//! The send step: makes the last checks on a request and writes it to the server.

pub(super) mod begin;
pub(super) mod execute;
pub(super) mod nearest;
pub(super) mod quoting;
pub(super) mod residue;
pub(super) mod statements;

use quorumsql_config::Protocol;
use quorumsql_errors::NodeError;
use quorumsql_servers::backend::mysql::Mysql;
use quorumsql_servers::fence;
use quorumsql_servers::pins::Pin;
use quorumsql_servers::pins::mysql::Writes;
use quorumsql_servers::pool::PooledConnection;
use quorumsql_servers::pool::pipelining::PlainRead;
use quorumsql_wire::mysql::scanner::ResponseScanner;
use quorumsql_wire::sql::{MysqlCommand, MysqlSet};

use super::answer::insert_id;
use super::answer::relay::RunningRequest;
use super::failure::lost::LossCause;
use super::failure::lost_transaction::{LostTransaction, is_first_of_transaction, only_ends};
use super::request::{Request, ServerCommand};
use super::state::SessionState;
use super::{MysqlCore, MysqlSession};
use crate::frontend::drive::Next;
use execute::send_execute;
use nearest::{NearestSearch, SearchFailure, StandIn};

impl MysqlSession {
    /// Sends a request on a connection that is ready for it.
    #[inline]
    pub(crate) fn send(&mut self, server: PooledConnection<Mysql>, request: Request) -> Next {
        let is_borrowed = server.is_pipelined();
        let next = self.check_and_send(server, request);
        if is_borrowed {
            self.end_loan(next)
        } else {
            next
        }
    }

    fn check_and_send(
        &mut self,
        mut server: PooledConnection<Mysql>,
        mut request: Request,
    ) -> Next {
        // Check the fence before `is_cut`. The route lease is renewed only after the placement that
        // closes a former writer has taken effect, so in this order one of the two checks catches
        // it.
        if let Some(text) = self.state.fenced(&self.core, &request) {
            return self.refuse_fenced(request, Some(server), text);
        }
        if self.state.affinity.writes != Writes::No
            && let Some(unproven) = self.check_write(&server, &mut request)
        {
            return self.hold_write(server, request, unproven);
        }
        if server.is_cut() {
            return self.lose(server, request, LossCause::out_of_service(), None);
        }
        // The held connection may have been closed while the request waited.
        if self.core.hold.has_lost_state() {
            let _told = self.fail(request, NodeError::TriggerStateLost);
            return Next::End;
        }
        // A read that runs again after the loss of its connection comes here directly.
        if self.lacks_earlier_verdict(&request) {
            if request.on_held {
                self.held = Some(server);
            } else {
                self.core.release(server);
            }
            return self.await_earlier_verdict(request);
        }
        if self.state.quoting.differs_from(&server.state)
            && let Err(text) = self.state.quoting.pass(
                (&self.state.settings, &self.state.statements),
                (&self.core, &self.entry),
                &server,
                &mut request,
            )
        {
            return self.fail_on(server, request, |client, sequence| {
                (client.reply()).error(sequence, NodeError::QuotingChanged.with(text))
            });
        }
        if let Err(error) = insert_id::check_before_send(&mut self.state, &server, &request) {
            return self.fail_on(server, request, |client, sequence| {
                client.reply().error(sequence, error)
            });
        }
        if self.state.warnings.are_missing_for(&request) {
            return self.fail_on(server, request, |client, sequence| {
                (client.reply()).error(sequence, NodeError::WarningsLost)
            });
        }
        if let Err(error) =
            self.state
                .counts
                .check_before_send(&mut self.state.affinity.count, &server, &request)
        {
            return self.fail_on(server, request, |client, sequence| {
                client.reply().error(sequence, error)
            });
        }
        self.state
            .first_autocommit
            .confirm(&self.state.settings, &server, &request);
        self.note_use(&mut server, &request);
        (request.cache).on_sent(self.core.scope(), &request.config.mysql, &server);
        self.entry
            .log
            .with(|trace| trace.sent_to(server.row().hostgroup(), server.row().address()));
        if let Some(mirrored) = &mut request.mirrored {
            mirrored.start_clock();
        }
        let has_provisional_mark = self.mark(&mut server, &request);
        let sequence = request.packet.sequence;
        let wants_cursor = request.command.asks_for_cursor(&request.packet);
        let mut answer_sequence = request.packet.server_sequence;
        match &request.command {
            ServerCommand::Execute { id, types_follow } => {
                if let Some(statement) = self.state.statements.get(*id) {
                    let server_id = match request.stand_in {
                        Some(StandIn::Statement(server_id)) => Some(server_id),
                        _ => server.state.prepared.execute(&statement.bound),
                    };
                    answer_sequence = send_execute(
                        &mut server,
                        server_id.unwrap_or_default(),
                        &mut request.packet,
                        statement,
                        &self.state.long_data,
                        *types_follow,
                    );
                    server.cells().bytes_sent.add(
                        self.state
                            .long_data
                            .of(statement.bound.id)
                            .map(|(_, data)| data.len() as u64)
                            .sum(),
                    );
                }
            }
            _ => request.packet.send_to(&mut server),
        }
        self.core.stats().forwarded.add(1);
        server.cells().queries.add(1);
        server
            .cells()
            .bytes_sent
            .add(request.packet.raw().len() as u64);
        if let Some(error) = server.link().take_send_error() {
            // The connection was dead, so the server has not received the whole command.
            return self.lose(server, request, LossCause::Server(error.to_string()), None);
        }
        let mut scanner = ResponseScanner::new(
            request.command.response(),
            server.state.capabilities,
            self.capabilities,
        )
        .with_file_requests()
        .with_cursor(wants_cursor)
        .with_sequence_shift(sequence.wrapping_sub(answer_sequence));
        if let ServerCommand::Prepare { id, .. } = request.command {
            scanner = scanner.with_statement(id);
        }
        if request.command.runs() {
            server.begin_write(request.traits.class);
        }
        self.entry.timer.arm(request.time_limit());
        request.read.iter_mut().for_each(PlainRead::note_sent);
        self.await_answer(RunningRequest {
            has_provisional_mark,
            ..RunningRequest::new(server, request, scanner)
        });
        Next::Wait
    }

    /// Refuses a fenced command. An open transaction is rolled back by closing its connection.
    #[cold]
    pub(crate) fn refuse_fenced(
        &mut self,
        request: Request,
        server: Option<PooledConnection<Mysql>>,
        text: String,
    ) -> Next {
        let ends = request.command.runs() && only_ends(&request.facts);
        let is_first = is_first_of_transaction(&self.state, &request);
        let next = self.fail(request, NodeError::Fenced.with(&text));
        let text = format!("transaction rolled back: {text}");
        if is_first {
            self.state.transaction.lose(LostTransaction::told(&text));
        }
        if !self.state.affinity.pins.in_transaction() {
            return server
                .filter(|_| next != Next::End)
                .map_or(next, |server| self.keep_or_release(server));
        }
        let next = self.lose_held();
        // A server's error 1290 leaves the transaction open, so a client that continues must be
        // told that its transaction is gone.
        if ends {
            self.state.transaction.end_lost();
        } else {
            self.state.transaction.lose(LostTransaction::untold(&text));
        }
        next
    }

    /// Sends a command for which [`Request::may_need_index`] holds, rewritten if it can be.
    pub(crate) async fn send_nearest(
        &mut self,
        mut server: PooledConnection<Mysql>,
        mut request: Request,
    ) -> Next {
        self.entry.timer.arm(request.time_limit());
        if let ServerCommand::Execute { id, .. } = request.command {
            // An execution ends the statement's cursor, which an earlier stand-in has.
            let closed = server.state.prepared.take_cursor(id);
            server.close_statements(closed);
            self.state.affinity.note_cursor(id, false);
        }
        // The search's own statements may run the same code.
        self.mark(&mut server, &request);
        let mut search = NearestSearch {
            link: &mut self.link,
            entry: &self.entry,
            core: &self.core,
            state: &self.state,
        };
        let failure = match search.make_ready(&mut server, &mut request).await {
            Ok(()) => return self.send(server, request),
            Err(failure) => failure,
        };
        let error = match failure {
            SearchFailure::Lost(cause) => return self.lose(server, request, cause, None),
            SearchFailure::Server(payload) => {
                self.state
                    .follow_transaction(&self.core, &self.entry, &server);
                let keeps_warnings = request.handles_warnings();
                self.state
                    .affinity
                    .pins
                    .add_if(Pin::Warnings, keeps_warnings);
                return self.fail_on(server, request, |client, sequence| {
                    client.reply().payload(sequence, &payload)
                });
            }
            SearchFailure::Refused(refusal) => refusal.error(),
            SearchFailure::Stopped => NodeError::Canceled.into(),
            SearchFailure::TimedOut => NodeError::QueryTimeout.into(),
        };
        self.state
            .follow_transaction(&self.core, &self.entry, &server);
        self.fail_on(server, request, |client, sequence| {
            client.reply().error(sequence, error)
        })
    }
}

impl SessionState {
    /// Records whether the request may write. Returns the error text if the node is fenced and must
    /// not send the request to its hostgroup.
    pub(crate) fn fenced(&mut self, core: &MysqlCore, request: &Request) -> Option<String> {
        let affinity = &mut self.affinity;
        if !affinity.pins.in_transaction() {
            affinity.writes = Writes::No;
        }
        let changes_server = matches!(
            request.facts.command.as_deref(),
            Some(MysqlCommand::Set(MysqlSet::Global))
        ) || (request.facts.sets.as_ref())
            .is_some_and(|sets| sets.changes_server);
        let may_write = request.command.runs()
            && (changes_server
                || fence::may_write(
                    request.traits.class,
                    request.traits.effects,
                    affinity.writes != Writes::No,
                ));
        if may_write {
            let writes = if changes_server || request.may_change_data() {
                Writes::Possible
            } else {
                Writes::Nominal
            };
            affinity.writes = affinity.writes.max(writes);
        }
        core.ctx
            .fenced(Protocol::Mysql, request.route.hostgroup(), may_write)
    }
}
