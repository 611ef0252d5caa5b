//! What rules do to a command beside routing it: another text, a delay, further attempts.

use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use quorumsql_io::driver;

use super::packet::CommandPacket;
use super::run::Request;
use super::{MysqlSession, Task};
use crate::config::Protocol;
use crate::frontend::drive::Next;
use crate::pipeline::attempts::{self, Failure};
use crate::pipeline::rewrite::{self, Preparer};
use crate::pipeline::scan::KnownStatement;
use crate::pool::snapshot::Snapshot;

impl Request {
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
        packet: &mut CommandPacket,
    ) -> Rc<KnownStatement> {
        let written = &packet.payload()[1..];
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
        packet.set_text(&sql);
        facts
    }

    /// Runs a command that has just been planned, behind its delay.
    #[inline]
    pub(super) fn run_planned(&mut self, mut request: Request) -> Next {
        let begin_delay = self.follow_begin(&mut request);
        if request.needs_new_connection() && !self.state.affinity.hard() {
            request.on_held = false;
        }
        let variables = request.config.variables(Protocol::Mysql);
        let delay =
            attempts::delay(request.actions.as_deref(), variables).saturating_add(begin_delay);
        if delay > 0 && request.command.runs() {
            return self.begin(Task::Delay(request, delay));
        }
        self.run(request)
    }

    pub(super) async fn delay(&mut self, request: Request, millis: u32) -> Next {
        let sleep = pin!(driver::sleep(Duration::from_millis(millis.into())));
        match self.session.watch(&mut self.link, sleep).await {
            Ok(()) => self.run(request),
            Err(interruption) => self.on_interrupted_wait(request, interruption),
        }
    }
}
