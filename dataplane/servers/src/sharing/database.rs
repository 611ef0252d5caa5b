//! The per-database state that all workers of a node share: the catalog, and the requests for a
//! newer one.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::Instant;

use parking_lot::Mutex;
use quorumsql_config::{HostgroupId, Protocol, ServerAddress};
use quorumsql_wire::sql::Definition;
use tokio::sync::{Notify, watch};

use super::catalog::{Catalog, Schema};
use super::mysql::ddl::Ddl;
use super::notice::{Change, Notice};
use super::quota::Quota;
use super::settings::ReadSettings;
use super::state::{Freshness, ReaderPhase, State};
use super::{SharingRow, UnreadCatalog};
use crate::hashing::Hashing;

/// The most databases that have a catalog reader at the same time.
pub(super) const MAX_READERS: usize = 4096;
/// The most databases whose last catalog is kept.
const MAX_DATABASES: usize = 4 * MAX_READERS;

/// The source of epochs. Epochs are unique across databases, because a view may change from one
/// database to another.
static EPOCHS: AtomicU64 = AtomicU64::new(1);

/// Identifies a catalog.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Key {
    /// The servers' protocol.
    pub protocol: Protocol,
    /// The writer hostgroup.
    pub hostgroup: HostgroupId,
    /// PostgreSQL: the database name. MySQL: the user name, because a server has one catalog of
    /// which each user sees a different part.
    pub scope: Box<str>,
}

/// The catalogs of all databases that a node uses.
#[derive(Default)]
pub struct Databases {
    all: Mutex<HashMap<Key, Arc<Database>>>,
    /// The MySQL hostgroups whose monitor sees all objects, each with the entry that serves all
    /// users.
    common: Mutex<HashMap<HostgroupId, Arc<Database>>>,
    /// Each reader holds a clone.
    pub(super) readers: Arc<()>,
    quotas: Mutex<HashMap<(Protocol, ServerAddress), Arc<Quota>>>,
    /// Entries have been dropped, so a new entry's database may have been in use before.
    has_forgotten: AtomicBool,
    /// The writer hostgroups whose missing grant has been logged.
    logged_grants: Mutex<HashSet<(Protocol, HostgroupId)>>,
    /// The thread that judges catalogs, one at a time, so that workers are not held up.
    pub(super) judging: Hashing,
}

pub(super) struct Database {
    pub(super) key: Key,
    /// Changes when the verdict changes, comes into doubt or is cleared.
    pub(super) epoch: AtomicU64,
    /// Counts the notices of DDL. Most of PostgreSQL's leave the epoch as it is.
    pub(super) ddl_count: AtomicU64,
    pub(super) state: Mutex<State>,
    pub(super) read_settings: ReadSettings,
    /// Wakes the reader before its next poll is due.
    pub(super) wake: Notify,
    /// Signals the end of each read attempt.
    pub(super) attempts: watch::Sender<()>,
    /// Counts the attempts that could not reach their server. Each moves the reader on to the next
    /// server of the hostgroup.
    pub(super) unreached: AtomicUsize,
}

impl Database {
    /// Makes all views look at the state again.
    pub(super) fn advance_epoch(&self) {
        let epoch = EPOCHS.fetch_add(1, Ordering::Relaxed);
        self.epoch.store(epoch, Ordering::Release);
    }

    /// Tells the views and the reader of a new request.
    pub(super) fn announce_doubt(&self) {
        self.advance_epoch();
        self.wake.notify_one();
    }

    /// Has the read for `ticket` begin at once, because a client waits for it.
    pub(super) fn need(&self, state: &mut State, ticket: u64) {
        if state.requests.need(ticket) {
            if state.attempt_began.is_none() {
                state.requests.restart_waits(Instant::now());
            }
            self.wake.notify_one();
        }
    }

    /// Records that a statement has got a connection while the verdict is in doubt. Returns the
    /// ticket that must be cleared before the connection passes to another client.
    pub(super) fn note_held(&self, has_ddl: bool) -> u64 {
        let mut state = self.state.lock();
        if state.note_held(Instant::now()) {
            self.announce_doubt();
        }
        let of_ddl = if has_ddl { state.ddl.ticket } else { 0 };
        state.requests.doubted.max(of_ddl)
    }

