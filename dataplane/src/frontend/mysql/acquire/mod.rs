//! The acquire step: gets a connection for a request and applies the session's settings to it.
//!
//! Usually the held connection, or an idle one of the worker, already has the session's state.
//! Every other case needs a dialogue.

pub(super) mod autocommit;
pub(super) mod connection;
pub(super) mod early;
pub(super) mod exempt;
pub(super) mod giving_way;
pub(super) mod last_write;
pub(super) mod ping;
pub(super) mod pipelining;

use std::ops::ControlFlow::{self, Break, Continue};
use std::pin::pin;

use quorumsql_config::Protocol;
use quorumsql_config::rules::Multiplex;
use quorumsql_errors::NodeError;
use quorumsql_observe::logs;
use quorumsql_observe::stats::digests::RowCounts;
use quorumsql_policy::workload::Entry;
use quorumsql_servers::backend::mysql::align::AlignError;
use quorumsql_servers::backend::mysql::call::BrokenBackend;
use quorumsql_servers::backend::mysql::{Backend, Leftovers, Mysql};
use quorumsql_servers::consistency::EarlyRead;
use quorumsql_servers::pool::{self, Dialect as _, PooledConnection};
use quorumsql_wire::mysql::command::byte;
use quorumsql_wire::mysql::scanner::ResponseKind;
use quorumsql_wire::sql::{Effects, MysqlCommand, MysqlSet};

use super::answer::insert_id;
use super::failure::lost::LossCause;
use super::request::{Request, ServerCommand};
use super::send::execute::prepare_again;
use super::state::SessionState;
use super::{MysqlCore, MysqlSession};
use crate::frontend::drive::Next;
use crate::session::parts::may_take_idle;
use crate::worker::session::{Interruption, NoConnection, SessionEntry, Signal};
use connection::{number, reset};

/// The outcome of the acquire step.
pub(crate) enum Acquired {
    Ready(PooledConnection<Mysql>),
    /// The request can be sent, but its answer needs confirmation.
    Early(PooledConnection<Mysql>, EarlyRead),
    /// The request needs a dialogue, to prepare this connection or to wait for one.
    Pending(Option<PooledConnection<Mysql>>),
}

impl SessionState {
    /// Whether `request` can be sent to `server` without any internal command before it.
    pub(crate) fn is_ready(&self, server: &Backend, request: &Request) -> bool {
        server.state.settings == self.settings
            && !self.transaction.is_deferred()
            && request
                .command
                .statement(&self.statements)
                .is_none_or(|statement| server.state.prepared.has(statement))
            && insert_id::to_restore(self, server, request).is_none()
            && !insert_id::may_lack(self, server, request)
            && !request.has_lost(Effects::NEXTVAL)
            && !request.may_read_counts_of_others(self.counts.has_own_count(server))
            && !(request.needs_row_count() && server.state.row_count != self.counts.row_count())
            && !self.first_autocommit.differs_on(&self.settings, server)
    }

    /// Whether a pooled connection can take the session's settings, perhaps after a swap for
    /// another idle one, or a reset. Only a reset removes the sequence state of other clients, and
    /// what their stored code has left.
    async fn can_have(
        &self,
        core: &MysqlCore,
        server: &mut PooledConnection<Mysql>,
        request: &Request,
    ) -> bool {
        let mut goal = self.settings.clone();
        if let Some(schema) = request.schema() {
            schema.clone_into(&mut goal.schema);
        }
        let can_become = |server: &Backend| {
            server.state.settings.can_become(&goal)
                && !server.state.residue.is_foreign_to(&core.owner)
        };
        let is_fit = !request.has_lost(Effects::NEXTVAL)
            && (can_become(server)
                || server
                    .prefer(|other| can_become(other) && Mysql::fits(other, &core.account.login)));
        is_fit || reset(&core.ctx, server).await && can_become(server)
    }
}

impl MysqlSession {
    /// Whether a connection from the pool is ready for `request`, perhaps after a swap for another
    /// idle one. The session stays with a connection on which its stored code has run.
    #[inline]
    pub(crate) fn finds_ready(
        &self,
        server: &mut PooledConnection<Mysql>,
        request: &Request,
    ) -> bool {
        let owner = &self.core.owner;
        let login = &self.core.account.login;
        server.prefer_own(owner, login);
        let is_ready = |server: &Backend| {
            self.state.is_ready(server, request) && !server.state.residue.is_foreign_to(owner)
        };
        is_ready(server)
            || !server.state.residue.is_of(owner)
                && server.prefer(|other| is_ready(other) && Mysql::fits(other, login))
    }

    /// Answers a SET locally if the hostgroup ignores all of its variables. The session keeps the
    /// values for other hostgroups.
    #[inline]
    pub(crate) fn skip_ignored_set(&mut self, request: &Request) -> ControlFlow<Next> {
        let Some(changes) =
            (request.changes()).filter(|changes| request.hostgroup_ignores(changes))
        else {
            return Continue(());
        };
        self.state.apply(changes);
        self.end_request(request, RowCounts::default());
        Break(self.reply().ok(request.packet.sequence, ""))
    }

