//! The single list of the problems that harm or threaten clients (docs/reference/alerts.md#alerts-of-the-cluster).
//!
//! ```text
//! resources, dns, locks ─┐
//! once a second:     observer ─► Observations ─► rules ─► tracker ─► this node's problems
//! peers: the other nodes' problems ──────────────────────────────────► merge ─► the list
//! ```
//! The rules are pure functions, and the only place that defines a problem and its causes. The
//! console, `ctl status`, `stats_problems` and `/metrics` show the list and add nothing; `ctl doctor`
//! adds its trials. Nodes ask each other directly, so the list needs neither a leader nor a quorum.

mod dns;
mod finding;
mod groups;
mod merge;
mod observations;
mod observer;
mod outage;
mod peers;
mod refusals;
mod rules;
mod stops;
mod tracker;
mod writers;

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use quorumsql_config::{Protocol, ServerAddress, ServerStatus};
use quorumsql_monitor::locks::LockReader;
use quorumsql_observe::stats::inventory::SessionRow;
use quorumsql_proto::admin::{Alert, Problem, ProblemList};
use quorumsql_runtime::Runtime;
use quorumsql_runtime::tls::Certificates;
use quorumsql_store::command::now_ms;
use quorumsql_tasks::{BoxFuture, next_beat, spawn_blocking};
use quorumsql_topology::DomainId;

use self::finding::Kind;
pub use self::finding::Severity;
use self::merge::Reported;
pub use self::merge::as_consequence;
use self::observations::host_of;
use self::observer::Observer;
pub use self::outage::stops_writes;
pub(crate) use self::peers::DoubtedServer;
pub use self::refusals::ConfigRefusals;
pub use self::stops::WriteStop;
use self::tracker::Tracker;
use crate::resources::certificates::Expiry;
use crate::resources::{Meter, Resources};
use crate::{PROTOCOLS, Statistics};

/// The time between two checks of this node, and between two requests to the other nodes.
const INTERVAL: Duration = Duration::from_secs(1);
/// The time between two readings of the node's resources and certificates.
const RESOURCES_INTERVAL: Duration = Duration::from_secs(2);

/// The alerts of each failover domain. Only the leader has any.
pub type FailoverAlerts = Vec<(DomainId, Vec<Alert>)>;

/// The newest results of the tasks of [`run`].
#[derive(Default)]
pub(crate) struct Board {
    /// This node's problems, and the time of the check that found them.
    own: Mutex<(Vec<Reported>, u64)>,
    /// The servers that did not answer this node at the last check.
    silent_servers: Mutex<Vec<(Protocol, ServerAddress)>>,
    /// Clients waited for a server connection at the last check.
    needs_holders: Mutex<bool>,
    holders: Mutex<[Vec<SessionRow>; 2]>,
    stops: Mutex<stops::WriteStops>,
    peers: Mutex<peers::Answers>,
    resources: Mutex<Resources>,
    expiries: Mutex<Vec<Expiry>>,
    tls_faults: Mutex<Vec<String>>,
    dns_failures: Mutex<dns::Failures>,
}

impl Board {
    pub(crate) fn own(&self) -> Vec<Reported> {
        self.own.lock().0.clone()
    }
}

impl Statistics {
    /// The problems of the whole cluster, from memory.
    pub fn problems(&self) -> ProblemList {
        let (own, time_ms) = self.problems.own.lock().clone();
        let peers = self.problems.peers.lock().clone();
        let lists = std::iter::once(&own).chain(&peers.problems);
        ProblemList {
            problems: merge::merge(&Vec::from_iter(lists.map(Vec::as_slice)), time_ms),
            time_ms,
            warnings: peers.warnings,
        }
    }

    /// The problems on any node that warn of future harm, such as a filling disk. A problem is
    /// included even if another problem explains it.
    pub fn decay(&self) -> Vec<Problem> {
        let own = self.problems.own();
        let peers = self.problems.peers.lock().clone();
        let all = own.iter().chain(peers.problems.iter().flatten());
        let is_decay = |problem: &&Problem| problem.kind.parse().is_ok_and(Kind::is_decay);
        merge::combine(all.map(|it| &it.problem).filter(is_decay).collect())
    }

    /// The ended stops of writes that this node has reported, the oldest first.
    pub fn write_stops(&self) -> Vec<WriteStop> {
        self.problems.stops.lock().ended()
    }

