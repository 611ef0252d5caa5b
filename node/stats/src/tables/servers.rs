//! Servers as this node's traffic sees them: pools, idle and closed connections, errors, GTIDs.

use std::collections::BTreeSet;

use quorumsql_config::Protocol;
use quorumsql_observe::stats::inventory::IdleRow;
use quorumsql_observe::stats::{ErrorKey, ErrorRow, PoolRow};
use quorumsql_topology::Position;
use rusqlite::types::Value;
use serde_json::json;

use super::{IntoValue as _, NULL, RowsResult, TableReading, TableTemplate};
use crate::figures::POOL;
use crate::spelling::spell;
use crate::{Statistics, unix_seconds};

pub(super) const POOL_COLUMNS: &str = "hostgroup INT , srv_host VARCHAR , srv_port INT , status VARCHAR , ConnUsed INT , ConnFree INT , ConnOK INT , \
        ConnERR INT , MaxConnUsed INT , Queries INT , {Queries_GTID_sync INT , |}Bytes_data_sent INT , Bytes_data_recv INT \
        , Latency_us INT";

pub(super) static TABLES: &[TableTemplate] = &[
    TableTemplate::new("stats_{mysql|pgsql}_connection_pool", pool, POOL_COLUMNS).with_twin(),
    TableTemplate::new(
        "stats_{mysql|pgsql}_connection_waits",
        waits,
        "hostgroup INT NOT NULL , waits INT NOT NULL , failed INT NOT NULL , sum_time_us INT NOT NULL , \
        p50_us INT NOT NULL , p95_us INT NOT NULL , p99_us INT NOT NULL , cnt_1ms INT NOT NULL , cnt_10ms INT NOT NULL , \
        cnt_100ms INT NOT NULL , cnt_1s INT NOT NULL , cnt_10s INT NOT NULL , cnt_INFs INT NOT NULL",
    ),
    TableTemplate::new(
        "stats_{mysql|pgsql}_connection_closes",
        closes,
        "hostgroup INT NOT NULL , srv_host VARCHAR NOT NULL , srv_port INT NOT NULL , reason VARCHAR NOT NULL , closed INT \
        NOT NULL , PRIMARY KEY (hostgroup, srv_host, srv_port, reason)",
    ),
    TableTemplate::new(
        "stats_{mysql|pgsql}_free_connections",
        free_connections,
        "fd INT NOT NULL , hostgroup INT NOT NULL , srv_host VARCHAR NOT NULL , srv_port INT NOT NULL , user VARCHAR NOT \
        NULL , {schema|database} VARCHAR , init_connect VARCHAR , time_zone VARCHAR , sql_mode VARCHAR , {autocommit \
        VARCHAR , |}idle_ms INT , statistics VARCHAR , {mysql|pgsql}_info VARCHAR",
    ),
    TableTemplate::new(
        "stats_{mysql|pgsql}_errors",
        errors,
        "hostgroup INT NOT NULL , hostname VARCHAR NOT NULL , port INT NOT NULL , username VARCHAR NOT NULL , client_address \
        VARCHAR NOT NULL , {schemaname|database} VARCHAR NOT NULL , {errno INT|sqlstate VARCHAR} NOT NULL , count_star \
        INTEGER NOT NULL , first_seen INTEGER NOT NULL , last_seen INTEGER NOT NULL , last_error VARCHAR NOT NULL , PRIMARY \
        KEY (hostgroup, hostname, port, username, {schemaname|database}, {errno|sqlstate})",
    )
    .with_twin(),
    TableTemplate::new(
        "stats_mysql_gtid_executed",
        gtids,
        "hostname VARCHAR NOT NULL , port INT NOT NULL , gtid_executed VARCHAR , events INT",
    ),
];

fn pool(read: &mut TableReading<'_>) -> RowsResult {
    let mut at_reset = read.of.pools_at_reset[read.protocol.index()].lock();
    let stats = read.of.dataplane.stats();
    let key = |row: &PoolRow| (row.hostgroup, row.address.clone());
    let rows = stats
        .pool
        .iter()
        .filter(|row| row.protocol == read.protocol)
        .map(|row| pool_row(row, at_reset.get(&key(row))))
        .collect();
    if read.resets {
        let all = stats
            .pool
            .into_iter()
            .chain(stats.former_pool)
            .filter(|row| row.protocol == read.protocol);
        *at_reset = all.map(|row| (key(&row), row)).collect();
        drop(at_reset);
        read.wait(read.of.dataplane.reset_max_used(read.protocol));
    }
    Ok(rows)
}

