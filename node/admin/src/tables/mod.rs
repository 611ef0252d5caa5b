//! Tables that are created and filled for each statement, because no stored table has the visible name.
//!
//! `main.t` is stored. `runtime_t`, `disk.t`, `stats.*` and `node_overrides` are created in TEMP or in an attached
//! in-memory schema of the reading connection, and only if the statement names the table.

mod derived;
mod mcp;
mod runtime;

use quorumsql_sql::engine::EngineError;
use quorumsql_stats::history::HistoryTable;
use quorumsql_stats::tables::{MONITOR, STATS, StatsTable, history_tables};
use quorumsql_store::tables::{Schema, TableDescription};
use rusqlite::Connection;
use rusqlite::types::Value;

use super::context::Context;
pub(crate) use derived::collations;

/// The schema in which a table is created.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum TableSchema {
    /// Seen as `main.t` and as `t`.
    Temp,
    /// Seen as `disk.t`.
    Disk,
    /// Seen as `stats.t` and as `t`.
    Stats,
    /// Seen as `monitor.t` and as `t`.
    Monitor,
    /// Seen as `stats_history.t` and as `t`. These tables are stored, in a separate file.
    History,
}

impl TableSchema {
    /// Whether stats accounts see the schema.
    pub(crate) const fn is_for_stats(self) -> bool {
        matches!(self, Self::Stats | Self::Monitor | Self::History)
    }

    /// SQLite's name of the schema.
    pub(crate) const fn schema(self) -> &'static str {
        match self {
            Self::Temp => "temp",
            Self::Disk => "disk",
            Self::Stats => "stats",
            Self::Monitor => "monitor",
            Self::History => "stats_history",
        }
    }
}

