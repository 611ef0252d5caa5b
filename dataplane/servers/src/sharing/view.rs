//! Each worker's cached view of a database's catalog. Checking that the view is current costs a
//! statement one atomic load.

use std::cell::{Cell, Ref, RefCell};
use std::collections::{BTreeSet, HashMap};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use quorumsql_config::{HostgroupId, Protocol, ProtocolConfig, UserSharing};
use quorumsql_io::driver;
use quorumsql_wire::sql::StatementClass::{LockingRead, Read, Set};
use quorumsql_wire::sql::{CodeEffects, NameKey, StatementFacts};

use super::accounts::ClientLogin;
use super::catalog::{Catalog, CatalogSource, MissingName};
use super::database::{Database, Databases, Key};
use super::mysql::ddl::{only_defines, schemas_of};
use super::object::routine_key;
use super::requests::Requests;
use super::sequences::{SequenceUse, Tables};
use super::state::State;
use super::{errand, reader};
use crate::backend::mysql::Mysql;
use crate::backend::pgsql::Pgsql;
use crate::pool::{Pool, WorkerResources};

/// The most views per worker, and the most missed names per view. At the limit, all are dropped.
const LIMIT: usize = 4096;
/// Ticks between two reports that a MySQL schema is in use.
const REPORT_TICKS: u64 = 100;

/// A session's handle to the catalog of its database.
pub struct Lookup {
    /// The user's `sharing` attribute.
    pub mode: UserSharing,
    /// A `RefCell` would cost each idle session another word.
    last: Cell<Option<Rc<View>>>,
}

impl Clone for Lookup {
    fn clone(&self) -> Self {
        Self {
            mode: self.mode,
            last: Cell::new(self.with_last(|last| last.clone())),
        }
    }
}

/// One worker's access to the catalogs. Catalog readers run as tasks of the worker that needs them
/// first.
pub struct Catalogs {
    pub(super) worker: Rc<WorkerResources>,
    pub(super) databases: Arc<Databases>,
    /// The pools lend connections to readers that have none.
    pub(super) mysql_pool: Rc<Pool<Mysql>>,
    pub(super) pgsql_pool: Rc<Pool<Pgsql>>,
    views: RefCell<HashMap<Key, Rc<View>>>,
}

impl Catalogs {
    /// Creates a worker's access to `databases`, which all workers share.
    #[must_use]
    pub fn new(
        worker: Rc<WorkerResources>,
        databases: Arc<Databases>,
        mysql_pool: Rc<Pool<Mysql>>,
        pgsql_pool: Rc<Pool<Pgsql>>,
    ) -> Self {
        Self {
            worker,
            databases,
            mysql_pool,
            pgsql_pool,
            views: RefCell::default(),
        }
    }
}

/// One worker's cached reference to a database's catalog.
pub struct View {
    key: Key,
    pub(super) database: RefCell<Arc<Database>>,
    pub(super) catalog: RefCell<Arc<Catalog>>,
    /// The tick and the database's epoch at which `catalog` was last found current.
    checked: Cell<(u64, u64)>,
    oldest_connection: Cell<u64>,
    requests: Cell<Requests>,
    /// PostgreSQL: the tables, with the database's count of DDL at which they were current.
    tables: RefCell<Option<(Arc<Tables>, u64)>>,
    /// Routine names that the catalog lacked, each with the ticket of the read that it has caused.
    missed: RefCell<HashMap<Box<str>, u64>>,
    /// MySQL: the schemas and other qualifiers that are known to need no read at this epoch.
    current: RefCell<BTreeSet<NameKey>>,
}

/// Identifies the verdict by which a statement was judged. The default stands for none.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Basis(u64);

impl Basis {
    /// A verdict that was in doubt already.
    const PROVISIONAL: Self = Self(u64::MAX);

    /// Whether the verdict was in doubt when the statement was judged.
    pub fn is_provisional(self) -> bool {
        self == Self::PROVISIONAL
    }
}

/// Changes with each DDL that any node passes on, and each change that the catalog's reader sees.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct SchemaVersion {
    pub(crate) epoch: u64,
    pub(crate) ddl_count: u64,
}

/// Whether a statement that looks like a read writes, through a view, a policy or the like.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub enum ReadRisk {
    /// The statement does not write that way, or is no read.
    #[default]
    None,
    /// The verdict is missing or outdated, so [`View::needs_writer`] decides where the read runs.
    Unknown,
    /// The catalog shows code that writes, or the accounts may not read the catalog.
    MayWrite,
}

/// The wait of a read for the verdict, without which it counts as a write.
pub struct CatalogWait {
    database: Arc<Database>,
    ticket: u64,
    deadline: Instant,
}

