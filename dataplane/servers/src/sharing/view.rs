//! Each worker's cached view of a database's catalog. Checking that the view is current costs a
//! statement one atomic load.

use std::cell::{Cell, Ref, RefCell};
use std::collections::{HashMap, HashSet};
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use quorumsql_config::{HostgroupId, Protocol, ProtocolConfig, UserSharing};
use quorumsql_wire::sql::StatementFacts;

use super::accounts::ClientLogin;
use super::catalog::{Catalog, Judgement};
use super::database::{Database, Databases, Key};
use super::object::routine_key;
use super::reader;
use crate::pool::WorkerResources;

/// The most views per worker, and the most missed names per view. At the limit, all are dropped.
const LIMIT: usize = 4096;

/// A session's handle to the catalog of its database.
#[derive(Default)]
pub struct Lookup {
    /// The user's `sharing` attribute.
    pub mode: UserSharing,
    last: RefCell<Option<Rc<View>>>,
}

/// One worker's access to the catalogs. Catalog readers run as tasks of the worker that needs them
/// first.
pub struct Catalogs {
    pub(super) worker: Rc<WorkerResources>,
    pub(super) databases: Arc<Databases>,
    views: RefCell<HashMap<Key, Rc<View>>>,
}

impl Catalogs {
    /// Creates a worker's access to `databases`, which all workers share.
    #[must_use]
    pub fn new(worker: Rc<WorkerResources>, databases: Arc<Databases>) -> Self {
        Self {
            worker,
            databases,
            views: RefCell::default(),
        }
    }
}

/// One worker's cached reference to a database's catalog.
pub struct View {
    key: Key,
    database: RefCell<Arc<Database>>,
    catalog: RefCell<Arc<Catalog>>,
    /// The tick and the database's epoch at which `catalog` was last found current.
    checked: Cell<(u64, u64)>,
    oldest_connection: Cell<u64>,
    /// Routine names that the catalog lacked, and for which it was read again.
    missed: RefCell<HashSet<Box<str>>>,
}

impl std::fmt::Debug for View {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.key.fmt(f)
    }
}

impl Lookup {
    /// A handle for a session whose user has this `sharing` attribute.
    pub fn new(mode: UserSharing) -> Self {
        Self {
            mode,
            last: RefCell::default(),
        }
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
        let mut last = self.last.borrow_mut();
        if last
            .as_ref()
            .is_none_or(|view| view.key.hostgroup != hostgroup)
        {
            *last = Some(View::of(
                catalogs,
                Key {
                    protocol,
                    hostgroup,
                    scope: scope.into(),
                },
            ));
        }
        last.clone()
    }

    /// Whether only explicitly called routines can leave state in the database that was viewed
    /// last.
    #[inline]
    pub fn has_no_hidden_code(&self) -> bool {
        let last = self.last.borrow();
        last.as_ref()
            .is_some_and(|view| view.catalog().has_no_hidden_code())
    }
}

impl View {
    #[cold]
    fn of(catalogs: &Rc<Catalogs>, key: Key) -> Rc<Self> {
        let mut views = catalogs.views.borrow_mut();
        if views.len() >= LIMIT {
            views.clear();
        }
        Rc::clone(views.entry(key).or_insert_with_key(|key| {
            Rc::new(Self {
                key: key.clone(),
                database: RefCell::new(catalogs.databases.find(key)),
                catalog: RefCell::default(),
                checked: Cell::default(),
                oldest_connection: Cell::default(),
                missed: RefCell::default(),
            })
        }))
    }

