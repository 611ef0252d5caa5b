//! Asks a server which of its connections wait for a lock, and for whom.
//!
//! The reader uses the monitor's account, but a connection of its own: a server in a pile-up may
//! take seconds to answer, which must not count against a health check. Nothing runs unless it is
//! requested.

mod metadata;
mod mysql;
mod pgsql;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use quorumsql_config::Protocol;
use quorumsql_runtime::{Target, Targets};
use quorumsql_servers::pool::ConnectError;
use quorumsql_servers::probe::{ProbeConnection, ProbeConnector, ProbedServer, Prober};
use quorumsql_topology::ServerId;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{Instant, timeout};

use crate::task::AbortOnDrop;

/// The most waits of one server that are read; the oldest come first.
pub const MAX_WAITS: usize = 2000;
/// The most blockers that are kept for one wait.
const MAX_BLOCKERS: usize = 16;
/// The most bytes of one answer.
const MAX_ANSWER: usize = 4 << 20;
/// The server's limit for one statement, so that an abandoned statement ends there too.
const STATEMENT_SECONDS: u64 = 3;
/// The limit for the login and all statements of one reading.
const TIMEOUT: Duration = Duration::from_secs(6);
/// How long an unused connection stays open. A pile-up may leave no room for a new one.
const LINGER: Duration = Duration::from_secs(15);

/// The kind of lock that a statement waits for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LockKind {
    /// A row, or the transaction that has changed it.
    Row,
    /// A table.
    Table,
    /// The definition of a table or of another object. `LOCK TABLES` takes such a lock too.
    Metadata,
    /// `GET_LOCK()` or `pg_advisory_lock()`.
    Advisory,
    /// The whole server, as for a backup.
    Global,
    /// Any other lock of PostgreSQL, such as the one for extending a table.
    Other,
}

impl LockKind {
    /// The word before "lock".
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Row => "row",
            Self::Table => "table",
            Self::Metadata => "metadata",
            Self::Advisory => "advisory",
            Self::Global => "global",
            Self::Other => "internal",
        }
    }
}

/// A connection that waits for a lock.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Wait {
    /// The server's thread id or process id.
    pub id: u64,
    /// The kind of the lock.
    pub kind: LockKind,
    /// The connections that hold the lock, or are ahead in its queue. Empty if the server does not
    /// say.
    pub blockers: Vec<u64>,
}

/// The server's description of a connection. It has no statement, whose text would hold values.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Backend {
    /// The server's thread id or process id.
    pub id: u64,
    /// The account.
    pub user: String,
    /// The address from which the server sees the connection.
    pub client: String,
    /// PostgreSQL's `application_name`.
    pub application: String,
    /// The connection's activity.
    pub activity: Activity,
    /// The age of the transaction or of the activity, as far as the server tells.
    pub age: Option<Duration>,
}

/// What a connection does, as far as it decides the remedy.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub enum Activity {
    /// The monitor may not see it, or the connection has just ended.
    #[default]
    Unknown,
    /// Waits for its client.
    Idle,
    /// Runs a statement.
    Running,
    /// Waits for the disk or for a replica. Ending such a commit can lose a write.
    Committing,
    /// Work of the server's own, such as autovacuum or replication, by its name.
    Internal(String),
}

/// Something that the node cannot learn from a server.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Gap {
    /// The cause, as a clause.
    pub problem: String,
    /// The remedy, as a sentence.
    pub remedy: String,
}

/// A server's answer.
#[derive(Clone, Debug, Default)]
pub struct ServerWaits {
    /// At most [`MAX_WAITS`], the oldest statement first.
    pub waits: Vec<Wait>,
    /// The waiting and the blocking connections.
    pub backends: Vec<Backend>,
    /// Why some waits have no blocker.
    pub gap: Option<Gap>,
}

/// A server's waits, or why none can be read.
pub type Reading = Result<ServerWaits, Gap>;

type Request = (Vec<ServerId>, oneshot::Sender<Vec<Reading>>);

/// Reads lock waits on the monitor's thread. Cheap to clone.
#[derive(Clone)]
pub struct LockReader {
    requests: mpsc::Sender<Request>,
    _task: Arc<AbortOnDrop>,
}

impl LockReader {
    /// Starts a reader for the servers among `targets`.
    pub fn start(targets: watch::Receiver<Arc<Targets>>, prober: &Prober) -> Self {
        let (requests, received) = mpsc::channel(1);
        let task = AbortOnDrop::spawn_on(prober, |connector| serve(connector, targets, received));
        Self {
            requests,
            _task: Arc::new(task),
        }
    }

