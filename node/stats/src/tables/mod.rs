//! The tables of the schemas `stats` and `monitor`. Each table is described once for both
//! protocols, and filled when a statement reads it.

/// A row of values of any [`IntoValue`] types.
macro_rules! row {
    ($($cell:expr),* $(,)?) => { vec![$($crate::tables::IntoValue::value($cell)),*] };
}

mod cluster;
mod counters;
mod firewall;
mod mcp;
mod mirror;
mod monitor;
mod problems;
mod rag;
mod servers;
mod sessions;
mod sharing;
mod statements;
mod workload;

use std::sync::LazyLock;

use quorumsql_config::Protocol;
use rusqlite::Connection;
use rusqlite::types::Value;
use serde::de::DeserializeOwned;

use super::history::{self, HistoryTable};
use super::members::{MemberAnswer, StatsRequest};
use super::spelling::spell;
use super::{PROTOCOLS, Statistics};

pub(super) use {servers::pool_rows, statements::digest_rows, statements::event_row};

type RowsResult = rusqlite::Result<Vec<Vec<Value>>>;

/// A table for one protocol or both: see [`spell`].
#[derive(Debug)]
struct TableTemplate {
    name: &'static str,
    rows: fn(&mut TableReading<'_>) -> RowsResult,
    /// The column definitions, separated by ` , `.
    columns: &'static str,
    /// The table has a `…_reset` twin.
    has_twin: bool,
}

impl TableTemplate {
    const fn new(
        name: &'static str,
        rows: fn(&mut TableReading<'_>) -> RowsResult,
        columns: &'static str,
    ) -> Self {
        Self {
            name,
            rows,
            columns,
            has_twin: false,
        }
    }

    const fn with_twin(self) -> Self {
        Self {
            has_twin: true,
            ..self
        }
    }

    /// The tables for this template. A `_reset` twin comes after its table, so a statement that
    /// names both sees the counts before the reset in both.
    fn spelled(&self) -> impl Iterator<Item = StatsTable> {
        PROTOCOLS
            .into_iter()
            .take(1 + usize::from(self.name.contains('|')))
            .flat_map(move |protocol| {
                ["", "_reset"]
                    .into_iter()
                    .take(1 + usize::from(self.has_twin))
                    .map(move |suffix| StatsTable {
                        name: spell(self.name, protocol) + suffix,
                        columns: spell(self.columns, protocol),
                        protocol,
                        rows: self.rows,
                    })
            })
    }
}

/// A table of `stats` or `monitor`, with the name and columns of one protocol.
#[derive(Debug)]
pub struct StatsTable {
    /// The table's name.
    pub name: String,
    /// The column definitions, separated by ` , `.
    pub columns: String,
    protocol: Protocol,
    rows: fn(&mut TableReading<'_>) -> RowsResult,
}

/// The schema `stats`; `global_variables` is the first.
pub static STATS: LazyLock<Vec<StatsTable>> = LazyLock::new(|| {
    let all = [
        counters::TABLES,
        cluster::TABLES,
        firewall::TABLES,
        mirror::TABLES,
        mcp::TABLES,
        problems::TABLES,
        rag::TABLES,
        servers::TABLES,
        sessions::TABLES,
        sharing::TABLES,
        statements::TABLES,
        workload::TABLES,
    ];
    all.into_iter()
        .flatten()
        .flat_map(TableTemplate::spelled)
        .collect()
});

/// The schema `monitor`.
pub static MONITOR: LazyLock<Vec<StatsTable>> = LazyLock::new(|| {
    monitor::TABLES
        .iter()
        .flat_map(TableTemplate::spelled)
        .collect()
});

/// The schema `stats_history`.
pub fn history_tables() -> &'static [HistoryTable] {
    static TABLES: LazyLock<Vec<HistoryTable>> = LazyLock::new(|| {
        let digests = spell(statements::DIGEST_COLUMNS, Protocol::Mysql);
        history::describe(
            servers::POOL_COLUMNS,
            digests
                .split(" , workload_class")
                .next()
                .unwrap_or_default(),
            statements::EVENT_COLUMNS,
        )
    });
    &TABLES
}

impl StatsTable {
    /// The table's current rows. `state` is the statement's view of the replicated tables. Blocks.
    pub fn rows(
        &self,
        of: &Statistics,
        state: &Connection,
        warnings: &mut Vec<String>,
    ) -> RowsResult {
        (self.rows)(&mut TableReading {
            of,
            state,
            name: &self.name,
            protocol: self.protocol,
            resets: self.name.ends_with("_reset"),
            warnings,
        })
    }
}

/// The context of one read of one table.
struct TableReading<'a> {
    of: &'a Statistics,
    state: &'a Connection,
    name: &'a str,
    protocol: Protocol,
    resets: bool,
    warnings: &'a mut Vec<String>,
}

impl TableReading<'_> {
    fn wait<T>(&self, work: impl Future<Output = T>) -> T {
        self.of.control.block_on(work)
    }

    /// The answers of all members. Adds a warning for each member that gives none.
    fn ask_members<T: DeserializeOwned>(&mut self, request: StatsRequest) -> Vec<MemberAnswer<T>> {
        self.of.ask_all(request, self.warnings)
    }

    /// Returns no rows, and adds a warning with the reason.
    fn always_empty(&mut self, why: &str) -> RowsResult {
        self.warnings
            .push(format!("{} is always empty: {why}", self.name));
        Ok(Vec::new())
    }
}

/// A type that can be the value of a column.
pub(super) trait IntoValue {
    fn value(self) -> Value;
}

macro_rules! integer_cells {
    ($($number:ty),*) => {$(
        impl IntoValue for $number {
            fn value(self) -> Value {
                Value::Integer(i64::try_from(self).unwrap_or(i64::MAX))
            }
        }
    )*};
}
integer_cells!(bool, u8, u16, i32, u32, i64, u64, usize, u128);

impl IntoValue for String {
    fn value(self) -> Value {
        Value::Text(self)
    }
}

impl IntoValue for &str {
    fn value(self) -> Value {
        Value::Text(self.into())
    }
}

impl<T: IntoValue> IntoValue for Option<T> {
    fn value(self) -> Value {
        self.map_or(Value::Null, IntoValue::value)
    }
}

/// The value of a column that is not measured.
const NULL: Option<u64> = None;
