//! Closes pooled connections to a PostgreSQL database that a client drops, renames or copies, on
//! every node.
//!
//! The statement is sent at once: the server waits five seconds for other connections to end.
//! Meanwhile they are closed once per tick, because one whose client has just left may still be on
//! its way back to its pool. A worker that has a client in the database keeps its connections, so
//! nobody can empty the pools of a database that is in use.

use std::future::Future;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use quorumsql_io::{TICK, driver};
use tokio::sync::Semaphore;

use super::WorkerContext;
use super::runtime::SharedState;

/// How long a server waits, in ticks.
const SERVER_WAIT: usize = 50;
/// The most requests to other nodes at a time; further ones are dropped.
const MAX_REMOTE: usize = 64;
/// The longest delay of a forced drop.
const VACANCY_LIMIT: Duration = Duration::from_secs(2);

/// Asks all other nodes to close their idle connections to a database.
pub type RemoteVacate =
    Box<dyn Fn(String) -> Pin<Box<dyn Future<Output = ()> + Send>> + Send + Sync>;

/// The means to reach the pools of other nodes.
pub(crate) struct OtherPools {
    pub(crate) vacate: OnceLock<RemoteVacate>,
    places: Semaphore,
}

impl Default for OtherPools {
    fn default() -> Self {
        Self {
            vacate: OnceLock::new(),
            places: Semaphore::new(MAX_REMOTE),
        }
    }
}

/// A guard that keeps closing idle connections to a database until it is dropped.
pub(crate) struct Vacating {
    _alive: Rc<()>,
}

impl Vacating {
    /// Starts closing connections for a statement of `session`.
    pub(crate) fn start(ctx: &Rc<WorkerContext>, database: String, session: u32) -> Self {
        let alive = Rc::new(());
        let ctx = Rc::clone(ctx);
        let statement = Rc::downgrade(&alive);
        driver::spawn(async move {
            for _ in 0..SERVER_WAIT {
                ctx.ticker().next_tick().await;
                if statement.strong_count() == 0 {
                    break;
                }
                // A node that does not answer must not delay the next round.
                driver::spawn(Arc::clone(ctx.shared()).vacate_elsewhere(database.clone()));
                ctx.shared()
                    .vacate_here(database.clone(), Some(session))
                    .await;
            }
        });
        Self { _alive: alive }
    }
}

/// Closes the idle connections to a database before `session` drops it by force. That statement does
/// not wait: it fails if its role may not end one of the connections.
pub(crate) async fn await_vacancy(ctx: &WorkerContext, database: &str, session: u32) {
    let shared = ctx.shared();
    let vacate = async {
        // The second round finds the connections that were on their way back to their pools.
        for _ in 0..2 {
            tokio::join!(
                Arc::clone(shared).vacate_elsewhere(database.into()),
                shared.vacate_here(database.into(), Some(session))
            );
            while shared.databases.is_vacating(database) {
                ctx.ticker().next_tick().await;
            }
            driver::sleep(TICK).await;
        }
    };
    let _is_late = ctx.ticker().guard(VACANCY_LIMIT, Box::pin(vacate)).await;
}

impl SharedState {
    /// Closes this node's idle connections to `database`. The `requester` does not count as a
    /// client of it.
    pub(crate) async fn vacate_here(&self, database: String, requester: Option<u32>) {
        self.databases.vacate(|key| *key.scope == *database);
        let close = move |ctx: &Rc<WorkerContext>| {
            if !ctx
                .sessions()
                .any(|entry| Some(entry.id()) != requester && entry.is_in_database(&database))
            {
                ctx.upkeep.vacate(&database);
            }
        };
        drop(self.ask(close).await);
    }

    async fn vacate_elsewhere(self: Arc<Self>, database: String) {
        if let (Some(vacate), Ok(_place)) = (
            self.other_pools.vacate.get(),
            self.other_pools.places.try_acquire(),
        ) {
            vacate(database).await;
        }
    }
}
