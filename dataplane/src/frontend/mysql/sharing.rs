//! Stored code: whether it pins the session that sends a statement, and where that runs then.

use std::pin::pin;
use std::rc::Rc;

use quorumsql_config::rules::Multiplex;
use quorumsql_config::{GuardMode, HostgroupId, Protocol, ProtocolConfig, UserSharing};
use quorumsql_servers::backend::mysql::{Mysql, Traces};
use quorumsql_servers::pins;
use quorumsql_servers::pins::mysql::ConnectionAffinity;
use quorumsql_servers::pool::PooledConnection;
use quorumsql_servers::sharing::{ClientLogin, Judgement, View, leaves_domain, may_add_code};
use quorumsql_wire::mysql::scanner::ServerResponse;
use quorumsql_wire::sql::{Effects, StatementClass};

use super::run::PendingCommand;
use super::{MysqlSession, Task};
use crate::frontend::drive::Next;

/// Errors of a statement that has not begun: its syntax, or a routine that does not exist or may not
/// be called.
const NOT_CALLED: [u16; 4] = [1064, 1305, 1370, 1630];

/// A connection that stored code may have left state on, while the session's statements go to
/// servers of another domain.
pub(super) struct Parked {
    pub(super) server: PooledConnection<Mysql>,
    affinity: ConnectionAffinity,
}

impl MysqlSession {
    fn view(&self, unit: &PendingCommand) -> Option<Rc<View>> {
        let side = (Protocol::Mysql, &*unit.config.mysql);
        self.sharing.view(
            &self.ctx.catalogs,
            side,
            unit.hostgroup,
            &self.key.parts().user,
        )
    }

