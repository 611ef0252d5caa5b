//! The ledger: a node-wide list of one protocol's pooled connections, with traffic totals by
//! database and the number of closes by reason.
//!
//! A connection is listed from the start of its login until it is closed, whichever worker or
//! session has it. The ledger is locked only when a connection opens or closes, and for statistics.

use std::collections::{BTreeMap, HashMap};
use std::ops::Deref;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use quorumsql_config::{HostgroupId, Server, ServerAddress};
use quorumsql_observe::stats::inventory::ConnectionEnds;
use quorumsql_observe::stats::{CloseKey, CloseReason};
use quorumsql_types::Counter;

use super::gate::Gate;
use super::turnover::Turnovers;
use crate::pool::key::PoolKey;

/// Traffic averages cover between one and two of these periods.
pub const STATS_PERIOD: Duration = Duration::from_secs(60);
/// Most databases that have traffic totals. Through an alias for `*`, clients can use any name.
const MAX_DATABASES: usize = 10_000;
/// Most counters of closes. Discovery can bring new addresses without end; all counters then restart.
const MAX_CLOSE_KEYS: usize = 50_000;

macro_rules! traffic {
    ($($(#[$doc:meta])* $name:ident,)*) => {
        /// The traffic counters of one connection. Only the worker that has the connection writes
        /// them.
        #[derive(Debug, Default)]
        pub struct TrafficCells {
            $($(#[$doc])* pub $name: Counter,)*
        }

        /// The traffic totals of one database's connections.
        #[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
        pub struct Traffic {
            $($(#[$doc])* pub $name: u64,)*
        }

        impl Traffic {
            fn add(&mut self, cells: &TrafficCells) {
                $(self.$name += cells.$name.get();)*
            }

            fn since(self, earlier: Self) -> Self {
                Self { $($name: self.$name.saturating_sub(earlier.$name),)* }
            }
        }
    };
}

traffic! {
    /// Finished transactions. A statement outside a transaction counts as one.
    transactions,
    /// Queries and batches.
    queries,
    /// Bytes sent to servers.
    bytes_sent,
    /// Bytes received from servers.
    bytes_recv,
    /// Time in transactions, idle or not.
    transaction_micros,
    /// Time in statements.
    query_micros,
    /// Time that clients have waited for the connections.
    wait_micros,
    /// Times that a client got one of the connections.
    assignments,
    /// Parse messages of clients for named statements.
    client_parses,
    /// `client_parses`, plus the Parse messages that repeat a statement on another connection.
    server_parses,
    /// Bind messages of clients for named statements.
    binds,
}

/// The traffic of all databases.
#[derive(Debug)]
pub struct TrafficReport {
    /// By database: the totals since the start, and the totals within `recent`.
    pub databases: BTreeMap<String, [Traffic; 2]>,
    /// The length of the period that averages cover.
    pub recent: Duration,
}

/// A connection that is open or being opened.
#[derive(Clone, Debug)]
pub struct OpenConnection {
    /// An id that is unique among this node's connections of the protocol.
    pub id: u64,
    /// The user, as clients name it.
    pub user: String,
    /// The database, as clients name it.
    pub database: String,
    /// The hostgroup for which the connection was opened.
    pub hostgroup: HostgroupId,
    /// The server's address.
    pub address: ServerAddress,
    /// The endpoints and the TLS version (empty without TLS); `None` until the login succeeds.
    pub ends: Option<(ConnectionEnds, &'static str)>,
    /// Time since the connect began.
    pub age: Duration,
    /// The connection will be closed when its session releases it.
    pub is_retired: bool,
}

#[derive(Debug)]
pub(crate) struct Record {
    id: u64,
    key: PoolKey,
    hostgroup: HostgroupId,
    address: ServerAddress,
    dialled: Instant,
    epoch: u64,
    pub(crate) ends: OnceLock<(ConnectionEnds, &'static str)>,
    pub(crate) traffic: TrafficCells,
}

/// Keeps a connection in the ledger; derefs to its record. Dropping it counts and logs the close, so
/// no connection can end unseen.
#[derive(Debug)]
pub(crate) struct Registration {
    ledger: Arc<Ledger>,
    record: Arc<Record>,
    /// `Interrupted` until a close sets it: a connection can also be dropped with a cancelled task.
    pub(crate) close_reason: CloseReason,
}

/// The open connections of one protocol on this node, and the traffic totals of closed ones.
#[derive(Debug)]
pub struct Ledger {
    state: Mutex<LedgerState>,
    /// The users' recent logins.
    pub turnovers: Turnovers,
}

type Totals = BTreeMap<String, Traffic>;

#[derive(Debug)]
struct LedgerState {
    last_id: u64,
    open: HashMap<u64, Arc<Record>>,
    closed: Totals,
    closes: BTreeMap<CloseKey, u64>,
    /// The totals at the start of the previous period and of the current one.
    periods: [(Instant, Totals); 2],
}

impl Default for Ledger {
    fn default() -> Self {
        Self {
            state: Mutex::new(LedgerState {
                last_id: 0,
                open: HashMap::new(),
                closed: Totals::new(),
                closes: BTreeMap::new(),
                periods: [(); 2].map(|()| (Instant::now(), Totals::new())),
            }),
            turnovers: Turnovers::default(),
        }
    }
}

impl Ledger {
    /// Lists a connection that is about to be opened in this `epoch` of the gate.
    pub(crate) fn register(
        self: &Arc<Self>,
        key: &PoolKey,
        to: &Server,
        epoch: u64,
    ) -> Registration {
        let mut state = self.state.lock();
        state.last_id += 1;
        let record = Arc::new(Record {
            id: state.last_id,
            key: key.clone(),
            hostgroup: to.hostgroup,
            address: to.address.clone(),
            dialled: Instant::now(),
            epoch,
            ends: OnceLock::new(),
            traffic: TrafficCells::default(),
        });
        state.open.insert(record.id, Arc::clone(&record));
        Registration {
            ledger: Arc::clone(self),
            record,
            close_reason: CloseReason::Interrupted,
        }
    }

    /// Describes all listed connections. `gate` tells which of them are retired.
    pub fn connections(&self, gate: &Gate) -> Vec<OpenConnection> {
        let records: Vec<_> = self.state.lock().open.values().cloned().collect();
        let describe = |record: &Arc<Record>| {
            let (user, database) = record.key.client();
            OpenConnection {
                id: record.id,
                user: user.into(),
                database: database.into(),
                hostgroup: record.hostgroup,
                address: record.address.clone(),
                ends: record.ends.get().cloned(),
                age: record.dialled.elapsed(),
                is_retired: gate.has_retired(&record.epoch.into(), database, record.hostgroup),
            }
        };
        records.iter().map(describe).collect()
    }

    /// Counts the connections to `database`, or to all databases for `None`.
    pub fn count(&self, database: Option<&str>) -> usize {
        let is_meant =
            |open: &&Arc<Record>| database.is_none_or(|name| open.key.client().1 == name);
        self.state.lock().open.values().filter(is_meant).count()
    }

    /// The number of closed connections by hostgroup, server and reason.
    pub fn closes(&self) -> BTreeMap<CloseKey, u64> {
        self.state.lock().closes.clone()
    }

    /// Sums up the traffic of open and closed connections by database.
    pub fn traffic(&self) -> TrafficReport {
        let state = self.state.lock();
        let (began, earlier) = &state.periods[0];
        let with_recent = |(database, total): (String, Traffic)| {
            let recent = total.since(earlier.get(&database).copied().unwrap_or_default());
            (database, [total, recent])
        };
        TrafficReport {
            databases: state.totals().into_iter().map(with_recent).collect(),
            recent: began.elapsed(),
        }
    }

    /// Starts the next averaging period if the current one is over.
    pub(crate) fn advance(&self, now: Instant) {
        let mut state = self.state.lock();
        if now >= state.periods[1].0 + STATS_PERIOD {
            state.periods[0] = (now, state.totals());
            state.periods.swap(0, 1);
        }
    }
}

impl LedgerState {
    fn totals(&self) -> Totals {
        let mut totals = self.closed.clone();
        self.open.values().for_each(|open| open.add_to(&mut totals));
        totals
    }
}

impl Record {
    /// Adds the connection's traffic. A failed login adds no entry, since its database may not
    /// exist.
    fn add_to(&self, totals: &mut Totals) {
        let (_, database) = self.key.client();
        let has_room = totals.len() < MAX_DATABASES || totals.contains_key(database);
        if self.ends.get().is_some() && has_room {
            totals
                .entry(database.into())
                .or_default()
                .add(&self.traffic);
        }
    }
}

impl Deref for Registration {
    type Target = Record;

    fn deref(&self) -> &Record {
        &self.record
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        let mut state = self.ledger.state.lock();
        state.open.remove(&self.id);
        // A failed login has opened no connection.
        if self.ends.get().is_none() {
            return;
        }
        self.add_to(&mut state.closed);
        if state.closes.len() >= MAX_CLOSE_KEYS {
            state.closes.clear();
        }
        let key = CloseKey {
            hostgroup: self.hostgroup,
            address: self.address.clone(),
            reason: self.close_reason,
        };
        *state.closes.entry(key).or_default() += 1;
        drop(state);

        let (user, database) = self.key.client();
        let age = self.dialled.elapsed();
        self.ledger.turnovers.add_closed(user, age);
        tracing::debug!(
            server = %self.address,
            hostgroup = self.hostgroup.0,
            user,
            database,
            ?age,
            reason = self.close_reason.name(),
            "server connection is closed"
        );
    }
}
