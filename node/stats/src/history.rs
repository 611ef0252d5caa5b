//! The schema `stats_history`, stored in this node's `stats.db`. Nothing else depends on the file,
//! so the node keeps running if the file cannot be written.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use parking_lot::Mutex;
use rusqlite::types::Value;
use rusqlite::{Connection, params_from_iter};

use crate::PROTOCOLS;
use crate::events::LITERAL_COLUMNS;
use crate::spelling::spell;

const HOUR: i64 = 3600;
const DAY: i64 = 24 * HOUR;

/// The tables with one row for each sample. Each table has `_hour` and `_day` summaries.
const GRAPHS: [(&str, &str); 5] = [
    (
        "mysql_connections",
        "Client_Connections_aborted Client_Connections_connected Client_Connections_created Server_Connections_aborted \
        Server_Connections_connected Server_Connections_created ConnPool_get_conn_failure ConnPool_get_conn_immediate \
        ConnPool_get_conn_success Questions Slow_queries GTID_consistent_queries",
    ),
    (
        "myhgm_connections",
        "MyHGM_myconnpoll_destroy MyHGM_myconnpoll_get MyHGM_myconnpoll_get_ok MyHGM_myconnpoll_push MyHGM_myconnpoll_reset",
    ),
    ("system_cpu", "tms_utime tms_stime"),
    (
        "system_memory",
        "allocated resident active mapped metadata retained",
    ),
    (
        "mysql_query_cache",
        "count_GET count_GET_OK count_SET bytes_IN bytes_OUT Entries_Purged Entries_In_Cache Memory_Bytes",
    ),
];

/// A table of `stats.db`.
#[derive(Debug)]
pub struct HistoryTable {
    /// The table's name.
    pub name: String,
    /// The column definitions, separated by ` , `.
    pub columns: String,
}

/// Describes all tables, given the columns of the `stats` tables that some history tables repeat.
pub(super) fn describe(pool: &str, digests: &str, events: &str) -> Vec<HistoryTable> {
    let mut tables = Vec::new();
    let mut add = |name: String, columns: &str| {
        tables.push(HistoryTable {
            name,
            columns: columns.into(),
        })
    };
    for (name, columns) in GRAPHS {
        let columns = format!(
            "timestamp INT NOT NULL , {} INT , PRIMARY KEY (timestamp)",
            columns.replace(' ', " INT , ")
        );
        ["", "_hour", "_day"]
            .iter()
            .for_each(|suffix| add(format!("{name}{suffix}"), &columns));
    }
    let pool = format!(
        "timestamp INT NOT NULL , {pool} , PRIMARY KEY (timestamp, hostgroup, srv_host, srv_port)"
    );
    for protocol in PROTOCOLS {
        add(
            spell("history_stats_{mysql|pgsql}_connection_pool", protocol),
            &spell(&pool, protocol),
        );
    }
    let values = "timestamp INT NOT NULL , variable_id INT NOT NULL , variable_value VARCHAR NOT NULL , PRIMARY KEY (timestamp, variable_id)";
    let names =
        "variable_id INTEGER PRIMARY KEY AUTOINCREMENT , variable_name VARCHAR NOT NULL UNIQUE";
    for protocol in ["mysql", "pgsql"] {
        add(format!("history_{protocol}_status_variables"), values);
        add(format!("history_{protocol}_status_variables_lookup"), names);
        add(
            format!("history_{protocol}_query_digest"),
            &format!("dump_time INT , {digests}"),
        );
        add(format!("history_{protocol}_query_events"), events);
        add(
            format!("history_{protocol}_peaks"),
            "timestamp INT NOT NULL , clients INT NOT NULL , connections_used INT NOT NULL , waiting INT NOT NULL , \
            errors INT NOT NULL , p99_us INT , PRIMARY KEY (timestamp)",
        );
    }
    add(
        "history_write_stops".into(),
        "timestamp INT NOT NULL , protocol VARCHAR NOT NULL , hostgroup INT , summary VARCHAR NOT NULL , stopped_ms INT NOT \
        NULL , resumed_ms INT NOT NULL , is_local INT NOT NULL , PRIMARY KEY (stopped_ms, summary)",
    );
    tables
}

