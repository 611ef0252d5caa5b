//! Derives the tables, columns, variables and modules of each schema version.
//!
//! Each description names the version that introduced it (`since`), and all older schemas follow
//! from that. A second description of a column or variable, with a later version, replaces the
//! first from that version on. This is how a column or variable gets new allowed values.

use std::sync::{LazyLock, OnceLock};

use rusqlite::Connection;

use super::description::TableDescription;
use super::variables::{VariableDescription, VariableKind, described};
use super::{LEVEL, MODULES, ModuleDescription, TABLES};
use crate::command::{TRANSACTION_LEVEL, TableRows, Value};
use crate::failover;
use crate::sqlite_message::SqliteMessage;

/// The oldest schema version that can be upgraded. From this version on, the feature level and the
/// schema version are the same number.
pub(super) const FIRST: u32 = 2;

/// The tables, modules and variables of one schema version.
#[derive(Debug)]
pub struct Schema {
    /// The schema version.
    pub version: u32,
    /// All replicated tables, by name.
    pub tables: Vec<TableDescription>,
    /// All modules, in the order in which `LOAD ALL` takes them.
    pub modules: Vec<ModuleDescription>,
    /// All variables, in the order of `variables.tsv`.
    pub variables: Vec<VariableDescription>,
}

/// Each schema is derived when it is first needed. Short-lived processes need only the newest.
static SCHEMAS: LazyLock<Vec<OnceLock<Schema>>> =
    LazyLock::new(|| (0..=newest_level()).map(|_| OnceLock::new()).collect());

/// The highest feature level that this build knows, and with it the newest schema version.
#[must_use]
pub fn newest_level() -> u32 {
    #[cfg(debug_assertions)]
    if let further @ 1.. = super::next_level::count() {
        return LEVEL + further;
    }
    LEVEL
}

/// The lowest feature level at which this build takes changes. A cluster of an older level raises
/// itself to this one.
#[must_use]
pub fn oldest_level() -> u32 {
    newest_level() - 1
}

