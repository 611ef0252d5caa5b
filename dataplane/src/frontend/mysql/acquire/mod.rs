//! Getting, keeping and giving back a server connection.
//!
//! Usually the held [`connection`], or an idle one of the worker, already has the session's state.
//! Every other case needs a dialogue, which waits for the pool, may [`ping`], and [`align`]s the
//! connection. A plain read may instead join a pipeline ([`pipelining`]) or go [`early`]. After its
//! answer the connection is kept, or goes back through [`cleanup`]. [`giving_way`] and [`exempt`]
//! keep idle sessions from filling the pool.

pub(super) mod align;
pub(super) mod autocommit;
pub(super) mod cleanup;
pub(super) mod connection;
pub(super) mod early;
pub(super) mod exempt;
pub(super) mod giving_way;
pub(super) mod last_write;
pub(super) mod ping;
pub(super) mod pipelining;

use std::pin::pin;

use quorumsql_config::Protocol;
use quorumsql_config::rules::Multiplex;
use quorumsql_io::TICK;
use quorumsql_observe::logs;
use quorumsql_policy::workload::Entry;
use quorumsql_servers::backend::mysql::{Backend, Leftovers, Mysql};
use quorumsql_servers::consistency::EarlyRead;
use quorumsql_servers::pins::mysql::SelectCount;
use quorumsql_servers::pool::{self, PooledConnection};
use quorumsql_wire::sql::{MysqlCommand, MysqlSet};

use super::MysqlCore;
use super::answer::{check, insert_id};
use super::obstacle::{ConnectionLost, Obstacle};
use super::phase::Task;
use super::plan::admission;
use super::plan::fence::fenced;
use super::request::{Request, ServerCommand};
use super::session::MysqlSession;
use crate::frontend::drive::Next;
use crate::session::parts::{Checkout, Loan, may_take_idle};
use crate::worker::session::{NoConnection, SessionEntry};
use align::{can_have, finds_ready, is_ready};
use cleanup::outlives_kills;
use exempt::{exempt_if_wanted, may_exempt};
use giving_way::{may_give_way, take_idle_hold};

/// The outcome of the acquire step.
pub(crate) enum Acquired {
    Ready(PooledConnection<Mysql>),
    /// The request is to follow other sessions' reads.
    Lent(Loan<Mysql>),
    /// The request can be sent, but its answer needs confirmation.
    Early(PooledConnection<Mysql>, EarlyRead),
    /// The request needs a dialogue, to prepare this connection or to wait for one.
    Pending(Option<PooledConnection<Mysql>>),
}

/// The outcome of that dialogue.
pub(crate) enum Prepared {
    Ready(PooledConnection<Mysql>),
    Lent(Loan<Mysql>),
    /// The connection is ready, but the request [may need the index](Request::may_need_index).
    NeedsIndex(PooledConnection<Mysql>),
    Stopped(PooledConnection<Mysql>, Obstacle),
    /// The node is fenced, with this error text. The request may have had a connection already.
    Fenced(Option<PooledConnection<Mysql>>, String),
    NoConnection(NoConnection),
    /// The request has given up its workload slot while it waited, and got this instead of a new
    /// one.
    NotAdmitted(Entry),
}

impl MysqlSession {
    /// Takes the connection that the session holds, or an idle one of the worker.
    #[inline]
    pub(crate) fn acquire(&mut self, request: &mut Request) -> Acquired {
        self.end_turn(request);
        let request = &*request;
        if !matches!(request.command, ServerCommand::Prepare { .. }) {
            self.state.affinity.before(&request.traits);
        }
        self.last_write.note_question(&self.worker.writes, request);
        let entry = &self.client.entry;
        let server = if request.on_held {
            self.held.take()
        } else if self.held.is_empty() && may_take_idle(&request.route, &request.attempts) {
            let may_follow =
                |server: &Backend| pipelining::may_follow_on(&self.state, server, &request.command);
            let wanted = pool::ConnectionRequest {
                since: request.route.read().since,
                follower: self.core.follower(request.read.as_ref(), &may_follow),
                ..self.core.account.any_in(entry, request.route.hostgroup())
            };
            (self.last_write.take_connection(&wanted))
                .or_else(|| self.core.hold.take(&wanted))
                .or_else(|| self.core.account.pool.acquire_now(&request.config, &wanted))
        } else {
            self.last_write.release_connection();
            if request.route.read().must_wait && self.held.is_empty() {
                return early::acquire(&self.core, entry, &self.state, request);
            }
            None
        };
        let mut server = match server.map(Checkout::of) {
            Some(Checkout::Own(server)) => server,
            Some(Checkout::Lent(loan)) => return Acquired::Lent(loan),
            None => return Acquired::Pending(None),
        };
        // Only a held connection is checked for unexpected input; the pool has just checked an idle
        // one.
        let is_fit = if request.on_held {
            server.is_quiet() && is_ready(&self.state, &server, request)
        } else {
            finds_ready(&self.state, &self.core, &mut server, request)
        };
        if is_fit && !request.may_need_index() && !ping::is_needed(&self.state, &server, request) {
            Acquired::Ready(server)
        } else {
            Acquired::Pending(Some(server))
        }
    }