impl CatalogWait {
    /// Waits until the reader has done its work, or until the deadline.
    pub async fn finish(&self, catalogs: &Rc<Catalogs>) {
        let mut attempts = self.database.attempts.subscribe();
        let is_served = || {
            let state = &mut *self.database.state.lock();
            errand::look_in_pool(catalogs, &self.database, state);
            state.requests.has_served(self.ticket)
        };
        let served = async { while !is_served() && attempts.changed().await.is_ok() {} };
        tokio::select! {
            () = served => {}
            () = driver::sleep(self.deadline.saturating_duration_since(Instant::now())) => {}
        }
    }
}

impl Lookup {
    /// A handle for a session whose user has this `sharing` attribute.
    pub fn new(mode: UserSharing) -> Self {
        Self {
            mode,
            last: Cell::default(),
        }
    }

    #[inline]
    fn with_last<T>(&self, look: impl FnOnce(&mut Option<Rc<View>>) -> T) -> T {
        let mut last = self.last.take();
        let seen = look(&mut last);
        self.last.set(last);
        seen
    }

    /// The view of the database behind `hostgroup`. `scope` is as in [`Key`], and must not change
    /// within a session. Returns `None` if the user's attributes override the catalog.
    #[inline]
    pub fn view(
        &self,
        catalogs: &Rc<Catalogs>,
        (protocol, side): (Protocol, &ProtocolConfig),
        hostgroup: HostgroupId,
        scope: &str,
    ) -> Option<Rc<View>> {
        if self.mode != UserSharing::Verified {
            return None;
        }
        let hostgroup = side.writer_of(hostgroup);
        self.with_last(|last| {
            if (last.as_ref()).is_none_or(|view| view.key.hostgroup != hostgroup) {
                let key = Key {
                    protocol,
                    hostgroup,
                    scope: scope.into(),
                };
                *last = Some(View::of(catalogs, key));
            }
            last.clone()
        })
    }

    /// The view that was used last, if a statement that it has judged on `basis` must be judged
    /// again.
    #[inline]
    pub fn outdated_view(&self, basis: Basis) -> Option<Rc<View>> {
        self.with_last(|last| {
            let view = last.as_ref().filter(|_| basis != Basis::default())?;
            (Basis(view.epoch()) != basis).then(|| Rc::clone(view))
        })
    }

    /// Whether only explicitly called routines can leave state in the database that was viewed
    /// last.
    #[inline]
    pub fn has_no_hidden_code(&self) -> bool {
        self.with_last(|last| {
            (last.as_ref()).is_some_and(|view| view.catalog().has_no_hidden_code())
        })
    }
}

impl View {
    #[cold]
    fn of(catalogs: &Rc<Catalogs>, key: Key) -> Rc<Self> {
        let mut views = catalogs.views.borrow_mut();
        if views.len() >= LIMIT {
            views.clear();
        }
        let new = |key: &Key| Rc::new(Self::new(&catalogs.databases, key));
        Rc::clone(views.entry(key).or_insert_with_key(new))
    }

    pub(super) fn new(databases: &Databases, key: &Key) -> Self {
        Self {
            key: key.clone(),
            database: RefCell::new(databases.find(key)),
            catalog: RefCell::default(),
            checked: Cell::default(),
            oldest_connection: Cell::default(),
            requests: Cell::default(),
            tables: RefCell::default(),
            missed: RefCell::default(),
            current: RefCell::default(),
        }
    }

