//! This node's rows of each view. Only a view's [masked column](View::masked_column) may hold
//! clients' values.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use quorumsql_config::{Protocol, ServerStatus};
use quorumsql_failover::operator::Operator;
use quorumsql_host::lifecycle::Lifecycle;
use quorumsql_observe::stats::PoolRow;
use quorumsql_observe::stats::inventory::SessionRow;
use quorumsql_runtime::Effective;
use quorumsql_stats::servers::ServerState;
use quorumsql_stats::spelling::spell;
use quorumsql_stats::tables::STATS;
use quorumsql_stats::views::{Row, View};
use quorumsql_stats::{PROTOCOLS, Statistics};
use rusqlite::types::Value as SqlValue;
use serde_json::{Value, json};
use tokio::runtime::Handle;

use super::{digests, roles};
use crate::traffic::NodeSample;

/// The most rows of a ranked list, for each node and protocol.
const TOP: usize = 100;
/// The most rows of servers, for each protocol.
const MAX_SERVERS: usize = 10_000;
/// The most rows of any other list.
const MAX_ROWS: usize = 2000;

type Rows = Result<Vec<Row>, String>;

pub(crate) fn register(node: &Operator, statistics: &Arc<Statistics>, life: Arc<Lifecycle>) {
    let node = node.clone();
    let weak = Arc::downgrade(statistics);
    statistics.make_views_by(Arc::new(move |view| {
        let statistics = weak.upgrade().ok_or("it is stopping")?;
        let source = Source {
            node: &node,
            statistics: &statistics,
            life: &life,
        };
        source.rows(view)
    }));
}

struct Source<'a> {
    node: &'a Operator,
    statistics: &'a Statistics,
    life: &'a Lifecycle,
}

impl Source<'_> {
    fn rows(&self, view: View) -> Rows {
        let both = |name: &str, rank, limit| {
            of_both(|protocol| self.table(&spell(name, protocol), rank, limit))
        };
        match view {
            View::Traffic => {
                let sample = NodeSample::take(self.node, self.life, self.statistics.resources());
                Ok(vec![object(json!(sample))])
            }
            View::Servers => of_both(|protocol| Ok(self.servers(protocol))),
            View::Sessions => of_both(|protocol| Ok(self.sessions(protocol))),
            View::Errors => both("stats_{mysql|pgsql}_errors", "last_seen", TOP),
            View::Statements => of_both(|protocol| {
                let table = spell("stats_{mysql|pgsql}_query_digest", protocol);
                let live = self.table(&table, "sum_time", MAX_ROWS)?;
                Ok(digests::with_saved(self.statistics, protocol, live, TOP))
            }),
            View::Pins => both("stats_{mysql|pgsql}_pins", "count_star", TOP),
            View::Rules => both("stats_{mysql|pgsql}_query_rules", "hits", MAX_ROWS),
            View::Classes => self.table("stats_workload_classes", "queries", MAX_ROWS),
            View::Limits => self.table("stats_workload_limits", "queued", MAX_ROWS),
            View::Tenants => self.table("stats_workload_tenants", "queries", MAX_ROWS),
            View::Breakers => self.table("stats_workload_breakers", "level", MAX_ROWS),
            View::BreakerEvents => self.table("stats_workload_events", "time", TOP),
            View::McpCalls => self.table("stats_mcp_audit", "ts", TOP),
            View::McpUsers => self.table("stats_mcp_users", "calls", MAX_ROWS),
            View::Sources => self.table("stats_rag_sources", "docs", MAX_ROWS),
            View::WriteStops => {
                let stops = self.statistics.write_stops();
                Ok(stops.iter().map(|stop| object(json!(stop))).collect())
            }
            View::DayStatements => of_both(|protocol| {
                digests::of_last_day(self.statistics, protocol, TOP)
                    .map_err(|error| error.to_string())
            }),
        }
    }

    /// The `limit` rows of a stats table with the largest values in the column `rank`.
    fn table(&self, name: &str, rank: &str, limit: usize) -> Rows {
        let table = STATS.iter().find(|table| table.name == name);
        let table = table.ok_or_else(|| format!("no table {name}"))?;
        let parts = table.columns.split(" , ");
        let columns: Vec<_> = parts.filter_map(|one| one.split(' ').next()).collect();
        let mut rows = (self.node.consensus.reader())
            .and_then(|state| table.rows(self.statistics, &state, &mut Vec::new()))
            .map_err(|error| error.to_string())?;
        let rank = columns.iter().position(|column| *column == rank);
        rows.sort_by_cached_key(|row| match rank.and_then(|rank| row.get(rank)) {
            Some(SqlValue::Integer(number)) => Reverse((*number, String::new())),
            Some(SqlValue::Text(text)) => Reverse((0, text.clone())),
            _ => Reverse((0, String::new())),
        });
        // Use the same column name for both protocols.
        let names = columns.iter().map(|column| match *column {
            "schemaname" | "database" => "schema".to_owned(),
            other => other.to_owned(),
        });
        let named = |row: Vec<SqlValue>| names.clone().zip(row.into_iter().map(cell)).collect();
        Ok(rows.into_iter().take(limit).map(named).collect())
    }

    fn servers(&self, protocol: Protocol) -> Vec<Row> {
        let effective = self.node.runtime.effective();
        let pool = self.node.dataplane.traffic().pool;
        let states = self.statistics.servers(&effective);
        let states = states.iter().filter(|state| state.protocol == protocol);
        let states: HashMap<_, _> = states.map(|state| (&state.address, state)).collect();
        let placement = self.node.dataplane.placement();
        let placed: HashMap<_, _> = (placement.servers(protocol).iter())
            .map(|server| ((server.hostgroup, &server.address), server))
            .collect();
        let waits = self.node.dataplane.connection_waits(protocol);
        let domains = roles::domains(&effective, protocol);
        let row = |row: &PoolRow| {
            let state = states.get(&row.address);
            let millis = |time: Option<Duration>| time.map(|time| time.as_millis());
            let placed = placed.get(&(row.hostgroup, &row.address));
            let mut columns = object(json!({
                "hostgroup": row.hostgroup.0,
                "hostname": &*row.address.host,
                "port": row.address.port,
                "server": row.address.to_string(),
                "status": row.status.as_pool_str(),
                "reason": reason(&effective, row),
                "used": row.used,
                "free": row.free,
                "connect_errors": row.err,
                "queries": row.queries,
                "latency_us": row.latency_us,
                "max_connections": placed.map_or(0, |server| server.max_connections),
                "weight": placed.map_or(0, |server| server.weight),
                "waiting": waits.get(&row.hostgroup).map_or(0, |waits| waits.waiting),
                "lag_ms": state.and_then(|state| millis(state.lag)),
                "max_lag_ms": state.and_then(|state| millis(state.max_lag)),
                "answers": state.and_then(|state| state.answers),
                "read_only": state.and_then(|state| state.read_only),
                "replication": state.map_or("", |state| replication(state)),
                "sources": state.map_or(&[][..], |state| &state.sources),
            }));
            columns.extend(object(roles::columns(&effective, &domains, row)));
            columns
        };
        let own = pool.iter().filter(|row| row.protocol == protocol);
        own.take(MAX_SERVERS).map(row).collect()
    }

    /// The sessions that wait, work or hold a connection come first, ordered by falling time.
    fn sessions(&self, protocol: Protocol) -> Vec<Row> {
        let sessions = self.node.dataplane.active_sessions(protocol, TOP);
        let mut sessions = Handle::current().block_on(sessions);
        sessions.sort_by_key(|one| {
            let is_active = one.command != "Sleep";
            Reverse((one.busy_time(), one.server.is_some(), is_active, one.time))
        });
        sessions.iter().take(TOP).map(session).collect()
    }
}