/// The pools, counted since the start.
pub(crate) fn pool_rows(of: &Statistics, protocol: Protocol) -> Vec<Vec<Value>> {
    of.dataplane
        .stats()
        .pool
        .iter()
        .filter(|row| row.protocol == protocol)
        .map(|row| pool_row(row, None))
        .collect()
}

fn pool_row(row: &PoolRow, at_reset: Option<&PoolRow>) -> Vec<Value> {
    let mut values = row![
        row.hostgroup.0,
        &*row.address.host,
        row.address.port,
        row.status.as_pool_str()
    ];
    for (_, series, count) in POOL
        .iter()
        .filter(|(name, ..)| !spell(name, row.protocol).is_empty())
    {
        values.push(
            count(row)
                .saturating_sub(
                    at_reset
                        .filter(|_| series.contains("_total"))
                        .map_or(0, count),
                )
                .value(),
        );
    }
    values
}

fn closes(read: &mut TableReading<'_>) -> RowsResult {
    let all = read.of.dataplane.connection_closes(read.protocol);
    let rows = all.into_iter().map(|(key, count)| {
        row![
            key.hostgroup.0,
            &*key.address.host,
            key.address.port,
            key.reason.name(),
            count
        ]
    });
    Ok(rows.collect())
}

/// Each `cnt_` column counts only the waits above the previous column's bound, as in
/// `stats_*_commands_counters`.
fn waits(read: &mut TableReading<'_>) -> RowsResult {
    const BOUNDS: [u64; 6] = [1000, 10_000, 100_000, 1_000_000, 10_000_000, u64::MAX];
    let all = read
        .of
        .dataplane
        .connection_waits(read.protocol)
        .into_iter();
    let rows = all.map(|(hostgroup, waits)| {
        let mut values = row![
            hostgroup.0,
            waits.times.count(),
            waits.failed,
            waits.sum_micros
        ];
        values.extend([500, 950, 990].map(|per_mille| waits.times.get(per_mille).value()));
        let mut shorter = 0;
        for count in BOUNDS.map(|bound| waits.times.at_most(bound)) {
            values.push((count - std::mem::replace(&mut shorter, count)).value());
        }
        values
    });
    Ok(rows.collect())
}

fn free_connections(read: &mut TableReading<'_>) -> RowsResult {
    let row = |idle: IdleRow| {
        let host = &*idle.ends.address.host;
        let port = idle.ends.address.port;
        let info = json!({ spell("{thread_id|backend_pid}", read.protocol): idle.ends.id, "local_address": idle.ends.local.to_string() });
        let mut values = row![
            idle.descriptor,
            idle.hostgroup.0,
            host,
            port,
            idle.user,
            idle.schema,
            idle.init_connect,
            idle.time_zone,
            idle.sql_mode
        ];
        values.extend((read.protocol == Protocol::Mysql).then(|| idle.autocommit.value()));
        values.extend(row![
            idle.idle.as_millis(),
            json!({ "age_ms": idle.age.as_millis() }).to_string(),
            info.to_string()
        ]);
        values
    };
    Ok(read
        .wait(read.of.dataplane.idle_connections(read.protocol))
        .into_iter()
        .map(row)
        .collect())
}

fn errors(read: &mut TableReading<'_>) -> RowsResult {
    let row = |((source, user, schema), error): (ErrorKey, ErrorRow)| {
        // As in the digests, -1 stands for no hostgroup.
        let hostgroup = if source.is_node() {
            -1
        } else {
            i64::from(source.hostgroup.0)
        };
        let server = source.server;
        let first = unix_seconds(error.first_seen);
        let last = unix_seconds(error.last_seen);
        row![
            hostgroup,
            &*server.host,
            server.port,
            user,
            error.client,
            schema,
            source.code,
            error.count,
            first,
            last,
            error.message
        ]
    };
    Ok(read
        .of
        .dataplane
        .errors(read.protocol, read.resets)
        .into_iter()
        .map(row)
        .collect())
}

/// The GTIDs from the monitor's last role check. No binlog is read, so `events` is NULL.
fn gtids(read: &mut TableReading<'_>) -> RowsResult {
    let servers: BTreeSet<_> = read
        .of
        .dataplane
        .placement()
        .servers(Protocol::Mysql)
        .iter()
        .map(|server| server.address.clone())
        .collect();
    let rows = servers.iter().filter_map(|server| {
        match read
            .of
            .monitor
            .observation(&(Protocol::Mysql, server.clone()))?
            .facts?
            .position()?
        {
            Position::GtidSet(gtids) | Position::GtidList(gtids) => {
                Some(row![&*server.host, server.port, gtids.as_str(), NULL])
            }
            Position::Seqno(_) | Position::Lsn(_) => None,
        }
    });
    Ok(rows.collect())
}