    /// Takes the connection that the session holds, or an idle one of the worker.
    #[inline]
    pub(crate) fn acquire(&mut self, request: &Request) -> Acquired {
        if !matches!(request.command, ServerCommand::Prepare { .. }) {
            self.state.affinity.before(&request.traits);
        }
        self.note_question(request);
        let server = if request.on_held {
            self.held.take()
        } else if self.held.is_none() && may_take_idle(&request.route, &request.attempts) {
            let is_ready = |server: &Backend| self.state.may_follow_on(server, &request.command);
            let wanted = pool::ConnectionRequest {
                since: request.route.read().since,
                follower: self.core.follower(request.read.as_ref(), &is_ready),
                ..self
                    .core
                    .account
                    .any_in(&self.entry, request.route.hostgroup())
            };
            (self.last_write.claim.take(&wanted))
                .or_else(|| self.core.hold.take(&wanted))
                .or_else(|| self.core.account.pool.acquire_now(&request.config, &wanted))
        } else {
            self.last_write.claim.release();
            if request.route.read().must_wait {
                return (self.acquire_early(request)).unwrap_or(Acquired::Pending(None));
            }
            None
        };
        let Some(mut server) = server else {
            return Acquired::Pending(None);
        };
        if server.is_pipelined() {
            return Acquired::Ready(server);
        }
        // Only a held connection is checked for unexpected input; the pool has just checked an idle
        // one.
        let is_fit = if request.on_held {
            server.is_quiet() && self.state.is_ready(&server, request)
        } else {
            self.finds_ready(&mut server, request)
        };
        if is_fit && !request.may_need_index() && !self.state.needs_ping(&server, request) {
            Acquired::Ready(server)
        } else {
            Acquired::Pending(Some(server))
        }
    }