    /// The newest reading of this node's resources.
    pub fn resources(&self) -> Resources {
        self.problems.resources.lock().clone()
    }

    /// The number of host names of servers and members that do not resolve on this node.
    pub fn failing_names(&self) -> usize {
        self.problems.dns_failures.lock().len()
    }
}

/// Keeps the list up to date until the future is dropped. The tasks run concurrently, so that a
/// hanging node, disk or resolver delays nothing else.
pub fn run(
    statistics: Arc<Statistics>,
    runtime: Arc<Runtime>,
    certificates: Arc<Certificates>,
    lock_reader: LockReader,
    alerts: impl Fn() -> FailoverAlerts + Send + Sync + 'static,
) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let observer = Observer::new(statistics.clone(), runtime.clone(), Box::new(alerts));
        let hosts = || hosts(&statistics, &runtime);
        tokio::join!(
            judge(&statistics, observer),
            gather(&statistics),
            find_holders(&statistics),
            crate::locks::watch(&statistics, &lock_reader),
            stops::keep(&statistics),
            measure(&statistics, &certificates),
            dns::watch(hosts, &statistics.problems.dns_failures),
        );
    })
}

async fn judge(statistics: &Statistics, observer: Observer) {
    let mut tracker = Tracker::default();
    let observer = Arc::new(Mutex::new(observer));
    loop {
        let observer = observer.clone();
        let look = move || rules::findings(&observer.lock().observe());
        // After a panic the list keeps its old time, which shows readers that the list is stale.
        if let Ok(findings) = spawn_blocking(look).await {
            let node = &statistics.consensus.identity().name;
            let time_ms = now_ms();
            let problems = tracker.update(findings, node, Instant::now(), time_ms);
            let own = problems.iter().map(|reported| &reported.problem);
            statistics.problems.stops.lock().update(own, time_ms);
            *statistics.problems.own.lock() = (problems, time_ms);
        }
        next_beat(INTERVAL).await;
    }
}

async fn gather(statistics: &Statistics) {
    loop {
        let silent = statistics.problems.silent_servers.lock().clone();
        let answers = statistics.ask_peers(&silent).await;
        *statistics.problems.peers.lock() = answers;
        next_beat(INTERVAL).await;
    }
}

/// Asks the workers who holds the server connections, but only while clients wait.
async fn find_holders(statistics: &Statistics) {
    loop {
        let mut holders: [Vec<SessionRow>; 2] = Default::default();
        let is_needed = *statistics.problems.needs_holders.lock();
        if is_needed {
            for protocol in PROTOCOLS {
                let mut sessions = statistics.dataplane.active_sessions(protocol, 0).await;
                sessions.retain(|session| session.server.is_some());
                sessions.sort_by_key(|session| Reverse((session.busy_time(), session.held)));
                holders[protocol.index()] = sessions;
            }
        }
        *statistics.problems.holders.lock() = holders;
        next_beat(INTERVAL).await;
    }
}

async fn measure(statistics: &Statistics, certificates: &Certificates) {
    let meter = Arc::new(Mutex::new(Meter::default()));
    loop {
        *statistics.problems.expiries.lock() = statistics.certificate_expiries(certificates);
        *statistics.problems.tls_faults.lock() = certificates.faults();
        let meter = meter.clone();
        let data_dir = statistics.data_dir.clone();
        let needed_fds = statistics.dataplane.descriptors_needed();
        if let Ok(read) = spawn_blocking(move || meter.lock().read(&data_dir, needed_fds)).await {
            *statistics.problems.resources.lock() = read;
        }
        next_beat(RESOURCES_INTERVAL).await;
    }
}

/// The hosts of the other members, and of the servers that this node may connect to.
fn hosts(statistics: &Statistics, runtime: &Runtime) -> BTreeSet<String> {
    let effective = runtime.effective();
    let cluster = statistics.consensus.status();
    let rows = (PROTOCOLS.iter()).flat_map(|it| &effective.committed.side(*it).servers.rows);
    let rows = rows.filter(|row| row.status != ServerStatus::OfflineHard && row.address.port != 0);
    let others = (cluster.members.iter())
        .filter(|member| member.node_id != cluster.node_id && !member.is_absent());
    let hosts = rows
        .map(|row| &*row.address.host)
        .chain(others.map(host_of));
    hosts.map(str::to_owned).collect()
}
