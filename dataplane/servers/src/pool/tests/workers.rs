//! Fake workers that all run on the test's thread, with clocks that only the test advances.

use std::cell::{Cell, RefCell};
use std::ops::Deref;
use std::rc::Rc;
use std::sync::Arc;

use arc_swap::ArcSwap;
use quorumsql_config::{Protocol, RuntimeState};
use rustix::process::{Resource, getrlimit, setrlimit};

use super::{Fake, Script};
use crate::dialer::Dialer;
use crate::pool::{
    CutServers, Holder, Pool, PoolKey, ServerRow, ServerRows, Upkeep, WorkerResources,
};
use crate::testing::{config, server};

pub(super) struct Workers {
    pub(super) contexts: Vec<Rc<Worker>>,
    pub(super) rows: Arc<ServerRows>,
    state: Arc<ArcSwap<RuntimeState>>,
    pub(super) script: Arc<Script>,
}

pub(super) struct Worker {
    resources: Rc<WorkerResources>,
    upkeep: Upkeep,
    pub(super) pool: Rc<Pool<Fake>>,
    sessions: RefCell<Vec<Rc<Session>>>,
}

#[derive(Default)]
pub(super) struct Session {
    pub(super) holder: Rc<Holder>,
    /// The upkeep has said that the session must abort its work.
    pub(super) is_cut: Cell<bool>,
}

impl Workers {
    pub(super) fn new(count: usize, state: RuntimeState) -> Self {
        // The tests of one process together need more than the usual soft limit of 1,024 files.
        let mut limit = getrlimit(Resource::Nofile);
        limit.current = limit.maximum;
        setrlimit(Resource::Nofile, limit).unwrap();
        let rows = Arc::new(ServerRows::new(count));
        rows.apply(&state);
        let state = Arc::new(ArcSwap::from_pointee(state));
        let dialer = Arc::<Dialer>::default();
        let worker = |index| {
            let resources = WorkerResources::new(
                index,
                &state,
                Arc::default(),
                Arc::clone(&rows),
                Arc::clone(&dialer),
            );
            let resources = Rc::new(resources);
            let upkeep = Upkeep::new(Rc::clone(&resources));
            Rc::new(Worker {
                resources,
                pool: upkeep.add_pool(),
                upkeep,
                sessions: RefCell::default(),
            })
        };
        Self {
            contexts: (0..count).map(worker).collect(),
            rows,
            state,
            script: Arc::default(),
        }
    }

    /// Creates `count` workers with the single server "a" in hostgroup 1.
    pub(super) fn with_limit(count: usize, max_connections: u32) -> Self {
        Self::new(count, config(1, &[server(1, "a", max_connections)]))
    }

    pub(super) fn first_row(&self) -> Arc<ServerRow> {
        Arc::clone(&self.contexts[0].candidates().all(Protocol::Mysql)[0].row)
    }

    /// Applies and publishes a new runtime state.
    pub(super) fn swap(&self, state: RuntimeState) {
        self.rows.apply(&state);
        self.state.store(Arc::new(state));
    }

    /// Moves the clocks of all workers by `ticks` of 100 ms, one by one.
    pub(super) fn advance(&self, ticks: u64) {
        self.advance_with(ticks, &|_| false);
    }

    /// Like [`Self::advance`], while the keys that `has_client` admits have open sessions.
    pub(super) fn advance_with(&self, ticks: u64, has_client: &dyn Fn(&PoolKey) -> bool) {
        for worker in &self.contexts {
            for _ in 0..ticks {
                worker.ticker().advance_to(worker.ticker().now() + 1);
                worker.upkeep.keep_up(|rows| worker.cut(rows), has_client);
            }
        }
    }

    /// Lets the workers pass their idle connections to waiters.
    pub(super) fn deliver(&self) {
        for worker in &self.contexts {
            worker.upkeep.serve_waiters();
        }
    }
}

impl Worker {
    pub(super) fn open_session(&self) -> Rc<Session> {
        let session = Rc::<Session>::default();
        self.sessions.borrow_mut().push(Rc::clone(&session));
        session
    }

    fn cut(&self, servers: &CutServers) {
        for session in self.sessions.borrow().iter() {
            if servers.include(&session.holder) {
                session.is_cut.set(true);
            }
        }
    }
}

impl Deref for Worker {
    type Target = WorkerResources;

    fn deref(&self) -> &WorkerResources {
        &self.resources
    }
}
