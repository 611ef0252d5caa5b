//! `ctl top`: the differences between two readings of all nodes' digests.

use std::collections::{BTreeMap, HashMap};
use std::io::{IsTerminal as _, stdout};
use std::time::{Duration, Instant};

use quorumsql_proto::admin::{DigestTotals, GetDigestsRequest, NodeDigests};
use serde::Serialize;

use crate::args::GrpcArgs;
use crate::args::traffic::{Order, TopArgs};
use crate::exit::ExitError;
use crate::output::Format;
use crate::{line, traffic, warn};

/// Escape codes. The first clears the screen and turns line wrapping off; the second turns wrapping
/// on.
const SCREEN: [&str; 2] = ["\x1b[H\x1b[2J\x1b[?7l", "\x1b[?7h"];
/// Extends the requested period, to allow for the call's duration and for the nodes' rounding to
/// seconds.
const SLACK_SECONDS: u32 = 20;

/// A row of the table: one statement of one user in one hostgroup.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize)]
struct Key {
    protocol: String,
    hostgroup: Option<u32>,
    user: String,
    schema: String,
    digest: String,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize)]
struct Counts {
    count: u64,
    time_us: u64,
    rows: u64,
}

#[derive(Debug, Serialize)]
struct Row {
    #[serde(flatten)]
    key: Key,
    text: String,
    #[serde(flatten)]
    counts: Counts,
}

/// The statements that ran in one interval.
#[derive(Debug, Default, Serialize)]
struct Table {
    seconds: f64,
    /// The number of executions on each node that answered at both ends of the interval.
    nodes: BTreeMap<String, u64>,
    statements: Vec<Row>,
    warnings: Vec<String>,
}

/// The totals of the previous reading, by node id and then by row and client.
#[derive(Default)]
struct Readings(HashMap<u64, HashMap<(Key, String), Counts>>);

impl Readings {
    /// Returns the statements since the previous reading. A node that missed that reading only gets
    /// a baseline.
    fn advance(&mut self, nodes: Vec<NodeDigests>) -> Table {
        let mut before = std::mem::take(&mut self.0);
        let mut table = Table::default();
        let mut rows = BTreeMap::<Key, Row>::new();
        for node in nodes {
            let known = before.remove(&node.node_id);
            let is_known = known.is_some();
            let mut known = known.unwrap_or_default();
            let mut executions = 0;
            for totals in node.digests {
                let DigestTotals {
                    protocol,
                    hostgroup,
                    user,
                    schema,
                    digest,
                    text,
                    count,
                    time_us,
                    rows: sent,
                    client,
                } = totals;
                let key = Key {
                    protocol,
                    hostgroup,
                    user,
                    schema,
                    digest,
                };
                let now = Counts {
                    count,
                    time_us,
                    rows: sent,
                };
                let earlier = known.insert((key.clone(), client), now);
                // A smaller total means a restart or a reset, so the whole total is new.
                let earlier = earlier.filter(|it| it.count <= count).unwrap_or_default();
                if is_known && count > earlier.count {
                    let counts = Counts::default();
                    let row = rows.entry(key.clone()).or_insert(Row { key, text, counts });
                    row.counts.count += count - earlier.count;
                    row.counts.time_us += time_us.saturating_sub(earlier.time_us);
                    row.counts.rows += sent.saturating_sub(earlier.rows);
                    executions += count - earlier.count;
                }
            }
            if is_known {
                table.nodes.insert(node.name, executions);
            }
            self.0.insert(node.node_id, known);
        }
        table.statements = rows.into_values().collect();
        table
    }
}

