//! Statements that a session answers without a server: from its own state, by a rule, or from the
//! query cache.

use std::ops::ControlFlow::{self, Break, Continue};

use quorumsql_errors::NodeError;
use quorumsql_observe::statement::KnownStatement;
use quorumsql_observe::stats::digests::RowCounts;
use quorumsql_policy::cache::CachedResult;
use quorumsql_policy::pipeline::Action;
use quorumsql_wire::mysql::column::Column;
use quorumsql_wire::sql::{Effects, MysqlCommand, MysqlSet, SessionValue, StatementFacts};

use super::cache::timeout_error;
use super::sender::LocalAnswer;
use super::show::{internal_session, tls_status};
use crate::frontend::drive::Next;
use crate::frontend::mysql::answer::counts;
use crate::frontend::mysql::input::packet::CommandPacket;
use crate::frontend::mysql::reply::{RowFormat, number};
use crate::frontend::mysql::request::{Request, ServerCommand};
use crate::frontend::mysql::{MysqlSession, Task};
use crate::session::parts::{CacheLookup, Wait};
use crate::worker::kill::KillOutcome;

impl MysqlSession {
    /// Answers a statement that no server will see.
    #[cold]
    pub(crate) fn answer(
        &mut self,
        action: Action<LocalAnswer>,
        facts: &KnownStatement,
        packet: &CommandPacket,
        command: &ServerCommand,
    ) -> Next {
        let sequence = packet.sequence;
        if command.runs()
            && matches!(
                action,
                Action::Local(LocalAnswer::Result) | Action::Answer(_)
            )
        {
            // Only a statement that ends a lost transaction gets such an answer.
            self.state.transaction.end_lost();
        }
        let error = match action {
            Action::Local(LocalAnswer::TransactionLost) => {
                let error = self.state.transaction.report_loss(facts);
                let next = self.reply().error(sequence, error);
                // Statements sent after a BEGIN or USE must not run without it.
                return if facts.sets_context() {
                    Next::End
                } else {
                    next
                };
            }
            Action::Local(LocalAnswer::Result) => return self.answer_here(facts, command, packet),
            Action::Local(LocalAnswer::Ended(why)) => return self.end_fast_forward(&why, sequence),
            Action::Answer(text) => return self.reply().ok(sequence, &text),
            Action::Refuse(refusal) => refusal.error(),
            Action::Run(_) if !facts.effects.contains(Effects::KILLS) => {
                NodeError::LocalInfileDisabled.into()
            }
            // Clients know the proxy's session ids, which mean other connections on a server.
            Action::Run(_) => NodeError::NotSupported
                .with("KILL needs a plain number, and must be first in its text"),
        };
        self.reply().error(sequence, error)
    }

    /// Answers a statement for which `Sender::can_answer` holds.
    #[cold]
    fn answer_here(
        &mut self,
        facts: &StatementFacts,
        sent_as: &ServerCommand,
        packet: &CommandPacket,
    ) -> Next {
        let sequence = packet.sequence;
        let format = match sent_as {
            ServerCommand::Execute { .. } => RowFormat::Binary,
            _ => RowFormat::Text,
        };
        match facts.command.as_deref() {
            Some(MysqlCommand::Select(value, name)) => {
                let (column, value) = match value {
                    // KILL accepts this id.
                    SessionValue::ConnectionId => (
                        self.core.connection_id_column(name),
                        self.tell_connection_id().to_string(),
                    ),
                    SessionValue::FoundRows => (
                        number(name),
                        self.state
                            .counts
                            .found_rows()
                            .unwrap_or_default()
                            .to_string(),
                    ),
                    SessionValue::RowCount => {
                        (number(name), self.state.counts.row_count().to_string())
                    }
                    SessionValue::VersionComment => (Column::text(name), "(ProxySQL)".to_owned()),
                };
                self.reply().row(sequence, format, &[column], [Some(value)])
            }
            Some(MysqlCommand::Version(name)) => {
                let row = [self.core.local_version(&self.worker, &self.link)];
                self.reply()
                    .row(sequence, format, &[Column::text(name)], row)
            }
            Some(MysqlCommand::Use(schema)) => self.reply().refuse_schema(sequence, schema),
            Some(MysqlCommand::InternalSession) => {
                let row = [Some(internal_session(self))];
                self.reply()
                    .rows(sequence, format, &[Column::text("session_info")], &[row])
            }
            Some(MysqlCommand::TlsStatus(variable)) => {
                let value = tls_status(&self.link, *variable).unwrap_or_default();
                let row = [variable.name().to_owned(), value].map(Some);
                let columns = ["Variable_name", "Value"].map(Column::text);
                self.reply().row(sequence, format, &columns, row)
            }
            Some(&MysqlCommand::ProcessList { full }) => {
                self.start_dialogue(Task::ShowProcesses { full, sequence })
            }
            Some(&MysqlCommand::Kill {
                id,
                query_only,
                rest,
            }) => {
                let sql = &packet.payload()[1..];
                let rest =
                    rest.map(|start| CommandPacket::rest(&sql[start..], sequence.wrapping_add(1)));
                self.start_dialogue(Task::Kill {
                    id,
                    query_only,
                    sequence,
                    rest,
                })
            }
            Some(MysqlCommand::Set(MysqlSet::Settings(changes))) => {
                self.state.apply(changes);
                self.reply().ok(sequence, "")
            }
            // COMMIT or ROLLBACK where no server has a transaction.
            _ => {
                self.state.transaction.end();
                self.reply().ok(sequence, "")
            }
        }
    }

