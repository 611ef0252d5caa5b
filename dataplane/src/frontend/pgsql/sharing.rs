//! Stored code: whether it pins the session that sends a unit, where that runs then, and whose plans
//! it may meet.

use std::rc::Rc;

use quorumsql_config::rules::Multiplex;
use quorumsql_config::{
    GuardMode, HostgroupId, Protocol, ProtocolConfig, RuntimeConfig, UserSharing,
};
use quorumsql_observe::logs;
use quorumsql_servers::backend::pgsql::names::UNKNOWN_NAMES;
use quorumsql_servers::pins;
use quorumsql_servers::pins::pgsql::Pin;
use quorumsql_servers::sharing::{ClientLogin, Judgement, View, leaves_domain};
use quorumsql_wire::pgsql::backend::TransactionStatus;
use quorumsql_wire::sql::{Effects, StatementClass, StatementFacts};

use super::run::Unit;
use super::{AttachedServer, End, PgsqlIdentity, PgsqlSession};
use crate::worker::WorkerContext;

/// In `planned_by`: several sessions.
const SEVERAL: u32 = u32::MAX;

impl PgsqlIdentity {
    /// The client's database on `hostgroup`; `None` = the user's attributes overrule its catalog.
    #[inline]
    pub(super) fn view(
        &self,
        ctx: &Rc<WorkerContext>,
        config: &RuntimeConfig,
        hostgroup: HostgroupId,
    ) -> Option<Rc<View>> {
        self.sharing.view(
            &ctx.catalogs,
            (Protocol::Pgsql, &config.pgsql),
            hostgroup,
            &self.key.parts().database,
        )
    }

    #[inline]
    pub(super) fn has_catalog(&self, ctx: &Rc<WorkerContext>, view: &View) -> bool {
        view.is_ready(&ctx.catalogs, || ClientLogin::Pgsql {
            user: self.key.parts().user.clone(),
            password: self.login.password.clone(),
            database: self.key.client().1.into(),
        })
    }

    /// Whether an operator has paused the client's database.
    pub(super) fn is_paused(&self, ctx: &WorkerContext) -> bool {
        ctx.rows
            .gate(Protocol::Pgsql)
            .is_paused(self.key.client().1)
    }
}

impl PgsqlSession {
    /// Whether a statement for `hostgroup` calls a function that needs the writer. Nothing is waited for.
    pub(super) fn functions_may_write(
        &self,
        config: &RuntimeConfig,
        hostgroup: HostgroupId,
        facts: &StatementFacts,
        effects: Effects,
    ) -> bool {
        effects.contains(Effects::CALLS_UNKNOWN)
            // A workload route may take it from the writer to a replica.
            && (config.pgsql.writer_of(hostgroup) != hostgroup || config.pgsql.workload.is_some())
            && (effects != facts.effects
                || !facts.calls_only_vectors
                    && self
                        .identity
                        .view(&self.ctx, config, hostgroup)
                        .is_none_or(|view| self.judge_calls(&view, facts).calls_write))
    }

    fn judge_calls(&self, view: &View, facts: &StatementFacts) -> Judgement {
        if !facts.effects.contains(Effects::CALLS_UNKNOWN) {
            return Judgement::default();
        }
        // No other connection sees what the open transaction has defined.
        if self
            .server
            .as_ref()
            .is_some_and(|server| server.transaction.has_new_functions)
        {
            return Judgement {
                pin: Some(pins::ROUTINE),
                calls_write: true,
                names_settings: false,
                sets_locally: false,
            };
        }
        view.judge_calls("", facts)
    }

    /// What stored code may do in a text that the connection in hand runs.
    #[inline]
    pub(super) fn judge_text(
        &self,
        config: &RuntimeConfig,
        hostgroup: HostgroupId,
        facts: &StatementFacts,
    ) -> Judgement {
        // Its unit has been judged by this database.
        if !facts.effects.contains(Effects::CALLS_UNKNOWN)
            && self.identity.sharing.has_no_hidden_code()
        {
            return Judgement::default();
        }
        self.identity
            .view(&self.ctx, config, hostgroup)
            .map_or_else(Judgement::default, |view| {
                view.catalog()
                    .judge("", facts, self.judge_calls(&view, facts))
            })
    }

    /// Judges a unit before it gets a connection; `false` = it waits for the catalog first.
    #[inline]
    pub(super) fn judge(&mut self, config: &RuntimeConfig, unit: &mut Unit) -> bool {
        let is_vouched = unit.multiplex == Some(Multiplex::AssumeStateless);
        for text in &unit.texts {
            self.identity.login.names.add_those_of(&text.changes);
        }
        match self.identity.view(&self.ctx, config, unit.hostgroup) {
            Some(view) => {
                let needs_check = unit.catalog.take().is_none() && !self.is_in_batch();
                if needs_check && !view.is_checked(&self.ctx.catalogs) && self.is_held_by_pause() {
                    // The schema may change during the pause. The query cache still answers.
                    unit.awaits_resume = unit.cache.is_none() || !view.catalog().is_read();
                    if unit.awaits_resume {
                        return false;
                    }
                } else if needs_check {
                    let calls = unit
                        .texts
                        .iter()
                        .filter(|text| !is_vouched && !text.calls.is_empty());
                    calls.for_each(|text| view.ask_for_calls("", text));
                    if !self.identity.has_catalog(&self.ctx, &view) {
                        unit.catalog = Some(view);
                        return false;
                    }
                }
                self.judge_by(&view, unit, is_vouched);
            }
            None if self.identity.sharing.mode == UserSharing::Never && !is_vouched => {
                unit.pin = Some(Pin::User)
            }
            None => {}
        }
        unit.is_judged = true;
        if self
            .server
            .as_ref()
            .is_some_and(|server| server.conn.hostgroup() != unit.hostgroup)
            || !self.parked.is_empty()
        {
            self.change_domain(&config.pgsql, unit);
        }
        // No session is tied to a reader.
        if unit.pin.is_some()
            && self.server.is_none()
            && config.pgsql.variables.routing_guard != GuardMode::Off
            && !self.identity.default_hostgroup.is_fixed()
        {
            let writer = config.pgsql.writer_of(unit.hostgroup);
            unit.move_to_writer(unit.read.writer.unwrap_or(writer));
        }
        true
    }

