//! What rules do to a unit beside routing it: another text, a delay, further attempts, and the
//! flag of the next.

use std::rc::Rc;

use quorumsql_config::Protocol;
use quorumsql_policy::pipeline::attempts::{self, Failure};
use quorumsql_servers::backend::pgsql::prepared::StatementText;
use quorumsql_servers::pool::snapshot::Snapshot;

use super::PgsqlSession;
use super::run::Unit;
use crate::worker::Preparer;

/// Where the rules start, by `next_query_flagIN`. All statements of a unit start at one flag.
#[derive(Clone, Copy, Default)]
pub(super) struct StartFlags {
    pub(super) current: u32,
    /// Of the next unit. One that only prepares statements leaves it as it is.
    pub(super) next: u32,
}

impl Unit {
    /// Whether its rules let it go to one more connection after `failure`.
    pub(super) fn has_retry(&self, failure: Failure) -> bool {
        self.config.as_ref().is_some_and(|config| {
            let variables = config.variables(Protocol::Pgsql);
            self.repeats < attempts::retries(self.actions.as_deref(), variables, failure)
        })
    }

    pub(super) fn needs_new_connection(&self) -> bool {
        attempts::needs_new_connection(self.actions.as_deref())
    }
}

impl PgsqlSession {
    /// What servers prepare in place of a text that the client has `written`.
    #[cold]
    pub(super) fn rewrite(
        &self,
        config: &Snapshot,
        written: Rc<StatementText>,
    ) -> Rc<StatementText> {
        let preparer = Preparer {
            ctx: &self.ctx,
            protocol: Protocol::Pgsql,
            side: &config.pgsql,
            origin: &self.identity.origin,
            flag: self.state.flags.current,
            id: self.guard.id(),
        };
        match preparer.rewrite(&written.sql, &written.scanned) {
            Some(sql) => self.shared_text(config, &sql, &written.types, Some(&written)),
            None => written,
        }
    }

    /// A batch waits once, for the longest delay of its statements.
    #[inline(never)]
    pub(super) fn delay_by_all(
        &self,
        config: &Snapshot,
        unit: &mut Unit,
        others: &[Rc<StatementText>],
    ) {
        let variables = config.variables(Protocol::Pgsql);
        let may_wait = |text: &&Rc<StatementText>| {
            config.pgsql.rules.delays() || variables.query_delay > 0 || text.scanned.hints.is_some()
        };
        for text in others.iter().filter(may_wait) {
            let actions = self.preview_rules(config, text).actions;
            unit.delay = unit
                .delay
                .max(attempts::delay(actions.as_deref(), variables));
        }
    }
}
