//! What rules do to a command beside routing it: another text, a delay, further attempts.

use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use quorumsql_config::Protocol;
use quorumsql_io::driver;
use quorumsql_observe::statement::KnownStatement;
use quorumsql_policy::pipeline::attempts::{self, Failure};
use quorumsql_policy::pipeline::rewrite;
use quorumsql_servers::pool::snapshot::Snapshot;

use super::packet::Request;
use super::run::PendingCommand;
use super::{MysqlSession, Task};
use crate::frontend::drive::Next;
use crate::worker::Preparer;

impl PendingCommand {
    /// Whether its rules let it go to one more connection after `failure`.
    pub(super) fn has_retry(&self, failure: Failure) -> bool {
        let variables = self.config.variables(Protocol::Mysql);
        self.repeats < attempts::retries(self.actions.as_deref(), variables, failure)
    }

    pub(super) fn needs_new_connection(&self) -> bool {
        attempts::needs_new_connection(self.actions.as_deref())
    }
}

impl MysqlSession {
    /// Scans the text of a COM_STMT_PREPARE, after putting in its place what the rules make of it.
    pub(super) fn scan_prepared(
        &self,
        config: &Snapshot,
        request: &mut Request,
    ) -> Rc<KnownStatement> {
        let written = &request.payload()[1..];
        let facts = self.scan(config, written);
        let preparer = Preparer {
            ctx: &self.ctx,
            protocol: Protocol::Mysql,
            side: &config.mysql,
            origin: &self.state.origin,
            flag: self.state.flag,
            id: self.session.id(),
        };
        let rewrites = config.mysql.rules.rewrites() && !self.default_hostgroup.is_fixed();
        let Some(sql) = rewrites
            .then(|| preparer.rewrite(written, &facts))
            .flatten()
        else {
            return facts;
        };
        let facts = rewrite::remember(&self.scan(config, &sql), written, facts);
        request.set_text(&sql);
        facts
    }

    /// Runs a command that has just been planned, behind its delay.
    #[inline]
    pub(super) fn run_planned(&mut self, mut unit: PendingCommand) -> Next {
        let begin_delay = self.follow_begin(&mut unit);
        if unit.needs_new_connection() && !self.state.affinity.hard() {
            unit.on_held = false;
        }
        let variables = unit.config.variables(Protocol::Mysql);
        let delay = attempts::delay(unit.actions.as_deref(), variables).saturating_add(begin_delay);
        if delay > 0 && unit.command.runs() {
            return self.begin(Task::Delay(unit, delay));
        }
        self.run(unit)
    }

    pub(super) async fn delay(&mut self, unit: PendingCommand, millis: u32) -> Next {
        let sleep = pin!(driver::sleep(Duration::from_millis(millis.into())));
        match self.session.watch(&mut self.link, sleep).await {
            Ok(()) => self.run(unit),
            Err(interruption) => self.on_interrupted_wait(unit, interruption),
        }
    }
}
