//! Finds the tables that a statement opens, from the compiled program.
//!
//! SQLite does not report a table to the authoriser if the table only takes part in a join by USING
//! or NATURAL.

use rusqlite::Connection;

/// Schema and name of each table whose rows or index `sql` reads.
pub(crate) fn opened_tables(
    connection: &Connection,
    sql: &str,
) -> rusqlite::Result<Vec<(String, String)>> {
    let mut program = connection.prepare(&format!("EXPLAIN {sql}"))?;
    let mut steps = program.raw_query();
    let mut tables = Vec::new();
    while let Some(step) = steps.next()? {
        if !matches!(step.get::<_, String>(1)?.as_str(), "OpenRead" | "ReopenIdx") {
            continue;
        }
        let root_page: i64 = step.get("p2")?;
        let schema: i64 = step.get("p3")?;
        let schema: String = connection.query_row(
            "SELECT name FROM pragma_database_list WHERE seq = ?1",
            [schema],
            |row| row.get(0),
        )?;
        let owner = format!(
            "SELECT coalesce(max(tbl_name), 'sqlite_master') FROM {schema}.sqlite_master WHERE rootpage = ?1"
        );
        tables.push((
            schema,
            connection.query_row(&owner, [root_page], |row| row.get(0))?,
        ));
    }
    Ok(tables)
}
