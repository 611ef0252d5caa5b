//! The lock waits of MySQL and MariaDB.
//!
//! `PROCESS` shows who waits. Who holds the lock is in a different place for each kind and product:
//!
//! | | MySQL | MariaDB |
//! |---|---|---|
//! | Rows | `performance_schema.data_lock_waits` | `information_schema.innodb_lock_waits` |
//! | Metadata | `performance_schema.metadata_locks` | The plugin `metadata_lock_info`, or as on MySQL |
//! | `GET_LOCK()` | As for metadata | `IS_USED_LOCK()`, or as for metadata |

use std::collections::HashMap;
use std::time::Duration;

use quorumsql_errors::ServerErrorKind;
use quorumsql_servers::pool::ConnectError;
use quorumsql_servers::probe::{ProbeConnection, QueryRows};
use quorumsql_topology::status::{Columns as _, TextRow};

use super::metadata::{self, Blockers, Request, Waiter};
use super::{
    Activity, Backend, Gap, LockKind, MAX_ANSWER, MAX_BLOCKERS, MAX_WAITS, Reading, ServerWaits,
    Wait, involved,
};

/// The most rows that are read of a list of locks or transactions.
const MAX_ROWS: usize = 20_000;

/// The most waits for rows whose blockers are read. InnoDB lists every pair in a queue while it
/// holds the latch of all locks: for 1,500 waiters MariaDB takes seconds, and then omits the holder.
const MAX_ROW_WAITS: usize = 600;

/// The holder of the lock that a statement names in its first `GET_LOCK()`, if by a plain literal.
const NAMED_HOLDER: &str = r"IF(state = 'User lock', IS_USED_LOCK(NULLIF(REGEXP_SUBSTR(LEFT(info, 1000), '(?is)^(?:(?!GET_LOCK).)*GET_LOCK\\s*\\(\\s*''\\K[^''\\\\]{1,64}(?=''\\s*,)'), '')), NULL)";

/// The reason why a list of locks is not available.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Lack {
    Grant,
    /// The table is missing, or the server does not fill it.
    Table,
}

pub(super) async fn read(
    connection: &mut ProbeConnection,
    user: &str,
) -> Result<Reading, ConnectError> {
    let is_mariadb = connection.is_mariadb();
    if let Some(crowd) = crowd(connection).await? {
        return Ok(Ok(crowd));
    }
    // Without PROCESS this fails, while the process list would silently omit other users.
    let sql = format!(
        "SELECT trx_id, trx_mysql_thread_id AS id, trx_requested_lock_id AS wanted \
         FROM information_schema.innodb_trx \
         WHERE trx_lock_structs > 0 ORDER BY trx_wait_started LIMIT {MAX_ROWS}"
    );
    let transactions = match list(connection, &sql).await? {
        Ok(transactions) => transactions,
        Err(Lack::Table) => QueryRows::default(),
        Err(Lack::Grant) => return Ok(Err(missing_grant("PROCESS ON *.*", user))),
    };
    let holder = if is_mariadb { NAMED_HOLDER } else { "NULL" };
    let sql = format!(
        "SELECT id, state, db, LEFT(info, 400) AS info, {holder} AS holder \
         FROM information_schema.processlist WHERE state LIKE 'Waiting for % lock' \
         OR state IN ('User lock', 'Waiting for table flush') ORDER BY time DESC LIMIT {MAX_WAITS}"
    );
    let processes = connection.query_up_to(&sql, MAX_ANSWER).await?;
    let waiters = Vec::from_iter(processes.named().filter_map(waiter));

    let (mut waits, row_lack) = row_waits(connection, &transactions).await?;
    let (others, metadata_lack) = metadata_waits(connection, &waiters).await?;
    let is_unexplained = |waits: &[Wait]| waits.iter().all(|wait| wait.blockers.is_empty());
    let gap = match (row_lack, metadata_lack) {
        (Some(lack), _) | (None, Some(lack)) => Some(gap(lack, is_mariadb, user)),
        (None, None) if !others.is_empty() && is_unexplained(&others) => Some(Gap {
            problem: "the server does not list the holder of this lock".into(),
            remedy: "Look in the server's process list for LOCK TABLES, a backup, or a long \
                     statement on the same table."
                .into(),
        }),
        (None, None) => None,
    };
    waits.extend(others);
    waits.truncate(MAX_WAITS);
    if waits.is_empty() {
        return Ok(Ok(ServerWaits::default()));
    }
    let sql = format!(
        "SELECT id, user, host, command, time, state FROM information_schema.processlist \
         WHERE id IN ({})",
        involved(&waits)
    );
    let answer = connection.query_up_to(&sql, MAX_ANSWER).await?;
    let mut backends = Vec::from_iter(answer.named().filter_map(backend));
    // InnoDB gives a transaction without a connection the thread id 0.
    backends.push(Backend {
        activity: Activity::Internal("a prepared or recovered transaction (see XA RECOVER)".into()),
        ..Backend::default()
    });
    Ok(Ok(ServerWaits {
        waits,
        backends,
        gap,
    }))
}