    /// The catalog as of the last [`Self::is_ready`] or [`Self::ready`].
    pub fn catalog(&self) -> Ref<'_, Catalog> {
        Ref::map(self.catalog.borrow(), |catalog| &**catalog)
    }

    /// The lowest `born` value of a connection that may be taken from the pool.
    pub fn oldest_connection(&self) -> u64 {
        self.oldest_connection.get()
    }

    /// Whether a statement can be judged without waiting. `client` supplies the session's login,
    /// which the reader may need.
    #[inline]
    pub fn is_ready(&self, catalogs: &Rc<Catalogs>, client: impl FnOnce() -> ClientLogin) -> bool {
        self.is_checked(catalogs) || self.check(catalogs, client())
    }

    /// Whether the catalog has been found current in this tick.
    #[inline]
    pub fn is_checked(&self, catalogs: &Catalogs) -> bool {
        let epoch = self.database.borrow().epoch.load(Ordering::Acquire);
        self.checked.get() == (catalogs.worker.ticker().now(), epoch)
    }

    /// Runs once per tick: marks the catalog as in use, and starts its reader if there is none.
    #[cold]
    fn check(&self, catalogs: &Rc<Catalogs>, client: ClientLogin) -> bool {
        let database = catalogs.databases.find(&self.key);
        {
            let mut state = database.state.lock();
            state.used = Some(Instant::now());
            if !state.has_reader {
                reader::start(catalogs, &database, &mut state, client.database());
            }
            state.client.get_or_insert(client);
        }
        self.database.replace(database);
        self.adopt_catalog(catalogs)
    }

    /// Adopts the newest catalog. Returns `false` if statements must wait for a newer one.
    fn adopt_catalog(&self, catalogs: &Catalogs) -> bool {
        let database = self.database.borrow();
        let mut state = database.state.lock();
        self.catalog.replace(Arc::clone(&state.catalog));
        self.oldest_connection
            .set(state.oldest_connection.max(self.oldest_connection.get()));
        let is_ready = state.wait().is_none();
        state.has_gone_without |= is_ready && !state.catalog.is_read && state.wanted > state.done;
        let epoch = if is_ready {
            database.epoch.load(Ordering::Acquire)
        } else {
            0
        };
        self.checked.set((catalogs.worker.ticker().now(), epoch));
        is_ready
    }

    /// Waits, for a limited time, until the reads that were requested so far have finished.
    pub async fn ready(&self, catalogs: &Catalogs) {
        let database = Arc::clone(&self.database.borrow());
        let (mut attempts, wanted) = (database.attempts.subscribe(), database.state.lock().wanted);
        let wait = || {
            let state = database.state.lock();
            state.wait().filter(|_| state.done < wanted)
        };
        while let Some(limit) = wait() {
            let _is_late = catalogs
                .worker
                .ticker()
                .guard(limit, pin!(attempts.changed()))
                .await;
        }
        self.adopt_catalog(catalogs);
    }

    /// Requests a new read if the catalog lacks a routine that the statement calls, because the
    /// routine may be new. Each name causes one read, unless the server could not be reached.
    pub fn ask_for_calls(&self, schema: &str, facts: &StatementFacts) {
        let (catalog, mut missed) = (self.catalog(), self.missed.borrow_mut());
        let database = self.database.borrow();
        let mut must_ask = !catalog.is_read && database.state.lock().answered.is_none();
        if missed.len() >= LIMIT {
            missed.clear();
        }
        for name in &facts.calls {
            let key = routine_key(self.key.protocol, schema, name);
            must_ask |= catalog.lacks(&key) && missed.insert(key);
        }
        if must_ask {
            let mut state = database.state.lock();
            // If there is no reader, the next check starts one.
            database.request_read(&mut state);
        }
    }

    /// Judges the routines that a statement in `schema` calls.
    pub fn judge_calls(&self, schema: &str, facts: &StatementFacts) -> Judgement {
        let missed = self.missed.borrow();
        self.catalog()
            .judge_calls(self.key.protocol, schema, facts, |key| missed.contains(key))
    }

    /// Whether the catalog proves that none of the names that a statement calls is a stored
    /// routine.
    pub fn lacks_all(&self, schema: &str, facts: &StatementFacts) -> bool {
        let catalog = self.catalog();
        let lacks = |name: &str| {
            !name.is_empty() && catalog.lacks(&routine_key(self.key.protocol, schema, name))
        };
        catalog.is_read && facts.calls.iter().all(|name| lacks(name))
    }
}