    /// Whether the session gets no connection, and so no new catalog, before RESUME.
    pub(super) fn is_held_by_pause(&self) -> bool {
        self.server.is_none()
            && self.parked.is_empty()
            && self.identity.is_paused(&self.ctx)
            && !self.identity.pool.has_reserved(self.guard.holder())
    }

    /// The unit at the front waits for RESUME, before it is judged or admitted.
    pub(super) async fn await_resume(&mut self) -> Result<(), End> {
        self.guard.log.enter(logs::Phase::Queue);
        let (ctx, key) = (Rc::clone(&self.ctx), self.identity.key.clone());
        self.wait_for(ctx.rows.gate(Protocol::Pgsql).resumed(key.client().1))
            .await
    }

    #[inline]
    fn judge_by(&mut self, view: &View, unit: &mut Unit, is_vouched: bool) {
        let (catalog, login) = (view.catalog(), &mut self.identity.login);
        login.born = login.born.max(view.oldest_connection());
        (unit.freezes_settings, unit.may_read_numbers) =
            (catalog.may_freeze_settings(), catalog.may_read_numbers());
        unit.is_verified = catalog.is_read();
        if is_vouched {
            return;
        }
        let calls = unit.texts.iter().fold(Judgement::default(), |all, text| {
            all.with(self.judge_calls(view, text))
        });
        if !calls.calls_write && !unit.texts.is_empty() {
            unit.effects = unit.effects.without(Effects::CALLS_UNKNOWN);
        }
        let all = catalog.judge_any(calls);
        unit.pin = all.pin.map(Pin::of_stored_code);
        if all.names_settings {
            self.identity.login.names.add(UNKNOWN_NAMES);
        }
    }

    /// Whether a statement for `wanted` may leave the connection in hand, to which nothing but the
    /// database's code pins the session. Rules that send statements to several shards go on working so.
    pub(super) fn may_park(
        &self,
        side: &ProtocolConfig,
        class: StatementClass,
        wanted: HostgroupId,
    ) -> bool {
        self.server.as_ref().is_some_and(|server| {
            server.pins.is_only_stored_code()
                && server.conn.status == TransactionStatus::Idle
                && server.conn.due.is_idle()
                && leaves_domain(side, class, server.conn.hostgroup(), wanted)
        })
    }

    /// Takes the session's own connection to the unit's domain in hand, if it has one.
    #[cold]
    fn change_domain(&mut self, side: &ProtocolConfig, unit: &mut Unit) {
        let mut parked = std::mem::take(&mut self.parked).into_vec();
        if self.may_park(side, unit.class, unit.hostgroup) {
            parked.extend(self.server.take().map(|server| *server));
        }
        let is_near = |server: &AttachedServer| {
            side.writer_of(server.conn.hostgroup()) == side.writer_of(unit.hostgroup)
        };
        if let Some(at) = parked
            .iter()
            .position(is_near)
            .filter(|_| self.server.is_none())
        {
            let server = parked.swap_remove(at);
            server.conn.claim();
            unit.move_to_writer(server.conn.hostgroup());
            self.server = Some(Box::new(server));
        }
        self.parked = parked.into();
    }

    /// A unit begins. Routines pin when they are executed; what is not named may run while it is planned.
    ///
    /// The connection forgets its plans if other clients have made some that may hold their settings:
    /// a time that a literal was read as, or the result of an IMMUTABLE function.
    #[inline]
    pub(super) fn begin_stored_code(&mut self, unit: &Unit) {
        let (Some(server), session) = (&mut self.server, self.guard.id()) else {
            return;
        };
        if let Some(pin) = unit.pin.filter(|pin| *pin != Pin::Hidden) {
            server.pins.add(pin);
        } else if server.conn.state.has_login_trigger
            && !unit.is_verified
            && self.identity.sharing.mode == UserSharing::Verified
        {
            server.pins.add(Pin::StoredCode);
        }
        let is_idle = server.conn.status == TransactionStatus::Idle;
        let state = &mut server.conn.state;
        let is_foreign = state.planned_by != session && state.planned_by != 0;
        let discards = is_foreign && is_idle && (state.has_other_literals || unit.freezes_settings);
        state.planned_by = if is_foreign && !discards {
            SEVERAL
        } else {
            session
        };
        if discards {
            state.has_other_literals = false;
            state.prepared.retire_private();
            self.send_own_statement("DISCARD PLANS");
        }
    }
}
