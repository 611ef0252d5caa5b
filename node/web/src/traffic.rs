//! The data for the overview's graphs. While the web port is open, the node asks all members for
//! their counters at a fixed interval, regardless of the number of consoles.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use quorumsql_config::Protocol;
use quorumsql_failover::operator::Operator;
use quorumsql_host::lifecycle::{Lifecycle, Stage};
use quorumsql_observe::stats::Stats;
use quorumsql_stats::PROTOCOLS;
use quorumsql_stats::peaks::{BUCKETS, failed_statements, p99_micros};
use quorumsql_stats::resources::Resources;
use quorumsql_stats::views::View;
use quorumsql_store::command::now_ms;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::time::MissedTickBehavior;

use crate::Port;

const INTERVAL: Duration = Duration::from_secs(2);
/// The number of points in a quarter of an hour.
const KEPT_POINTS: usize = 450;

/// The counters of one protocol on one node.
#[derive(Clone, Default, Debug, Serialize, Deserialize)]
#[serde(default)]
struct Counters {
    queries: u64,
    /// Errors that clients have received, plus waits for a connection that clients have abandoned.
    errors: u64,
    refused_logins: u64,
    /// Clients that wait for a server connection.
    waiting: u64,
    micros: u64,
    buckets: [u64; BUCKETS],
    clients: u64,
    connections: u64,
}

impl Counters {
    fn take(node: &Operator, stats: &Stats, protocol: Protocol) -> Self {
        let sessions = stats.sessions(protocol);
        let commands = node.dataplane.commands(protocol);
        let errors = node.dataplane.client_errors(protocol);
        let waits = node.dataplane.connection_waits(protocol);
        let pools = stats.pool.iter().filter(|row| row.protocol == protocol);
        Self {
            queries: sessions.queries,
            errors: failed_statements(&node.dataplane, protocol),
            refused_logins: errors.logins.count,
            waiting: waits.values().map(|it| it.waiting).sum(),
            micros: commands.iter().map(|row| row.micros).sum(),
            buckets: std::array::from_fn(|at| commands.iter().map(|row| row.buckets[at]).sum()),
            clients: sessions.connected,
            connections: pools.map(|row| row.used + row.free).sum(),
        }
    }
}

/// A member's report of its own state.
#[derive(Clone, Default, Debug, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct NodeSample {
    stage: String,
    uptime_s: u64,
    troubles: Vec<String>,
    /// In the order of [`PROTOCOLS`].
    counters: [Counters; 2],
    resources: Resources,
}

impl NodeSample {
    pub(crate) fn take(node: &Operator, life: &Lifecycle, resources: Resources) -> Self {
        let stats = node.dataplane.traffic();
        let has_overrides = !node.runtime.effective().overrides.is_empty();
        let troubles = [
            node.consensus.status().consensus_stopped,
            node.runtime.trouble(),
            has_overrides.then(|| "local overrides are in force".into()),
        ];
        let stage = match life.stage() {
            Stage::Starting => "starting",
            Stage::Serving | Stage::HandedOver => "serving",
            Stage::Paused => "paused",
            Stage::Draining | Stage::Stopping => "draining",
        };
        Self {
            stage: stage.into(),
            uptime_s: life.uptime_seconds(),
            troubles: troubles.into_iter().flatten().collect(),
            counters: PROTOCOLS.map(|protocol| Counters::take(node, &stats, protocol)),
            resources,
        }
    }
}

/// The activity of one protocol between two samples, on one node or on all nodes.
#[derive(Default, Debug)]
struct Activity {
    queries_per_s: f64,
    errors_per_s: f64,
    refused_logins_per_s: f64,
    waiting: u64,
    micros: u64,
    buckets: [u64; BUCKETS],
    clients: u64,
    connections: u64,
}

impl Activity {
    /// Adds the difference between two samples. A counter that has fallen, after a restart or a
    /// reset, adds nothing.
    fn add(&mut self, before: &Counters, now: &Counters, seconds: f64) {
        self.queries_per_s += now.queries.saturating_sub(before.queries) as f64 / seconds;
        self.errors_per_s += now.errors.saturating_sub(before.errors) as f64 / seconds;
        self.refused_logins_per_s +=
            now.refused_logins.saturating_sub(before.refused_logins) as f64 / seconds;
        self.waiting += now.waiting;
        self.micros += now.micros.saturating_sub(before.micros);
        for (at, count) in self.buckets.iter_mut().enumerate() {
            *count += now.buckets[at].saturating_sub(before.buckets[at]);
        }
        self.clients += now.clients;
        self.connections += now.connections;
    }

    fn figures(&self) -> Figures {
        Figures {
            queries_per_s: tenths(self.queries_per_s),
            errors_per_s: tenths(self.errors_per_s),
            mean_us: self.micros.checked_div(self.buckets.iter().sum()),
            p99_us: p99_micros(&self.buckets),
            clients: self.clients,
            connections: self.connections,
            refused_logins_per_s: tenths(self.refused_logins_per_s),
            waiting: self.waiting,
        }
    }
}