/// The rows of both protocols, each with a column `protocol`.
fn of_both(rows: impl Fn(Protocol) -> Rows) -> Rows {
    let mut all = Vec::new();
    for protocol in PROTOCOLS {
        for mut row in rows(protocol)? {
            row.insert("protocol".into(), spell("{mysql|pgsql}", protocol).into());
            all.push(row);
        }
    }
    Ok(all)
}

/// Why a server has its status on this node; empty if the server is online.
fn reason<'a>(effective: &'a Effective, row: &PoolRow) -> &'a str {
    let trouble = effective.servers[row.protocol.index()].trouble(row.hostgroup, &row.address);
    let configured = &effective.committed.side(row.protocol).servers.rows;
    let is_configured =
        || (configured.iter()).any(|one| one.address == row.address && one.status == row.status);
    match (row.status, trouble) {
        (ServerStatus::Online, _) => "",
        (_, Some(why)) => why,
        _ if is_configured() => "an operator has set this status",
        (ServerStatus::OfflineSoft | ServerStatus::OfflineHard, None) => {
            "it has left this hostgroup, or a local override takes it out"
        }
        _ => "connections to it have failed (shun_on_failures)",
    }
}

/// The state of replication; empty for a server that is not known to be a replica.
fn replication(server: &ServerState) -> &'static str {
    match (&server.replication_fault, server.answers) {
        (Some(_), _) => "stopped",
        _ if server.sources.is_empty() => "",
        (None, Some(false)) => "stopped",
        (None, _) => "running",
    }
}

fn session(session: &SessionRow) -> Row {
    let origin = session.origin.as_deref();
    let pin = |(reason, digest): &(&str, u64)| json!({ "reason": reason, "digest": format!("0x{digest:016X}") });
    object(json!({
        "id": session.id,
        "user": origin.map(|origin| &*origin.user),
        "schema": origin.map(|origin| &*origin.schema),
        "client": session.client.host(),
        "hostgroup": session.summary.hostgroup.map(|hostgroup| hostgroup.0),
        "server": session.server.as_ref().map(|server| server.address.to_string()),
        "command": session.command,
        "time_ms": session.time.as_millis(),
        "transaction_ms": session.transaction_time.map(|time| time.as_millis()),
        "pins": session.pins.iter().map(pin).collect::<Vec<_>>(),
        "statement": session.statement,
        "client_port": session.client.port(),
        "application": session.application_name,
        "last_statement": session.last_statement,
        "busy_ms": session.busy_time().map(|time| time.as_millis()),
    }))
}

fn object(value: Value) -> Row {
    match value {
        Value::Object(row) => row,
        _ => Row::new(),
    }
}

fn cell(value: SqlValue) -> Value {
    match value {
        SqlValue::Null => Value::Null,
        SqlValue::Integer(number) => number.into(),
        SqlValue::Real(number) => number.into(),
        SqlValue::Text(text) => text.into(),
        SqlValue::Blob(bytes) => String::from_utf8_lossy(&bytes).into(),
    }
}
