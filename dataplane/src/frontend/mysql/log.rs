//! Converts MySQL statements, parameters and errors for the logs. A statement is logged when the
//! session becomes idle again, however the statement has ended.

use std::rc::Rc;

use quorumsql_config::Variables;
use quorumsql_observe::logs::{EventError, EventKind, Parameters, SessionLog, Statement};
use quorumsql_observe::statement::KnownStatement;
use quorumsql_wire::mysql::params::ExecuteBody;
use quorumsql_wire::mysql::scanner::ServerResponse;
use quorumsql_wire::mysql::{Command, ErrPacket};

use super::MysqlSession;
use super::packet::CommandPacket;
use super::request::ServerCommand;
use crate::session::mysql::state::SessionState;

impl MysqlSession {
    /// Begins the trace of a planned statement. `rule` is the `log` column of the matching rules.
    #[cold]
    pub(super) fn log_statement(
        &self,
        variables: &Variables,
        (packet, command): (&CommandPacket, &ServerCommand),
        facts: &Rc<KnownStatement>,
        rule: Option<bool>,
    ) {
        // End the previous trace: the session is not idle between a KILL and the rest of its text.
        self.session.log.rest();
        let (kind, id) = match command {
            ServerCommand::Prepare { id, .. } => (EventKind::Prepare, Some(*id)),
            ServerCommand::Execute { id, .. } => (EventKind::Execute, Some(*id)),
            _ => (EventKind::Query, None),
        };
        let prepared = command.statement(&self.state).map(|bound| &*bound.text.sql);
        let sql = prepared.unwrap_or_else(|| &packet.payload()[1..]);
        let statement = self.log().statement(variables, kind, (sql, facts), rule);
        let Some(mut statement) = statement.filter(Statement::is_wanted) else {
            return;
        };
        statement.id = id;
        statement.bind(|| parameters(&self.state, packet, id?));
        self.log().plan(statement);
        self.session.log.with(|trace| {
            trace.start_planned(kind);
        });
    }
}

fn parameters(state: &SessionState, packet: &CommandPacket, id: u32) -> Option<String> {
    let Ok(Command::Execute { body, .. }) = Command::decode(packet.payload()) else {
        return None;
    };
    let statement = state.statements.get(id)?;
    let body = ExecuteBody::decode(body, statement.parameters).ok()?;
    let long_data = |index| state.long_data.get(id, index);
    let mut parameters = Parameters::default();
    for value in body.decode_values(&statement.types, long_data).ok()? {
        parameters.mysql(value);
    }
    parameters.finish()
}

/// Adds a server's complete answer to the trace.
#[inline]
pub(super) fn log_answer(log: &SessionLog, answer: &ServerResponse) {
    log.with(|trace| {
        if let Some(execution) = trace.oldest() {
            (execution.insert_id, execution.warnings) = (answer.insert_id, answer.warnings);
            execution.error = answer.error.as_ref().map(EventError::from);
        }
    });
}

/// Adds an error that the session itself sends to the trace.
pub(super) fn log_error(log: &SessionLog, error: impl FnOnce() -> Option<ErrPacket>) {
    log.with(|trace| {
        if let Some(execution) = trace.oldest() {
            execution.error = error().as_ref().map(EventError::from);
        }
    });
}
