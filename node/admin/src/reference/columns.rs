//! The columns of a table, and one list of columns for a MySQL table and its PostgreSQL twin.

use rusqlite::Connection;

/// The names that MySQL tables use for the column that PostgreSQL tables call `database`.
const NAMES_OF_DATABASE: [&str; 3] = ["schemaname", "schema", "db"];

/// A column as the page shows it.
#[derive(Clone)]
pub(super) struct Column {
    pub(super) name: String,
    pub(super) kind: String,
    pub(super) default: String,
    /// Remarks, each without a full stop.
    pub(super) notes: Vec<String>,
    pub(super) is_key: bool,
}

impl Column {
    pub(super) fn label(&self) -> String {
        let bold = if self.is_key { "**" } else { "" };
        format!("{bold}`{}`{bold}", self.name)
    }

    fn corresponds_to(&self, pgsql: &Self) -> bool {
        let is_renamed = pgsql.name == "database" && NAMES_OF_DATABASE.contains(&&*self.name);
        (self.name == pgsql.name || is_renamed)
            && self.kind == pgsql.kind
            && self.is_key == pgsql.is_key
    }

    /// This MySQL column, with notes on how its PostgreSQL twin differs.
    fn joined_with(&self, pgsql: &Self) -> Self {
        let mut joined = self.clone();
        if self.notes != pgsql.notes {
            let of_mysql = self.notes.iter().map(|note| format!("MySQL: {note}"));
            let of_pgsql = pgsql.notes.iter().map(|note| format!("PostgreSQL: {note}"));
            joined.notes = of_mysql.chain(of_pgsql).collect();
        }
        if self.name != pgsql.name {
            joined.notes.push(format!("PostgreSQL: `{}`", pgsql.name));
        }
        if self.default != pgsql.default {
            joined.default = format!("{} (PostgreSQL: {})", self.default, pgsql.default);
        }
        joined
    }
}

/// Merges the columns of both tables. `None` unless the MySQL table has all PostgreSQL columns, in the same order.
pub(super) fn joined(mysql: &[Column], pgsql: &[Column]) -> Option<Vec<Column>> {
    let mut pgsql = pgsql.iter().peekable();
    let mut columns = Vec::new();
    for column in mysql {
        columns.push(match pgsql.next_if(|twin| column.corresponds_to(twin)) {
            Some(twin) => column.joined_with(twin),
            None => {
                let mut alone = column.clone();
                alone.notes.insert(0, "MySQL only".into());
                alone
            }
        });
    }
    pgsql.peek().is_none().then_some(columns)
}

/// The columns of a `CREATE TABLE` statement, as parsed by SQLite.
pub(super) fn read(table: &str, definition: &str) -> Vec<Column> {
    let read = || -> rusqlite::Result<_> {
        let connection = Connection::open_in_memory()?;
        connection.execute_batch(definition)?;
        let sql = r#"SELECT name, type, dflt_value, "notnull", pk FROM pragma_table_info(?1)"#;
        let mut statement = connection.prepare(sql)?;
        let columns = statement.query_map([table], |row| {
            let (default, is_required): (Option<String>, bool) = (row.get(2)?, row.get(3)?);
            Ok(Column {
                name: row.get(0)?,
                kind: row.get(1)?,
                default: match default {
                    Some(default) => super::code(&default),
                    None if is_required => "required".into(),
                    None => "`NULL`".into(),
                },
                notes: Vec::new(),
                is_key: row.get(4)?,
            })
        })?;
        columns.collect()
    };
    read().expect(table)
}