    fn rows(&self) -> Vec<SharingRow> {
        let state = self.state.lock();
        let now = Instant::now();
        let catalog = &state.catalog;
        let row = |key: &str, schema: &Schema| SharingRow {
            hostgroup: self.key.hostgroup,
            database: match self.key.protocol {
                Protocol::Mysql => schema.name.clone(),
                Protocol::Pgsql => self.key.scope.to_string(),
            },
            verdict: match catalog.verdict(key) {
                _ if state.is_outdated(now) => "outdated",
                "shared" if state.is_refused => "not verified",
                verdict => verdict,
            },
            objects: schema.objects.iter().cloned().collect(),
            routines: schema.routines.iter().cloned().collect(),
            lifelong: schema.lifelong.iter().cloned().collect(),
            account: catalog.account.clone(),
            age: state.answered.map(|answered| answered.elapsed()),
            problem: state
                .explanation(now)
                .or_else(|| schema.missing_grant().map(Into::into)),
        };
        if catalog.is_read() || !catalog.schemas.is_empty() {
            let schemas = catalog.schemas.iter();
            schemas.map(|(key, schema)| row(key, schema)).collect()
        } else {
            vec![row("", &Schema::default())]
        }
    }
}

impl Databases {
    /// The entry that serves `key`, if a statement has needed it before.
    fn known(&self, key: &Key) -> Option<Arc<Database>> {
        let common = self.common.lock().get(&key.hostgroup).cloned();
        common
            .filter(|_| key.protocol == Protocol::Mysql)
            .or_else(|| self.all.lock().get(key).cloned())
    }

    pub(super) fn find(&self, key: &Key) -> Arc<Database> {
        self.known(key).unwrap_or_else(|| {
            let mut all = self.all.lock();
            if all.len() >= MAX_DATABASES {
                all.retain(|_, database| database.state.lock().reader.has_task());
                self.has_forgotten.store(true, Ordering::Relaxed);
            }
            Arc::clone(all.entry(key.clone()).or_insert_with(|| {
                let mut state = State::default();
                state.connections.were_unjudged = self.has_forgotten.load(Ordering::Relaxed);
                Arc::new(Database {
                    key: key.clone(),
                    epoch: AtomicU64::new(EPOCHS.fetch_add(1, Ordering::Relaxed)),
                    ddl_count: AtomicU64::new(0),
                    state: Mutex::new(state),
                    read_settings: ReadSettings::default(),
                    wake: Notify::new(),
                    attempts: watch::Sender::new(()),
                    unreached: AtomicUsize::new(0),
                })
            }))
        })
    }

    /// The turns at the catalog connections to a server.
    pub(super) fn quota(&self, protocol: Protocol, address: &ServerAddress) -> Arc<Quota> {
        let mut quotas = self.quotas.lock();
        let key = (protocol, address.clone());
        if !quotas.contains_key(&key) {
            quotas.retain(|_, quota| Arc::strong_count(quota) > 1);
        }
        Arc::clone(quotas.entry(key).or_default())
    }

    /// The newest catalog for `key`, however old. Does not query the server.
    pub fn catalog(&self, key: &Key) -> Option<Arc<Catalog>> {
        Some(Arc::clone(&self.known(key)?.state.lock().catalog))
    }

    /// Records whether the catalog of `database` is valid for all users of its MySQL hostgroup.
    pub(super) fn note_common(&self, database: &Arc<Database>, is_for_everybody: bool) {
        let mut common = self.common.lock();
        let hostgroup = database.key.hostgroup;
        let known = common.entry(hostgroup).or_insert(Arc::clone(database));
        if !is_for_everybody && Arc::ptr_eq(known, database) {
            common.remove(&hostgroup);
        }
    }

    /// The entries of `protocol` whose keys `are_meant`.
    fn select(&self, protocol: Protocol, are_meant: impl Fn(&Key) -> bool) -> Vec<Arc<Database>> {
        let all = self.all.lock();
        let meant = (all.iter()).filter(|(key, _)| key.protocol == protocol && are_meant(key));
        meant.map(|(_, database)| Arc::clone(database)).collect()
    }

