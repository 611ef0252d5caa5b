//! The checksums of a node's RUNTIME, for the node's `runtime_checksums_values` and for
//! `stats_proxysql_servers_checksums` on all members.

use quorumsql_store::command::Layer;
use quorumsql_store::state_machine::module_hash;
use quorumsql_store::tables::Schema;
use rusqlite::Connection;
use serde::{Deserialize, Serialize};

/// The checksum of one module.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ModuleChecksum {
    /// The module, as ProxySQL names it.
    pub name: String,
    /// The revision that last changed the module.
    pub version: i64,
    /// The Unix time of that revision; 0 if the history has dropped the revision.
    pub epoch: i64,
    /// The checksum in the format of the tables.
    pub checksum: String,
}

impl ModuleChecksum {
    /// Reads the checksums of all modules from `state.db`.
    pub fn all(state: &Connection) -> rusqlite::Result<Vec<Self>> {
        let sql = "SELECT runtime_revision, coalesce(at_ms / 1000, 0) FROM main.module_state \
                   LEFT JOIN main.config_history ON revision = runtime_revision WHERE module = ?1";
        let mut rows = Vec::new();
        for module in &Schema::of(state)?.modules {
            let (version, epoch) = state.query_row(sql, [module.name], |row| row.try_into())?;
            let row = Self {
                name: module.key(),
                version,
                epoch,
                checksum: module_hash(state, module.name, Layer::Runtime)?,
            };
            rows.push(row.clone());
            if module.name == "MYSQL SERVERS" {
                rows.push(Self {
                    name: "mysql_servers_v2".into(),
                    ..row
                });
            }
        }
        Ok(rows)
    }
}
