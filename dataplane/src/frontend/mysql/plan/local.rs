//! Statements that a session answers without a server: from its own state, or by a rule.

use quorumsql_errors::NodeError;
use quorumsql_observe::statement::KnownStatement;
use quorumsql_policy::pipeline::Action;
use quorumsql_wire::mysql::column::Column;
use quorumsql_wire::sql::{Effects, MysqlCommand, MysqlSet, SessionValue, StatementFacts};

use super::Planner;
use super::sender::LocalAnswer;
use super::show::{internal_session, tls_status};
use crate::frontend::drive::Next;
use crate::frontend::mysql::answer::process_ids;
use crate::frontend::mysql::input::cancel::Kill;
use crate::frontend::mysql::input::packet::CommandPacket;
use crate::frontend::mysql::reply::{RowFormat, number_column};
use crate::frontend::mysql::request::ServerCommand;
use crate::frontend::tunnel::ending::Ending;

/// What is left to do for a statement that needs no server.
pub(crate) enum LocalOutcome {
    /// Nothing: the client has its answer.
    Done(Next),
    Kill(Kill),
    ShowProcesses {
        full: bool,
        sequence: u8,
    },
    /// A `fast_forward` session must end, with an error of this sequence id.
    Ended(Box<Ending>, u8),
}

impl Planner<'_> {
    /// Answers a statement that no server will see.
    #[cold]
    pub(super) fn answer(
        &mut self,
        action: Action<LocalAnswer>,
        facts: &KnownStatement,
        packet: &CommandPacket,
        command: &ServerCommand,
    ) -> LocalOutcome {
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
                return LocalOutcome::Done(if facts.sets_context() {
                    Next::End
                } else {
                    next
                });
            }
            Action::Local(LocalAnswer::Result) => return self.answer_here(facts, command, packet),
            Action::Local(LocalAnswer::Ended(why)) => return LocalOutcome::Ended(why, sequence),
            Action::Answer(text) => return LocalOutcome::Done(self.reply().ok(sequence, &text)),
            Action::Refuse(refusal) => refusal.error(),
            Action::Run(_) if !facts.effects.contains(Effects::KILLS) => {
                NodeError::LocalInfileDisabled.into()
            }
            // Clients know the proxy's session ids, which mean other connections on a server.
            Action::Run(_) => NodeError::NotSupported
                .with("KILL needs a plain number, and must be first in its text"),
        };
        LocalOutcome::Done(self.reply().error(sequence, error))
    }

    /// Answers a statement for which `Sender::can_answer` holds.
    #[cold]
    fn answer_here(
        &mut self,
        facts: &StatementFacts,
        sent_as: &ServerCommand,
        packet: &CommandPacket,
    ) -> LocalOutcome {
        let sequence = packet.sequence;
        let format = match sent_as {
            ServerCommand::Execute { .. } => RowFormat::Binary,
            _ => RowFormat::Text,
        };
        let next = match facts.command.as_deref() {
            Some(MysqlCommand::Select(value, name)) => {
                let (column, value) = match value {
                    // KILL accepts this id.
                    SessionValue::ConnectionId => (
                        self.core.connection_id_column(name),
                        process_ids::tell_connection_id(
                            self.core,
                            &self.client.entry,
                            self.held,
                            self.state.affinity.pins,
                            self.identity.user(),
                        )
                        .to_string(),
                    ),
                    SessionValue::FoundRows => (
                        number_column(name),
                        self.state
                            .counts
                            .found_rows()
                            .unwrap_or_default()
                            .to_string(),
                    ),
                    SessionValue::RowCount => (
                        number_column(name),
                        self.state.counts.row_count().to_string(),
                    ),
                    SessionValue::VersionComment => (Column::text(name), "(ProxySQL)".to_owned()),
                };
                self.reply().row(sequence, format, &[column], [Some(value)])
            }
            Some(MysqlCommand::Version(name)) => {
                let row = [self.core.local_version(self.worker, &self.client.link)];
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
                let value = tls_status(&self.client.link, *variable).unwrap_or_default();
                let row = [variable.name().to_owned(), value].map(Some);
                let columns = ["Variable_name", "Value"].map(Column::text);
                self.reply().row(sequence, format, &columns, row)
            }
            Some(&MysqlCommand::ProcessList { full }) => {
                return LocalOutcome::ShowProcesses { full, sequence };
            }
            Some(&MysqlCommand::Kill {
                id,
                query_only,
                rest,
            }) => {
                let sql = &packet.payload()[1..];
                let rest =
                    rest.map(|start| CommandPacket::rest(&sql[start..], sequence.wrapping_add(1)));
                return LocalOutcome::Kill(Kill::new(id, query_only, sequence, rest));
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
        };
        LocalOutcome::Done(next)
    }
}