    /// Makes a busy session queue for a connection again, unless `request` asks about the last statement.
    #[inline]
    fn end_turn(&mut self, request: &mut Request) {
        let is_over = match self.held.get() {
            Some(held) => !self.state.affinity.pins.is_hard() && held.is_turn_over(),
            None => self.last_write.is_turn_over(),
        };
        if is_over && request.command.runs() && !request.may_ask_about_last() {
            request.on_held = false;
            self.last_write.release_connection();
        }
    }

    /// Finds a connection for a request, unless one is `at_hand`, and gives it the session's state.
    pub(crate) async fn prepare(
        &mut self,
        request: &mut Request,
        mut at_hand: Option<PooledConnection<Mysql>>,
    ) -> Prepared {
        if !request.on_held && !self.held.is_empty() {
            // Only a soft reason kept the held connection, and this request goes elsewhere.
            Box::pin(self.cleanup().give_back_held()).await;
            at_hand = self.core.take_from_hold(&self.client.entry, request);
        }
        if at_hand.is_none() {
            self.use_stand_in(request);
        }
        if let Some(text) = fenced(&mut self.state.affinity, &self.core, request) {
            return Prepared::Fenced(at_hand, text);
        }
        let mut unfit = None;
        let mut server = loop {
            let server = match at_hand.take() {
                Some(server) => server,
                None => match self.await_connection(request, unfit.take()).await {
                    Ok(mut server) => {
                        server.prefer_own(&self.core.owner, &self.core.account.login);
                        server
                    }
                    Err(reason) => return Prepared::NoConnection(reason),
                },
            };
            self.client.entry.log.enter(logs::Phase::Connect);
            request.route.follow_connection(server.hostgroup());
            // The request may have given up its slot while it waited.
            let entry =
                admission::enter(&self.state, &self.core, &mut self.transaction_slot, request);
            if !matches!(entry, Entry::Run) {
                self.core.release(server);
                return Prepared::NotAdmitted(entry);
            }
            let mut server = match Checkout::of(server) {
                Checkout::Own(server) => server,
                Checkout::Lent(loan) => return Prepared::Lent(loan),
            };
            // After a wait at a full pool, the connection has usually just served a similar client.
            let is_plain = !request.on_held
                && !server.state.residue.is_foreign_to(&self.core.owner)
                && !request.may_need_index()
                && !ping::is_needed(&self.state, &server, request);
            if is_plain && is_ready(&self.state, &server, request) && server.is_quiet() {
                return Prepared::Ready(server);
            }
            // Close connections that cannot take the session's settings; the pool then opens a new
            // one.
            if request.on_held
                || Box::pin(can_have(&self.state, &self.core, &mut server, request)).await
            {
                break server;
            }
            unfit = Some(server);
        };
        match Box::pin(self.make_ready(&mut server, request)).await {
            Ok(()) if request.may_need_index() => Prepared::NeedsIndex(server),
            Ok(()) => Prepared::Ready(server),
            Err(obstacle) => Prepared::Stopped(server, obstacle),
        }
    }

    /// Sends a SET or USE to readers while its hostgroup has no writer, unless the session would
    /// stay on the connection.
    fn use_stand_in(&self, request: &mut Request) {
        let is_setting = matches!(
            request.facts.command.as_deref(),
            Some(MysqlCommand::Set(MysqlSet::Settings(_)) | MysqlCommand::Use(_))
        );
        let will_keep = request.traits.multiplex == Some(Multiplex::Pin)
            || self.client.entry.is_fast_forward()
            || self.state.transaction.is_deferred();
        if is_setting
            && !will_keep
            && let Some(readers) =
                (self.core.ctx).stand_in(Protocol::Mysql, request.route.hostgroup())
        {
            request.route.use_stand_in(readers);
        }
    }

    /// Waits for a pooled connection, replacing the `unfit` one if another session is waiting for
    /// that server.
    async fn await_connection(
        &mut self,
        request: &mut Request,
        unfit: Option<PooledConnection<Mysql>>,
    ) -> Result<PooledConnection<Mysql>, NoConnection> {
        let hostgroup = request.route.hostgroup();
        let unfit = unfit.filter(|unfit| unfit.is_wanted() && unfit.hostgroup() == hostgroup);
        let may_follow =
            |server: &Backend| pipelining::may_follow_on(&self.state, server, &request.command);
        let follower = self.core.follower(request.read.as_ref(), &may_follow);
        let acquire = pin!(self.core.account.acquire(
            (&self.core.ctx, &self.client.entry),
            &request.config,
            (&request.route, &request.attempts, follower),
            &mut request.admission,
            unfit,
        ));
        Ok(self
            .client
            .entry
            .watch(&mut self.client.link, acquire)
            .await??)
    }