/// The waits for rows without their blockers, if there are more than [`MAX_ROW_WAITS`]. The process
/// list does not mark such waits, so the oldest running statements stand for them.
async fn crowd(connection: &mut ProbeConnection) -> Result<Option<ServerWaits>, ConnectError> {
    let sql = "SHOW GLOBAL STATUS LIKE 'Innodb_row_lock_current_waits'";
    let status = connection.query(sql).await?;
    let count = status.named().find_map(|row| row.number::<usize>("Value"));
    let Some(count) = count.filter(|count| *count > MAX_ROW_WAITS) else {
        return Ok(None);
    };
    let sql = format!(
        "SELECT id, user, host, command, time, state FROM information_schema.processlist \
         WHERE command IN ('Query', 'Execute') AND id <> CONNECTION_ID() ORDER BY time DESC LIMIT {}",
        count.min(MAX_WAITS)
    );
    let answer = connection.query_up_to(&sql, MAX_ANSWER).await?;
    let backends = Vec::from_iter(answer.named().filter_map(backend));
    let wait = |backend: &Backend| Wait {
        id: backend.id,
        kind: LockKind::Row,
        blockers: Vec::new(),
    };
    // The counter alone is not trusted, because it can drift.
    Ok((backends.len() > MAX_ROW_WAITS).then(|| ServerWaits {
        waits: backends.iter().map(wait).collect(),
        backends,
        gap: Some(Gap {
            problem: format!("listing {count} waits for rows would hold up the server"),
            remedy: format!(
                "Lower max_connections in mysql_servers, so that at most {MAX_ROW_WAITS} \
                 statements of all nodes wait on the server."
            ),
        }),
    }))
}

/// Reads a table that the server may lack or deny.
async fn list(
    connection: &mut ProbeConnection,
    sql: &str,
) -> Result<Result<QueryRows, Lack>, ConnectError> {
    use ServerErrorKind::{GlobalPrivilegeDenied, TableDenied, UnknownSystemTable, UnknownTable};
    match connection.query_up_to(sql, MAX_ANSWER).await {
        Ok(rows) => Ok(Ok(rows)),
        Err(error) => match error.server_kind() {
            Some(GlobalPrivilegeDenied | TableDenied) => Ok(Err(Lack::Grant)),
            Some(UnknownSystemTable | UnknownTable) => Ok(Err(Lack::Table)),
            _ => Err(error),
        },
    }
}

/// Reads a table of `performance_schema`, which is empty rather than missing while it is off.
/// `condition` is true if the server fills the table.
async fn instrumented(
    connection: &mut ProbeConnection,
    condition: &str,
    sql: &str,
) -> Result<Result<QueryRows, Lack>, ConnectError> {
    for condition in ["@@performance_schema", condition] {
        match list(connection, &format!("SELECT 1 FROM DUAL WHERE {condition}")).await? {
            Ok(answer) if answer.rows.is_empty() => return Ok(Err(Lack::Table)),
            Ok(_) => {}
            Err(lack) => return Ok(Err(lack)),
        }
    }
    list(connection, sql).await
}