/// The file `stats.db`, which is created when first needed.
pub struct HistoryFile {
    path: PathBuf,
    tables: &'static [HistoryTable],
    writer: Mutex<Option<Connection>>,
    /// By table, the rows that [`Self::move_into`] has taken and could not write.
    unwritten: Mutex<BTreeMap<String, Vec<Vec<Value>>>>,
}

impl HistoryFile {
    pub(super) fn new(path: PathBuf, tables: &'static [HistoryTable]) -> Self {
        Self {
            path,
            tables,
            writer: Mutex::default(),
            unwritten: Mutex::default(),
        }
    }

    /// The file's path.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Creates the file with all tables if needed, and returns the path.
    pub fn created(&self) -> rusqlite::Result<&Path> {
        self.write(0, |_| Ok(self.path()))
    }

    /// Runs queries in one transaction. Blocks.
    pub(super) fn read<T>(
        &self,
        work: impl FnOnce(&Connection) -> rusqlite::Result<T>,
    ) -> rusqlite::Result<T> {
        self.write(0, |batch| work(batch.file))
    }

    /// Runs `work` in one transaction, whose rows get the Unix time `now`. Blocks.
    pub(super) fn write<T>(
        &self,
        now: i64,
        work: impl FnOnce(&HistoryBatch<'_>) -> rusqlite::Result<T>,
    ) -> rusqlite::Result<T> {
        let mut writer = self.writer.lock();
        // The file is reopened after an error, and after an operator has deleted it.
        let mut connection = writer
            .take()
            .filter(|_| self.path.exists())
            .map_or_else(|| self.open(), Ok)?;
        let transaction = connection.transaction()?;
        let result = work(&HistoryBatch {
            file: &transaction,
            now,
        })?;
        transaction.commit()?;
        *writer = Some(connection);
        Ok(result)
    }

    /// Appends the rows that `take` removes from their source, and returns their number. Rows that
    /// cannot be written are kept, and the next call writes them before taking more. Blocks.
    pub(super) fn move_into(
        &self,
        table: &str,
        now: i64,
        max_rows: u32,
        take: impl FnOnce() -> Vec<Vec<Value>>,
    ) -> rusqlite::Result<usize> {
        let mut unwritten = self.unwritten.lock();
        let rows = unwritten.entry(table.into()).or_default();
        let write = |rows: &mut Vec<_>| {
            self.write(now, |batch| batch.append(table, rows, max_rows))
                .map(|()| std::mem::take(rows).len())
        };
        let earlier = write(rows)?;
        *rows = take();
        Ok(earlier + write(rows)?)
    }

    fn open(&self) -> rusqlite::Result<Connection> {
        let connection = Connection::open(&self.path)?;
        let tables: Vec<_> = self
            .tables
            .iter()
            .map(|table| {
                format!(
                    "CREATE TABLE IF NOT EXISTS {} ({});",
                    table.name, table.columns
                )
            })
            .collect();
        // The file is limited to 512 MiB, because it shares a disk with the Raft log.
        connection.execute_batch("PRAGMA journal_mode = WAL; PRAGMA synchronous = NORMAL; PRAGMA max_page_count = 131072")?;
        connection.execute_batch(&format!("BEGIN; {} COMMIT", tables.concat()))?;
        Ok(connection)
    }
}

/// The writes of one transaction.
pub(super) struct HistoryBatch<'a> {
    file: &'a Connection,
    now: i64,
}

