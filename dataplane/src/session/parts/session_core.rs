//! The fields that the sessions of both protocols have in common, and the decisions about them.

use std::rc::Rc;
use std::sync::Arc;

use quorumsql_config::origin::Origin;
use quorumsql_config::{HostgroupId, ProtocolConfig, RuntimeConfig, UserSharing, Variables};
use quorumsql_observe::statement::KnownStatement;
use quorumsql_observe::stats::ProtocolCells;
use quorumsql_policy::pipeline::firewall::judge_command;
use quorumsql_policy::pipeline::long::{ScanMode, ScanOrder};
use quorumsql_policy::pipeline::reader::ReaderFacts;
use quorumsql_policy::pipeline::route::RouteError;
use quorumsql_servers::pool::{Dialect, Owner};
use quorumsql_servers::sharing::{Hold, Lookup};

use super::account::{DetachedAccount, ServerAccount, SessionDialect};
use super::log::Log;
use super::reader::OwnWrites;
use super::scope::Scope;
use super::sharing::Parking;
use crate::session::DefaultHostgroup;
use crate::worker::WorkerContext;
use crate::worker::session::{NoConnection, SessionEntry};

/// A session's identity, its account on the servers, and the connections that it has set aside.
/// `P` is a parked connection with the protocol's state.
pub(crate) struct SessionCore<D: Dialect, P> {
    pub(crate) ctx: Rc<WorkerContext>,
    /// The client's user, schema or database, and address.
    pub(crate) origin: Arc<Origin>,
    pub(crate) account: ServerAccount<D>,
    pub(crate) default_hostgroup: DefaultHostgroup,
    own_writes: OwnWrites,
    pub(crate) lookup: Lookup,
    pub(crate) parking: Parking<P>,
    /// The connections that are kept from other clients between DDL and the next verdict on stored
    /// code.
    pub(crate) hold: Hold<D>,
    /// Identifies the connections on which this client's stored code may have left state.
    pub(crate) owner: Owner,
}

/// A [`SessionCore`] on its way to another worker.
pub(crate) struct DetachedCore<D: Dialect> {
    origin: Arc<Origin>,
    account: DetachedAccount<D>,
    default_hostgroup: DefaultHostgroup,
    own_writes: OwnWrites,
    mode: UserSharing,
    owner: Owner,
}

impl<D: SessionDialect, P> SessionCore<D, P> {
    pub(crate) fn new(
        ctx: Rc<WorkerContext>,
        origin: Arc<Origin>,
        account: ServerAccount<D>,
        default_hostgroup: DefaultHostgroup,
        mode: UserSharing,
    ) -> Self {
        Self {
            ctx,
            origin,
            account,
            default_hostgroup,
            own_writes: OwnWrites::default(),
            lookup: Lookup::new(mode),
            parking: Parking::EMPTY,
            hold: Hold::default(),
            owner: Owner::default(),
        }
    }