impl Schema {
    /// The newest schema that this build knows.
    #[must_use]
    pub fn newest() -> &'static Self {
        Self::at(newest_level())
    }

    /// The schema of `version`. Versions before the first have no tables.
    #[must_use]
    pub fn at(version: u32) -> &'static Self {
        let version = version.min(newest_level());
        SCHEMAS[version as usize].get_or_init(|| Self::derive(version))
    }

    /// The schema of the oldest supported version.
    pub fn first() -> &'static Self {
        Self::at(FIRST)
    }

    /// The schema of the connection's `state.db`.
    ///
    /// # Errors
    /// SQLite fails.
    pub fn of(connection: &Connection) -> rusqlite::Result<&'static Self> {
        let mut statement =
            connection.prepare_cached("SELECT schema_version FROM main.raft_meta WHERE id = 1")?;
        statement.query_row([], |row| row.get(0)).map(Self::at)
    }

    fn derive(version: u32) -> Self {
        let mut tables = TABLES.iter().map(|table| **table).collect::<Vec<_>>();
        let mut modules = MODULES.to_vec();
        let mut variables = described();
        #[cfg(debug_assertions)]
        super::next_level::describe(&mut tables, &mut modules, &mut variables);
        tables.retain(|table| table.since <= version);
        for table in &mut tables {
            table.columns =
                at_version(table.columns, |column| (column.name, column.since), version).leak();
            let mut secrets = table.secrets.to_vec();
            secrets.retain(|name| table.column(name).is_some());
            table.secrets = secrets.leak();
        }
        variables = at_version(
            &variables,
            |variable| (variable.name, variable.since),
            version,
        );
        modules.retain_mut(|module| {
            let own: Vec<&str> = module
                .tables
                .iter()
                .copied()
                .filter(|name| tables.iter().any(|table| table.name == *name))
                .collect();
            let has_variables = |prefix: &str| {
                variables
                    .iter()
                    .any(|variable| variable.name.starts_with(prefix))
            };
            module.tables = own.leak();
            !module.tables.is_empty() && module.variable_prefix.is_none_or(has_variables)
        });
        Self {
            version,
            tables,
            modules,
            variables,
        }
    }

    /// The table with this visible name, in any letter case, as in SQLite.
    #[must_use]
    pub fn table(&self, name: &str) -> Option<&TableDescription> {
        self.tables
            .iter()
            .find(|table| table.name.eq_ignore_ascii_case(name))
    }

    /// The tables that failover decisions write and admin sessions read.
    #[must_use]
    pub fn state_tables(&self) -> &'static [&'static str] {
        if self.version >= failover::LEVEL {
            &failover::TABLES
        } else {
            &[]
        }
    }

    /// Whether a frozen domain takes a decision that only notes the position for its next writer.
    #[must_use]
    pub fn takes_position_while_frozen(&self) -> bool {
        self.version >= failover::FROZEN_POSITION_LEVEL
    }

    /// Whether the log takes a change of several steps, and an entry in parts.
    #[must_use]
    pub fn takes_transactions(&self) -> bool {
        self.version >= TRANSACTION_LEVEL
    }

    /// The module with this name (`MYSQL SERVERS`, any case).
    #[must_use]
    pub fn module(&self, name: &str) -> Option<&ModuleDescription> {
        self.modules
            .iter()
            .find(|module| module.name.eq_ignore_ascii_case(name))
    }

    /// The module to which a row belongs: by its table, in `global_variables` by the prefix of its
    /// key. `None` for variables whose prefix no module has.
    #[must_use]
    pub fn module_of(
        &self,
        table: &TableDescription,
        first_key: &Value,
    ) -> Option<&ModuleDescription> {
        self.modules
            .iter()
            .filter(|module| module.tables.contains(&table.name))
            .find(|module| module.owns(Some(first_key)))
    }

    /// The variable with exactly this name.
    #[must_use]
    pub fn variable(&self, name: &str) -> Option<&VariableDescription> {
        self.variables.iter().find(|variable| variable.name == name)
    }

    /// Normalises a checked value: `TRUE` and `1` become `true` for a Boolean variable, and a
    /// number loses its blanks.
    #[must_use]
    pub fn plain_value(&self, name: &str, value: String) -> String {
        let switch = [("true", "1"), ("false", "0")]
            .into_iter()
            .find(|(word, digit)| value.eq_ignore_ascii_case(word) || value == *digit);
        if switch.is_none_or(|(word, _)| value == word) && value.trim() == value {
            return value;
        }
        match (self.variable(name).map(|variable| variable.kind), switch) {
            (Some(VariableKind::Bool), Some((word, _))) => word.into(),
            (Some(VariableKind::Int), _) => value.trim().into(),
            _ => value,
        }
    }

    /// Checks a value for RUNTIME.
    ///
    /// # Errors
    /// Unknown name, or a value outside type and range; the text names the variable (and not a
    /// secret's value).
    pub fn check_variable(&self, name: &str, value: &str) -> Result<(), String> {
        let checked = self
            .variable(name)
            .ok_or_else(|| format!("unknown variable {name}"))
            .and_then(|variable| variable.check(value));
        let newest = Self::newest();
        match checked {
            Err(_)
                if newest.version > self.version && newest.check_variable(name, value).is_ok() =>
            {
                let what = if self.variable(name).is_some() {
                    format!("this value of {name}")
                } else {
                    format!("variable {name}")
                };
                Err(needs_upgrade(&what))
            }
            checked => checked,
        }
    }

    /// Checks the names, types and ranges of a module's variables. Errors never show secrets.
    ///
    /// # Errors
    /// The first row that is invalid.
    pub fn check_variables(
        &self,
        module: &ModuleDescription,
        tables: &[TableRows],
    ) -> Result<(), String> {
        if module.variable_prefix.is_none() {
            return Ok(());
        }
        for row in tables.iter().flat_map(|table| &table.rows) {
            let (Some(Value::Text(name)), Some(value)) = (row.first(), row.get(1)) else {
                return Err("global_variables: variable_name is not text".into());
            };
            let text = match value {
                Value::Text(text) => text.clone(),
                Value::Integer(number) => number.to_string(),
                Value::Real(number) => number.to_string(),
                Value::Null | Value::Blob(_) => {
                    return Err(format!(
                        "global_variables ('{name}'): variable_value is not text"
                    ));
                }
            };
            self.check_variable(name, &text).map_err(|reason| {
                format!("global_variables ('{name}'), column variable_value: {reason}")
            })?;
        }
        Ok(())
    }

    /// Rewords an SQLite error about a table, column or value that this build knows but this schema
    /// version lacks. `None` for other errors.
    #[must_use]
    pub fn explain(&self, refusal: &str) -> Option<String> {
        let bare = |name: &str| name.rsplit('.').next().unwrap_or(name).to_owned();
        match SqliteMessage::parse(refusal) {
            SqliteMessage::NoSuchTable(name) => self.newer_table(&bare(name)),
            SqliteMessage::CheckFailed(check) => {
                Some(format!("{refusal}; {}", self.newer_value(check)?))
            }
            SqliteMessage::NoSuchColumn(name) | SqliteMessage::NoSuchInsertColumn(name) => {
                self.newer_column(&bare(name))
            }
            _ => None,
        }
    }

    fn newer_table(&self, name: &str) -> Option<String> {
        let name = name
            .strip_prefix("disk_")
            .or_else(|| name.strip_prefix("runtime_"))
            .unwrap_or(name);
        let newer = (Self::newest().table(name).is_some() && self.table(name).is_none())
            || (failover::TABLES.contains(&name) && self.version < failover::LEVEL);
        newer.then(|| needs_upgrade(&format!("table {name}")))
    }

    fn newer_value(&self, check: &str) -> Option<String> {
        let mut columns = self
            .tables
            .iter()
            .flat_map(|table| table.columns.iter().map(move |column| (table, column)));
        let (table, column) = columns.find(|(table, column)| {
            let newest = Self::newest()
                .table(table.name)
                .and_then(|newest| newest.column(column.name));
            column.clause.contains(check)
                && newest.is_some_and(|newest| newest.clause != column.clause)
        })?;
        Some(needs_upgrade(&format!(
            "what else {}.{} can be",
            table.name, column.name
        )))
    }

    fn newer_column(&self, column: &str) -> Option<String> {
        let lacks = |table: &&TableDescription| {
            self.table(table.name)
                .is_none_or(|own| own.column(column).is_none())
        };
        let table = Self::newest()
            .tables
            .iter()
            .filter(|table| table.column(column).is_some())
            .find(lacks)?;
        Some(needs_upgrade(&format!("column {column} of {}", table.name)))
    }
}