    /// Does all that must precede `request` on `server`.
    async fn make_ready(
        &mut self,
        server: &mut PooledConnection<Mysql>,
        request: &mut Request,
    ) -> Result<(), Obstacle> {
        let Self {
            client,
            core,
            state,
            ..
        } = self;
        if state.first_autocommit.differs_on(&state.settings, server) {
            autocommit::follow(state, core, server, request)?;
        }
        if ping::is_needed(state, server, request) {
            Box::pin(ping::send_before(client, core, server, request)).await?;
        }
        // The alignment asks the server for its id.
        if insert_id::may_lack(state, server, request) {
            state.counts.note_internal_select(&mut state.affinity.count);
        }
        align::align(client, core, state, server, request).await?;
        let autocommit = state.settings.autocommit;
        if (state.transaction).on_begun(&mut state.affinity, autocommit, request) {
            client.entry.begin_transaction(core.ctx.ticker());
        }
        Ok(())
    }

    /// Keeps the connection if a pin is left, and otherwise gives it back.
    pub(crate) fn keep_or_release(&mut self, server: PooledConnection<Mysql>) -> Next {
        if !server.state.kills.is_empty() {
            return self.start_dialogue(Task::GiveBack(server));
        }
        let affinity = &mut self.state.affinity;
        affinity.tickets.retain(affinity.pins);
        if affinity.pins.is_empty() {
            return self.release(server);
        }
        self.held.keep(server, &self.core.ctx);
        // A busy session never reaches its idle deadline.
        if may_exempt(&self.held, affinity) {
            exempt_if_wanted(&mut self.held, affinity, &self.core);
        }
        Next::Wait
    }

    /// Gives back a connection that no pin keeps.
    fn release(&mut self, server: PooledConnection<Mysql>) -> Next {
        if server.state.traces != Leftovers::Nothing
            || self.state.affinity.count == SelectCount::Unreported
        {
            return self.start_dialogue(Task::GiveBack(server));
        }
        self.core.release(server);
        Next::Wait
    }

    /// Like [`Self::keep_or_release`], for a connection that needs commands first.
    pub(crate) async fn give_back(
        &mut self,
        mut server: PooledConnection<Mysql>,
    ) -> Result<Next, ConnectionLost> {
        if server.state.kills.is_empty() {
            self.cleanup().give_back(server).await;
            Ok(Next::Wait)
        } else if outlives_kills(&self.core.ctx, &mut server).await {
            Ok(self.keep_or_release(server))
        } else {
            // Close the connection, or the KILL could hit its next statement.
            Err(ConnectionLost)
        }
    }

    /// Ends the holds, and releases the connection unless the server's answer pins the session.
    pub(crate) async fn give_way(
        &mut self,
        mut server: PooledConnection<Mysql>,
    ) -> Result<Next, ConnectionLost> {
        giving_way::end_holds(&mut self.state, &self.core, &mut server).await?;
        self.suspicion
            .note_found_pins(&mut self.state, &self.core, &server);
        Ok(self.keep_or_release(server))
    }

    /// Whether the idle session holds a connection that need not fill the pool until its next
    /// command.
    #[inline]
    pub(crate) fn watches_pool(&self) -> bool {
        let affinity = &self.state.affinity;
        let may_release = || {
            !affinity.pins.is_hard()
                || check::is_due_when_idle(affinity)
                || may_give_way(&self.state)
        };
        !self.held.is_empty() && (may_release() || may_exempt(&self.held, affinity))
    }

    /// Frees the connection of an idle session that [watches the pool](Self::watches_pool), if that
    /// is due.
    #[cold]
    pub(crate) fn review_held(&mut self) -> Next {
        let pins = self.state.affinity.pins;
        let checks = check::is_due_when_idle(&self.state.affinity);
        if pins.is_hard() && !checks {
            exempt_if_wanted(&mut self.held, &self.state.affinity, &self.core);
            let taken = take_idle_hold(
                &mut self.held,
                &mut self.state,
                &self.core,
                &self.client.entry,
            );
            let Some(held) = taken else {
                self.arm_idle_deadline();
                return Next::Wait;
            };
            self.idle_clock.keep_running();
            return self.start_dialogue(Task::GiveWay(held));
        }
        // The check ends the soft pins, so it waits as long as a release would.
        let Some(held) = self.held.take_if_due(pins, self.core.ctx.ticker()) else {
            self.client.entry.timer.arm(TICK);
            return Next::Wait;
        };
        self.state.affinity.pins.expire();
        self.idle_clock.keep_running();
        if checks {
            return self.start_dialogue(Task::Check(held));
        }
        let next = self.release(held);
        self.arm_idle_deadline();
        next
    }
}

impl MysqlCore {
    /// The connection that the session has set aside, if it can serve `request`.
    #[inline]
    fn take_from_hold(
        &mut self,
        entry: &SessionEntry,
        request: &Request,
    ) -> Option<PooledConnection<Mysql>> {
        let route = &request.route;
        let attempts = &request.attempts;
        if !self.hold.is_active() || !may_take_idle(route, attempts) {
            return None;
        }
        (self.hold).take(&self.account.wanted(entry, route, attempts))
    }
}
