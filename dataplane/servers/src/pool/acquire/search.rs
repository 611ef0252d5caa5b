//! The search of one request for a connection: decides what the request does next. The logic is
//! pure, without sockets, tasks or a clock; [`super::steps`] carries out the steps.
//!
//! ```text
//!         +--> idle connection ------------------------------------> Done
//! Pick ---+--> slot --> permits --+--> LogIn ------+--> connection -> Done
//!  ^      |                       +--> AwaitLogin -+--> refusal ----> Fail
//!  |      +--> QueueAtServer, QueueAtLimit, AwaitServer             |
//!  +------------------------ anything else -------------------------+
//! ```
//! A request has a slot only in [`Step::LogIn`]. While queued, it has only the permits of limits
//! that come before the one it waits at, so that waiters cannot deadlock.

use std::sync::Arc;
use std::time::Duration;

use quorumsql_config::{HostgroupId, ProtocolConfig, Server};
use quorumsql_io::TICK;

use super::offer::Offer;
use crate::pool::error::Cause;
use crate::pool::limits::permits::{Limit, Permit};
use crate::pool::limits::scopes::Limits;
use crate::pool::limits::slots::Slot;
use crate::pool::limits::wait::Connection;
use crate::pool::{AcquireError, AvoidedServer, ConnectError, Dialect, Fault, PoolKey, ServerRow};

/// Longest pause, in ticks (one second), between two attempts at a server that is starting or full.
/// The pause begins at one tick and grows by one with each attempt.
const MAX_RETRY_TICKS: u64 = 10;

/// The state of one request's search.
#[derive(Default)]
pub(super) struct Search {
    /// The servers that have failed the request, or that it could not log in to.
    pub(super) avoided: Vec<AvoidedServer>,
    /// The permits under the limits of `pgsql_pools`, narrowest first, until a slot takes them.
    pub(super) permits: Vec<Permit>,
    /// The last obstacle, for the error message.
    pub(super) cause: Cause,
    /// The server whose open connections are the request's only hope, because the server is full or
    /// the password is being rotated.
    pub(super) refusing: Option<(Arc<ServerRow>, Arc<Server>, Fault)>,
    /// How often the request has queued at a limit of `pgsql_pools`.
    limit_waits: u32,
    need: Need,
    /// Failed logins that count against `connect_retries_on_failure`.
    failures: u32,
    retry_ticks: u64,
}

/// The connections that a request accepts once it has a slot.
#[derive(Clone, Copy, PartialEq, Eq, Default)]
pub(super) enum Need {
    /// Any connection that fits, also the result of another request's login.
    #[default]
    Any,
    /// Like `Any`, but the request has awaited another's login in vain and now starts its own.
    OwnLogin,
    /// Only a connection that the request has opened itself.
    NewConnection,
}

/// The permits that a queued request keeps.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Keep {
    /// Only the `pool_size` permit: a wider one would keep out other users or databases.
    Own,
    /// All permits until the next tick, because the request has waited. The waiters at two limits
    /// could otherwise pass the two permits of a closed connection around for ever.
    AllBriefly,
    /// All permits. A request that is sent from limit to limit would starve if each wait cost the
    /// permit that the previous wait has won.
    All,
}

/// The facts on which a step depends, as they are when the previous step ends.
pub(super) struct Situation<'a> {
    pub(super) key: &'a PoolKey,
    pub(super) hostgroup: HostgroupId,
    pub(super) config: &'a ProtocolConfig,
    pub(super) limits: &'a Limits,
    pub(super) tick: u64,
    pub(super) is_paused: bool,
    /// The worker has an idle connection to the server of the offered slot.
    pub(super) has_idle: bool,
    /// A login to the offered server is in progress that no request waits for.
    pub(super) has_background_login: bool,
}

/// The outcome of a step.
pub(crate) enum Event<D: Dialect> {
    /// A pick, a queue or a login has yielded a connection or a slot, or has found none.
    Offered(Offer<D>),
    /// A limit of `pgsql_pools` has granted a permit.
    Permitted(Permit),
    /// A wait has ended without a result.
    Woken,
    /// The server's back-off, or else the throttle, forbids a login now.
    Deferred(Arc<ServerRow>, Arc<Server>, Option<Cause>),
    LoginFailed(Arc<ServerRow>, Arc<Server>, ConnectError),
    /// A new connection was closed, because the monitor has not checked the server's new address.
    Unchecked(Arc<Server>),
}

/// The next action of a request.
pub(super) enum Step<D: Dialect> {
    /// Picks a server, and takes an idle connection or a slot there.
    Pick,
    QueueAtLimit(Arc<Limit>, Keep),
    QueueAtServer(Arc<ServerRow>, Arc<Server>, Keep),
    /// Waits for a login that has outlasted another request, or for a released connection.
    AwaitLogin(Arc<ServerRow>, Arc<Server>),
    LogIn(Slot, Arc<Server>, Need),
    /// Sleeps, and then stands in line for the server's released connections until the next login.
    StandBy(Arc<ServerRow>, Arc<Server>, Duration),
    /// Waits for the next tick, a new placement or a released connection.
    AwaitServer,
    AwaitTick,
    /// Ends the search, which begins anew when the database is resumed.
    Pause,
    Done(Connection<D>),
    Fail(AcquireError),
}

