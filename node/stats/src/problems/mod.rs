//! The one list of what harms or threatens clients (docs/operate/alerts.md#problems).
//!
//! ```text
//! each node, once a second:  observer ─► Observations ─► rules ─► tracker ─► its own problems
//! other nodes' own problems ─────────────────────────────────────────────► merge ─► the list
//! ```
//! The rules are pure functions, and the only place that decides what a problem is. The console,
//! `ctl status`, `stats_problems` and `/metrics` show the list and add nothing. Nodes ask each other
//! directly, so the list needs neither a leader nor a quorum.

mod finding;
mod observations;
mod observer;
mod rules;
mod tracker;
mod writers;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::future::join_all;
use parking_lot::Mutex;
use quorumsql_proto::admin::{Alert, Problem, ProblemList};
use quorumsql_runtime::Runtime;
use quorumsql_store::command::now_ms;
use quorumsql_topology::DomainId;
use tokio::time::{MissedTickBehavior, interval};

pub use self::finding::Severity;
use self::observer::Observer;
use self::tracker::Tracker;
use crate::Statistics;
use crate::members::StatsRequest;

/// Between two looks at this node, and between two questions to the others.
const INTERVAL: Duration = Duration::from_secs(1);

/// The alerts of each failover domain. Only the leader has any.
pub type FailoverAlerts = Vec<(DomainId, Vec<Alert>)>;

/// The newest problems of all nodes.
#[derive(Default)]
pub(crate) struct Board {
    own: Mutex<ProblemList>,
    others: Mutex<ProblemList>,
}

impl Board {
    pub(crate) fn own(&self) -> Vec<Problem> {
        self.own.lock().problems.clone()
    }
}

impl Statistics {
    /// The problems of the whole cluster, from memory.
    pub fn problems(&self) -> ProblemList {
        let own = self.problems.own.lock().clone();
        let others = self.problems.others.lock().clone();
        ProblemList {
            problems: merge(own.problems.into_iter().chain(others.problems)),
            time_ms: own.time_ms,
            warnings: others.warnings,
        }
    }
}

/// Keeps the list up to date until it is dropped.
pub async fn run(
    statistics: Arc<Statistics>,
    runtime: Arc<Runtime>,
    alerts: impl Fn() -> FailoverAlerts + Send + Sync + 'static,
) {
    let observer = Observer::new(statistics.clone(), runtime, Box::new(alerts));
    tokio::join!(judge(&statistics, observer), gather(&statistics));
}

async fn judge(statistics: &Statistics, observer: Observer) {
    let (mut timer, mut tracker) = (interval(INTERVAL), Tracker::default());
    timer.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let observer = Arc::new(Mutex::new(observer));
    loop {
        timer.tick().await;
        let observer = observer.clone();
        let look = move || rules::findings(&observer.lock().observe());
        // After a panic the list keeps its old time, by which readers see that it is stale.
        let Ok(findings) = tokio::task::spawn_blocking(look).await else {
            continue;
        };
        let (node, time_ms) = (&statistics.consensus.identity().name, now_ms());
        let problems = tracker.update(findings, node, Instant::now(), time_ms);
        *statistics.problems.own.lock() = ProblemList {
            problems,
            time_ms,
            warnings: Vec::new(),
        };
    }
}

/// Runs beside [`judge`], so that a node that hangs does not delay this node's own problems.
async fn gather(statistics: &Statistics) {
    let mut timer = interval(INTERVAL);
    timer.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        timer.tick().await;
        let (cluster, mut list) = (statistics.consensus.status(), ProblemList::default());
        let others = cluster.members.into_iter();
        let (lost, others): (Vec<_>, Vec<_>) = others
            .filter(|member| member.node_id != cluster.node_id)
            .partition(|member| member.role == "unreachable");
        let ask = |member| statistics.ask::<Vec<Problem>>(member, StatsRequest::Problems);
        let lost = lost
            .iter()
            .map(|it| format!("member {} does not answer", it.name));
        let mut silent: Vec<_> = lost.collect();
        for answer in join_all(others.into_iter().map(ask)).await {
            match answer {
                Ok((_, problems, _)) => list.problems.extend(problems),
                Err(member) => silent.push(member.to_string()),
            }
        }
        let warning = |member| format!("{member}: its problems are missing");
        list.warnings = silent.iter().map(warning).collect();
        *statistics.problems.others.lock() = list;
    }
}

/// Makes one problem of those that several nodes have, with the texts of the node that has it
/// worst and longest. The result has the worst first, and of these the oldest.
fn merge(problems: impl Iterator<Item = Problem>) -> Vec<Problem> {
    let order = |problem: &Problem| {
        let severity = problem.severity.parse().unwrap_or(Severity::Warning);
        (severity, problem.since_ms)
    };
    let mut problems: Vec<_> = problems.collect();
    problems.sort_by_key(order);
    let mut merged = BTreeMap::<_, Problem>::new();
    for problem in problems {
        let key = [
            &problem.kind,
            &problem.protocol,
            &problem.subject,
            &problem.name,
        ];
        let key = key.map(String::clone);
        let first = merged.entry(key).or_insert_with(|| problem.clone());
        first.since_ms = first.since_ms.min(problem.since_ms);
        first.nodes.extend(problem.nodes);
        first.nodes.sort();
        first.nodes.dedup();
    }
    let mut merged: Vec<_> = merged.into_values().collect();
    merged.sort_by_key(order);
    merged
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_problem_of_several_nodes_is_listed_once_as_its_worst_and_oldest() {
        let problem = |kind: &str, severity: &str, node: &str, since_ms| Problem {
            kind: kind.into(),
            severity: severity.into(),
            nodes: vec![node.into()],
            cause: format!("on {node}"),
            since_ms,
            ..Problem::default()
        };
        let merged = merge(
            [
                problem("writer_changed", "info", "a", 1),
                problem("pool_full", "warning", "a", 5),
                problem("pool_full", "critical", "b", 9),
            ]
            .into_iter(),
        );
        let both = Problem {
            nodes: vec!["a".into(), "b".into()],
            ..problem("pool_full", "critical", "b", 5)
        };
        assert_eq!(merged, [both, problem("writer_changed", "info", "a", 1)]);
    }
}
