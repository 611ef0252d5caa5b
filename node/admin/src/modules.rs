//! The revision and hash of each module's RUNTIME layer, for gRPC. `stats_cluster_config` has the same values.

use quorumsql_store::state_machine::module_layers;
use rusqlite::Connection;

/// The state of one module's RUNTIME layer.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ModuleState {
    /// Name as in tables, e.g. `mysql_servers`.
    pub name: String,
    /// The revision that last changed the module; 0 = never changed.
    pub revision: u64,
    /// The running hashes of the module's tables, joined by `-`. All nodes have the same value at the same applied
    /// index.
    pub hash: String,
}

/// All modules in the order of `LOAD ALL`.
pub fn read(connection: &Connection) -> Result<Vec<ModuleState>, rusqlite::Error> {
    let transaction = connection.unchecked_transaction()?;
    let runtime = module_layers(&transaction)?
        .into_iter()
        .filter(|found| found.layer == "runtime");
    Ok(runtime
        .map(|found| ModuleState {
            name: found.module,
            revision: found.revision.unwrap_or(0),
            hash: found.hash,
        })
        .collect())
}