    /// The catalog as of the last [`Self::check`].
    #[inline]
    pub fn catalog(&self) -> Ref<'_, Catalog> {
        Ref::map(self.catalog.borrow(), |catalog| &**catalog)
    }

    /// The same catalog, to keep beyond the next check.
    pub fn keep_catalog(&self) -> Arc<Catalog> {
        Arc::clone(&self.catalog.borrow())
    }

    /// The lowest `born` value of a connection that may be taken from the pool.
    pub fn oldest_connection(&self) -> u64 {
        self.oldest_connection.get()
    }

    /// Identifies the verdict on a request that needs `ticket`, for [`Lookup::outdated_view`].
    #[inline]
    pub fn basis(&self, ticket: u64) -> Basis {
        let requests = self.requests.get();
        let is_in_doubt = match self.key.protocol {
            Protocol::Mysql => ticket.max(requests.doubted) > requests.cleared,
            // Any text may still join the request's batch.
            Protocol::Pgsql => requests.is_in_doubt(),
        };
        if is_in_doubt {
            Basis::PROVISIONAL
        } else {
            Basis(self.checked.get().1)
        }
    }

    /// The version of the database's schema; `None` unless the verdict `basis` is the current one.
    #[inline]
    pub fn schema_version(&self, basis: Basis) -> Option<SchemaVersion> {
        let epoch = self.epoch();
        let ddl_count = self.ddl_count();
        (basis == Basis(epoch)).then_some(SchemaVersion { epoch, ddl_count })
    }

    /// Whether a request that needs `ticket` has no verdict, so that it must run on the writer.
    #[inline]
    pub fn needs_writer(&self, ticket: u64) -> bool {
        self.requests.get().needs_writer(ticket)
    }

    #[inline]
    fn ddl_count(&self) -> u64 {
        self.database.borrow().ddl_count.load(Ordering::Acquire)
    }

    /// PostgreSQL: a text's use of last sequence values, if its code has these effects and its
    /// verdict is current.
    pub fn sequence_use(&self, facts: &StatementFacts, code: &CodeEffects) -> SequenceUse {
        let known = self.tables.borrow();
        let tables = known
            .as_ref()
            .filter(|(_, count)| *count == self.ddl_count());
        let tables = tables.map(|(tables, _)| &**tables);
        SequenceUse::in_database(facts, code, tables, self.catalog().has_cached_sequence)
    }

    #[inline]
    fn epoch(&self) -> u64 {
        self.database.borrow().epoch.load(Ordering::Acquire)
    }

    /// Whether the catalog has been found current in this tick.
    #[inline]
    pub fn is_checked(&self, catalogs: &Catalogs) -> bool {
        self.checked.get() == (catalogs.worker.ticker().now(), self.epoch())
    }

    /// Runs once per tick: marks the catalog as in use, and has it read if that is due. The reader
    /// may need the login of the `client`.
    #[cold]
    pub fn check(&self, catalogs: &Rc<Catalogs>, client: ClientLogin) {
        let database = catalogs.databases.find(&self.key);
        let before = self.database.replace(Arc::clone(&database));
        if !Arc::ptr_eq(&before, &database) {
            self.missed.borrow_mut().clear();
        }
        let state = &mut *database.state.lock();
        if state.note_use(Instant::now()) {
            database.announce_doubt();
        }
        if state.requests.outdated > state.requests.cleared {
            (state.connections).note_outdated(state.freshness.verified, &catalogs.worker.dialer);
        } else {
            state.connections.note_shared(Instant::now());
        }
        reader::note_name(catalogs, &database, state, &client.database);
        state.clients.login.get_or_insert(client);
        reader::ensure(catalogs, &database, state);
        self.adopt(state);
        let now = catalogs.worker.ticker().now();
        let (before, _) = self.checked.replace((now, self.epoch()));
        if now / REPORT_TICKS != before / REPORT_TICKS {
            self.current.borrow_mut().clear();
        }
    }

    fn adopt(&self, state: &State) {
        if self.checked.get().1 != self.epoch() {
            self.current.borrow_mut().clear();
        }
        self.catalog.replace(Arc::clone(&state.catalog));
        self.requests.set(state.requests);
        (self.tables).replace(
            state
                .tables
                .clone()
                .map(|tables| (tables, self.ddl_count())),
        );
        self.oldest_connection
            .set(state.connections.oldest.max(self.oldest_connection.get()));
        self.checked.set((self.checked.get().0, self.epoch()));
    }

    /// The oldest generation of connections whose logins hold for a new session. Call this after
    /// [`Self::check`].
    pub fn oldest_login(&self, catalogs: &Catalogs) -> u64 {
        let database = self.database.borrow();
        let state = &mut *database.state.lock();
        let are_watched = state.watches_accounts();
        (state.connections).oldest_login(are_watched, &catalogs.worker.dialer, Instant::now())
    }

    /// The wait of a statement that needs `ticket`, if that is open and the statement has a `limit`.
    #[inline]
    pub fn wait(
        &self,
        ticket: u64,
        limit: impl FnOnce() -> Option<Duration>,
    ) -> Option<CatalogWait> {
        let requests = self.requests.get();
        let ticket = ticket.max(requests.outdated);
        (ticket > requests.cleared).then(|| self.wait_for(ticket, limit()?))?
    }

    #[cold]
    fn wait_for(&self, ticket: u64, limit: Duration) -> Option<CatalogWait> {
        let database = self.database.borrow();
        let state = &mut *database.state.lock();
        self.adopt(state);
        database.need(state, ticket);
        Some(CatalogWait {
            deadline: state.requests.deadline(ticket, limit, Instant::now())?,
            database: Arc::clone(&database),
            ticket,
        })
    }

    /// The ticket of the read that the verdict on a statement in `schema` needs, apart from a read that
    /// all statements need. Requests the read, if there is one.
    #[inline]
    pub fn ticket_for(&self, catalogs: &Rc<Catalogs>, schema: &str, facts: &StatementFacts) -> u64 {
        let is_checked = self.checked.get().1 == self.epoch();
        let is_current = |name| self.current.borrow().contains(&name);
        let of_names = match self.key.protocol {
            Protocol::Pgsql if is_checked && !self.requests.get().has_partial_doubt() => 0,
            Protocol::Pgsql => self.ask(catalogs, |state| {
                if state.ddl.concerns(facts) {
                    state.ddl.ticket
                } else {
                    0
                }
            }),
            Protocol::Mysql if is_checked && schemas_of(schema, facts).all(is_current) => 0,
            Protocol::Mysql => self.ask(catalogs, |state| self.use_schemas(state, schema, facts)),
        };
        if facts.calls.is_empty() {
            return of_names;
        }
        of_names.max(self.ask_for_calls(catalogs, schema, facts))
    }

    /// MySQL: reports the schemas that a statement uses, and returns the ticket that they need.
    fn use_schemas(&self, state: &mut State, schema: &str, facts: &StatementFacts) -> u64 {
        if only_defines(facts) {
            return 0;
        }
        let mut current = self.current.borrow_mut();
        if current.len() >= LIMIT {
            current.clear();
        }
        let own = (!schema.is_empty()).then(|| NameKey::of(schema.as_bytes()));
        let tickets = schemas_of(schema, facts).map(|name| {
            let is_own = own == Some(name);
            let ticket = (state.demand).note_use(name, is_own, &state.catalog, &mut state.requests);
            if ticket <= state.requests.cleared {
                current.insert(name);
            }
            ticket
        });
        tickets.max().unwrap_or(0)
    }

    /// Requests a read if the catalog lacks a routine that the statement calls, because the routine may
    /// be new. Each name causes one read.
    fn ask_for_calls(&self, catalogs: &Rc<Catalogs>, schema: &str, facts: &StatementFacts) -> u64 {
        let mut missed = self.missed.borrow_mut();
        if missed.len() >= LIMIT {
            missed.clear();
        }
        let ask = |key: &str| {
            self.ask(catalogs, |state| {
                state.connections.asked.add(key.as_bytes());
                match key.split_once('.') {
                    Some((schema, _)) if self.key.protocol == Protocol::Mysql => state
                        .demand
                        .require_read(NameKey::of(schema.as_bytes()), &mut state.requests),
                    _ => state.requests.issue_partial(Instant::now()),
                }
            })
        };
        let keys = (facts.calls.iter()).map(|name| routine_key(self.key.protocol, schema, name));
        let lacking = keys.filter(|key| self.catalog().lacks(key));
        let tickets = lacking.map(|key| *missed.entry(key).or_insert_with_key(|key| ask(key)));
        tickets.max().unwrap_or(0)
    }

    /// Lets `choose` pick or issue a ticket, and has the reader serve it.
    #[cold]
    fn ask(&self, catalogs: &Rc<Catalogs>, choose: impl FnOnce(&mut State) -> u64) -> u64 {
        let database = self.database.borrow();
        let state = &mut *database.state.lock();
        self.adopt(state);
        let ticket = choose(state);
        self.requests.set(state.requests);
        if ticket > state.requests.cleared {
            database.wake.notify_one();
            reader::ensure(catalogs, &database, state);
        }
        ticket
    }

    /// Judges whether a statement in `schema` writes although it looks like a read. May replace the
    /// catalog, so none must be borrowed.
    #[inline]
    pub fn read_risk(
        &self,
        catalogs: &Rc<Catalogs>,
        schema: &str,
        facts: &StatementFacts,
    ) -> ReadRisk {
        if !matches!(facts.class, Read | LockingRead | Set) {
            return ReadRisk::None;
        }
        let ticket = if self.requests.get().has_partial_doubt() {
            self.ticket_for(catalogs, schema, facts)
        } else {
            0
        };
        let requests = self.requests.get();
        let is_current = ticket <= requests.cleared && !requests.needs_writer(0);
        let catalog = self.catalog();
        match catalog.source {
            _ if catalog.read_may_write(schema, facts) => ReadRisk::MayWrite,
            _ if !facts.names_table => ReadRisk::None,
            CatalogSource::NotGranted => ReadRisk::MayWrite,
            CatalogSource::Read if is_current => ReadRisk::None,
            CatalogSource::Read | CatalogSource::NeverRead => ReadRisk::Unknown,
        }
    }

    /// Judges the routines that a statement in `schema` calls. The read for `ticket` may bring a
    /// routine that an earlier read has not found.
    pub fn judge_calls(&self, schema: &str, facts: &StatementFacts, ticket: u64) -> CodeEffects {
        let missing = |key: &str| match self.missed.borrow().get(key) {
            None => MissingName::Unasked,
            Some(own) if ticket.max(*own) > self.requests.get().cleared => MissingName::Asked,
            Some(_) => MissingName::Absent,
        };
        (self.catalog()).judge_calls(self.key.protocol, schema, facts, missing)
    }
}
