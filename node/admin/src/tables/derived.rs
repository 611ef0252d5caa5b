//! Read-only tables of `main` and `disk` whose rows are computed.

use quorumsql_sql::engine::EngineError;
use quorumsql_stats::checksums::ModuleChecksum;
use quorumsql_wire::mysql::charset;
use rusqlite::Connection;
use rusqlite::types::Value;

use super::{TableSchema, integer, select, text};
use crate::context::Context;

type RowsResult = Result<Vec<Vec<Value>>, EngineError>;

#[derive(Debug)]
pub(super) struct DerivedTable {
    pub(super) place: TableSchema,
    pub(super) name: &'static str,
    pub(super) columns: &'static str,
    pub(super) rows: fn(&Context, &Connection) -> RowsResult,
}

const COLLATIONS: DerivedTable = DerivedTable {
    place: TableSchema::Temp,
    name: "mysql_collations",
    columns: "Id INTEGER NOT NULL PRIMARY KEY , Collation VARCHAR NOT NULL , Charset VARCHAR NOT NULL , `Default` VARCHAR NOT NULL",
    rows: |_, _| Ok(collations()),
};

pub(super) static TABLES: [DerivedTable; 7] = [
    COLLATIONS,
    super::mcp::TOKENS,
    DerivedTable {
        place: TableSchema::Disk,
        ..COLLATIONS
    },
    DerivedTable {
        place: TableSchema::Disk,
        name: "global_settings",
        columns: "variable_name VARCHAR NOT NULL PRIMARY KEY , variable_value VARCHAR NOT NULL",
        rows: |_, connection| select(connection, "SELECT 'uuid', cluster_id FROM main.raft_meta"),
    },
    DerivedTable {
        place: TableSchema::Temp,
        name: "runtime_checksums_values",
        columns: "name VARCHAR NOT NULL , version INT NOT NULL , epoch INT NOT NULL , checksum VARCHAR NOT NULL , PRIMARY KEY (name)",
        rows: checksums,
    },
    DerivedTable {
        place: TableSchema::Temp,
        name: "node_overrides",
        columns: "node_id INT NOT NULL , variable_name VARCHAR NOT NULL , variable_value VARCHAR NOT NULL , PRIMARY KEY (node_id, variable_name)",
        rows: |_, connection| {
            select(
                connection,
                "SELECT node_id, name, value FROM main.node_overrides",
            )
        },
    },
    DerivedTable {
        place: TableSchema::Temp,
        name: "local_overrides",
        columns: "name VARCHAR NOT NULL , value VARCHAR NOT NULL , author VARCHAR NOT NULL , seconds_left INT NOT NULL",
        rows: |context, _| {
            Ok(context
                .facts
                .effective("local_overrides")
                .unwrap_or_default())
        },
    },
];

/// Rows of `mysql_collations`.
pub(crate) fn collations() -> Vec<Vec<Value>> {
    let row = |id| {
        let (set, name) = charset::collation(id)?;
        let default = if charset::default_collation_id(set) == Some(id) {
            "Yes"
        } else {
            ""
        };
        Some(vec![
            integer(id.into()),
            text(name),
            text(set),
            text(default),
        ])
    };
    (0..=u16::MAX).filter_map(row).collect()
}

fn checksums(_: &Context, connection: &Connection) -> RowsResult {
    let row = |module: ModuleChecksum| {
        vec![
            text(module.name),
            module.version.into(),
            module.epoch.into(),
            text(module.checksum),
        ]
    };
    Ok(ModuleChecksum::all(connection)?
        .into_iter()
        .map(row)
        .collect())
}
