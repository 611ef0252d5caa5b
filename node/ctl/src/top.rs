//! `ctl top`: the lock waits, the sessions that are busy now, and the differences between two
//! readings of all nodes' digests.

use std::collections::{BTreeMap, HashMap};
use std::io::{IsTerminal as _, stdout};
use std::time::{Duration, Instant};

use quorumsql_proto::admin::sql_client::SqlClient;
use quorumsql_proto::admin::{DigestTotals, ExecuteRequest, GetDigestsRequest, NodeDigests};
use serde::Serialize;

use crate::args::GrpcArgs;
use crate::args::traffic::{Order, TopArgs};
use crate::connection::Connection;
use crate::exit::{ExitError, explain};
use crate::locks::{self, LockRow};
use crate::output::Format;
use crate::{connect, line, traffic, warn};

/// Escape codes. The first clears the screen and turns line wrapping off; the second turns wrapping
/// on.
const SCREEN: [&str; 2] = ["\x1b[H\x1b[2J\x1b[?7l", "\x1b[?7h"];
/// Extends the requested period, to allow for the call's duration and for the nodes' rounding to
/// seconds.
const SLACK_SECONDS: u32 = 20;
/// The most busy sessions in a table.
const MAX_SESSIONS: usize = 10;
/// A session is listed once its transaction, lock or statement is this old.
const BUSY_MS: u64 = 1000;

/// A session with an old transaction, lock or statement. Digests count a statement only at its end.
#[derive(Debug, Serialize)]
struct Session {
    busy_ms: u64,
    id: u64,
    node: String,
    protocol: String,
    user: String,
    client: String,
    application: String,
    reason: String,
    /// The digest text of the running statement, or of an idle session's last one.
    text: String,
}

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
    /// The oldest first.
    sessions: Vec<Session>,
    /// Each blocker, followed by its waiters.
    locks: Vec<LockRow>,
}

impl Table {
    fn add_locks(&mut self, rows: Vec<LockRow>, warnings: Vec<String>) {
        let waits = locks::waits(&rows);
        for session in &mut self.sessions {
            if let Some(kind) = waits.get(&session.id) {
                session.reason = format!("waiting ({kind} lock)");
            }
        }
        self.locks = rows;
        for warning in warnings {
            if !self.warnings.contains(&warning) {
                self.warnings.push(warning);
            }
        }
    }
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
    let mut sql = SqlClient::new(connect(connection).await?);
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
        match busy_sessions(&mut sql, args.limit.min(MAX_SESSIONS)).await {
            Ok(sessions) => table.sessions = sessions,
            Err(status) => {
                let why = explain(&status);
                table
                    .warnings
                    .push(format!("cannot list the busy sessions: {why}"));
            }
        }
        match locks::read(&mut sql).await {
            Ok((rows, warnings)) => table.add_locks(rows, warnings),
            Err(status) => {
                let why = explain(&status);
                table
                    .warnings
                    .push(format!("cannot list the lock waits: {why}"));
            }
        }
        let [before, after] = if is_screen { SCREEN } else { ["", "\n"] };
        format.print(&table, |table| [before, &describe(table), after].concat())?;
        warn(&table.warnings);
    }
    Ok(())
}

async fn busy_sessions(
    client: &mut SqlClient<Connection>,
    limit: usize,
) -> Result<Vec<Session>, tonic::Status> {
    let [mysql, pgsql] = ["mysql", "pgsql"].map(|protocol| {
        format!(
            "SELECT busy_ms AS busy, SessionID, node, '{protocol}' AS protocol, user, \
             cli_host || coalesce(':' || cli_port, '') AS client, application_name, reason, \
             coalesce(info, last_info) AS statement, held_ms \
             FROM stats_{protocol}_connection_holders"
        )
    });
    let request = ExecuteRequest {
        sql: format!(
            "SELECT * FROM ({mysql} UNION ALL {pgsql}) WHERE busy >= {BUSY_MS} \
             ORDER BY busy DESC, held_ms DESC LIMIT {limit}"
        ),
        ..ExecuteRequest::default()
    };
    let results = client.execute(request).await?.into_inner().results;
    let mut sessions = Vec::new();
    for row in results.into_iter().flat_map(|result| result.rows) {
        let mut cells = row.values.into_iter();
        let mut next = || cells.next().and_then(|cell| cell.text).unwrap_or_default();
        sessions.push(Session {
            busy_ms: next().parse().unwrap_or_default(),
            id: next().parse().unwrap_or_default(),
            node: next(),
            protocol: next(),
            user: next(),
            client: next(),
            application: next(),
            reason: next(),
            text: next(),
        });
    }
    Ok(sessions)
}

/// The table of the busy sessions and an empty line. Empty if there are none.
fn describe_sessions(sessions: &[Session]) -> String {
    if sessions.is_empty() {
        return String::new();
    }
    let header = [
        "busy s",
        "session",
        "node",
        "protocol",
        "user",
        "client",
        "application",
        "reason",
        "running or last statement",
    ];
    let rows = sessions.iter().map(|session| {
        vec![
            (session.busy_ms / 1000).to_string(),
            session.id.to_string(),
            session.node.clone(),
            session.protocol.clone(),
            session.user.clone(),
            session.client.clone(),
            session.application.clone(),
            session.reason.clone(),
            session.text.clone(),
        ]
    });
    crate::table::Table::new(&header, rows).aligned() + "\n"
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
    locks::describe(&table.locks)
        + &describe_sessions(&table.sessions)
        + &line(&head)
        + &crate::table::Table::new(&header, rows).aligned()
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