pub(super) async fn run(
    connection: &GrpcArgs,
    args: &TopArgs,
    format: Format,
) -> anyhow::Result<()> {
    let mut client = traffic(connection).await?;
    let mut readings = Readings::default();
    let mut last = Instant::now();
    let is_screen = format == Format::Text && stdout().is_terminal() && args.count.is_none();
    // Only a baseline needs all digests. Later readings ask for the recent ones.
    let mut needs_all = true;
    for round in 0..=args.count.unwrap_or(u64::MAX) {
        if round > 0 {
            tokio::time::sleep(Duration::from_secs(args.interval.into())).await;
        }
        let since = u32::try_from(last.elapsed().as_secs()).unwrap_or(u32::MAX);
        let seen_within_s = if needs_all {
            0
        } else {
            since.saturating_add(SLACK_SECONDS)
        };
        let list = client
            .get_digests(GetDigestsRequest { seen_within_s })
            .await;
        let mut list = list.map_err(ExitError::from)?.into_inner();
        let answered = list.nodes.len();
        list.nodes
            .retain(|node| needs_all || readings.0.contains_key(&node.node_id));
        needs_all = list.nodes.len() < answered;
        let mut table = readings.advance(list.nodes);
        table.seconds = std::mem::replace(&mut last, Instant::now())
            .elapsed()
            .as_secs_f64();
        table.warnings = list.warnings;
        if round == 0 {
            continue;
        }
        table
            .statements
            .sort_by_key(|row| std::cmp::Reverse(row.counts.rank(args.sort)));
        table.statements.truncate(args.limit);
        let [before, after] = if is_screen { SCREEN } else { ["", "\n"] };
        format.print(&table, |table| [before, &describe(table), after].concat())?;
        warn(&table.warnings);
    }
    Ok(())
}

impl Counts {
    fn rank(self, order: Order) -> u64 {
        match order {
            Order::Time => self.time_us,
            Order::Count => self.count,
            Order::Latency => self.time_us / self.count,
            Order::Rows => self.rows,
        }
    }
}

fn describe(table: &Table) -> String {
    let rate = |count: u64| format!("{:.1}", count as f64 / table.seconds);
    let nodes = table
        .nodes
        .iter()
        .map(|(name, count)| format!("{name} {}", rate(*count)));
    let head = format!(
        "{} statements a second: {}",
        rate(table.nodes.values().sum()),
        nodes.collect::<Vec<_>>().join(", ")
    );
    let rows = table.statements.iter().map(|Row { key, text, counts }| {
        vec![
            format!("{:.3}", counts.time_us as f64 / 1e6 / table.seconds),
            rate(counts.count),
            format!("{:.2}", counts.time_us as f64 / 1e3 / counts.count as f64),
            rate(counts.rows),
            key.protocol.clone(),
            key.hostgroup.map_or("-".into(), |id| id.to_string()),
            key.user.clone(),
            key.schema.clone(),
            text.clone(),
        ]
    });
    let header = [
        "load",
        "count/s",
        "avg ms",
        "rows/s",
        "protocol",
        "hg",
        "user",
        "schema",
        "statement",
    ];
    // A row stays one line, which the screen cuts off at its edge.
    line(&head) + &crate::table::Table::new(&header, rows).aligned()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(node_id: u64, count: u64) -> NodeDigests {
        NodeDigests {
            node_id,
            name: format!("node{node_id}"),
            digests: vec![DigestTotals {
                count,
                time_us: 10 * count,
                ..DigestTotals::default()
            }],
        }
    }

    #[test]
    fn only_what_has_run_between_two_readings_counts() {
        let mut readings = Readings::default();
        let mut executions = |nodes| {
            let table = readings.advance(nodes);
            table
                .statements
                .first()
                .map(|row| (row.counts.count, row.counts.time_us))
        };
        assert_eq!(executions(vec![node(1, 500), node(2, 700)]), None);
        assert_eq!(executions(vec![node(1, 503), node(2, 704)]), Some((7, 70)));
        // Node 1 has restarted, and node 2 is silent.
        assert_eq!(executions(vec![node(1, 2)]), Some((2, 20)));
        assert_eq!(executions(vec![node(1, 2), node(2, 9_000)]), None);
        assert_eq!(executions(vec![node(1, 2), node(2, 9_001)]), Some((1, 10)));
    }
}
