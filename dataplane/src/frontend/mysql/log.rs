//! What a MySQL session tells the logs. A statement is logged when the session is idle again,
//! whichever way it has taken.

use std::rc::Rc;

use quorumsql_config::Variables;
use quorumsql_observe::logs::{AuditEvent, EventError, EventKind, Parameters, Statement};
use quorumsql_observe::statement::KnownStatement;
use quorumsql_wire::mysql::params::ExecuteBody;
use quorumsql_wire::mysql::scanner::ServerResponse;
use quorumsql_wire::mysql::{Command, ErrPacket, error_code};

use super::MysqlSession;
use super::packet::Request;
use super::run::ServerCommand;

impl MysqlSession {
    /// Begins the trace of a planned statement. `rule` is the column `log` of its rules.
    #[cold]
    pub(super) fn log_statement(
        &self,
        variables: &Variables,
        (request, command): (&Request, &ServerCommand),
        facts: &Rc<KnownStatement>,
        rule: Option<bool>,
    ) {
        // The statements behind a KILL come without a rest between them.
        self.session.log.rest();
        let (kind, id) = match command {
            ServerCommand::Prepare { id, .. } => (EventKind::Prepare, Some(*id)),
            ServerCommand::Execute { id, .. } => (EventKind::Execute, Some(*id)),
            _ => (EventKind::Query, None),
        };
        let prepared = command.statement(&self.state).map(|bound| &*bound.text.sql);
        let sql = prepared.unwrap_or_else(|| &request.payload()[1..]);
        let statement = self.session.log_client().and_then(|client| {
            Statement::new(&self.ctx.logs, client, variables, kind, (sql, facts), rule)
        });
        let Some(mut statement) = statement.filter(Statement::is_wanted) else {
            return;
        };
        statement.id = id;
        statement.bind(|| self.parameters(request, id?));
        self.session.log.plan(&self.ctx.logs, statement);
        self.session.log.with(|trace| {
            trace.start_planned(kind);
        });
    }

    fn parameters(&self, request: &Request, id: u32) -> Option<String> {
        let Ok(Command::Execute { body, .. }) = Command::decode(request.payload()) else {
            return None;
        };
        let statement = self.state.statements.get(id)?;
        let body = ExecuteBody::decode(body, statement.parameters).ok()?;
        let long_data = |index| self.state.long_data.get(id, index);
        let mut parameters = Parameters::default();
        for value in body.decode_values(&statement.types, long_data).ok()? {
            parameters.mysql(value);
        }
        parameters.finish()
    }

    /// The server's answer is whole.
    #[inline]
    pub(super) fn log_answer(&self, answer: &ServerResponse) {
        self.session.log.with(|trace| {
            if let Some(execution) = trace.oldest() {
                (execution.insert_id, execution.warnings) = (answer.insert_id, answer.warnings);
                execution.error = answer.error.as_ref().map(EventError::from);
            }
        });
    }

    /// The client gets an error from the session.
    pub(super) fn log_error(&self, error: impl FnOnce() -> Option<ErrPacket>) {
        self.session.log.with(|trace| {
            if let Some(execution) = trace.oldest() {
                execution.error = error().as_ref().map(EventError::from);
            }
        });
    }

    #[cold]
    pub(super) fn audit(&self, event: AuditEvent) {
        self.ctx.audit(&self.session, &self.link, event, "");
    }

    #[cold]
    pub(super) fn log_close(&self) {
        let text = "the session has ended during the statement";
        let error = || EventError::from(&ErrPacket::new(error_code::SERVER_LOST, text));
        self.ctx.log_close(&self.session, &self.link, error, "");
    }
}
