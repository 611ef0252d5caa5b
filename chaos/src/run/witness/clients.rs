//! The application: clients of each habit on each node, and their witnesses on the primary.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use quorumsql_harness::client::{Client, Error};
use tokio::sync::{OwnedRwLockWriteGuard, RwLock};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::site::{Host, NODES, Product, SERVERS};

const PAUSE: Duration = Duration::from_millis(500);
/// The time after which a client gives a request up.
const GIVE_UP: Duration = Duration::from_secs(20);
/// Further writers on the first node. They are mostly idle, but outnumber the node's pool.
const CROWD: u32 = 80;
const CROWD_PAUSE: Duration = Duration::from_secs(8);

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Habit {
    /// Keeps its connection, writes, and reads what it has written.
    Writer,
    /// Keeps its connection, and only reads.
    Reader,
    /// Logs in for each transaction.
    Visitor,
}

/// One turn of a client's work.
#[derive(Clone, Debug)]
pub(super) struct Request {
    /// The key of the row in the ledger, unless the client only reads.
    pub(super) id: u64,
    /// `None` for a witness.
    pub(super) node: Option<Host>,
    pub(super) habit: Habit,
    /// The client's first request since a failover. Directly, it would begin with a login.
    pub(super) has_new_primary: bool,
    pub(super) sent: Instant,
    pub(super) answered: Instant,
    pub(super) error: Option<String>,
}

struct Shared {
    product: Product,
    tenants: u64,
    primary: Mutex<Host>,
    requests: Mutex<Vec<Request>>,
    next_id: AtomicU64,
    /// Each request through a node holds this for reading.
    turns: Arc<RwLock<()>>,
}

/// The clients end when this is dropped.
pub(super) struct Clients {
    shared: Arc<Shared>,
    _tasks: JoinSet<()>,
}

impl Clients {
    pub(super) fn start(product: Product, tenants: u16) -> Self {
        let shared = Arc::new(Shared {
            product,
            tenants: tenants.into(),
            primary: Mutex::new(SERVERS[0]),
            requests: Mutex::default(),
            next_id: AtomicU64::new(1),
            turns: Arc::default(),
        });
        let mut tasks = JoinSet::new();
        for node in NODES.map(Some).into_iter().chain([None]) {
            for habit in [Habit::Writer, Habit::Reader, Habit::Visitor] {
                tasks.spawn(Arc::clone(&shared).work(node, habit, Duration::ZERO, PAUSE));
            }
        }
        for number in 0..CROWD {
            tasks.spawn(Arc::clone(&shared).work(
                Some(NODES[0]),
                Habit::Writer,
                CROWD_PAUSE * number / CROWD,
                CROWD_PAUSE,
            ));
        }
        Self {
            shared,
            _tasks: tasks,
        }
    }

    /// Tells the witnesses where to connect next.
    pub(super) fn set_primary(&self, primary: Host) {
        *self.shared.primary.lock() = primary;
    }

    /// Waits for the requests through the nodes, and holds further ones back while the guard lives.
    pub(super) async fn rest(&self) -> OwnedRwLockWriteGuard<()> {
        Arc::clone(&self.shared.turns).write_owned().await
    }

    /// The answered requests that were sent after `since`.
    pub(super) fn requests(&self, since: Instant) -> Vec<Request> {
        let all = self.shared.requests.lock();
        let recent = &all[all.partition_point(|request| request.answered < since)..];
        recent
            .iter()
            .filter(|request| request.sent >= since)
            .cloned()
            .collect()
    }

    /// The keys that the ledger must have.
    pub(super) fn acknowledged(&self) -> Vec<u64> {
        let all = self.shared.requests.lock();
        let writes = all
            .iter()
            .filter(|request| request.habit != Habit::Reader && request.error.is_none());
        writes.map(|request| request.id).collect()
    }
}

impl Shared {
    async fn work(
        self: Arc<Self>,
        node: Option<Host>,
        habit: Habit,
        delay: Duration,
        pause: Duration,
    ) {
        sleep(delay).await;
        let mut kept = None;
        let mut primary = SERVERS[0];
        loop {
            let turn = self.turns.try_read();
            if node.is_none() || turn.is_ok() {
                let _turn = turn.ok().filter(|_| node.is_some());
                let id = self.next_id.fetch_add(1, Ordering::Relaxed);
                let sent = Instant::now();
                let former = std::mem::replace(&mut primary, *self.primary.lock());
                let error = match timeout(GIVE_UP, self.request(node, habit, id, kept.take())).await
                {
                    Ok(Ok(client)) => {
                        kept = (habit != Habit::Visitor).then_some(client);
                        None
                    }
                    Ok(Err(error)) => Some(error.to_string()),
                    Err(_) => Some("no answer".into()),
                };
                self.requests.lock().push(Request {
                    id,
                    node,
                    habit,
                    has_new_primary: primary != former,
                    sent,
                    answered: Instant::now(),
                    error,
                });
            }
            sleep(pause).await;
        }
    }

    async fn request(
        &self,
        node: Option<Host>,
        habit: Habit,
        id: u64,
        kept: Option<Client>,
    ) -> anyhow::Result<Client> {
        let host = node.unwrap_or_else(|| *self.primary.lock());
        let mut client = match kept {
            Some(client) => client,
            None => connect(self.product, host, ("demo", "demo")).await?,
        };
        // Tenant 0 belongs to the faults that hold locks.
        let table = format!("tenant{}.visits", 1 + id % (self.tenants - 1));
        let [visit, entry] =
            [&table, "ledger"].map(|table| format!("INSERT INTO {table} (id) VALUES ({id})"));
        let statements: &[&str] = match habit {
            Habit::Writer => &[&entry, &visit],
            Habit::Reader => &[],
            Habit::Visitor => &["BEGIN", &entry, &visit, "COMMIT"],
        };
        for sql in statements {
            client.query(sql).await?;
        }
        let rows = client
            .query(&format!("SELECT id FROM {table} WHERE id = {id}"))
            .await?;
        anyhow::ensure!(
            rows.is_empty() == statements.is_empty(),
            "a read misses the client's own write"
        );
        Ok(client)
    }
}

/// Logs in to a node or a server.
pub(super) async fn connect(
    product: Product,
    host: Host,
    account: (&str, &str),
) -> Result<Client, Error> {
    let port = if NODES.contains(&host) {
        product.node_port()
    } else {
        product.server_port()
    };
    Client::connect(product.protocol(), (host.0, port), account, "demo").await
}
