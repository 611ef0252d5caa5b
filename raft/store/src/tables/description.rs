//! Descriptions of tables and columns, and the DDL that follows from them.

use super::schema::FIRST;
use crate::command::{Layer, Value};

/// A column.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ColumnDescription {
    /// Name.
    pub name: &'static str,
    /// The declared type, e.g. `INT`.
    pub kind: &'static str,
    /// The rest of the column's definition: CHECK, NOT NULL, DEFAULT.
    pub clause: &'static str,
    /// The schema version that introduced the column.
    pub since: u32,
}

/// A replicated table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TableDescription {
    /// Visible name, e.g. `mysql_servers`.
    pub name: &'static str,
    /// The schema version that introduced the table.
    pub since: u32,
    /// Columns in order.
    pub columns: &'static [ColumnDescription],
    /// Columns of the primary key, all NOT NULL.
    pub primary_key: &'static [&'static str],
    /// Other unique keys.
    pub unique: &'static [&'static [&'static str]],
    /// Whether the one key column is `INTEGER PRIMARY KEY AUTOINCREMENT`.
    pub autoincrement: bool,
    /// Columns that history, logs and errors never show.
    pub secrets: &'static [&'static str],
}

/// Describes a column that has existed as long as its table.
pub(super) const fn column(
    name: &'static str,
    kind: &'static str,
    clause: &'static str,
) -> ColumnDescription {
    ColumnDescription {
        name,
        kind,
        clause,
        since: FIRST,
    }
}

/// A text column that is empty by default.
pub(super) const fn text(name: &'static str) -> ColumnDescription {
    column(name, "VARCHAR", "NOT NULL DEFAULT ''")
}

/// A text column without a default.
pub(super) const fn required_text(name: &'static str) -> ColumnDescription {
    column(name, "VARCHAR", "NOT NULL")
}

// Tables of released schema versions share these definitions, so they must never change.
pub(super) const COMMENT: ColumnDescription = text("comment");
pub(super) const ACTIVE: ColumnDescription = column(
    "active",
    "INT",
    "CHECK (active IN (0,1)) NOT NULL DEFAULT 1",
);
pub(super) const PROTOCOL: ColumnDescription = column(
    "protocol",
    "VARCHAR",
    "CHECK (protocol IN ('mysql','pgsql')) NOT NULL",
);

/// The base of a description: no further unique keys, no AUTOINCREMENT and no secrets.
pub(super) const PLAIN: TableDescription = TableDescription {
    name: "",
    since: FIRST,
    columns: &[],
    primary_key: &[],
    unique: &[],
    autoincrement: false,
    secrets: &[],
};

impl ColumnDescription {
    /// The value that the column gets when an INSERT does not name it.
    #[must_use]
    pub fn default_value(&self) -> Value {
        let Some((_, rest)) = self.clause.split_once("DEFAULT ") else {
            return Value::Null;
        };
        match rest
            .trim_start_matches('(')
            .strip_prefix('\'')
            .and_then(|quoted| quoted.split_once('\''))
        {
            Some((text, _)) => Value::Text(text.into()),
            None if self.kind == "REAL" => rest.parse().map_or(Value::Null, Value::Real),
            None => rest
                .split(' ')
                .next()
                .and_then(|number| number.parse().ok())
                .map_or(Value::Null, Value::Integer),
        }
    }

    /// Marks the column as introduced by a later schema version.
    pub(super) const fn since(self, since: u32) -> Self {
        Self { since, ..self }
    }
}

impl TableDescription {
    /// Name of the table in `state.db` that holds `layer`.
    #[must_use]
    pub fn physical(&self, layer: Layer) -> String {
        match layer {
            Layer::Memory => self.name.to_string(),
            Layer::Runtime => format!("base_runtime_{}", self.name),
            Layer::Disk => format!("disk_{}", self.name),
        }
    }

    /// The name under which users see the RUNTIME layer.
    #[must_use]
    pub fn runtime_name(&self) -> String {
        format!("runtime_{}", self.name)
    }

    /// The CREATE TABLE statement for `layer`, in the form in which ProxySQL stores it (` , `
    /// between the parts).
    ///
    /// The RUNTIME table has no AUTOINCREMENT, because its keys always come from MEMORY.
    #[must_use]
    pub fn ddl(&self, layer: Layer) -> String {
        self.create_table(
            &self.physical(layer),
            self.autoincrement && layer != Layer::Runtime,
        )
    }

    /// The text that `SHOW CREATE TABLE` prints for a table with these columns under the name
    /// `visible`: [`Self::ddl`] with a line for each part.
    #[must_use]
    pub fn show_create(&self, visible: &str) -> String {
        let open = format!("CREATE TABLE {visible} (");
        self.create_table(visible, self.autoincrement)
            .replace(" , ", ",\n    ")
            .replacen(&open, &format!("{open}\n    "), 1)
    }

