//! `COMPARE`: compares the rows of each table while clients write.
//!
//! A table is locked against writes only until the target has its last change and both sides have
//! a snapshot. The server itself ends the lock if this node stops meanwhile.

use std::time::Duration;

use quorumsql_replication::{Connection, ExecutorError, Row};
use quorumsql_topology::cutover::{Cause, Finding};
use quorumsql_wire::sql::quote::pgsql_identifier;

use super::finding::{MAX_FINDINGS, Place};
use super::objects::FORMATS;
use crate::mark::mark;
use crate::side::Side;

/// The longest wait for a lock, during which writes queue. Autovacuum yields after a second.
const LOCK_WAIT: Duration = Duration::from_millis(1500);
/// The longest wait for the target, before the lock and again under the lock.
const MARK_TIME: Duration = Duration::from_secs(3);
/// The time after which the server ends a lock that this node has not released.
const LOCK_TIME: Duration = Duration::from_secs(4);
/// The tries for one table, and the pause in which queued writes go on.
const TRIES: usize = 3;
const PAUSE: Duration = Duration::from_millis(500);

/// A table is first compared without a lock if it has under 1,000 pages, or cannot be locked.
const TABLES: &str = "SELECT nspname, relname, \
    relpages < 1000 OR NOT has_table_privilege(c.oid, 'UPDATE, DELETE, TRUNCATE') AS is_cheap \
    FROM pg_class AS c JOIN pg_namespace AS s ON s.oid = relnamespace \
    WHERE c.oid >= 16384 AND relkind = 'r' AND relpersistence = 'p' ORDER BY relpages, 1, 2";

/// Lets the server end the scan of a check that was given up. Not every platform has the setting.
const WATCH_CLIENT: &str = "SET client_connection_check_interval = 1000";

/// The number of a table's rows, and the sum of their hashes.
#[derive(PartialEq, Eq)]
struct Checksum {
    rows: u64,
    sum: String,
}

/// The sessions in one database. They are closed after an error, which ends lock and snapshots.
struct Sessions {
    lock: Connection,
    source: Connection,
    target: Connection,
}

struct Comparison<'a> {
    source: &'a mut Side,
    target: &'a mut Side,
    database: &'a str,
    sessions: Option<Sessions>,
}

/// The tables that differ, and notes about the tables that could not be compared.
pub(super) async fn compare(
    source: &mut Side,
    target: &mut Side,
    databases: &[String],
) -> Vec<Finding> {
    let server = target.address().clone();
    let mut found = Vec::new();
    for database in databases {
        let place = Place::of(&server).within(database);
        let mut comparison = Comparison {
            source,
            target,
            database,
            sessions: None,
        };
        found.extend(
            comparison
                .tables(place)
                .await
                .unwrap_or_else(|error| vec![place.unchecked(error)]),
        );
        comparison.close().await;
    }
    found
}