    #[inline]
    pub(crate) fn scope(&self) -> Scope<'_> {
        Scope {
            ctx: &self.ctx,
            protocol: D::PROTOCOL,
            origin: &self.origin,
        }
    }

    #[inline]
    pub(crate) fn log<'a>(&'a self, entry: &'a SessionEntry) -> Log<'a> {
        Log::new(self.scope(), entry)
    }

    /// The worker's counters for the session's protocol.
    #[inline]
    pub(crate) fn stats(&self) -> &ProtocolCells {
        self.ctx.stats(D::PROTOCOL)
    }

    /// The newest variables of the session's protocol. Too slow for the usual path of a statement,
    /// because all workers share their reference count.
    pub(crate) fn variables(&self) -> Arc<Variables> {
        Arc::clone(&self.ctx.config().side(D::PROTOCOL).variables)
    }

    /// The session's origin in another `schema`.
    pub(crate) fn origin_in(&self, schema: &str) -> Arc<Origin> {
        self.ctx.origin_in(&self.origin, schema)
    }

    /// The facts by which the plan chooses between readers and the writer.
    #[inline]
    pub(crate) fn reader_facts(
        &self,
        is_serializable: bool,
        keeps_connection: bool,
    ) -> ReaderFacts {
        self.own_writes
            .reader_facts(&self.default_hostgroup, is_serializable, keeps_connection)
    }

    /// Notes that a server of `hostgroup` has answered a request that may have written.
    pub(crate) fn note_write(&self, side: &ProtocolConfig, hostgroup: HostgroupId) {
        self.own_writes
            .note(self.scope(), side, &self.default_hostgroup, hostgroup);
    }

    /// The text that servers prepare in place of `sql`; `None` if no rule rewrites it.
    #[inline]
    pub(crate) fn rewrite_prepared(
        &self,
        side: &ProtocolConfig,
        start: (u32, u32),
        sql: &[u8],
        facts: &KnownStatement,
    ) -> Option<Vec<u8>> {
        if !side.rules.rewrites() || self.default_hostgroup.is_fixed() {
            return None;
        }
        self.scope().rewrite_prepared(side, start, sql, facts)
    }

    /// The scanner's order for a long text of this session. `needs_copy` is true if the session
    /// keeps the text.
    pub(crate) fn scan_order(
        &self,
        config: &RuntimeConfig,
        mode: ScanMode,
        needs_copy: bool,
    ) -> ScanOrder {
        ScanOrder {
            mode,
            rules: Arc::clone(&config.side(D::PROTOCOL).rules),
            origin: Arc::clone(&self.origin),
            needs_copy,
        }
    }

    /// Checks a command without SQL text against the firewall, by the command's `name`.
    #[cold]
    pub(crate) fn pass_firewall(
        &self,
        config: &RuntimeConfig,
        name: &[u8],
    ) -> Result<(), RouteError> {
        judge_command(
            &*self.ctx,
            D::PROTOCOL,
            config.side(D::PROTOCOL),
            &self.origin,
            name,
        )
    }

    /// Counts a request that got no connection. After a timeout, adds the pins that fill the pool
    /// to `reason`, and returns their cure.
    #[cold]
    pub(crate) fn on_no_connection(&self, reason: &mut NoConnection) -> Option<String> {
        self.stats().acquire_failed.add(1);
        let NoConnection::Unavailable(error) = reason else {
            return None;
        };
        (self.ctx.shared().pins).explain(D::PROTOCOL, &self.origin, error)
    }

    /// Whether only a server can answer the session's ping. A looked-up user's password may be a
    /// token that expires, and a row's password may have been replaced since the login.
    pub(crate) fn has_doubtful_password(&self) -> bool {
        let key = self.account.key.parts();
        let config = self.ctx.config();
        let rows = &config.side(D::PROTOCOL).accounts.backends;
        self.origin.is_looked_up && key.user == *self.origin.user
            || key.stored.is_some() && key.stored.as_ref() != rows.get(&key.user)
    }

    /// Whether an operator has paused the client's database.
    pub(crate) fn is_paused(&self) -> bool {
        self.ctx
            .rows
            .gate(D::PROTOCOL)
            .is_paused(self.account.key.client().1)
    }

    /// Whether a session without a connection gets none, and so no new catalog, until RESUME.
    pub(crate) fn is_held_by_pause(&self, entry: &SessionEntry) -> bool {
        !self.parking.is_used()
            && self.is_paused()
            && !self.account.pool.has_reserved(entry.holder())
    }

    /// Whether the session has no connection set aside, which [`Self::detach`] would lose.
    pub(crate) fn may_move(&self) -> bool {
        !self.parking.is_used() && !self.hold.is_active()
    }

    /// Takes the session off its worker. The pattern names every field, so that a new field cannot
    /// be left behind unnoticed.
    pub(crate) fn detach(self) -> DetachedCore<D> {
        let Self {
            origin,
            account,
            default_hostgroup,
            own_writes,
            lookup,
            owner,
            ctx: _,
            parking: _,
            hold: _,
        } = self;
        DetachedCore {
            origin,
            account: account.detach(),
            default_hostgroup,
            own_writes,
            mode: lookup.mode,
            owner,
        }
    }
}

impl<D: SessionDialect> DetachedCore<D> {
    /// Continues the session of `entry` on the worker of `ctx`.
    pub(crate) fn attach<P>(
        self,
        ctx: Rc<WorkerContext>,
        entry: &SessionEntry,
    ) -> SessionCore<D, P> {
        let origin = ctx.origin_in(&self.origin, &self.origin.schema);
        entry.set_origin(&origin);
        let account = self.account.attach(D::pool(&ctx));
        SessionCore {
            own_writes: self.own_writes,
            owner: self.owner,
            ..SessionCore::new(ctx, origin, account, self.default_hostgroup, self.mode)
        }
    }
}
