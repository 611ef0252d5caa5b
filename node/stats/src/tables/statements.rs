//! Statements by digest, by command class and by rule, and prepared statements.

use std::collections::BTreeMap;
use std::time::SystemTime;

use quorumsql_config::Protocol;
use quorumsql_observe::logs::QueryEvent;
use quorumsql_observe::stats::{CommandRow, DigestRow};
use rusqlite::types::Value;

use super::{IntoValue, NULL, RowsResult, TableReading, TableTemplate};
use crate::unix_seconds;

/// ProxySQL's columns, plus the percentiles, the class, the reused plans and the pipelined reads. The
/// history lacks the last three.
pub(super) const DIGEST_COLUMNS: &str = "hostgroup INT , {schemaname|database} VARCHAR NOT NULL , username VARCHAR NOT NULL , client_address VARCHAR NOT \
        NULL , digest VARCHAR NOT NULL , digest_text VARCHAR NOT NULL , count_star INTEGER NOT NULL , first_seen INTEGER \
        NOT NULL , last_seen INTEGER NOT NULL , sum_time INTEGER NOT NULL , min_time INTEGER NOT NULL , max_time INTEGER \
        NOT NULL , sum_rows_affected INTEGER NOT NULL , sum_rows_sent INTEGER NOT NULL , p50_time INTEGER NOT NULL , \
        p95_time INTEGER NOT NULL , p99_time INTEGER NOT NULL , workload_class VARCHAR NOT NULL , \
        {|plan_reuses INTEGER NOT NULL , }pipelined INTEGER NOT NULL , PRIMARY KEY (hostgroup, \
        {schemaname|database}, username, client_address, digest)";
pub(super) const EVENT_COLUMNS: &str = "id INTEGER PRIMARY KEY AUTOINCREMENT , thread_id INTEGER , username TEXT , schemaname TEXT , start_time INTEGER , \
        end_time INTEGER , query_digest TEXT , query TEXT , server TEXT , client TEXT , event_type INTEGER , hid INTEGER , \
        extra_info TEXT , affected_rows INTEGER , last_insert_id INTEGER , rows_sent INTEGER , client_stmt_id INTEGER , \
        gtid TEXT , errno INT , error TEXT";

pub(super) static TABLES: &[TableTemplate] = &[
    TableTemplate::new("stats_{mysql|pgsql}_query_digest", digests, DIGEST_COLUMNS).with_twin(),
    TableTemplate::new(
        "stats_{mysql|pgsql}_commands_counters",
        commands,
        "Command VARCHAR NOT NULL , Total_Time_us INT NOT NULL , Total_cnt INT NOT NULL , cnt_100us INT NOT NULL , cnt_500us \
        INT NOT NULL , cnt_1ms INT NOT NULL , cnt_5ms INT NOT NULL , cnt_10ms INT NOT NULL , cnt_50ms INT NOT NULL , \
        cnt_100ms INT NOT NULL , cnt_500ms INT NOT NULL , cnt_1s INT NOT NULL , cnt_5s INT NOT NULL , cnt_10s INT NOT NULL \
        , cnt_INFs , PRIMARY KEY (Command)",
    ),
    TableTemplate::new(
        "stats_{mysql|pgsql}_query_rules",
        rules,
        "rule_id INTEGER PRIMARY KEY , hits INT NOT NULL , guarded INT NOT NULL",
    ),
    TableTemplate::new(
        "stats_{mysql|pgsql}_prepared_statements_info",
        prepared,
        "global_stmt_id INT , {schemaname|database} VARCHAR NOT NULL , username VARCHAR NOT NULL , digest VARCHAR NOT NULL , \
        ref_count_client INT NOT NULL , ref_count_server INT NOT NULL , {num_columns INT NOT NULL , \
        num_params|num_param_types} INT NOT NULL , query VARCHAR NOT NULL",
    ),
    TableTemplate::new(
        "stats_{mysql|pgsql}_query_events",
        |read| Ok(read.of.event_rows(read.protocol)),
        EVENT_COLUMNS,
    ),
];

fn digests(read: &mut TableReading<'_>) -> RowsResult {
    if read.resets {
        read.of.note_digest_reset(read.protocol);
    }
    let digests = read.wait(read.of.dataplane.digests(read.protocol, read.resets));
    let own_columns = |row: &DigestRow| (row.workload.name(), row.plan_reuses, row.pipelined);
    let others: Vec<_> = digests.iter().map(own_columns).collect();
    let mut rows = digest_rows(digests);
    for (row, (class, plan_reuses, pipelined)) in rows.iter_mut().zip(others) {
        row.push(class.value());
        row.extend((read.protocol == Protocol::Pgsql).then(|| plan_reuses.value()));
        row.push(pipelined.value());
    }
    Ok(rows)
}