impl HistoryBatch<'_> {
    /// Adds rows with the batch's time as their first column, and deletes the oldest rows beyond
    /// `max_rows`.
    fn append(&self, table: &str, rows: &[Vec<Value>], max_rows: u32) -> rusqlite::Result<()> {
        let Some(first) = rows.first() else {
            return Ok(());
        };
        let mut insert = self.file.prepare(&format!(
            "REPLACE INTO {table} VALUES ({}{})",
            self.now,
            ", ?".repeat(first.len())
        ))?;
        rows.iter()
            .try_for_each(|row| insert.execute(params_from_iter(row)).map(drop))?;
        self.file.execute_batch(&format!(
            "DELETE FROM {table} WHERE rowid <= (SELECT max(rowid) FROM {table}) - {max_rows}"
        ))
    }

    /// Adds rows of `*_query_events`, and deletes the oldest beyond either limit.
    pub(super) fn events(
        &self,
        table: &str,
        rows: impl Iterator<Item = Vec<Value>>,
        max_rows: usize,
        max_bytes: usize,
    ) -> rusqlite::Result<()> {
        let mut rows = rows.peekable();
        let marks = vec!["?"; rows.peek().map_or(0, Vec::len)].join(", ");
        let mut insert = self
            .file
            .prepare(&format!("INSERT INTO {table} VALUES ({marks})"))?;
        rows.try_for_each(|row| insert.execute(params_from_iter(row)).map(drop))?;
        let lengths = LITERAL_COLUMNS.map(|column| format!("ifnull(octet_length({column}), 0)"));
        self.file.execute_batch(&format!(
            "DELETE FROM {table} WHERE id <= (SELECT max(id) FROM (
                SELECT id, row_number() OVER newer AS place, sum({}) OVER newer AS bytes
                FROM {table} WINDOW newer AS (ORDER BY id DESC)
            ) WHERE place > {max_rows} OR bytes > {max_bytes})",
            lengths.join(" + ")
        ))
    }

    /// Adds samples, which are kept for a week.
    pub(super) fn samples(&self, table: &str, rows: &[Vec<Value>]) -> rusqlite::Result<()> {
        self.expire(table, 7 * DAY)?;
        self.append(table, rows, 600_000)
    }

    fn expire(&self, table: &str, age: i64) -> rusqlite::Result<()> {
        self.file
            .execute(
                &format!("DELETE FROM {table} WHERE timestamp < ?1"),
                [self.now - age],
            )
            .map(drop)
    }

    /// Adds a row to one of [`GRAPHS`], and updates the summaries of the hour and the day: the mean
    /// of gauges, and the maximum of counters.
    pub(super) fn graph(&self, table: &str, value: impl Fn(&str) -> Value) -> rusqlite::Result<()> {
        let columns = || {
            GRAPHS
                .iter()
                .filter(|(name, _)| *name == table)
                .flat_map(|(_, columns)| columns.split(' '))
        };
        self.samples(table, &[columns().map(value).collect()])?;
        let function = |column: &str| {
            if table == "system_memory" || column.ends_with("_connected") {
                "avg"
            } else {
                "max"
            }
        };
        let summary = columns()
            .map(|column| format!("round({}({column}))", function(column)))
            .collect::<Vec<_>>()
            .join(", ");
        for (from, to, period) in [("", "_hour", HOUR), ("_hour", "_day", DAY)] {
            let sql = format!(
                "REPLACE INTO {table}{to} SELECT ?1, {summary} FROM {table}{from} WHERE timestamp BETWEEN ?1 AND ?2"
            );
            self.file
                .execute(&sql, [self.now - self.now % period, self.now])?;
            self.expire(&format!("{table}{to}"), 365 * DAY)?;
        }
        Ok(())
    }

    /// The id of `name` in the `_lookup` table of `table`. A new name gets a new id.
    pub(super) fn variable_id(&self, table: &str, name: &str) -> rusqlite::Result<Value> {
        let find = format!("SELECT variable_id FROM {table}_lookup WHERE variable_name = ?1");
        self.file.execute(
            &format!(
                "INSERT INTO {table}_lookup (variable_name) SELECT ?1 WHERE NOT EXISTS ({find})"
            ),
            [name],
        )?;
        self.file.query_row(&find, [name], |row| row.get(0))
    }
}