    /// Answers a request from the cache, or continues on a miss. Runs after the judge step.
    #[inline(never)]
    pub(crate) fn cache(&mut self, mut request: Request) -> ControlFlow<Next, Request> {
        let Request {
            cache,
            config,
            route,
            attempts,
            pin,
            ..
        } = &mut request;
        Break(
            match cache.look_up(
                self.core.scope(),
                &config.mysql,
                route,
                attempts,
                pin.is_some(),
            ) {
                CacheLookup::Miss => return Continue(request),
                CacheLookup::Hit(result) => self.send_cached(&request, &result),
                CacheLookup::Wait => self.start_dialogue(Task::Wait(request, Wait::CachedResult)),
                CacheLookup::TimedOut(kind) => self.fail(request, timeout_error(kind)),
            },
        )
    }

    fn send_cached(&mut self, request: &Request, result: &CachedResult) -> Next {
        self.link.send_bytes(&result.bytes);
        let stats = self.core.stats();
        stats.bytes_sent.add(result.bytes.len() as u64);
        counts::follow_cached(&mut self.state, request, result.rows);
        let rows = RowCounts {
            affected: 0,
            sent: result.rows,
        };
        self.entry.log.with(|trace| trace.stop(rows));
        if let Some(started) = request.started {
            let statement = (&*request.facts, request.admission.class());
            self.log()
                .count(&request.config, None, statement, started, rows);
        }
        Next::Wait
    }

    /// Handles a client's KILL or COM_PROCESS_KILL. The `rest` of the text runs if the KILL
    /// succeeds and targets another session.
    pub(crate) async fn kill(
        &mut self,
        id: u32,
        query_only: bool,
        sequence: u8,
        rest: Option<CommandPacket>,
    ) -> Next {
        let shared = self.core.ctx.shared();
        let user = &self.identity.user.name;
        let kill = shared.kill_by_id(id, user, query_only, self.entry.view.listed_at.get());
        let (session, outcome) = match Box::pin(kill).await {
            Ok(done) => done,
            Err(ambiguous) => {
                return self.reply().error(
                    sequence,
                    NodeError::NotSupported.with(ambiguous.to_string()),
                );
            }
        };
        match outcome {
            KillOutcome::Killed => match rest {
                None => self.reply().ok(sequence, ""),
                Some(_) if session == self.entry.id() => {
                    self.reply().error(sequence, NodeError::Canceled)
                }
                Some(rest) => {
                    self.reply().ok_before_more(sequence);
                    self.begin_command(rest, self.core.ctx.config())
                }
            },
            KillOutcome::Denied => self.reply().error(
                sequence,
                NodeError::KillDenied.with(format!("You are not owner of thread {id}")),
            ),
            KillOutcome::NoSession if session != id => self.reply().error(
                sequence,
                NodeError::UnknownSession.with(format!(
                    "Unknown thread id: {id}; that pooled connection may have changed clients \
                     since you read its id. Read it again in this session, or kill the session \
                     {session} if you mean that one"
                )),
            ),
            KillOutcome::NoSession => self.reply().error(
                sequence,
                NodeError::UnknownSession.with(format!("Unknown thread id: {id}")),
            ),
        }
    }
}