impl Comparison<'_> {
    async fn tables(&mut self, place: Place<'_>) -> Result<Vec<Finding>, ExecutorError> {
        let sessions = self.open().await?;
        let tables = self.sessions.insert(sessions).source.rows(TABLES).await?;
        let mut found = Vec::new();
        for table in &tables {
            let name = format!("{}.{}", table.text("nspname"), table.text("relname"));
            if found.len() == MAX_FINDINGS {
                let problem = format!(
                    "the comparison has stopped before table {name}, after {MAX_FINDINGS} results"
                );
                found.insert(
                    0,
                    place.advise(Cause::Data, problem, "deal with them, and compare again"),
                );
                break;
            }
            match self.table(table).await {
                Ok([old, new]) if old == new => {}
                Ok([old, new]) => found.push(place.advise(
                    Cause::Data,
                    format!("the rows of table {name} differ; the source has {}, and the target {}", old.rows, new.rows),
                    "correct the target's rows or make a new copy, and compare again",
                )),
                Err(error) => found.push(place.advise(
                    Cause::Settings,
                    format!("table {name} was not compared: {error}"),
                    "compare again while no long transaction writes to it; the failover user needs SELECT and UPDATE, and BYPASSRLS if row security applies",
                )),
            }
        }
        Ok(found)
    }

    async fn table(&mut self, table: &Row) -> Result<[Checksum; 2], ExecutorError> {
        let mut tries = 0;
        loop {
            tries += 1;
            let mut sessions = self.open().await?;
            let result = self.try_table(&mut sessions, table).await;
            self.sessions = Some(sessions);
            if result.is_err() {
                self.close().await;
            }
            if result.is_ok() || tries == TRIES {
                return result;
            }
            tokio::time::sleep(PAUSE).await;
        }
    }

    async fn try_table(
        &mut self,
        sessions: &mut Sessions,
        table: &Row,
    ) -> Result<[Checksum; 2], ExecutorError> {
        let name = ["nspname", "relname"]
            .map(|part| pgsql_identifier(table.text(part)))
            .join(".");
        if table.is_on("is_cheap") {
            sessions.take_snapshots(&name).await?;
            let sums = sessions.checksums(&name).await?;
            if sums[0] == sums[1] {
                return Ok(sums);
            }
        }
        // No write must wait for a target that has fallen behind.
        self.mark().await?;
        sessions
            .lock
            .rows(&format!("{}; LOCK ONLY {name} IN SHARE MODE", begin()))
            .await?;
        self.mark().await?;
        sessions.take_snapshots(&name).await?;
        // This statement fails if the server has ended the lock before the snapshots were taken.
        sessions.lock.rows("ROLLBACK").await?;
        sessions.checksums(&name).await
    }

    async fn mark(&mut self) -> Result<(), ExecutorError> {
        mark(
            self.source.main(),
            self.target.main(),
            &[self.database.into()],
            MARK_TIME,
        )
        .await
    }

    async fn open(&mut self) -> Result<Sessions, ExecutorError> {
        if let Some(sessions) = self.sessions.take() {
            return Ok(sessions);
        }
        let visit = async |side: &Side| {
            let mut connection = side.visit(self.database).await?;
            connection
                .rows_if_allowed(WATCH_CLIENT)
                .await
                .map(|_| connection)
        };
        let (lock, source, target) =
            tokio::try_join!(visit(self.source), visit(self.source), visit(self.target))?;
        Ok(Sessions {
            lock,
            source,
            target,
        })
    }

    async fn close(&mut self) {
        if let Some(Sessions {
            lock,
            source,
            target,
        }) = self.sessions.take()
        {
            tokio::join!(lock.close(), source.close(), target.close());
        }
    }
}

impl Sessions {
    /// `TRUNCATE` would empty the table for a snapshot too, so the table is opened at once. Row
    /// security becomes an error instead of hiding rows.
    async fn take_snapshots(&mut self, table: &str) -> Result<(), ExecutorError> {
        let sql = format!(
            "{}; {FORMATS}; SET LOCAL row_security = off; SELECT FROM ONLY {table} LIMIT 0",
            begin()
        );
        tokio::try_join!(self.source.rows(&sql), self.target.rows(&sql)).map(drop)
    }

    async fn checksums(&mut self, table: &str) -> Result<[Checksum; 2], ExecutorError> {
        // `record_out` calls no cast that the table's owner has defined.
        let sql = format!(
            "SELECT count(*), sum(hashtextextended(textin(record_out(t.*)), 0)) FROM ONLY {table} AS t; COMMIT"
        );
        let (old, new) = tokio::try_join!(self.source.row(&sql), self.target.row(&sql))?;
        let checksum = |row: Row| {
            row.number("count").map(|rows| Checksum {
                rows,
                sum: row.text("sum").into(),
            })
        };
        Ok([checksum(old)?, checksum(new)?])
    }
}

/// Begins a transaction whose waits the server limits.
fn begin() -> String {
    format!(
        "BEGIN ISOLATION LEVEL REPEATABLE READ; SET LOCAL lock_timeout = {}; \
         SET LOCAL idle_in_transaction_session_timeout = {}",
        LOCK_WAIT.as_millis(),
        LOCK_TIME.as_millis()
    )
}