async fn row_waits(
    connection: &mut ProbeConnection,
    transactions: &QueryRows,
) -> Result<(Vec<Wait>, Option<Lack>), ConnectError> {
    let (waiting, holding): (Vec<_>, Vec<_>) = transactions
        .named()
        .partition(|row| row.text("wanted").is_some());
    if waiting.is_empty() {
        return Ok((Vec::new(), None));
    }
    // In the queue for one row, each waiter is listed once for every waiter before it. So in a long
    // queue only the holders and the oldest waiters are asked for as blockers.
    let ahead = (MAX_ROWS / waiting.len())
        .saturating_sub(MAX_BLOCKERS)
        .max(1);
    let blockers = holding.iter().chain(waiting.iter().take(ahead));
    let blockers = blockers.filter_map(|row| row.number::<u64>("trx_id"));
    let blockers = Vec::from_iter(blockers.map(|id| id.to_string())).join(",");
    let sql = format!(
        "SELECT requested_lock_id AS wanted, blocking_trx_id AS blocker \
         FROM information_schema.innodb_lock_waits WHERE blocking_trx_id IN ({blockers}) \
         LIMIT {MAX_ROWS}"
    );
    let mut pairs = list(connection, &sql).await?;
    // MySQL 8.0 has moved the table.
    if pairs == Err(Lack::Table) {
        let sql = format!(
            "SELECT requesting_engine_lock_id AS wanted, blocking_engine_transaction_id AS blocker \
             FROM performance_schema.data_lock_waits \
             WHERE blocking_engine_transaction_id IN ({blockers}) LIMIT {MAX_ROWS}"
        );
        pairs = instrumented(connection, "TRUE", &sql).await?;
    }
    let lack = pairs.as_ref().err().copied();
    let waits = join_row_waits(transactions, &pairs.unwrap_or_default());
    Ok((waits, lack))
}

/// Joins here, because the server has no index on either list.
fn join_row_waits(transactions: &QueryRows, pairs: &QueryRows) -> Vec<Wait> {
    let mut by_id = HashMap::<_, Vec<_>>::new();
    for row in transactions.named() {
        by_id.entry(row.text("trx_id")).or_default().push(row);
    }
    let mut by_lock = HashMap::<_, Vec<_>>::new();
    for pair in pairs.named() {
        // MariaDB gives all transactions that have only read the id 0, which then names nobody.
        let same_id = by_id
            .get(&pair.text("blocker"))
            .map_or(&[][..], Vec::as_slice);
        let mut holders = same_id.iter().filter(|row| row.text("wanted").is_none());
        let blocker = match (same_id, holders.next(), holders.next()) {
            ([only], ..) | (_, Some(only), None) => *only,
            _ => continue,
        };
        by_lock
            .entry(pair.text("wanted"))
            .or_default()
            .push(blocker);
    }
    let wait = |row: TextRow<'_>| {
        let wanted = row.text("wanted")?;
        let id = row.number("id")?;
        let mut blockers = by_lock.get(&Some(wanted)).cloned().unwrap_or_default();
        // The holders matter more than the waiters ahead.
        blockers.sort_by_key(|blocker| blocker.text("wanted").is_some());
        let blockers = blockers.iter().filter_map(|blocker| blocker.number("id"));
        Some(Wait {
            id,
            kind: LockKind::Row,
            blockers: (blockers.filter(|blocker| *blocker != id))
                .take(MAX_BLOCKERS)
                .collect(),
        })
    };
    transactions.named().filter_map(wait).collect()
}

async fn metadata_waits(
    connection: &mut ProbeConnection,
    waiters: &[Waiter<'_>],
) -> Result<(Vec<Wait>, Option<Lack>), ConnectError> {
    let blockers = if waiters.iter().all(|waiter| waiter.holder.is_some()) {
        Ok(Blockers::new())
    } else {
        metadata_blockers(connection, waiters).await?
    };
    let lack = blockers.as_ref().err().copied();
    let mut blockers = blockers.unwrap_or_default();
    let wait = |waiter: &Waiter<'_>| Wait {
        id: waiter.id,
        kind: waiter.kind,
        blockers: match waiter.holder {
            Some(holder) => vec![holder],
            None => blockers.remove(&waiter.id).unwrap_or_default(),
        },
    };
    Ok((waiters.iter().map(wait).collect(), lack))
}