    /// Finds a connection for a request, gives it the session's settings, and sends the request.
    /// Nothing of the request is sent before the server has confirmed every step.
    pub(crate) async fn prepare_and_send(
        &mut self,
        mut request: Request,
        mut at_hand: Option<PooledConnection<Mysql>>,
    ) -> Next {
        if !request.on_held && self.held.is_some() {
            // Only a soft reason kept the held connection, and this request goes elsewhere.
            if Box::pin(self.give_back_held()).await == Next::End {
                let _ = self.fail(request, NodeError::PinnedConnectionLost);
                return Next::End;
            }
            at_hand = self.core.take_from_hold(&self.entry, &request);
        }
        let is_setting = matches!(
            request.facts.command.as_deref(),
            Some(MysqlCommand::Set(MysqlSet::Settings(_)) | MysqlCommand::Use(_))
        );
        let will_keep = request.traits.multiplex == Some(Multiplex::Pin)
            || self.entry.is_fast_forward()
            || self.state.transaction.is_deferred();
        if is_setting
            && at_hand.is_none()
            && !will_keep
            && let Some(readers) = self
                .core
                .ctx
                .stand_in(Protocol::Mysql, request.route.hostgroup())
        {
            request.route.use_stand_in(readers);
        }
        if let Some(text) = self.state.fenced(&self.core, &request) {
            return self.refuse_fenced(request, at_hand, text);
        }
        let mut unfit = None;
        let mut server = loop {
            let mut server = match at_hand.take() {
                Some(server) => server,
                None => match self.await_connection(&mut request, unfit.take()).await {
                    Ok(mut server) => {
                        server.prefer_own(&self.core.owner, &self.core.account.login);
                        server
                    }
                    Err(reason) => return self.on_no_connection(request, reason),
                },
            };
            self.entry.log.enter(logs::Phase::Connect);
            request.route.follow_connection(server.hostgroup());
            // The request may have given up its slot while it waited.
            let entry = self
                .state
                .enter(&self.core, &mut self.transaction_slot, &mut request);
            if !matches!(entry, Entry::Run) {
                self.core.release(server);
                return match self.on_entry(request, entry) {
                    Continue(request) => self.resume(request),
                    Break(next) => next,
                };
            }
            // After a wait at a full pool, the connection has usually just served a similar client.
            let is_plain = !request.on_held
                && !server.state.residue.is_foreign_to(&self.core.owner)
                && !request.may_need_index()
                && !self.state.needs_ping(&server, &request);
            if server.is_pipelined()
                || is_plain && self.state.is_ready(&server, &request) && server.is_quiet()
            {
                return self.send(server, request);
            }
            // Close connections that cannot take the session's settings; the pool then opens a new
            // one.
            if request.on_held
                || Box::pin(self.state.can_have(&self.core, &mut server, &request)).await
            {
                break server;
            }
            unfit = Some(server);
        };
        if self
            .state
            .first_autocommit
            .differs_on(&self.state.settings, &server)
        {
            (server, request) = match self.follow_autocommit(server, request) {
                Continue(followed) => followed,
                Break(next) => return next,
            };
        }
        if self.state.needs_ping(&server, &request) {
            (server, request) = match Box::pin(self.ping_before(server, request)).await {
                Continue(answered) => answered,
                Break(next) => return next,
            };
        }
        if insert_id::may_lack(&self.state, &server, &request) {
            self.state
                .counts
                .note_internal_select(&mut self.state.affinity.count);
        }
        let aligned = Box::pin(self.align(&mut server, &request)).await;
        if matches!(aligned, Ok(Ok(())))
            && self.state.transaction.on_begun(
                &mut self.state.affinity,
                self.state.settings.autocommit,
                &mut request,
            )
        {
            self.entry.begin_transaction(self.core.ctx.ticker());
        }
        match aligned {
            Ok(Ok(())) if request.may_need_index() => {
                Box::pin(self.send_nearest(server, request)).await
            }
            Ok(Ok(())) => self.send(server, request),
            // The reader may lack a setting, or a schema or table that is not replicated yet.
            Ok(Err(AlignError::Refused(_))) if request.route.read().may_rerun => {
                self.prepare_on_writer(server, request)
            }
            Ok(Err(AlignError::Refused(payload))) => {
                self.fail_on(server, request, |client, sequence| {
                    client.reply().payload(sequence, &payload)
                })
            }
            Ok(Err(AlignError::Broken(error))) => {
                self.lose(server, request, LossCause::Server(error.to_string()), None)
            }
            Err(loss) => self.lose(server, request, loss, None),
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
        let is_ready = |server: &Backend| self.state.may_follow_on(server, &request.command);
        let follower = self.core.follower(request.read.as_ref(), &is_ready);
        let acquire = pin!(self.core.account.acquire(
            (&self.core.ctx, &self.entry),
            &request.config,
            (&request.route, &request.attempts, follower),
            &mut request.admission,
            unfit,
        ));
        Ok(self.entry.watch(&mut self.link, acquire).await??)
    }

    /// Sends the commands that must precede `request`: settings, the insert id, a prepare and a
    /// deferred BEGIN.
    async fn align(
        &mut self,
        server: &mut PooledConnection<Mysql>,
        request: &Request,
    ) -> Result<Result<(), AlignError>, LossCause> {
        if !server.is_quiet() {
            return Ok(Err(BrokenBackend::Closed.into()));
        }
        let settings = &self.state.settings;
        let insert_id = insert_id::to_restore(&self.state, server, request);
        let asks_for_id = insert_id::may_lack(&self.state, server, request);
        // A search prepares its own statements.
        let statement = (request.command.statement(&self.state.statements))
            .filter(|_| !request.may_need_index());
        let mut steps = pin!(async {
            server
                .align(
                    settings,
                    request.changes().is_some() || request.schema().is_some(),
                )
                .await?;
            let clears_counts =
                request.may_read_counts_of_others(self.state.counts.has_own_count(server));
            if clears_counts {
                server.select_row("SELECT 1 LIMIT 1").await?;
            }
            if let Some(id) = insert_id {
                // Keep a newer id that an INSERT has generated here. Its answer does not say
                // whether the id was generated or given. On MySQL, a DO would change
                // `FOUND_ROWS()`.
                server
                    .run(&format!(
                        "SET last_insert_id = CAST(IF(LAST_INSERT_ID() = 0, {id}, LAST_INSERT_ID()) AS UNSIGNED)"
                    ))
                    .await?
                    .map_err(AlignError::Refused)?;
                server.state.leave(Leftovers::OfStatement);
                server.state.has_insert_id = true;
            }
            if asks_for_id {
                // A procedure may have generated a new id since the loss.
                let row = server.select_row("SELECT LAST_INSERT_ID() LIMIT 1").await?;
                let id = row.into_iter().flatten().next();
                server.state.has_insert_id =
                    id.as_deref().and_then(number).is_some_and(|id| id != 0);
                server.state.leave(Leftovers::OfStatement);
            }
            if let Some(statement) = statement.filter(|it| !server.state.prepared.has(it)) {
                prepare_again(server, settings, &statement.text).await?;
            }
            // A ping sets `ROW_COUNT()` to 0, as the session's last statement has done.
            let code_may_count =
                clears_counts && request.traits.is_opaque() || request.code.earlier.row_count;
            if code_may_count && self.state.counts.row_count() == 0 && server.state.row_count != 0 {
                let _pong = server.call(ResponseKind::Simple, &[byte::PING]).await?;
            }
            // The BEGIN goes last, so that no refusal leaves a transaction open.
            if let Some(begin) = self.state.transaction.unsent_begin() {
                server.cells().queries.add(1);
                server.run(begin).await?.map_err(AlignError::Refused)?;
            }
            Ok(())
        });
        let ticker = self.core.ctx.ticker();
        let limit = request.time_limit();
        let mut is_stopped = false;
        let watched = loop {
            match ticker
                .guard(
                    limit,
                    pin!(self.entry.watch(&mut self.link, steps.as_mut())),
                )
                .await
            {
                // Postpone the KILL QUERY until the statement is sent. Stopping here would close
                // the connection and lose the transaction.
                Ok(Err(Interruption::Signal(Signal::KillQuery))) if request.on_held => {
                    is_stopped = true
                }
                watched => break watched,
            }
        };
        if is_stopped {
            self.entry.signal(Signal::KillQuery);
        }
        watched
            .map_err(|_| LossCause::TimedOut)?
            .map_err(LossCause::from)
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