#[cfg(test)]
mod tests {
    use quorumsql_observe::logs::QueryEvent;

    use super::*;

    fn history() -> (tempfile::TempDir, HistoryFile) {
        let directory = tempfile::tempdir().unwrap();
        let history = HistoryFile::new(
            directory.path().join("stats.db"),
            crate::tables::history_tables(),
        );
        (directory, history)
    }

    fn listed(history: &HistoryFile, columns: &str, table: &str) -> String {
        let reader = Connection::open(history.created().unwrap()).unwrap();
        reader
            .query_row(
                &format!("SELECT group_concat(concat_ws(' ', {columns})) FROM {table}"),
                [],
                |row| row.get(0),
            )
            .unwrap()
    }

    #[test]
    fn samples_are_rolled_up_and_expire() {
        let (_directory, history) = history();
        let add = |now, value| {
            history
                .write(now, |batch| {
                    batch.graph("mysql_connections", |_| Value::Integer(value))
                })
                .unwrap()
        };
        let rows = |suffix| {
            listed(
                &history,
                "timestamp, Client_Connections_connected, Questions",
                &format!("mysql_connections{suffix}"),
            )
        };
        [(10, 2), (20, 6), (HOUR, 8), (8 * DAY, 9)]
            .into_iter()
            .for_each(|(now, value)| add(now, value));
        assert_eq!(
            ["", "_hour", "_day"].map(rows),
            [
                "691200 9 9",
                "0 4 6,3600 8 8,691200 9 9",
                "0 6 8,691200 9 9"
            ]
        );
        add(400 * DAY, 1);
        assert_eq!(rows("_hour"), "34560000 1 1");
    }

    #[test]
    fn rows_that_a_full_disk_refuses_are_written_later() {
        let (_directory, history) = history();
        let table = "history_mysql_query_digest";
        let digest = |count| {
            [
                vec![Value::Text("x".repeat(10_000)); 6],
                vec![Value::Integer(count); 11],
            ]
            .concat()
        };
        history
            .write(0, |batch| {
                batch.file.pragma_update(None, "max_page_count", 1)
            })
            .unwrap();
        let error = history
            .move_into(table, 1, 10, || vec![digest(7)])
            .unwrap_err();
        assert_eq!(
            error.sqlite_error_code(),
            Some(rusqlite::ErrorCode::DiskFull)
        );
        assert_eq!(history.move_into(table, 2, 10, || vec![digest(8)]), Ok(2));
        assert_eq!(listed(&history, "count_star", table), "7,8");
    }

    #[test]
    fn events_are_bounded_in_number_and_in_bytes() {
        let (_directory, history) = history();
        let table = "history_pgsql_query_events";
        let add = |lengths: &[usize]| {
            let rows = lengths.iter().map(|length| {
                let text = vec![b'x'; *length];
                crate::tables::event_row(
                    None,
                    &QueryEvent {
                        text,
                        ..QueryEvent::default()
                    },
                )
            });
            history
                .write(0, |batch| batch.events(table, rows, 3, 100))
                .unwrap();
            listed(&history, "id", table)
        };
        assert_eq!(add(&[10, 10, 10, 10]), "2,3,4");
        assert_eq!(add(&[85]), "4,5");
    }

    #[test]
    fn rows_are_bounded_and_a_deleted_file_is_made_anew() {
        let (_directory, history) = history();
        let add = |now| {
            history
                .write(now, |batch| {
                    batch.append("system_cpu", &[vec![Value::Null; 2]], 2)
                })
                .unwrap()
        };
        (1..=4).for_each(add);
        assert_eq!(listed(&history, "timestamp", "system_cpu"), "3,4");
        std::fs::remove_file(&history.path).unwrap();
        add(5);
        assert_eq!(listed(&history, "timestamp", "system_cpu"), "5");
    }
}
