//! Clients: the process lists of all members, and this node's connections by user.

use rusqlite::types::Value;

use super::{IntoValue as _, RowsResult, TableReading, TableTemplate};
use crate::members::StatsRequest;

pub(super) static TABLES: &[TableTemplate] = &[
    TableTemplate::new(
        "stats_{mysql|pgsql}_processlist",
        processes,
        "ThreadID INT NOT NULL , SessionID INTEGER , user VARCHAR , {db|database} VARCHAR , cli_host VARCHAR , cli_port INT \
        , hostgroup INT , l_srv_host VARCHAR , l_srv_port INT , srv_host VARCHAR , srv_port INT , {|backend_pid INT , \
        backend_state VARCHAR , }command VARCHAR , time_ms INT NOT NULL , info VARCHAR , status_flags INT , extended_info \
        VARCHAR , node VARCHAR NOT NULL , PRIMARY KEY (SessionID)",
    ),
    TableTemplate::new(
        "stats_pgsql_stat_activity",
        activity,
        "thread_id INT , datname VARCHAR , pid INTEGER , usename VARCHAR , client_addr VARCHAR , client_port INT , hostgroup \
        INT , l_srv_host VARCHAR , l_srv_port INT , srv_host VARCHAR , srv_port INT , backend_pid INT , state VARCHAR , \
        command VARCHAR , duration_ms INT , query VARCHAR , status_flags INT , extended_info VARCHAR , node VARCHAR",
    ),
    TableTemplate::new(
        "stats_{mysql|pgsql}_connection_holders",
        holders,
        "SessionID INTEGER , user VARCHAR , {db|database} VARCHAR , cli_host VARCHAR , cli_port INT , hostgroup INT , \
        srv_host VARCHAR , srv_port INT , backend_id INT , held_ms INT NOT NULL , transaction_ms INT , idle_ms INT , \
        reason VARCHAR NOT NULL , info VARCHAR , node VARCHAR NOT NULL , application_name VARCHAR , last_info VARCHAR , \
        busy_ms INT",
    ),
    TableTemplate::new(
        "stats_{mysql|pgsql}_lock_waits",
        lock_waits,
        "srv_host VARCHAR NOT NULL , srv_port INT NOT NULL , backend_id INT NOT NULL , depth INT NOT NULL , blocks INT NOT \
        NULL , waits_for VARCHAR , blocked_by INT , is_guess INT NOT NULL , origin VARCHAR NOT NULL , node VARCHAR , \
        SessionID INTEGER , user VARCHAR NOT NULL , client VARCHAR NOT NULL , application_name VARCHAR NOT NULL , state \
        VARCHAR NOT NULL , busy_ms INT , info VARCHAR",
    ),
    TableTemplate::new(
        "stats_{mysql|pgsql}_users",
        users,
        "username VARCHAR , frontend_connections INT NOT NULL , frontend_max_connections INT NOT NULL , PRIMARY KEY \
        (username)",
    ),
    TableTemplate::new(
        "stats_{mysql|pgsql}_client_host_cache",
        client_hosts,
        "client_address VARCHAR NOT NULL , error_count INT NOT NULL , last_updated BIGINT NOT NULL",
    )
    .with_twin(),
];

fn client_hosts(read: &mut TableReading<'_>) -> RowsResult {
    let hosts = read.of.dataplane.client_hosts(read.protocol, read.resets);
    let rows = hosts.iter();
    Ok(rows
        .map(|host| row![host.address.to_string(), host.count, host.updated])
        .collect())
}

fn processes(read: &mut TableReading<'_>) -> RowsResult {
    Ok(of_all_members(
        read,
        [StatsRequest::MysqlProcesses, StatsRequest::PgsqlProcesses][read.protocol.index()].clone(),
    ))
}

/// The sessions that hold server connections, the longest first.
fn holders(read: &mut TableReading<'_>) -> RowsResult {
    const HELD_MS: usize = 9;
    const NODE: usize = 14;
    let requests = [
        StatsRequest::MysqlHolderDetails,
        StatsRequest::PgsqlHolderDetails,
    ];
    let request = requests[read.protocol.index()].clone();
    let mut rows = of_all_members(read, request);
    for row in &mut rows {
        // The member's name comes last, but its column stands before the details.
        if let Some(rest) = row.get_mut(NODE..).filter(|rest| !rest.is_empty()) {
            rest.rotate_right(1);
        }
    }
    rows.sort_by_key(|row| match row.get(HELD_MS) {
        Some(Value::Integer(millis)) => -millis,
        _ => 0,
    });
    Ok(rows)
}

/// The blockers of each server, each followed by its waiters.
fn lock_waits(read: &mut TableReading<'_>) -> RowsResult {
    let mut rows = Vec::new();
    for (server, tree) in read.of.lock_trees(read.protocol, read.warnings) {
        for connection in tree.connections {
            let (node, session) = connection.session.unzip();
            rows.push(row![
                &*server.host,
                server.port,
                connection.backend_id,
                connection.depth,
                connection.blocks,
                connection.waits_for,
                connection.blocked_by,
                connection.is_guess,
                connection.origin.as_str(),
                node,
                session,
                connection.user,
                connection.client,
                connection.application,
                connection.state.as_str(),
                connection.busy_ms,
                connection.statement
            ]);
        }
    }
    Ok(rows)
}

/// The PostgreSQL process list under the names of `pg_stat_activity`, where the database stands before id and user.
fn activity(read: &mut TableReading<'_>) -> RowsResult {
    let mut rows = of_all_members(read, StatsRequest::PgsqlProcesses);
    rows.iter_mut()
        .filter_map(|row| row.get_mut(1..4))
        .for_each(|columns| columns.rotate_right(1));
    Ok(rows)
}

fn of_all_members(read: &mut TableReading<'_>, request: StatsRequest) -> Vec<Vec<Value>> {
    let cell = |cell| {
        if let serde_json::Value::String(text) = cell {
            text.value()
        } else {
            cell.as_i64().value()
        }
    };
    let mut rows = Vec::new();
    for (member, list) in read
        .of
        .lists::<Vec<serde_json::Value>>(request, read.warnings)
    {
        rows.extend(list.into_iter().map(|row| {
            row.into_iter()
                .map(cell)
                .chain([member.name.as_str().value()])
                .collect::<Vec<_>>()
        }));
    }
    rows
}

fn users(read: &mut TableReading<'_>) -> RowsResult {
    let config = read.of.dataplane.config();
    let clients = read.of.dataplane.clients_by_user(read.protocol);
    let side = config.side(read.protocol);
    // Looked-up users are listed while they have sessions. A name with a NUL belongs to an MCP
    // target.
    let present = clients
        .iter()
        .filter(|(name, count)| **count > 0 && !name.contains('\0'));
    let names: std::collections::BTreeSet<_> = side
        .users
        .keys()
        .chain(present.map(|(name, _)| name))
        .collect();
    Ok(names
        .into_iter()
        .filter_map(|name| {
            let user = side.user(name)?;
            let count = clients.get(name).copied().unwrap_or(0);
            Some(row![name.as_str(), count, user.max_connections])
        })
        .collect())
}
