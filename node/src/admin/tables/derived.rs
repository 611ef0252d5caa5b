//! Read-only tables of `main` and `disk` whose rows are computed (admin-tables.md 3, 5, 6).

use quorumsql_raft::command::Layer;
use quorumsql_raft::module_hash;
use quorumsql_raft::tables::Schema;
use quorumsql_wire::mysql::charset;
use rusqlite::Connection;
use rusqlite::types::Value;

use super::{TableSchema, integer, select, text};
use crate::admin::context::Context;
use crate::sql_server::engine::EngineError;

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

pub(super) static TABLES: [DerivedTable; 6] = [
    COLLATIONS,
    DerivedTable { place: TableSchema::Disk, ..COLLATIONS },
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
        rows: |_, connection| select(connection, "SELECT node_id, name, value FROM main.node_overrides"),
    },
    DerivedTable {
        place: TableSchema::Temp,
        name: "local_overrides",
        columns: "name VARCHAR NOT NULL , value VARCHAR NOT NULL , author VARCHAR NOT NULL , seconds_left INT NOT NULL",
        rows: |context, _| Ok(context.facts.effective("local_overrides").unwrap_or_default()),
    },
];

/// Rows of `mysql_collations`.
pub(crate) fn collations() -> Vec<Vec<Value>> {
    let row = |id| {
        let (set, name) = charset::collation(id)?;
        let default = if charset::default_collation_id(set) == Some(id) { "Yes" } else { "" };
        Some(vec![integer(id.into()), text(name), text(set), text(default)])
    };
    (0..=u16::MAX).filter_map(row).collect()
}

/// `version` is the revision that changed the module last, `epoch` its time (0 when history no longer has it).
fn checksums(_: &Context, connection: &Connection) -> RowsResult {
    let sql = "SELECT runtime_revision, coalesce(at_ms / 1000, 0) FROM main.module_state \
               LEFT JOIN main.config_history ON revision = runtime_revision WHERE module = ?1";
    let mut rows = Vec::new();
    for module in &Schema::of(connection)?.modules {
        let (version, epoch): (i64, i64) = connection.query_row(sql, [module.name], |row| row.try_into())?;
        let checksum = module_hash(connection, module.name, Layer::Runtime)?;
        let row = |name: &str| vec![text(name), version.into(), epoch.into(), text(&checksum)];
        rows.push(row(&module.key()));
        if module.name == "MYSQL SERVERS" {
            rows.push(row("mysql_servers_v2"));
        }
    }
    Ok(rows)
}
