//! Workload classes, limits, tenants and breakers on this node.

use std::time::Duration;

use quorumsql_config::Protocol;
use rusqlite::types::Value;

use super::{RowsResult, TableReading, TableTemplate};
use crate::spelling::spell;
use crate::{PROTOCOLS, unix_seconds};

pub(super) static TABLES: &[TableTemplate] = &[
    TableTemplate::new(
        "stats_workload_classes",
        |read| of_both(read, classes),
        "protocol VARCHAR NOT NULL , class VARCHAR NOT NULL , hostgroup INT NOT NULL , running INT NOT NULL , \
        queued INT NOT NULL , queries INT NOT NULL , errors INT NOT NULL , rejected INT NOT NULL , shed INT NOT NULL , \
        queue_timeouts INT NOT NULL , diverted INT NOT NULL , p50_us INT NOT NULL , p95_us INT NOT NULL , \
        p99_us INT NOT NULL , sum_time_us INT NOT NULL , waited INT NOT NULL , sum_wait_us INT NOT NULL",
    ),
    TableTemplate::new(
        "stats_workload_limits",
        |read| of_both(read, limits),
        "protocol VARCHAR NOT NULL , class VARCHAR NOT NULL , hostgroup INT NOT NULL , tenant VARCHAR NOT NULL , \
        username VARCHAR NOT NULL , digest VARCHAR NOT NULL , concurrency INT NOT NULL , rps INT NOT NULL , \
        running INT NOT NULL , queued INT NOT NULL , rejected INT NOT NULL , queue_timeouts INT NOT NULL",
    ),
    TableTemplate::new(
        "stats_workload_tenants",
        |read| of_both(read, tenants),
        "protocol VARCHAR NOT NULL , tenant VARCHAR NOT NULL , weight INT NOT NULL , priority INT NOT NULL , \
        running INT NOT NULL , queued INT NOT NULL , queries INT NOT NULL , rejected INT NOT NULL , shed INT NOT NULL , \
        queue_timeouts INT NOT NULL , sum_time_us INT NOT NULL , sum_wait_us INT NOT NULL",
    ),
    TableTemplate::new(
        "stats_workload_breakers",
        |read| of_both(read, breakers),
        "protocol VARCHAR NOT NULL , breaker_id VARCHAR NOT NULL , state VARCHAR NOT NULL , level INT NOT NULL , \
        since INT NOT NULL , reason VARCHAR NOT NULL , p99_us INT , baseline_us INT , lag_ms INT , queue_p99_us INT , \
        samples INT NOT NULL , blind INT NOT NULL , error_rate REAL",
    ),
    TableTemplate::new(
        "stats_workload_events",
        |read| of_both(read, events),
        "protocol VARCHAR NOT NULL , time INT NOT NULL , breaker_id VARCHAR NOT NULL , from_state VARCHAR NOT NULL , \
        from_level INT NOT NULL , to_state VARCHAR NOT NULL , to_level INT NOT NULL , cause VARCHAR NOT NULL , \
        reason VARCHAR NOT NULL",
    ),
];

type Rows = Vec<Vec<Value>>;

/// The rows of both protocols, each with the protocol's name as the first column.
fn of_both(read: &TableReading<'_>, rows: fn(&TableReading<'_>, Protocol) -> Rows) -> RowsResult {
    let of_one = |protocol| {
        let named = move |row| [row![spell("{mysql|pgsql}", protocol)], row].concat();
        rows(read, protocol).into_iter().map(named)
    };
    Ok(PROTOCOLS.into_iter().flat_map(of_one).collect())
}

fn classes(read: &TableReading<'_>, protocol: Protocol) -> Rows {
    let rows = read.wait(read.of.dataplane.classes(protocol)).into_iter();
    rows.map(|(it, running)| {
        row![
            it.class.name(),
            it.hostgroup.0,
            running,
            it.queued,
            it.queries,
            it.errors,
            it.rejected,
            it.shed,
            it.queue_timeouts,
            it.diverted,
            it.latency.get(500),
            it.latency.get(950),
            it.latency.get(990),
            it.sum_micros,
            it.waits.count(),
            it.wait_micros
        ]
    })
    .collect()
}

fn limits(read: &TableReading<'_>, protocol: Protocol) -> Rows {
    let rows = read.of.dataplane.workload().limits(protocol).into_iter();
    rows.map(|it| {
        row![
            it.limit.class.map_or("", |class| class.name()),
            it.limit.hostgroup.map_or(-1, |id| i64::from(id.0)),
            it.limit.tenant.as_deref().unwrap_or_default(),
            it.limit.username.as_deref().unwrap_or_default(),
            it.limit
                .digest
                .map_or_else(String::new, |digest| format!("0x{digest:016X}")),
            it.concurrency,
            it.rps,
            it.running,
            it.queued,
            it.rejected,
            it.queue_timeouts
        ]
    })
    .collect()
}

fn tenants(read: &TableReading<'_>, protocol: Protocol) -> Rows {
    let rows = read.of.dataplane.workload().tenants(protocol).into_iter();
    rows.map(|it| {
        row![
            &*it.tenant,
            it.weight,
            it.priority,
            it.running,
            it.queued,
            it.queries,
            it.rejected,
            it.shed,
            it.queue_timeouts,
            it.sum_micros,
            it.wait_micros
        ]
    })
    .collect()
}

fn breakers(read: &TableReading<'_>, protocol: Protocol) -> Rows {
    let micros = |time: Option<Duration>| time.map(|time| time.as_micros());
    let rows = read
        .of
        .dataplane
        .workload()
        .breakers(protocol)
        .breakers
        .into_iter();
    rows.map(|it| {
        let mut values = row![
            &*it.id,
            it.position.name(),
            it.position.level(),
            unix_seconds(it.since),
            &*it.reason,
            micros(it.reading.p99),
            micros(it.reading.baseline),
            it.reading.lag.map(|lag| lag.as_millis()),
            micros(it.reading.queue_p99),
            it.reading.samples,
            it.reading.is_blind()
        ];
        values.push(it.reading.error_rate.map_or(Value::Null, Value::Real));
        values
    })
    .collect()
}

fn events(read: &TableReading<'_>, protocol: Protocol) -> Rows {
    let rows = read
        .of
        .dataplane
        .workload()
        .breakers(protocol)
        .events
        .into_iter();
    rows.map(|it| {
        row![
            unix_seconds(it.time),
            &*it.id,
            it.from.name(),
            it.from.level(),
            it.to.name(),
            it.to.level(),
            it.trigger.name(),
            &*it.reason
        ]
    })
    .collect()
}
