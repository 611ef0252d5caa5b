//! Stored code: whether it pins the session that sends a request, where that runs then, and whose plans
//! it may meet.

use std::rc::Rc;

use quorumsql_wire::pgsql::backend::TransactionStatus;
use quorumsql_wire::sql::{Effects, StatementClass, StatementFacts};

use super::run::Request;
use super::{AttachedServer, End, PgsqlIdentity, PgsqlSession};
use crate::config::{GuardMode, HostgroupId, Protocol, ProtocolConfig, RuntimeConfig};
use crate::logs;
use crate::rules::Multiplex;
use crate::session::pgsql::names::UNKNOWN_NAMES;
use crate::session::pgsql::pins::Pin;
use crate::sharing::{ClientLogin, Judgement, UserSharing, View, leaves_domain, pins};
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
            ctx,
            (Protocol::Pgsql, &config.pgsql),
            hostgroup,
            &self.key.parts().database,
        )
    }

    #[inline]
    pub(super) fn has_catalog(&self, ctx: &Rc<WorkerContext>, view: &View) -> bool {
        view.is_ready(ctx, || ClientLogin::Pgsql {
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
        // Its request has been judged by this database.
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

    /// Judges a request before it gets a connection; `false` = it waits for the catalog first.
    #[inline]
    pub(super) fn judge(&mut self, config: &RuntimeConfig, request: &mut Request) -> bool {
        let is_vouched = request.multiplex == Some(Multiplex::AssumeStateless);
        for text in &request.texts {
            self.identity.login.names.add_those_of(&text.changes);
        }
        match self.identity.view(&self.ctx, config, request.hostgroup) {
            Some(view) => {
                let needs_check = request.catalog.take().is_none() && !self.is_in_batch();
                if needs_check && !view.is_checked(&self.ctx) && self.is_held_by_pause() {
                    // The schema may change during the pause. The query cache still answers.
                    request.awaits_resume = request.cache.is_none() || !view.catalog().is_read();
                    if request.awaits_resume {
                        return false;
                    }
                } else if needs_check {
                    let calls = request
                        .texts
                        .iter()
                        .filter(|text| !is_vouched && !text.calls.is_empty());
                    calls.for_each(|text| view.ask_for_calls("", text));
                    if !self.identity.has_catalog(&self.ctx, &view) {
                        request.catalog = Some(view);
                        return false;
                    }
                }
                self.judge_by(&view, request, is_vouched);
            }
            None if self.identity.sharing.mode == UserSharing::Never && !is_vouched => {
                request.pin = Some(Pin::User)
            }
            None => {}
        }
        request.is_judged = true;
        if self
            .server
            .as_ref()
            .is_some_and(|server| server.conn.hostgroup() != request.hostgroup)
            || !self.parked.is_empty()
        {
            self.change_domain(&config.pgsql, request);
        }
        // No session is tied to a reader.
        if request.pin.is_some()
            && self.server.is_none()
            && config.pgsql.variables.routing_guard != GuardMode::Off
            && !self.identity.default_hostgroup.is_fixed()
        {
            let writer = config.pgsql.writer_of(request.hostgroup);
            request.move_to_writer(request.read.writer.unwrap_or(writer));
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

    /// The request at the front waits for RESUME, before it is judged or admitted.
    pub(super) async fn await_resume(&mut self) -> Result<(), End> {
        self.guard.log.enter(logs::Phase::Queue);
        let (ctx, key) = (Rc::clone(&self.ctx), self.identity.key.clone());
        self.wait_for(ctx.rows.gate(Protocol::Pgsql).resumed(key.client().1))
            .await
    }

    #[inline]
    fn judge_by(&mut self, view: &View, request: &mut Request, is_vouched: bool) {
        let (catalog, login) = (view.catalog(), &mut self.identity.login);
        login.born = login.born.max(view.oldest_connection());
        (request.freezes_settings, request.may_read_numbers) =
            (catalog.may_freeze_settings(), catalog.may_read_numbers());
        request.is_verified = catalog.is_read();
        if is_vouched {
            return;
        }
        let calls = request
            .texts
            .iter()
            .fold(Judgement::default(), |all, text| {
                all.with(self.judge_calls(view, text))
            });
        if !calls.calls_write && !request.texts.is_empty() {
            request.effects = request.effects.without(Effects::CALLS_UNKNOWN);
        }
        let all = catalog.judge_any(calls);
        request.pin = all.pin.map(Pin::of_stored_code);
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

    /// Takes the session's own connection to the request's domain in hand, if it has one.
    #[cold]
    fn change_domain(&mut self, side: &ProtocolConfig, request: &mut Request) {
        let mut parked = std::mem::take(&mut self.parked).into_vec();
        if self.may_park(side, request.class, request.hostgroup) {
            parked.extend(self.server.take().map(|server| *server));
        }
        let is_near = |server: &AttachedServer| {
            side.writer_of(server.conn.hostgroup()) == side.writer_of(request.hostgroup)
        };
        if let Some(at) = parked
            .iter()
            .position(is_near)
            .filter(|_| self.server.is_none())
        {
            let server = parked.swap_remove(at);
            server.conn.claim();
            request.move_to_writer(server.conn.hostgroup());
            self.server = Some(Box::new(server));
        }
        self.parked = parked.into();
    }

    /// A request begins. Routines pin when they are executed; what is not named may run while it is planned.
    ///
    /// The connection forgets its plans if other clients have made some that may hold their settings:
    /// a time that a literal was read as, or the result of an IMMUTABLE function.
    #[inline]
    pub(super) fn begin_stored_code(&mut self, request: &Request) {
        let (Some(server), session) = (&mut self.server, self.guard.id()) else {
            return;
        };
        if let Some(pin) = request.pin.filter(|pin| *pin != Pin::Hidden) {
            server.pins.add(pin);
        } else if server.conn.state.has_login_trigger
            && !request.is_verified
            && self.identity.sharing.mode == UserSharing::Verified
        {
            server.pins.add(Pin::StoredCode);
        }
        let is_idle = server.conn.status == TransactionStatus::Idle;
        let state = &mut server.conn.state;
        let is_foreign = state.planned_by != session && state.planned_by != 0;
        let discards =
            is_foreign && is_idle && (state.has_other_literals || request.freezes_settings);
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