/// The error message for a feature, named by `what`, that this build knows but the cluster has not
/// been upgraded to.
#[must_use]
pub fn needs_upgrade(what: &str) -> String {
    format!(
        "{what} is newer than this cluster: when all members run a build that knows it, `quorumsql ctl upgrade finalize` brings it"
    )
}

/// Selects the items that exist at `version`. `identity` gives an item's name and first version; a
/// later item replaces an earlier one of the same name.
fn at_version<T: Copy>(
    items: &[T],
    identity: impl Fn(&T) -> (&'static str, u32),
    version: u32,
) -> Vec<T> {
    let mut found: Vec<T> = Vec::with_capacity(items.len());
    for item in items.iter().filter(|item| identity(item).1 <= version) {
        match found
            .iter_mut()
            .find(|earlier| identity(earlier).0 == identity(item).0)
        {
            Some(earlier) => *earlier = *item,
            None => found.push(*item),
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_table_of_a_module_exists_and_every_table_has_a_module() {
        let schema = Schema::newest();
        assert!(
            MODULES
                .iter()
                .all(|module| schema.module(module.name) == Some(module))
        );
        for module in &schema.modules {
            for name in module.tables {
                assert!(schema.table(name).is_some(), "{name}");
            }
        }
        for table in &schema.tables {
            assert!(
                schema
                    .modules
                    .iter()
                    .any(|module| module.tables.contains(&table.name)),
                "{}",
                table.name
            );
        }
    }

    #[test]
    fn a_variable_belongs_to_the_module_of_its_prefix() {
        let schema = Schema::newest();
        let variables = schema.table("GLOBAL_VARIABLES").expect("exists");
        let cases = [
            ("mysql-threads", Some("MYSQL VARIABLES")),
            ("pgsql-threads", Some("PGSQL VARIABLES")),
            ("clickhouse-port", None),
        ];
        for (name, expected) in cases {
            assert_eq!(
                schema
                    .module_of(variables, &Value::Text(name.into()))
                    .map(|module| module.name),
                expected
            );
        }
        assert_eq!(
            schema
                .module("mysql query rules")
                .map(ModuleDescription::key),
            Some("mysql_query_rules".into())
        );
    }

    #[test]
    fn older_layouts_follow_from_the_newest_descriptions() {
        let items = [("a", 2, "old"), ("b", 2, ""), ("c", 4, ""), ("a", 3, "new")];
        let at = |version| at_version(&items, |(name, since, _)| (*name, *since), version);
        assert_eq!(at(1), []);
        assert_eq!(at(2), items[..2]);
        assert_eq!(at(3), [items[3], items[1]]);
        assert_eq!(at(4), [items[3], items[1], items[2]]);
    }
}
