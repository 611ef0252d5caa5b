//! Keeps read-only connections for reuse. A new connection parses the whole schema, which costs more than most
//! statements do.

use parking_lot::Mutex;
use rusqlite::Connection;
use rusqlite::hooks::{AuthContext, Authorization};

/// The most idle connections.
const KEPT: usize = 4;

/// Idle connections, cleaned of everything that earlier statements created.
#[derive(Default)]
pub(super) struct IdleReaders(Mutex<Vec<Connection>>);

impl IdleReaders {
    pub(super) fn take(&self) -> Option<Connection> {
        self.0.lock().pop()
    }

    /// Keeps a connection whose statement succeeded, unless the connection cannot be cleaned.
    pub(super) fn release(&self, mut connection: Connection) {
        if clean(&mut connection) == Ok(true) {
            let mut idle = self.0.lock();
            if idle.len() < KEPT {
                idle.push(connection);
            }
        }
    }
}

/// Removes the per-statement tables, and returns whether the connection is reusable. ROLLBACK would remove the tables
/// too, but makes SQLite parse the schema again.
fn clean(connection: &mut Connection) -> rusqlite::Result<bool> {
    connection.authorizer(None::<fn(AuthContext<'_>) -> Authorization>)?;
    if !connection.is_autocommit() {
        connection.execute_batch("COMMIT")?;
    }
    let sql = r#"SELECT format('DROP %s temp."%w"', type, name) FROM temp.sqlite_schema WHERE type <> 'index'
                 UNION ALL SELECT format('DETACH "%w"', name) FROM pragma_database_list WHERE name NOT IN ('main', 'temp')"#;
    let steps: Vec<String> = connection
        .prepare(sql)?
        .query_map([], |row| row.get(0))?
        .collect::<Result<_, _>>()?;
    steps
        .iter()
        .try_for_each(|step| connection.execute_batch(step))?;
    // The emulated PostgreSQL catalog also replaces functions, which cannot be undone.
    Ok(!steps.iter().any(|step| step.contains("pg_catalog")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_next_statement_finds_nothing_of_the_last() {
        let readers = IdleReaders::default();
        let connection = Connection::open_in_memory().unwrap();
        let sql = "ATTACH ':memory:' AS disk; BEGIN; CREATE TABLE disk.a (x); CREATE TEMP TABLE b (x PRIMARY KEY); CREATE TEMP VIEW c AS SELECT 1";
        connection.execute_batch(sql).unwrap();
        readers.release(connection);
        let connection = readers.take().unwrap();
        assert!(connection.is_autocommit());
        assert!(["a", "b", "c"].iter().all(|table| {
            connection
                .prepare(&format!("SELECT * FROM {table}"))
                .is_err()
        }));
    }
}