    /// Records DDL that has ended, through this node or another.
    #[cold]
    pub fn note_ddl(&self, notice: &Notice) {
        match &notice.change {
            Change::Mysql(ddl) => self.note_mysql_ddl(notice.hostgroup(), ddl),
            Change::Pgsql {
                database,
                definition,
                removes_code,
            } => {
                let key = Key {
                    protocol: Protocol::Pgsql,
                    hostgroup: notice.hostgroup(),
                    scope: database.clone(),
                };
                self.note_pgsql_ddl(&key, definition, *removes_code);
            }
        }
    }

    fn note_pgsql_ddl(&self, key: &Key, definition: &Definition, removes_code: bool) {
        let Some(database) = self.known(key) else {
            return;
        };
        let mut state = database.state.lock();
        database.ddl_count.fetch_add(1, Ordering::Release);
        state.removals += u64::from(removes_code);
        state.tables = None;
        state.ddl.add(definition);
        state.last_ddl = Some(Instant::now());
        if state.judge_ddl(Instant::now()) {
            database.announce_doubt();
        }
    }

    /// A changed schema is read again when a statement next needs it.
    fn note_mysql_ddl(&self, hostgroup: HostgroupId, ddl: &Ddl) {
        for database in self.select(Protocol::Mysql, |key| key.hostgroup == hostgroup) {
            let state = &mut *database.state.lock();
            if state.demand.note_change(ddl, &state.catalog) {
                state.removals += 1;
                database.ddl_count.fetch_add(1, Ordering::Release);
                database.advance_epoch();
            }
        }
    }

    /// Whether a reader is still at work in the PostgreSQL database `name` after [`Self::vacate`].
    pub fn is_vacating(&self, name: &str) -> bool {
        let named = self.select(Protocol::Pgsql, |key| *key.scope == *name);
        (named.iter()).any(|database| database.state.lock().reader == ReaderPhase::Stopping)
    }

    /// Closes the catalog readers' connections to the PostgreSQL databases whose keys are meant.
    pub fn vacate(&self, is_meant: impl Fn(&Key) -> bool) {
        for database in self.select(Protocol::Pgsql, is_meant) {
            let mut state = database.state.lock();
            if state.reader.has_task() {
                state.reader = ReaderPhase::Stopping;
            }
            state.vacated = Some(Instant::now());
            state.freshness = Freshness::default();
            database.wake.notify_one();
        }
    }

    /// The catalogs in use that have no current verdict although their server runs, sorted by key.
    pub fn unread(&self) -> Vec<UnreadCatalog> {
        self.with_cause(|state| state.why_unread(Instant::now()))
    }

    /// The catalogs in use with code that no account may read, sorted by key. Each cause has the GRANT.
    pub fn ungranted(&self) -> Vec<UnreadCatalog> {
        self.with_cause(|state| state.missing_grant().map(Into::into))
    }

    fn with_cause(&self, cause: impl Fn(&State) -> Option<String>) -> Vec<UnreadCatalog> {
        let found = self.serving().into_iter().filter_map(|(key, database)| {
            let state = database.state.lock();
            let cause = state.reader.has_task().then(|| cause(&state))??;
            Some(UnreadCatalog { key, cause })
        });
        found.collect()
    }

    /// The entries that serve any user or database.
    fn serving(&self) -> BTreeMap<Key, Arc<Database>> {
        let keys: Vec<_> = self.all.lock().keys().cloned().collect();
        let serving = keys.iter().filter_map(|key| self.known(key));
        serving.map(|entry| (entry.key.clone(), entry)).collect()
    }

    /// Logs which GRANT would let the node read the stored code behind `hostgroup`, once for each.
    pub fn log_missing_grant(&self, protocol: Protocol, hostgroup: HostgroupId, cause: &str) {
        if self.logged_grants.lock().insert((protocol, hostgroup)) {
            tracing::warn!(
                hostgroup = hostgroup.0,
                cause,
                "a grant is missing, so connections are reset between clients, and a client can lose the state that a trigger or view has left"
            );
        }
    }

    /// The rows of `stats_*_sharing`: one for each database, or for each MySQL schema that
    /// has been used.
    pub fn rows(&self, protocol: Protocol) -> Vec<SharingRow> {
        let mut serving = self.serving();
        serving.retain(|key, _| key.protocol == protocol);
        let mut rows: Vec<_> = serving.values().flat_map(|entry| entry.rows()).collect();
        rows.sort_by(|a, b| {
            (a.hostgroup, &a.database, &a.account).cmp(&(b.hostgroup, &b.database, &b.account))
        });
        rows
    }
}
