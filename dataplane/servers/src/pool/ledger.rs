//! Every pooled connection of a protocol from its dialling to its end, wherever it is, and what
//! the connections of each database have carried. Locked when one begins and ends, and by readers.

use std::collections::{BTreeMap, HashMap};
use std::ops::Deref;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use quorumsql_config::{HostgroupId, Server, ServerAddress};
use quorumsql_observe::stats::inventory::ConnectionEnds;
use quorumsql_types::Counter;

use super::gate::Gate;
use super::key::PoolKey;

/// Averages are taken over one to two of these.
pub const STATS_PERIOD: Duration = Duration::from_secs(60);
/// Databases whose closed connections are still counted: an alias for `*` can have any name.
const MAX_DATABASES: usize = 10_000;

macro_rules! traffic {
    ($($(#[$doc:meta])* $name:ident,)*) => {
        /// What one connection has carried. Only the worker that has it writes.
        #[derive(Debug, Default)]
        pub struct TrafficCells {
            $($(#[$doc])* pub $name: Counter,)*
        }

        /// What the connections of a database have carried.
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
    /// Transactions that have ended. A statement outside of one counts as one.
    transactions,
    /// Queries and batches.
    queries,
    /// Bytes to servers.
    bytes_sent,
    /// Bytes from servers.
    bytes_recv,
    /// Time in transactions, idle or not.
    transaction_micros,
    /// Time in statements.
    query_micros,
    /// Time that clients have waited for the connections.
    wait_micros,
}

/// The traffic of all databases.
#[derive(Debug)]
pub struct TrafficReport {
    /// By database: since the start, and within `recent`.
    pub databases: BTreeMap<String, [Traffic; 2]>,
    /// The time that averages are about.
    pub recent: Duration,
}

/// A connection that is open or being opened.
#[derive(Clone, Debug)]
pub struct OpenConnection {
    /// Unique on this node.
    pub id: u64,
    /// The user of its clients.
    pub user: String,
    /// Their name for its database.
    pub database: String,
    /// The hostgroup for which it was opened.
    pub hostgroup: HostgroupId,
    /// Its server.
    pub address: ServerAddress,
    /// With its TLS version, or an empty text. `None` = it has not logged in yet.
    pub ends: Option<(ConnectionEnds, &'static str)>,
    /// Time since it was dialled.
    pub age: Duration,
    /// It is closed when its client gives it back.
    pub is_retired: bool,
}

#[derive(Debug)]
pub(super) struct Record {
    id: u64,
    key: PoolKey,
    hostgroup: HostgroupId,
    address: ServerAddress,
    dialled: Instant,
    epoch: u64,
    pub(super) ends: OnceLock<(ConnectionEnds, &'static str)>,
    pub(super) traffic: TrafficCells,
}

/// Keeps a connection in the ledger; derefs to its record.
#[derive(Debug)]
pub(super) struct Registration {
    ledger: Arc<Ledger>,
    record: Arc<Record>,
}

#[derive(Debug)]
pub struct Ledger(Mutex<Books>);

type Totals = BTreeMap<String, Traffic>;

#[derive(Debug)]
struct Books {
    last_id: u64,
    open: HashMap<u64, Arc<Record>>,
    closed: Totals,
    /// The totals at the start of the last period and of this one.
    periods: [(Instant, Totals); 2],
}

impl Default for Ledger {
    fn default() -> Self {
        Self(Mutex::new(Books {
            last_id: 0,
            open: HashMap::new(),
            closed: Totals::new(),
            periods: [(); 2].map(|()| (Instant::now(), Totals::new())),
        }))
    }
}

impl Ledger {
    /// A connection is dialled in this `epoch` of the gate.
    pub(super) fn register(
        self: &Arc<Self>,
        key: &PoolKey,
        to: &Server,
        epoch: u64,
    ) -> Registration {
        let mut books = self.0.lock();
        books.last_id += 1;
        let record = Arc::new(Record {
            id: books.last_id,
            key: key.clone(),
            hostgroup: to.hostgroup,
            address: to.address.clone(),
            dialled: Instant::now(),
            epoch,
            ends: OnceLock::new(),
            traffic: TrafficCells::default(),
        });
        books.open.insert(record.id, Arc::clone(&record));
        Registration {
            ledger: Arc::clone(self),
            record,
        }
    }

    pub fn connections(&self, gate: &Gate) -> Vec<OpenConnection> {
        let records: Vec<_> = self.0.lock().open.values().cloned().collect();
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
                is_retired: gate.has_retired(&record.epoch.into(), database),
            }
        };
        records.iter().map(describe).collect()
    }

    /// Counts the connections to `database` (`None` = to any).
    pub fn count(&self, database: Option<&str>) -> usize {
        let is_meant =
            |open: &&Arc<Record>| database.is_none_or(|name| open.key.client().1 == name);
        self.0.lock().open.values().filter(is_meant).count()
    }

    pub fn traffic(&self) -> TrafficReport {
        let books = self.0.lock();
        let (began, earlier) = &books.periods[0];
        let with_recent = |(database, total): (String, Traffic)| {
            let recent = total.since(earlier.get(&database).copied().unwrap_or_default());
            (database, [total, recent])
        };
        TrafficReport {
            databases: books.totals().into_iter().map(with_recent).collect(),
            recent: began.elapsed(),
        }
    }

    /// Begins the next period if this one is over.
    pub(super) fn advance(&self, now: Instant) {
        let mut books = self.0.lock();
        if now >= books.periods[1].0 + STATS_PERIOD {
            books.periods[0] = (now, books.totals());
            books.periods.swap(0, 1);
        }
    }
}

impl Books {
    fn totals(&self) -> Totals {
        let mut totals = self.closed.clone();
        self.open.values().for_each(|open| open.add_to(&mut totals));
        totals
    }
}

impl Record {
    /// A login that has failed leaves no trace: its database may not exist.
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
        let mut books = self.ledger.0.lock();
        books.open.remove(&self.record.id);
        self.record.add_to(&mut books.closed);
    }
}