/// The rows in the columns that `stats_*_query_digest` and its history have in common.
pub(crate) fn digest_rows(digests: Vec<DigestRow>) -> Vec<Vec<Value>> {
    let now = unix_seconds(SystemTime::now());
    let row = |row: DigestRow| {
        let hostgroup = row.hostgroup.map_or(-1, |hostgroup| i64::from(hostgroup.0));
        let text = String::from_utf8_lossy(&row.text);
        let mut values = row![
            hostgroup,
            row.schema,
            row.user,
            row.client,
            hexadecimal(row.digest),
            &*text,
            row.count
        ];
        values.extend(
            [row.first_seen_ago, row.last_seen_ago].map(|ago| now.saturating_sub(ago).value()),
        );
        values.extend(
            [
                row.sum_time,
                row.min_time,
                row.max_time,
                row.rows_affected,
                row.rows_sent,
            ]
            .map(IntoValue::value),
        );
        // The middle of a histogram bucket may lie outside the measured range.
        values.extend([500, 950, 990].map(|per_mille| {
            row.percentiles
                .get(per_mille)
                .max(row.min_time)
                .min(row.max_time)
                .value()
        }));
        values
    };
    digests.into_iter().map(row).collect()
}

/// The row in the columns of `*_query_events`. Without an `id`, SQLite assigns one.
pub(crate) fn event_row(id: Option<i64>, event: &QueryEvent) -> Vec<Value> {
    let server = event.server.as_ref();
    let error = event.error.as_ref();
    // PostgreSQL has no error numbers, so the message begins with the SQLSTATE.
    let message = error.map(|error| match error.number {
        0 => format!("{} {}", error.sqlstate, error.message),
        _ => error.message.clone(),
    });
    row![
        id,
        event.session,
        &*event.user,
        &*event.schema,
        event.start_time,
        event.end_time,
        hexadecimal(event.digest),
        &*String::from_utf8_lossy(&event.text),
        server.map(|(_, server)| &**server),
        &*event.client,
        event.kind as u8,
        server.map_or(-1, |(hostgroup, _)| i64::from(hostgroup.0)),
        event.parameters.as_deref(),
        event.rows_affected.unwrap_or(0),
        event.insert_id,
        event.rows_sent,
        event.statement_id.unwrap_or(0),
        NULL,
        error.map_or(0, |error| error.number.max(1)),
        message,
    ]
}

fn hexadecimal(digest: u64) -> String {
    format!("0x{digest:016X}")
}

fn commands(read: &mut TableReading<'_>) -> RowsResult {
    if !read
        .of
        .dataplane
        .config()
        .side(read.protocol)
        .variables
        .query_digests
    {
        read.warnings
            .push("statements are not timed or counted here while query_digests is false".into());
    }
    let row = |row: CommandRow| {
        [
            row![row.name, row.micros, row.buckets.iter().sum::<u64>()],
            row.buckets.map(IntoValue::value).into(),
        ]
        .concat()
    };
    Ok(read
        .of
        .dataplane
        .commands(read.protocol)
        .into_iter()
        .map(row)
        .collect())
}

fn rules(read: &mut TableReading<'_>) -> RowsResult {
    Ok(read
        .of
        .dataplane
        .stats()
        .rules(read.protocol)
        .iter()
        .map(|rule| row![rule.rule_id.0, rule.hits, rule.guarded])
        .collect())
}

/// Returns one row for all prepared statements of a digest. Workers share no ids, so
/// `global_stmt_id` is NULL.
fn prepared(read: &mut TableReading<'_>) -> RowsResult {
    let mut handles = BTreeMap::<_, (u64, u64)>::new();
    for row in read.wait(read.of.dataplane.prepared_statements(read.protocol)) {
        let sum = handles
            .entry((
                row.schema,
                row.user,
                row.digest,
                row.columns,
                row.parameters,
                row.text,
            ))
            .or_default();
        *sum = (sum.0 + row.clients, sum.1 + row.servers);
    }
    let rows = handles.into_iter().map(
        |((schema, user, digest, columns, parameters, text), (clients, servers))| match read
            .protocol
        {
            Protocol::Mysql => row![
                NULL,
                schema,
                user,
                hexadecimal(digest),
                clients,
                servers,
                columns,
                parameters,
                text
            ],
            Protocol::Pgsql => row![
                NULL,
                schema,
                user,
                hexadecimal(digest),
                clients,
                servers,
                parameters,
                text
            ],
        },
    );
    Ok(rows.collect())
}
