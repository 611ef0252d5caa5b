//! PostgreSQL's lock waits. Every role may read `pg_locks` and call `pg_blocking_pids()`; only the
//! descriptions of other roles' connections need `pg_monitor`.

use std::time::Duration;

use quorumsql_servers::pool::ConnectError;
use quorumsql_servers::probe::ProbeConnection;
use quorumsql_topology::status::{Columns as _, TextRow};

use super::{
    Activity, Backend, LockKind, MAX_ANSWER, MAX_BLOCKERS, MAX_WAITS, Reading, ServerWaits, Wait,
    involved,
};

/// The most waits whose blockers are asked for. Each call of `pg_blocking_pids()` takes the lock
/// manager's shared state for a moment (manual, "Session Information Functions").
const MAX_EXPLAINED: usize = 300;

pub(super) async fn read(connection: &mut ProbeConnection) -> Result<Reading, ConnectError> {
    // The oldest waiters of every lock are explained first, so that one long queue hides no other
    // lock. The rest of a queue gets the blockers of its first waiter.
    let sql = format!(
        "SELECT pid, locktype, queue, CASE WHEN row_number() OVER (ORDER BY place, since) <= {MAX_EXPLAINED} \
            THEN array_to_string((pg_blocking_pids(pid))[1:{MAX_BLOCKERS}], ' ') END AS blockers \
         FROM (SELECT pid, locktype, queue, since, \
                row_number() OVER (PARTITION BY queue ORDER BY since) AS place \
            FROM (SELECT pid, locktype, query_start AS since, concat_ws('/', locktype, database, \
                    relation, page, tuple, virtualxid, transactionid, classid, objid, objsubid, mode) AS queue \
                FROM pg_locks LEFT JOIN pg_stat_activity USING (pid) WHERE NOT granted \
                ORDER BY query_start LIMIT {MAX_WAITS}) AS oldest) AS queues \
         ORDER BY since, place"
    );
    let answer = connection.query_up_to(&sql, MAX_ANSWER).await?;
    let waits = waits(answer.named());
    if waits.is_empty() {
        return Ok(Ok(ServerWaits::default()));
    }
    let sql = format!(
        "SELECT pid, usename, host(client_addr) || ':' || client_port AS client, application_name, \
         backend_type, state, wait_event, \
         (extract(epoch FROM now() - coalesce(xact_start, state_change)) * 1000)::bigint AS age_ms \
         FROM pg_stat_activity WHERE pid IN ({})",
        involved(&waits)
    );
    let answer = connection.query_up_to(&sql, MAX_ANSWER).await?;
    let mut backends = Vec::from_iter(answer.named().filter_map(backend));
    // `pg_blocking_pids()` gives a prepared transaction the process id 0.
    backends.push(Backend {
        activity: Activity::Internal("a prepared transaction (see pg_prepared_xacts)".into()),
        ..Backend::default()
    });
    Ok(Ok(ServerWaits {
        waits,
        backends,
        gap: None,
    }))
}

fn waits<'a>(rows: impl Iterator<Item = TextRow<'a>>) -> Vec<Wait> {
    let mut first_blockers = std::collections::HashMap::new();
    let wait = |row: TextRow<'a>| {
        let own = row.text("blockers").map(|pids| {
            let pids = pids.split(' ').filter_map(|pid| pid.parse().ok());
            pids.collect::<Vec<u64>>()
        });
        let of_queue = first_blockers
            .entry(row.text("queue"))
            .or_insert_with(|| own.clone().unwrap_or_default());
        let kind = match row.text("locktype")? {
            "tuple" | "transactionid" | "spectoken" => LockKind::Row,
            "relation" => LockKind::Table,
            "object" | "virtualxid" => LockKind::Metadata,
            "advisory" => LockKind::Advisory,
            _ => LockKind::Other,
        };
        Some(Wait {
            id: row.number("pid")?,
            kind,
            blockers: own.unwrap_or_else(|| of_queue.clone()),
        })
    };
    rows.filter_map(wait).collect()
}

fn backend(row: TextRow<'_>) -> Option<Backend> {
    let text = |name| row.text(name).unwrap_or_default().to_owned();
    let is_committing = (row.text("wait_event")).is_some_and(|event| {
        ["SyncRep", "WALSync", "WALWrite"]
            .iter()
            .any(|known| known.eq_ignore_ascii_case(event))
    });
    let activity = match (row.text("backend_type"), row.text("state")) {
        (Some(kind), _) if kind != "client backend" => {
            Activity::Internal(format!("the server's {kind} process"))
        }
        _ if is_committing => Activity::Committing,
        (_, Some(state)) if state.starts_with("idle") => Activity::Idle,
        (_, Some("active")) => Activity::Running,
        _ => Activity::Unknown,
    };
    Some(Backend {
        id: row.number("pid")?,
        user: text("usename"),
        client: text("client"),
        application: text("application_name"),
        activity,
        age: row.number("age_ms").map(Duration::from_millis),
    })
}