fn tenths(number: f64) -> f64 {
    (number * 10.0).round() / 10.0
}

#[derive(Debug, Serialize)]
struct Figures {
    queries_per_s: f64,
    errors_per_s: f64,
    mean_us: Option<u64>,
    p99_us: Option<u64>,
    clients: u64,
    connections: u64,
    refused_logins_per_s: f64,
    waiting: u64,
}

#[derive(Debug, Serialize)]
struct Point {
    time_ms: u64,
    mysql: Figures,
    pgsql: Figures,
}

/// The recent past of the cluster, as this node has sampled it.
#[derive(Default)]
pub(crate) struct Traffic {
    /// The time of the last samples, and the samples by node id.
    last: Option<(Instant, BTreeMap<u64, NodeSample>)>,
    nodes: Vec<Value>,
    points: VecDeque<Point>,
    warnings: Vec<String>,
}

impl Traffic {
    fn record(&mut self, at: Instant, time_ms: u64, samples: BTreeMap<u64, NodeSample>) {
        let (since, earlier) = self.last.take().unwrap_or((at, BTreeMap::new()));
        let seconds = (at - since).as_secs_f64().max(0.001);
        let mut cluster: [Activity; 2] = Default::default();
        self.nodes.clear();
        for (node_id, sample) in &samples {
            let before = earlier.get(node_id).unwrap_or(sample);
            let mut own = Activity::default();
            for (index, now) in sample.counters.iter().enumerate() {
                cluster[index].add(&before.counters[index], now, seconds);
                own.add(&before.counters[index], now, seconds);
            }
            self.nodes.push(json!({
                "node_id": node_id,
                "stage": sample.stage,
                "uptime_s": sample.uptime_s,
                "troubles": sample.troubles,
                "figures": own.figures(),
                "cpu_percent": sample.resources.cpu_percent,
                "memory_bytes": sample.resources.memory_bytes,
                "disk_free_bytes": sample.resources.disk.map(|disk| disk.free_bytes),
                "disk_size_bytes": sample.resources.disk.map(|disk| disk.size_bytes),
                "open_fds": sample.resources.open_fds,
                "max_fds": sample.resources.max_fds,
                "refused_logins": sample.counters.iter().map(|it| it.refused_logins).sum::<u64>(),
            }));
        }
        if !earlier.is_empty() {
            // Keep the points in order even if the clock was set back, because clients ask for the
            // points after their last point.
            self.points.retain(|point| point.time_ms < time_ms);
            if self.points.len() == KEPT_POINTS {
                self.points.pop_front();
            }
            let [mysql, pgsql] = cluster.map(|activity| activity.figures());
            self.points.push_back(Point {
                time_ms,
                mysql,
                pgsql,
            });
        }
        self.last = Some((at, samples));
    }

    pub(crate) fn to_json(&self, after_ms: u64) -> Value {
        let points = self.points.iter().filter(|point| point.time_ms > after_ms);
        json!({
            "time_ms": now_ms(),
            "nodes": self.nodes,
            "points": points.collect::<Vec<_>>(),
            "warnings": self.warnings,
        })
    }
}

/// Samples all members until the future is dropped.
pub(crate) async fn sample(port: &Port) {
    let mut timer = tokio::time::interval(INTERVAL);
    timer.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        timer.tick().await;
        let at = Instant::now();
        let time_ms = now_ms();
        let statistics = port.web.statistics.clone();
        let asking = quorumsql_tasks::spawn_blocking(move || {
            let mut warnings = Vec::new();
            (statistics.view(View::Traffic, &mut warnings), warnings)
        });
        let Ok((answers, warnings)) = asking.await else {
            continue;
        };
        let samples = answers.into_iter().filter_map(|(member, mut rows)| {
            let sample = serde_json::from_value(rows.pop()?.into()).ok()?;
            Some((member.node_id, sample))
        });
        let mut traffic = port.traffic.lock();
        traffic.record(at, time_ms, samples.collect());
        traffic.warnings = warnings;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_that_restarts_or_returns_makes_no_spike() {
        let mut traffic = Traffic::default();
        let start = Instant::now();
        let rounds: [&[(u64, u64)]; 5] = [
            &[(1, 1000), (2, 5000)],
            &[(1, 1020), (2, 5040)],
            &[(1, 1040)],
            &[(1, 1060), (2, 9000)],
            &[(1, 1080), (2, 4)],
        ];
        for (number, round) in (0..).zip(rounds) {
            let sample = |&(node_id, queries): &(u64, u64)| {
                let mut sample = NodeSample::default();
                sample.counters[0].queries = queries;
                (node_id, sample)
            };
            let samples = round.iter().map(sample).collect();
            traffic.record(start + INTERVAL * number, number.into(), samples);
        }
        let rates = traffic.points.iter().map(|point| point.mysql.queries_per_s);
        assert_eq!(rates.collect::<Vec<_>>(), [30.0, 10.0, 10.0, 10.0]);
        assert_eq!(traffic.to_json(3)["points"][0]["time_ms"], 4);
    }
}