async fn metadata_blockers(
    connection: &mut ProbeConnection,
    waiters: &[Waiter<'_>],
) -> Result<Result<Blockers, Lack>, ConnectError> {
    // The plugin comes first: MariaDB's performance_schema misses the upgrade of a lock, and so
    // shows `LOCK TABLES … READ` as an ordinary read.
    if connection.is_mariadb() {
        let sql = format!(
            "SELECT thread_id AS id, lock_type AS type, table_schema AS db, table_name AS name, \
             SUBSTRING(lock_mode, 5) AS mode FROM information_schema.metadata_lock_info \
             ORDER BY lock_mode IN ('MDL_SHARED_READ', 'MDL_SHARED_WRITE', 'MDL_BACKUP_TRANS_DML') \
             LIMIT {MAX_ROWS}"
        );
        if let Ok(rows) = list(connection, &sql).await? {
            let granted = Vec::from_iter(rows.named().filter_map(request));
            return Ok(Ok(metadata::by_statements(waiters, &granted)));
        }
    }
    let is_on = "EXISTS (SELECT 1 FROM performance_schema.setup_instruments \
                 WHERE name = 'wait/lock/metadata/sql/mdl' AND enabled = 'YES')";
    // A join of the two tables would take quadratic time on MariaDB.
    let sql = format!(
        "SELECT owner_thread_id AS id, object_type AS type, object_schema AS db, \
         object_name AS name, lock_type AS mode, lock_status AS status \
         FROM performance_schema.metadata_locks WHERE lock_status IN ('GRANTED', 'PENDING') \
         ORDER BY lock_status = 'GRANTED' AND lock_type IN ('SHARED_READ', 'SHARED_WRITE') \
         LIMIT {MAX_ROWS}"
    );
    let locks = match instrumented(connection, is_on, &sql).await? {
        Ok(locks) => locks,
        Err(lack) => return Ok(Err(lack)),
    };
    let sql = format!(
        "SELECT thread_id, processlist_id FROM performance_schema.threads \
         WHERE processlist_id IS NOT NULL LIMIT {}",
        5 * MAX_ROWS
    );
    Ok(list(connection, &sql).await?.map(|threads| {
        let ids = |row: TextRow<'_>| row.number("thread_id").zip(row.number("processlist_id"));
        let ids: HashMap<u64, u64> = threads.named().filter_map(ids).collect();
        let requests = locks.named().filter_map(request);
        let requests = requests.filter_map(|request| {
            let id = *ids.get(&request.id)?;
            Some(Request { id, ..request })
        });
        metadata::by_requests(&Vec::from_iter(requests))
    }))
}

fn request(row: TextRow<'_>) -> Option<Request<'_>> {
    Some(Request {
        id: row.number("id")?,
        object: ["type", "db", "name"].map(|column| row.text(column).unwrap_or_default()),
        mode: row.text("mode")?,
        is_pending: row.text("status") == Some("PENDING"),
    })
}

fn waiter(row: TextRow<'_>) -> Option<Waiter<'_>> {
    let state = row.text("state")?;
    let kind = match state.strip_prefix("Waiting for ").unwrap_or(state) {
        "User lock" => LockKind::Advisory,
        "backup lock" | "global read lock" | "commit lock" => LockKind::Global,
        "table flush" | "table level lock" => LockKind::Table,
        other if other.ends_with("metadata lock") => LockKind::Metadata,
        _ => return None,
    };
    let id = row.number("id")?;
    Some(Waiter {
        id,
        kind,
        schema: row.text("db").unwrap_or_default(),
        statement: row.text("info").unwrap_or_default(),
        holder: row.number("holder").filter(|holder| *holder != id),
    })
}

fn backend(row: TextRow<'_>) -> Option<Backend> {
    let state = row.text("state").unwrap_or_default().to_ascii_lowercase();
    let user = row.text("user").unwrap_or_default();
    let is_committing = ["semi-sync", "commit", "query end", "binlog"]
        .iter()
        .any(|word| state.contains(word));
    let activity = match row.text("command") {
        _ if user == "system user" => Activity::Internal("a replication thread".into()),
        Some("Sleep") => Activity::Idle,
        _ if is_committing => Activity::Committing,
        _ => Activity::Running,
    };
    Some(Backend {
        id: row.number("id")?,
        user: user.into(),
        client: row.text("host").unwrap_or_default().into(),
        application: String::new(),
        activity,
        age: row.number("time").map(Duration::from_secs),
    })
}

fn missing_grant(privilege: &str, user: &str) -> Gap {
    Gap {
        problem: format!("the monitor's account lacks {privilege}"),
        remedy: format!("Run GRANT {privilege} for the account {user}."),
    }
}

fn gap(lack: Lack, is_mariadb: bool, user: &str) -> Gap {
    match (lack, is_mariadb) {
        (_, true) => Gap {
            problem: "MariaDB lists the holders of metadata locks only with a plugin".into(),
            remedy:
                "Run INSTALL SONAME 'metadata_lock_info' on the server, which needs no restart."
                    .into(),
        },
        (Lack::Grant, false) => missing_grant("SELECT ON performance_schema.*", user),
        (Lack::Table, false) => Gap {
            problem: "performance_schema or its instrument for metadata locks is off".into(),
            remedy: "Start the server with performance_schema = ON, and enable the instrument \
                     wait/lock/metadata/sql/mdl."
                .into(),
        },
    }
}