    /// Asks all `servers` at once, and returns their readings in the same order. Returns none if
    /// the node is stopping.
    pub async fn read(&self, servers: Vec<ServerId>) -> Vec<Reading> {
        let (reply, readings) = oneshot::channel();
        // A request that was not delivered drops `reply`.
        let _ = self.requests.send((servers, reply)).await;
        readings.await.unwrap_or_default()
    }
}

async fn serve(
    connector: ProbeConnector,
    targets: watch::Receiver<Arc<Targets>>,
    mut requests: mpsc::Receiver<Request>,
) {
    let mut open = HashMap::<ServerId, (ProbeConnection, Instant)>::new();
    loop {
        open.retain(|_, (connection, used)| {
            used.elapsed() < LINGER && !connection.has_stale_address()
        });
        let request = if open.is_empty() {
            Ok(requests.recv().await)
        } else {
            timeout(LINGER, requests.recv()).await
        };
        let (servers, reply) = match request {
            Ok(Some(request)) => request,
            Ok(None) => return,
            Err(_) => continue,
        };
        let targets = Arc::clone(&targets.borrow());
        let readings = servers.iter().map(|server| {
            let kept = open.remove(server).map(|(connection, _)| connection);
            read_server(&connector, server, targets.get(server), kept)
        });
        let results = join_all(readings).await;
        let mut readings = Vec::new();
        for (server, result) in servers.into_iter().zip(results) {
            readings.push(result.map(|(waits, connection)| {
                open.insert(server, (connection, Instant::now()));
                waits
            }));
        }
        let _ = reply.send(readings);
    }
}

async fn read_server(
    connector: &ProbeConnector,
    (protocol, address): &ServerId,
    target: Option<&Arc<Target>>,
    kept: Option<ProbeConnection>,
) -> Result<(ServerWaits, ProbeConnection), Gap> {
    let prefix = match protocol {
        Protocol::Mysql => "mysql",
        Protocol::Pgsql => "pgsql",
    };
    let Some(target) = target.filter(|it| !it.is_on_request && !connector.lacks_monitor(address))
    else {
        return Err(Gap {
            problem: "the node has no monitor account on this server".into(),
            remedy: format!(
                "Create the monitor's account, set {prefix}-monitor_username and \
                 {prefix}-monitor_password, and leave {prefix}-monitor_enabled on."
            ),
        });
    };
    let ask = async |connection: &mut ProbeConnection| match protocol {
        Protocol::Mysql => mysql::read(connection, &target.settings.account.user).await,
        Protocol::Pgsql => pgsql::read(connection).await,
    };
    let attempt = async {
        // The server may have closed a kept connection, which says nothing about a new one.
        if let Some(mut connection) = kept
            && let Ok(reading) = ask(&mut connection).await
        {
            return Ok((reading, connection));
        }
        let mut connection = connect(connector, target).await?;
        Ok::<_, ConnectError>((ask(&mut connection).await?, connection))
    };
    let problem = match timeout(TIMEOUT, attempt).await {
        Ok(Ok((reading, connection))) => return reading.map(|waits| (waits, connection)),
        Ok(Err(error)) => format!("the monitor's query for lock waits has failed ({error})"),
        Err(_) => format!(
            "the server has not listed its lock waits within {} s",
            TIMEOUT.as_secs()
        ),
    };
    Err(Gap {
        problem,
        remedy: "Check the server's load and free connections, and the monitor's account with \
                 quorumsql ctl doctor."
            .into(),
    })
}

async fn connect(
    connector: &ProbeConnector,
    target: &Target,
) -> Result<ProbeConnection, ConnectError> {
    let (protocol, address) = target.server.clone();
    let server = ProbedServer {
        protocol,
        address,
        tls: target.tls.clone(),
    };
    let mut connection = connector.connect(&server, &target.settings.account).await?;
    let limit = match protocol {
        Protocol::Pgsql => format!("statement_timeout = '{STATEMENT_SECONDS}s'"),
        Protocol::Mysql if connection.is_mariadb() => {
            format!(
                "sql_mode = '', lock_wait_timeout = 1, max_statement_time = {STATEMENT_SECONDS}"
            )
        }
        Protocol::Mysql => format!(
            "sql_mode = '', lock_wait_timeout = 1, max_execution_time = {STATEMENT_SECONDS}000"
        ),
    };
    connection.query(&format!("SET {limit}")).await?;
    Ok(connection)
}

/// The ids of all waiting and blocking connections, as a list for `IN`.
fn involved(waits: &[Wait]) -> String {
    let ids = (waits.iter()).flat_map(|wait| wait.blockers.iter().chain([&wait.id]));
    let ids = std::collections::BTreeSet::from_iter(ids);
    Vec::from_iter(ids.into_iter().map(u64::to_string)).join(",")
}
