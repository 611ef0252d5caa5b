//! Holds back the answer to DDL until all nodes know that stored code has changed.

use quorumsql_servers::sharing::{Notice, composes_ddl};
use quorumsql_wire::sql::{Effects, StatementClass};

use crate::frontend::mysql::request::Request;
use crate::frontend::mysql::running::RunningRequest;
use crate::frontend::mysql::state::SessionState;

/// The effects of texts whose strings an EXECUTE may run.
const COMPOSES: Effects = Effects::NAMES_USER_VARIABLE
    .with(Effects::PREPARE_TEXT)
    .with(Effects::EXECUTE_TEXT);

/// Whether `request` may define stored code, or compose a text that does.
#[inline]
pub(crate) fn may_define(request: &Request) -> bool {
    let facts = &request.facts;
    matches!(facts.class, StatementClass::Ddl | StatementClass::Other)
        || facts.effects.intersects(COMPOSES)
}

/// Whether a string of the session has shown DDL, which an EXECUTE may run.
#[derive(Default)]
pub(crate) struct ComposedDdl(bool);

/// What the other nodes must know before the client gets the next part of an answer. Each statement
/// of a text commits by itself, so each part gets a notice.
#[cold]
pub(crate) fn notice(state: &mut SessionState, running: &RunningRequest) -> Option<Notice> {
    let request = Some(&running.request).filter(|request| request.command.runs())?;
    let is_start = running.scanner.last_sequence().is_none();
    if is_start && request.facts.effects.intersects(COMPOSES) && !state.composed_ddl.0 {
        state.composed_ddl.0 = composes_ddl(request.text(&state.statements));
    }
    let writer = request.config.mysql.writer_of(request.route.hostgroup());
    let schema = state.texts().schema_of(request);
    Notice::of_mysql(writer, schema, &request.facts, state.composed_ddl.0)
}