    fn create_table(&self, name: &str, autoincrement: bool) -> String {
        let mut parts: Vec<String> = self
            .columns
            .iter()
            .map(|column| self.column_clause(column, autoincrement))
            .collect();
        let inline = self
            .columns
            .iter()
            .any(|column| column.clause.contains("PRIMARY KEY"));
        if !self.autoincrement && !inline {
            parts.push(format!("PRIMARY KEY ({})", self.primary_key.join(", ")));
        }
        parts.extend(
            self.unique
                .iter()
                .map(|columns| format!("UNIQUE ({})", columns.join(", "))),
        );
        format!("CREATE TABLE {name} ({})", parts.join(" , "))
    }

    fn column_clause(&self, column: &ColumnDescription, autoincrement: bool) -> String {
        let ColumnDescription {
            name,
            kind,
            clause,
            since: _,
        } = column;
        if !self.autoincrement || !self.primary_key.contains(name) {
            return format!("{name} {kind} {clause}").trim_end().to_string();
        }
        let counter = if autoincrement { " AUTOINCREMENT" } else { "" };
        format!("{name} {kind} PRIMARY KEY{counter} {clause}")
            .trim_end()
            .to_string()
    }

    /// Position of a column, without regard to case.
    #[must_use]
    pub fn position(&self, column: &str) -> Option<usize> {
        self.columns
            .iter()
            .position(|candidate| candidate.name.eq_ignore_ascii_case(column))
    }

    /// The column with this name, without regard to case.
    #[must_use]
    pub fn column(&self, name: &str) -> Option<&ColumnDescription> {
        self.columns.get(self.position(name)?)
    }

    /// Positions of the key columns, in key order.
    #[must_use]
    pub fn key_positions(&self) -> Vec<usize> {
        self.primary_key
            .iter()
            .filter_map(|name| self.position(name))
            .collect()
    }

    /// The column names in table order.
    #[must_use]
    pub fn column_names(&self) -> Vec<String> {
        self.columns
            .iter()
            .map(|column| column.name.into())
            .collect()
    }

    /// Column names joined for a statement.
    #[must_use]
    pub fn column_list(&self) -> String {
        self.column_names().join(", ")
    }
}

#[cfg(test)]
mod tests {
    use rusqlite::Connection;

    use super::*;
    use crate::tables::Schema;

    #[test]
    fn sqlite_accepts_every_table_in_every_layer_and_agrees_about_keys() {
        let connection = Connection::open_in_memory().expect("opens");
        for description in &Schema::newest().tables {
            for layer in [Layer::Memory, Layer::Runtime, Layer::Disk] {
                connection
                    .execute_batch(&description.ddl(layer))
                    .expect(description.name);
            }
            let mut statement = connection
                .prepare("SELECT name FROM pragma_table_info(?1) WHERE pk > 0 AND \"notnull\" = 1 ORDER BY pk")
                .expect("prepares");
            let keys: Vec<String> = statement
                .query_map([description.name], |row| row.get(0))
                .expect("runs")
                .map(|row| row.expect("row"))
                .collect();
            assert_eq!(keys, description.primary_key, "{}", description.name);
            for column in description.columns {
                let sql = "SELECT coalesce(dflt_value, 'NULL') FROM pragma_table_info(?1) WHERE name = ?2";
                let default: String = connection
                    .query_row(sql, [description.name, column.name], |row| row.get(0))
                    .expect("runs");
                let equal = connection.query_row(
                    &format!("SELECT ?1 IS {default}"),
                    [column.default_value()],
                    |row| row.get(0),
                );
                assert_eq!(
                    equal,
                    Ok(true),
                    "default of {}.{}",
                    description.name,
                    column.name
                );
            }
            assert_eq!(
                description.key_positions().len(),
                description.primary_key.len()
            );
        }
    }

    #[test]
    fn show_create_table_reads_as_the_reference_prints_it() {
        let table = |name| Schema::newest().table(name).expect("exists");
        let text =
            table("mysql_replication_hostgroups").show_create("mysql_replication_hostgroups");
        let expected = "CREATE TABLE mysql_replication_hostgroups (\n    writer_hostgroup INT CHECK (writer_hostgroup>=0) NOT NULL PRIMARY KEY,\n    \
            reader_hostgroup INT NOT NULL CHECK (reader_hostgroup<>writer_hostgroup AND reader_hostgroup>=0),\n    \
            check_type VARCHAR CHECK (LOWER(check_type) IN ('read_only','innodb_read_only','super_read_only','read_only|innodb_read_only','read_only&innodb_read_only')) NOT NULL DEFAULT 'read_only',\n    \
            comment VARCHAR NOT NULL DEFAULT '',\n    UNIQUE (reader_hostgroup))";
        assert_eq!(text, expected);
        assert!(table("pgsql_query_rules").ddl(Layer::Memory).starts_with("CREATE TABLE pgsql_query_rules (rule_id INTEGER PRIMARY KEY AUTOINCREMENT NOT NULL , active INT CHECK (active IN (0,1)) NOT NULL DEFAULT 0 , "));
    }
}
