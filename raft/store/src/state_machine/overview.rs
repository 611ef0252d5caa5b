//! Reads each module's revision, log index and hash at the applied index, for status tables and
//! tools.

use rusqlite::Connection;

use crate::integer::unsigned;
use crate::tables::{ModuleDescription, Schema};

/// The version of one module in one layer.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ModuleLayer {
    /// The module's key, e.g. `mysql_servers`.
    pub module: String,
    /// `memory`, `runtime` or `disk`.
    pub layer: String,
    /// The revision that last changed the module; 0 = never. Set for RUNTIME only.
    pub revision: Option<u64>,
    /// Index of the entry that last changed the module in this layer; 0 = never.
    pub log_index: u64,
    /// The running hashes of the module's tables in hexadecimal, joined by `-`. Equal on all nodes
    /// at the same applied index.
    pub hash: String,
}

/// The versions of one node's configuration.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NodeConfig {
    /// The node's id.
    pub node_id: u64,
    /// The node's applied index.
    pub applied_index: u64,
    /// Milliseconds since the node heard from a leader; `None` = never.
    pub contact_ms: Option<u64>,
    /// All modules in all layers.
    pub layers: Vec<ModuleLayer>,
}

/// All modules in all layers, in the order of `LOAD ALL`.
///
/// # Errors
/// SQLite fails.
pub fn module_layers(connection: &Connection) -> rusqlite::Result<Vec<ModuleLayer>> {
    let modules = &Schema::of(connection)?.modules;
    let mut found = Vec::with_capacity(3 * modules.len());
    for module in modules {
        let sql = "SELECT memory_index, runtime_revision, runtime_index, disk_index FROM main.module_state WHERE module = ?1";
        let (memory, revision, runtime, disk): (i64, i64, i64, i64) = connection
            .prepare_cached(sql)?
            .query_row([module.name], |row| {
                Ok((row.get(0)?, row.get(1)?, row.get(2)?, row.get(3)?))
            })?;
        for (layer, revision, index) in [
            ("memory", None, memory),
            ("runtime", Some(revision), runtime),
            ("disk", None, disk),
        ] {
            found.push(ModuleLayer {
                module: module.key(),
                layer: layer.into(),
                revision: revision.map(unsigned),
                log_index: unsigned(index),
                hash: layer_hash(connection, layer, module)?,
            });
        }
    }
    Ok(found)
}

fn layer_hash(
    connection: &Connection,
    layer: &str,
    module: &ModuleDescription,
) -> rusqlite::Result<String> {
    let sql = r#"SELECT lower(hex(hash)) FROM main.table_hash WHERE layer = ?1 AND module = ?2 AND "table" = ?3"#;
    let mut statement = connection.prepare_cached(sql)?;
    let mut hashes = Vec::with_capacity(module.tables.len());
    for table in module.tables {
        let mut rows = statement.query([layer, module.name, table])?;
        hashes.push(rows.next()?.map_or(Ok(String::new()), |row| row.get(0))?);
    }
    Ok(hashes.join("-"))
}

/// Reads the applied index and [`module_layers`] in one transaction.
pub fn config_state(connection: &Connection) -> rusqlite::Result<(u64, Vec<ModuleLayer>)> {
    let transaction = connection.unchecked_transaction()?;
    let applied =
        transaction.query_row("SELECT last_index FROM raft_meta WHERE id = 1", [], |row| {
            row.get(0)
        })?;
    Ok((unsigned(applied), module_layers(&transaction)?))
}