impl Search {
    pub(super) fn new(avoid: Option<AvoidedServer>, need: Need) -> Self {
        Self {
            avoided: Vec::from_iter(avoid),
            need,
            ..Self::default()
        }
    }

    /// Decides the step that follows `event`.
    pub(super) fn next<D: Dialect>(&mut self, event: Event<D>, now: &Situation<'_>) -> Step<D> {
        match event {
            Event::Offered(offer) => self.on_offer(offer, now),
            Event::Permitted(permit) => {
                self.permits.push(permit);
                Step::Pick
            }
            Event::Woken => Step::Pick,
            Event::Deferred(row, server, cause) => {
                self.cause = cause.unwrap_or(std::mem::take(&mut self.cause));
                self.avoid(&row, &server, now.tick, 1);
                Step::StandBy(row, server, Duration::ZERO)
            }
            Event::LoginFailed(row, server, error) => self.on_failure(row, server, error, now),
            Event::Unchecked(server) => {
                self.cause = Cause::Unchecked(server);
                Step::AwaitTick
            }
        }
    }

    fn on_offer<D: Dialect>(&mut self, offer: Offer<D>, now: &Situation<'_>) -> Step<D> {
        let (slot, row, server) = match offer {
            Offer::Connection(connection) => return Step::Done(connection),
            _ if now.is_paused => return Step::Pause,
            Offer::Nothing => {
                self.permits.clear();
                return Step::AwaitServer;
            }
            Offer::Full(row, server) => (None, row, server),
            Offer::Slot(mut slot, server) => {
                self.permits.append(&mut slot.permits);
                let row = Arc::clone(&slot);
                (Some(slot), row, server)
            }
        };
        let keep = match self.limit_waits {
            0 => Keep::Own,
            1 | 2 => Keep::AllBriefly,
            _ => Keep::All,
        };
        if let Err(full) = now.limits.take(now.key, now.hostgroup, &mut self.permits) {
            self.cause = Cause::Limit(full.limit.held(), full.scope);
            self.limit_waits += 1;
            return Step::QueueAtLimit(full.limit, keep);
        }
        let Some(mut slot) = slot else {
            self.cause = Cause::Full(row.slots.held(), Arc::clone(&server));
            return Step::QueueAtServer(row, server, keep);
        };
        slot.permits = std::mem::take(&mut self.permits);
        if self.need == Need::NewConnection || self.is_warming(&server) && now.has_idle {
            return Step::LogIn(slot, server, Need::NewConnection);
        }
        // The awaited login has a slot of its own. Awaiting only every other time keeps a request
        // from starving behind logins that fail or do not fit.
        if self.need == Need::Any && now.has_background_login {
            self.need = Need::OwnLogin;
            return Step::AwaitLogin(row, server);
        }
        Step::LogIn(slot, server, std::mem::take(&mut self.need))
    }

    fn on_failure<D: Dialect>(
        &mut self,
        row: Arc<ServerRow>,
        server: Arc<Server>,
        error: ConnectError,
        now: &Situation<'_>,
    ) -> Step<D> {
        let fault = error.fault();
        let variables = &now.config.variables;
        let hostgroup = now.hostgroup;
        let cause = format!("{}: {error}", server.address);
        // In a failover domain, wait out an outage: another server may take over at any moment.
        let is_awaited = matches!(fault, Fault::Starting | Fault::Rotating)
            || error.is_shortage()
            || error.is_outage() && now.config.is_in_domain(hostgroup);
        self.failures += u32::from(!is_awaited);
        let is_hopeless =
            fault == Fault::Client || self.failures > variables.connect_retries_on_failure;
        if is_hopeless && !self.is_warming(&server) {
            return Step::Fail(match error {
                ConnectError::Server { error, .. } => AcquireError::Refused(error),
                _ => AcquireError::Failed {
                    hostgroup,
                    cause,
                    is_denial: error.denial().is_some(),
                },
            });
        }
        self.cause = Cause::Text(cause);
        if matches!(fault, Fault::Full | Fault::Rotating) {
            self.refusing = Some((Arc::clone(&row), Arc::clone(&server), fault));
        }
        self.retry_ticks = match fault {
            Fault::Server => 0,
            _ => (self.retry_ticks + 1).min(MAX_RETRY_TICKS),
        };
        let delay = variables.connect_retries_delay;
        let slept = u64::try_from(delay.as_millis() / TICK.as_millis()).unwrap_or(0);
        self.avoid(&row, &server, now.tick + slept, self.retry_ticks);
        Step::StandBy(row, server, delay)
    }

    /// Whether the login may serve only `connection_warming`, which applies to the first attempt.
    fn is_warming(&self, server: &Server) -> bool {
        server.attributes.warming && self.avoided.is_empty()
    }

    /// Keeps the request away from a server for `ticks`. After warming, an idle connection to that
    /// server will do at once.
    fn avoid(&mut self, row: &ServerRow, server: &Server, from: u64, ticks: u64) {
        let until = from + if self.is_warming(server) { 0 } else { ticks };
        self.avoided.retain(|other| other.row != row.id);
        self.avoided.push(AvoidedServer { row: row.id, until });
    }
}
