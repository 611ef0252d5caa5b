//! The columns of a table, and one list of columns for a MySQL table and its PostgreSQL twin.

use rusqlite::Connection;

/// The columns that the twins name differently: the MySQL name, and the PostgreSQL name.
const RENAMED: [(&str, &str); 7] = [
    ("schemaname", "database"),
    ("schema", "database"),
    ("db", "database"),
    ("errno", "sqlstate"),
    ("mysql_info", "pgsql_info"),
    ("num_params", "num_param_types"),
    ("tls_version", "ssl_protocol_version_range"),
];

/// A column as the page shows it.
#[derive(Clone)]
pub(super) struct Column {
    pub(super) name: String,
    /// Empty if the default is NULL or the empty string.
    pub(super) default: String,
    /// Remarks, each without a full stop.
    pub(super) notes: Vec<String>,
    pub(super) is_key: bool,
}

impl Column {
    /// The name, with the notes.
    pub(super) fn label(&self) -> String {
        let bold = if self.is_key { "**" } else { "" };
        let name = format!("{bold}`{}`{bold}", self.name);
        if self.notes.is_empty() {
            return name;
        }
        format!("{name} ({})", self.notes.join("; "))
    }

    fn corresponds_to(&self, pgsql: &Self) -> bool {
        self.name == pgsql.name || RENAMED.contains(&(&self.name, &pgsql.name))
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

    fn only_for(&self, product: &str) -> Self {
        let mut column = self.clone();
        column.notes.insert(0, format!("{product} only"));
        column
    }
}

/// Merges the columns of both tables. Those that only PostgreSQL has come last.
pub(super) fn joined(mysql: &[Column], pgsql: &[Column]) -> Vec<Column> {
    let of_mysql =
        mysql.iter().map(
            |column| match pgsql.iter().find(|twin| column.corresponds_to(twin)) {
                Some(twin) => column.joined_with(twin),
                None => column.only_for("MySQL"),
            },
        );
    let of_pgsql = pgsql
        .iter()
        .filter(|twin| !mysql.iter().any(|column| column.corresponds_to(twin)))
        .map(|column| column.only_for("PostgreSQL"));
    of_mysql.chain(of_pgsql).collect()
}

/// The columns of a `CREATE TABLE` statement, as parsed by SQLite.
pub(super) fn read(table: &str, definition: &str) -> Vec<Column> {
    let read = || -> rusqlite::Result<_> {
        let connection = Connection::open_in_memory()?;
        connection.execute_batch(definition)?;
        let sql = r#"SELECT name, dflt_value, "notnull", pk FROM pragma_table_info(?1)"#;
        let mut statement = connection.prepare(sql)?;
        let columns = statement.query_map([table], |row| {
            let default: Option<String> = row.get(1)?;
            let is_required: bool = row.get(2)?;
            Ok(Column {
                name: row.get(0)?,
                default: match default.as_deref() {
                    None if is_required => "required".into(),
                    None | Some("NULL" | "''") => String::new(),
                    Some(default) => super::code(default.trim_matches('\'')),
                },
                notes: Vec::new(),
                is_key: row.get(3)?,
            })
        })?;
        columns.collect()
    };
    read().expect(table)
}