/// The source of a table's rows.
#[derive(Clone, Copy, Debug)]
enum Source {
    Runtime(&'static TableDescription),
    Disk(&'static TableDescription),
    Stats(&'static StatsTable),
    History(&'static HistoryTable),
    Derived(&'static derived::DerivedTable),
    Audit,
}

/// A table that is created for each statement that names the table.
#[derive(Clone, Debug)]
pub(crate) struct VirtualTable {
    pub(crate) place: TableSchema,
    /// The name that users see.
    pub(crate) name: String,
    source: Source,
}

/// All virtual tables of a cluster with this `schema`.
pub(crate) fn virtual_tables(schema: &'static Schema) -> Vec<VirtualTable> {
    let runtime = schema.tables.iter().map(|table| VirtualTable {
        place: TableSchema::Temp,
        name: table.runtime_name(),
        source: Source::Runtime(table),
    });
    let disk = schema.tables.iter().map(|table| VirtualTable {
        place: TableSchema::Disk,
        name: table.name.into(),
        source: Source::Disk(table),
    });
    let counted = |place| {
        move |table: &'static StatsTable| VirtualTable {
            place,
            name: table.name.clone(),
            source: Source::Stats(table),
        }
    };
    let history = |table: &'static HistoryTable| VirtualTable {
        place: TableSchema::History,
        name: table.name.clone(),
        source: Source::History(table),
    };
    let stats = STATS
        .iter()
        .map(counted(TableSchema::Stats))
        .chain(history_tables().iter().map(history));
    let monitor = MONITOR.iter().map(counted(TableSchema::Monitor));
    let audit = VirtualTable {
        place: TableSchema::Temp,
        name: "admin_audit".into(),
        source: Source::Audit,
    };
    let derived = derived::TABLES.iter().map(|table| VirtualTable {
        place: table.place,
        name: table.name.into(),
        source: Source::Derived(table),
    });
    runtime
        .chain(disk)
        .chain(stats)
        .chain(monitor)
        .chain(derived)
        .chain([audit])
        .collect()
}

/// `stats.global_variables` under its bare name, for stats accounts, whose first schema is `stats`.
pub(crate) fn variables_of_stats_users() -> VirtualTable {
    let table = &STATS[0];
    VirtualTable {
        place: TableSchema::Temp,
        name: table.name.clone(),
        source: Source::Stats(table),
    }
}

impl VirtualTable {
    /// Creates the table without rows. The source's checks and keys are left out, because the rows have passed those
    /// checks already.
    pub(crate) fn create(&self, connection: &Connection) -> Result<(), EngineError> {
        let columns = match self.source {
            Source::Runtime(table) | Source::Disk(table) => {
                let stored = table.columns.iter();
                self.with_state_columns(
                    stored.map(|column| format!("{} {}", column.name, column.kind)),
                )
                .join(", ")
            }
            Source::Stats(table) => table.columns.to_owned(),
            Source::History(_) => return Ok(()),
            Source::Derived(table) => table.columns.to_owned(),
            Source::Audit => super::audit::COLUMNS.to_owned(),
        };
        connection.execute_batch(&format!(
            "CREATE TABLE {}.{} ({columns})",
            self.place.schema(),
            self.name
        ))?;
        Ok(())
    }

    /// The definitions of the `stored` columns, plus the columns that only the runtime mirror has.
    fn with_state_columns(&self, stored: impl Iterator<Item = String>) -> Vec<String> {
        let mut columns = stored.collect();
        if let Source::Runtime(table) = self.source {
            mcp::add_state_columns(table, &mut columns);
        }
        columns
    }

    /// Inserts the rows from the table's source.
    pub(crate) fn fill(
        &self,
        context: &Context,
        connection: &Connection,
        warnings: &mut Vec<String>,
    ) -> Result<(), EngineError> {
        let target = format!("{}.{}", self.place.schema(), self.name);
        match self.source {
            Source::Runtime(table) => {
                let mut rows = runtime::rows(context, connection, table)?;
                mcp::add_states(context, table, &mut rows);
                self.insert(connection, rows)
            }
            Source::Disk(table) => Ok(connection.execute_batch(&format!(
                "INSERT INTO {target} SELECT {} FROM main.disk_{}",
                table.column_list(),
                table.name
            ))?),
            Source::Stats(_) | Source::History(_) => {
                self.insert(connection, self.statistics(context, connection, warnings)?)
            }
            Source::Derived(table) => self.insert(connection, (table.rows)(context, connection)?),
            Source::Audit => Ok(super::audit::fill(
                context.facts.statistics(),
                connection,
                &target,
                warnings,
            )?),
        }
    }

    /// The rows of a table of `stats` or `monitor`. Empty for `stats_history`, whose rows are stored.
    pub(crate) fn statistics(
        &self,
        context: &Context,
        connection: &Connection,
        warnings: &mut Vec<String>,
    ) -> rusqlite::Result<Vec<Vec<Value>>> {
        let Source::Stats(table) = self.source else {
            return Ok(Vec::new());
        };
        table.rows(context.facts.statistics(), connection, warnings)
    }

    /// Hides clients' values in `rows` of [`Self::statistics`].
    pub(crate) fn mask_for_stats_accounts(&self, rows: &mut [Vec<Value>]) {
        if let Source::Stats(table) = self.source {
            table.mask(rows);
        }
    }

    /// Inserts rows that have a value for every column.
    pub(crate) fn insert(
        &self,
        connection: &Connection,
        rows: Vec<Vec<Value>>,
    ) -> Result<(), EngineError> {
        let Some(marks) = rows.first().map(|row| vec!["?"; row.len()].join(", ")) else {
            return Ok(());
        };
        let mut statement = connection.prepare(&format!(
            "INSERT INTO {}.{} VALUES ({marks})",
            self.place.schema(),
            self.name
        ))?;
        for row in rows {
            statement.execute(rusqlite::params_from_iter(row))?;
        }
        Ok(())
    }

    /// The text for SHOW CREATE TABLE.
    pub(crate) fn show_create(&self) -> String {
        let lines = |columns: &str| {
            format!(
                "CREATE TABLE {} (\n    {})",
                self.name,
                columns.replace(" , ", ",\n    ")
            )
        };
        match self.source {
            Source::Runtime(table) | Source::Disk(table) => {
                let text = table.show_create(&self.name);
                let parts = text.strip_suffix(')').unwrap_or(&text).split(",\n    ");
                self.with_state_columns(parts.map(str::to_owned))
                    .join(",\n    ")
                    + ")"
            }
            Source::Stats(table) => lines(&table.columns),
            Source::History(table) => lines(&table.columns),
            Source::Derived(table) => lines(table.columns),
            Source::Audit => lines(super::audit::COLUMNS),
        }
    }
}

fn select(connection: &Connection, sql: &str) -> Result<Vec<Vec<Value>>, EngineError> {
    let mut statement = connection.prepare(sql)?;
    let width = statement.column_count();
    let rows = statement.query_map([], |row| {
        (0..width)
            .map(|at| row.get(at))
            .collect::<rusqlite::Result<Vec<Value>>>()
    })?;
    Ok(rows.collect::<Result<_, _>>()?)
}

/// Every module's `memory_index`, for the connection's `seen`.
pub(crate) fn memory_indexes(connection: &Connection) -> Result<Vec<(String, u64)>, EngineError> {
    let rows = select(
        connection,
        "SELECT module, memory_index FROM main.module_state",
    )?;
    let pair = |row: Vec<Value>| match row.as_slice() {
        [Value::Text(module), Value::Integer(index)] => {
            Some((module.clone(), u64::try_from(*index).unwrap_or(0)))
        }
        _ => None,
    };
    Ok(rows.into_iter().filter_map(pair).collect())
}

fn text(text: impl Into<String>) -> Value {
    Value::Text(text.into())
}

/// Converts a counter to SQLite's signed integer, saturating.
fn integer(number: u64) -> Value {
    Value::Integer(i64::try_from(number).unwrap_or(i64::MAX))
}
