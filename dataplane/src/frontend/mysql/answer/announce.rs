//! Holds back the answer to DDL until all nodes know that stored code has changed.

use quorumsql_servers::sharing::{Notice, composes_ddl};
use quorumsql_wire::sql::{Effects, StatementClass};

use super::relay::RunningRequest;
use crate::frontend::drive::Next;
use crate::frontend::mysql::run::Progress;
use crate::frontend::mysql::state::SessionState;
use crate::frontend::mysql::{MysqlSession, Phase, Task};
use crate::worker::announce::Delivery;

/// The effects of texts whose strings an EXECUTE may run.
const COMPOSES: Effects = Effects::NAMES_USER_VARIABLE
    .with(Effects::PREPARE_TEXT)
    .with(Effects::EXECUTE_TEXT);

impl MysqlSession {
    /// Whether the running request may define stored code, or compose a text that does.
    #[inline]
    pub(crate) fn may_define(&self) -> bool {
        let Phase::Running(running) = &self.phase else {
            return false;
        };
        let facts = &running.request.facts;
        matches!(facts.class, StatementClass::Ddl | StatementClass::Other)
            || facts.effects.intersects(COMPOSES)
    }

    /// Announces the request's DDL, and then relays the bytes that have arrived. Each statement of a
    /// text commits by itself, so each part of the answer gets an announcement.
    #[cold]
    pub(crate) fn announce_and_relay(&mut self) -> Next {
        let notice = self.notice();
        let Some(delivery) = notice.and_then(|notice| self.core.ctx.announce(&notice)) else {
            return self.run(Progress::Answer).into();
        };
        match std::mem::replace(&mut self.phase, Phase::Idle) {
            Phase::Running(running) => self.start_dialogue(Task::Announce(running, delivery)),
            _ => Next::End,
        }
    }

    fn notice(&mut self) -> Option<Notice> {
        let Phase::Running(running) = &self.phase else {
            return None;
        };
        notice(&mut self.state, running)
    }

    pub(crate) async fn relay_announced(
        &mut self,
        running: Box<RunningRequest>,
        delivery: Delivery,
    ) -> Next {
        self.core.ctx.await_delivery(delivery).await;
        self.phase = Phase::Running(running);
        self.run(Progress::Answer).into()
    }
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