    /// The schema whose tables and routines a command means.
    fn schema_of<'a>(&'a self, unit: &PendingCommand) -> &'a str {
        let prepared = unit.command.statement(&self.state);
        prepared.map_or(&self.state.settings.schema, |bound| &bound.text.schema)
    }

    /// Runs a command, when the catalog is known by which it is judged.
    pub(super) fn run(&mut self, mut unit: PendingCommand) -> Next {
        // These run no stored code, and do not wait for a writer.
        let is_plain = matches!(unit.traits.class, StatementClass::Set | StatementClass::Use)
            && !unit
                .traits
                .effects
                .intersects(Effects::CALLS_UNKNOWN | Effects::MULTI);
        if unit.command.runs()
            && !is_plain
            && unit.traits.multiplex != Some(Multiplex::AssumeStateless)
        {
            match self.view(&unit) {
                Some(view) => {
                    if unit.traits.is_opaque() {
                        view.ask_for_calls(self.schema_of(&unit), &unit.facts);
                    }
                    let login = || {
                        ClientLogin::Mysql(self.key.parts().user.clone(), self.server_login.clone())
                    };
                    if !view.is_ready(&self.ctx.catalogs, login) {
                        return self.begin(Task::AwaitCatalog(unit, view));
                    }
                    self.judge(&mut unit, &view);
                }
                None => unit.pin = (self.sharing.mode == UserSharing::Never).then_some(pins::USER),
            }
        }
        self.run_judged(unit)
    }

    pub(super) async fn await_catalog(&mut self, mut unit: PendingCommand, view: Rc<View>) -> Next {
        let ctx = Rc::clone(&self.ctx);
        match self
            .session
            .watch(&mut self.link, pin!(view.ready(&ctx.catalogs)))
            .await
        {
            Ok(()) => {
                self.judge(&mut unit, &view);
                self.run_judged(unit)
            }
            Err(interruption) => self.on_interrupted_wait(unit, interruption),
        }
    }

    #[inline]
    fn judge(&mut self, unit: &mut PendingCommand, view: &View) {
        self.server_login.born = self.server_login.born.max(view.oldest_connection());
        let schema = self.schema_of(unit);
        let calls = if unit.traits.is_opaque() {
            view.judge_calls(schema, &unit.facts)
        } else {
            Judgement::default()
        };
        unit.pin = view.catalog().judge(schema, &unit.facts, calls).pin;
        // Vector functions only read, and these are proved to leave nothing in the session.
        if unit.facts.calls_only_vectors && unit.pin.is_none() {
            unit.traits.effects = unit.traits.effects.without(Effects::CALLS_UNKNOWN);
        }
    }

    #[inline]
    fn run_judged(&mut self, mut unit: PendingCommand) -> Next {
        if !unit.on_held && (self.state.affinity.hidden.is_some() || !self.parked.is_empty()) {
            self.change_domain(&mut unit);
        }
        // No session is tied to a reader.
        let side = &unit.config.mysql;
        if unit.pin.is_some()
            && !self.state.affinity.hard()
            && side.variables.routing_guard != GuardMode::Off
            && !self.default_hostgroup.is_fixed()
        {
            let writer = (unit.read.writer).unwrap_or(side.writer_of(unit.hostgroup));
            unit.move_to_writer(writer);
            unit.on_held = self
                .held
                .as_ref()
                .is_some_and(|held| held.hostgroup() == unit.hostgroup && held.is_current());
        }
        if unit.cache.is_some() {
            return self.run_cached(unit);
        }
        self.dispatch(unit)
    }

    /// Whether a statement for `wanted` may leave the connection in hand, to which nothing but stored
    /// code pins the session. Rules that send statements to several shards go on working so.
    pub(super) fn may_park(
        &self,
        side: &ProtocolConfig,
        class: StatementClass,
        wanted: HostgroupId,
    ) -> bool {
        self.state.affinity.is_only_hidden()
            && self
                .held
                .as_ref()
                .is_some_and(|held| leaves_domain(side, class, held.hostgroup(), wanted))
    }

    /// Takes the session's own connection to the command's domain in hand, if it has one.
    #[cold]
    fn change_domain(&mut self, unit: &mut PendingCommand) {
        let side = &unit.config.mysql;
        let is_near = |server: &PooledConnection<Mysql>| {
            side.writer_of(server.hostgroup()) == side.writer_of(unit.hostgroup)
        };
        let own = self
            .parked
            .iter()
            .position(|parked| is_near(&parked.server));
        let is_hidden = self.state.affinity.hidden.is_some();
        if let Some(server) = self
            .held
            .take_if(|held| !is_near(held) && (is_hidden || own.is_some()))
        {
            self.state.last_insert_id = self.state.known_insert_id();
            let affinity = std::mem::take(&mut self.state.affinity);
            if is_hidden {
                self.parked.push(Parked { server, affinity });
            } else {
                server.release();
            }
        }
        if let Some(at) = own {
            let Parked { server, affinity } = self.parked.swap_remove(at);
            (self.held, self.state.affinity) = (Some(server), affinity);
        }
        if let Some(held) = self
            .held
            .as_ref()
            .filter(|_| self.state.affinity.hidden.is_some())
        {
            held.claim();
            unit.move_to_writer(held.hostgroup());
            unit.on_held = true;
        }
    }

    /// The server reports a change of the session that the command's text does not show; `true` =
    /// that pins the session.
    ///
    /// Servers also report what is no state: MySQL the SET of a procedure's local variable, MariaDB
    /// the first reading of a user variable.
    #[cold]
    pub(super) fn is_pinned_by_report(
        &self,
        server: &mut PooledConnection<Mysql>,
        unit: &PendingCommand,
    ) -> bool {
        let is_verified = |view: Rc<View>| {
            view.catalog()
                .is_verified(&self.schema_of(unit).to_lowercase())
        };
        let is_proved = unit.pin.is_none() && self.view(unit).is_some_and(is_verified);
        if unit.traits.class == StatementClass::Call && unit.traits.is_opaque() && is_proved {
            return false;
        }
        let side = &unit.config.mysql;
        let writer = (unit.read.writer).unwrap_or(side.writer_of(server.hostgroup()));
        let is_on_reader = writer != server.hostgroup()
            && side.variables.routing_guard != GuardMode::Off
            && !self.default_hostgroup.is_fixed();
        if !is_on_reader || unit.traits.class != StatementClass::Read || unit.traits.tells_all() {
            return true;
        }
        // No session is tied to a reader. The writer keeps what such a statement leaves from now on.
        server.state.leave(Traces::OfSession);
        if !is_proved {
            let refusals = &self.ctx.shared().refusals[Protocol::Mysql.index()];
            refusals.add_statement(&self.state.origin, unit.facts.digest);
        }
        false
    }

    /// A command has run: the session is pinned if stored code may have left state, also by failing.
    #[inline]
    pub(super) fn note_stored_code(
        &mut self,
        server: &mut PooledConnection<Mysql>,
        unit: &PendingCommand,
        answer: &ServerResponse,
    ) {
        if let Some(reason) = unit.pin {
            let is_refused = answer
                .error
                .as_ref()
                .is_some_and(|error| NOT_CALLED.contains(&error.code));
            let is_missing = || {
                self.view(unit)
                    .is_some_and(|view| view.lacks_all(self.schema_of(unit), &unit.facts))
            };
            if reason == pins::ROUTINE && is_refused && unit.facts.statements == 1 && is_missing() {
                server.state.leave(Traces::OfSession);
            } else {
                self.state.affinity.hidden.get_or_insert(reason);
            }
        }
        if may_add_code(Protocol::Mysql, &unit.facts) {
            self.ctx.shared().databases.note_ddl(
                Protocol::Mysql,
                unit.config.mysql.writer_of(unit.hostgroup),
                "",
            );
        }
        let affinity = &mut self.state.affinity;
        if affinity.beyond_transaction() || !affinity.tickets.is_empty() {
            let reasons = affinity.reasons();
            affinity.tickets.update(
                (&self.ctx.shared().pins, self.ctx.stats(Protocol::Mysql)),
                (Protocol::Mysql, server.hostgroup()),
                reasons.iter().copied(),
                &unit.facts,
            );
        }
    }
}
