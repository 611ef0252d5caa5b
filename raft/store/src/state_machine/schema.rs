//! Creates and migrates the tables of `state.db`.

use rusqlite::{Connection, OptionalExtension};

use super::StorageError;
use crate::command::Layer;
use crate::failover;
use crate::tables::{Schema, TableDescription, newest_level};

/// The DDL of the internal tables, by the schema version that added or changed them. The DDL of a
/// released version must never change.
static INTERNAL: [(u32, &str); 9] = [
    (
        2,
        r#"
CREATE TABLE raft_meta (
    id INTEGER PRIMARY KEY CHECK (id = 1), last_term INTEGER NOT NULL, last_index INTEGER NOT NULL, membership BLOB NOT NULL,
    cluster_id TEXT NOT NULL, feature_level INTEGER NOT NULL, schema_version INTEGER NOT NULL, runtime_revision INTEGER NOT NULL,
    runtime_index INTEGER NOT NULL, last_data_index INTEGER NOT NULL, last_batch INTEGER NOT NULL, last_batch_position INTEGER NOT NULL);
CREATE TABLE module_state (
    module TEXT PRIMARY KEY, memory_index INTEGER NOT NULL DEFAULT 0, memory_author TEXT NOT NULL DEFAULT '',
    memory_node INTEGER NOT NULL DEFAULT 0, runtime_revision INTEGER NOT NULL DEFAULT 0, runtime_index INTEGER NOT NULL DEFAULT 0,
    disk_index INTEGER NOT NULL DEFAULT 0) WITHOUT ROWID;
CREATE TABLE table_hash (
    layer TEXT NOT NULL, module TEXT NOT NULL, "table" TEXT NOT NULL, rows INTEGER NOT NULL, hash BLOB NOT NULL,
    counter INTEGER NOT NULL, PRIMARY KEY (layer, module, "table")) WITHOUT ROWID;
CREATE TABLE dirty (
    pair TEXT NOT NULL, "table" TEXT NOT NULL, pk BLOB NOT NULL, memory_index INTEGER NOT NULL, memory_author TEXT NOT NULL,
    memory_node INTEGER NOT NULL, PRIMARY KEY (pair, "table", pk)) WITHOUT ROWID;
CREATE TABLE config_history (
    revision INTEGER PRIMARY KEY, term INTEGER NOT NULL, "index" INTEGER NOT NULL, at_ms INTEGER NOT NULL, node INTEGER NOT NULL,
    actor TEXT NOT NULL, client_addr TEXT NOT NULL, channel TEXT NOT NULL, statement TEXT NOT NULL, modules TEXT NOT NULL,
    rows_before INTEGER NOT NULL, rows_after INTEGER NOT NULL, hash_before BLOB NOT NULL, hash_after BLOB NOT NULL, reason TEXT NOT NULL,
    result TEXT NOT NULL, bytes INTEGER NOT NULL);
CREATE TABLE config_changes (
    revision INTEGER NOT NULL, seq INTEGER NOT NULL, "table" TEXT NOT NULL, op TEXT NOT NULL, pk BLOB NOT NULL, old BLOB, new BLOB,
    PRIMARY KEY (revision, seq)) WITHOUT ROWID;
CREATE TABLE request_ids (
    client_id BLOB PRIMARY KEY, last_seq INTEGER NOT NULL, "index" INTEGER NOT NULL, result BLOB NOT NULL, used_ms INTEGER NOT NULL) WITHOUT ROWID;
CREATE TABLE cluster_nodes (
    node_id INTEGER PRIMARY KEY, slot INTEGER NOT NULL, name TEXT NOT NULL, raft_addr TEXT NOT NULL, client_addr TEXT NOT NULL,
    role TEXT NOT NULL, zone TEXT NOT NULL, build TEXT NOT NULL, joined_index INTEGER NOT NULL, removed_index INTEGER,
    incarnation TEXT NOT NULL, cert_sha256 BLOB NOT NULL, replaces INTEGER);
CREATE TABLE node_overrides (
    node_id INTEGER NOT NULL, name TEXT NOT NULL, value TEXT NOT NULL, author TEXT NOT NULL, "index" INTEGER NOT NULL,
    PRIMARY KEY (node_id, name)) WITHOUT ROWID;
CREATE TABLE join_tokens (
    token_sha256 BLOB PRIMARY KEY, role TEXT NOT NULL, expires_ms INTEGER NOT NULL, uses_left INTEGER NOT NULL, author TEXT NOT NULL) WITHOUT ROWID;
"#,
    ),
    (
        failover::LEVEL,
        r#"
ALTER TABLE raft_meta ADD COLUMN failover_index INTEGER NOT NULL DEFAULT 0;
CREATE TABLE failover_state (
    protocol TEXT NOT NULL, writer_hostgroup INTEGER NOT NULL, kind TEXT NOT NULL, role_version INTEGER NOT NULL DEFAULT 0,
    writers TEXT NOT NULL DEFAULT '[]', phase TEXT NOT NULL DEFAULT 'closed', frozen INTEGER NOT NULL DEFAULT 0,
    blocked INTEGER NOT NULL DEFAULT 0, cluster_identity TEXT, highest_timeline INTEGER NOT NULL DEFAULT 0, last_decision_id TEXT,
    frozen_by TEXT, frozen_reason TEXT, frozen_for_s INTEGER, frozen_index INTEGER, openings_in_window INTEGER NOT NULL DEFAULT 0,
    closed_index INTEGER NOT NULL DEFAULT 0, last_position TEXT,
    PRIMARY KEY (protocol, writer_hostgroup)) WITHOUT ROWID;
CREATE TABLE failover_roles (
    protocol TEXT NOT NULL, writer_hostgroup INTEGER NOT NULL, hostname TEXT NOT NULL, port INTEGER NOT NULL, role TEXT NOT NULL,
    reason TEXT NOT NULL, since_version INTEGER NOT NULL, latched INTEGER NOT NULL,
    PRIMARY KEY (protocol, writer_hostgroup, hostname, port)) WITHOUT ROWID;
CREATE TABLE failover_locks (
    protocol TEXT NOT NULL, writer_hostgroup INTEGER NOT NULL, holder INTEGER NOT NULL, token INTEGER NOT NULL,
    acquired_index INTEGER NOT NULL, term INTEGER NOT NULL, state TEXT NOT NULL, PRIMARY KEY (protocol, writer_hostgroup)) WITHOUT ROWID;
CREATE TABLE failover_downtimes (
    protocol TEXT NOT NULL, writer_hostgroup INTEGER NOT NULL, hostname TEXT NOT NULL, port INTEGER NOT NULL, duration_s INTEGER NOT NULL,
    started_index INTEGER NOT NULL, reason TEXT NOT NULL, author TEXT NOT NULL,
    PRIMARY KEY (protocol, writer_hostgroup, hostname, port)) WITHOUT ROWID;
CREATE TABLE failover_decisions (
    seq INTEGER PRIMARY KEY, decision_id TEXT NOT NULL UNIQUE, "index" INTEGER NOT NULL, protocol TEXT NOT NULL,
    writer_hostgroup INTEGER NOT NULL, role_version_before INTEGER NOT NULL, role_version_after INTEGER NOT NULL, action TEXT NOT NULL,
    reason TEXT NOT NULL, actor TEXT NOT NULL, token INTEGER NOT NULL, result TEXT NOT NULL, writers_before TEXT NOT NULL,
    writers_after TEXT NOT NULL, proposed_at_unix_ms INTEGER NOT NULL, detect_ms INTEGER NOT NULL, decide_ms INTEGER NOT NULL,
    fence_wait_ms INTEGER NOT NULL, evidence TEXT NOT NULL);
"#,
    ),
    (
        4,
        r#"
CREATE TABLE pending_parts (
    position INTEGER PRIMARY KEY, count INTEGER NOT NULL, writer BLOB NOT NULL, term INTEGER NOT NULL, data BLOB NOT NULL);
CREATE TABLE row_versions (
    "table" TEXT NOT NULL, pk BLOB NOT NULL, log_index INTEGER NOT NULL, writer BLOB NOT NULL, PRIMARY KEY ("table", pk)) WITHOUT ROWID;
CREATE TABLE config_audit (
    id INTEGER PRIMARY KEY, log_index INTEGER NOT NULL, at_ms INTEGER NOT NULL, node INTEGER NOT NULL, actor TEXT NOT NULL,
    client_addr TEXT NOT NULL, channel TEXT NOT NULL, statement TEXT NOT NULL, reason TEXT NOT NULL, result TEXT NOT NULL, revision INTEGER);
CREATE INDEX config_audit_by_index ON config_audit (log_index);
"#,
    ),
    (crate::feeds::LEVEL, crate::feeds::TABLES),
    (
        crate::mcp_tokens::LEVEL,
        r#"
CREATE TABLE mcp_tokens (
    token_id TEXT PRIMARY KEY, user_name TEXT NOT NULL, sha256 BLOB NOT NULL, created_at INTEGER NOT NULL, expires_at INTEGER NOT NULL,
    active INTEGER NOT NULL, comment TEXT NOT NULL, author TEXT NOT NULL) WITHOUT ROWID;
"#,
    ),
    (
        failover::PROMOTION_LEVEL,
        r#"
ALTER TABLE failover_state ADD COLUMN protected INTEGER NOT NULL DEFAULT 0;
ALTER TABLE failover_state ADD COLUMN ackers TEXT NOT NULL DEFAULT '[]';
ALTER TABLE failover_state ADD COLUMN step TEXT;
ALTER TABLE failover_state ADD COLUMN target TEXT;
ALTER TABLE failover_state ADD COLUMN old_writer TEXT;
ALTER TABLE failover_state ADD COLUMN position TEXT;
ALTER TABLE failover_state ADD COLUMN by_operator INTEGER NOT NULL DEFAULT 0;
ALTER TABLE failover_state ADD COLUMN forced INTEGER NOT NULL DEFAULT 0;
"#,
    ),
    (
        failover::REBUILD_LEVEL,
        "ALTER TABLE failover_state ADD COLUMN rebuilds TEXT;",
    ),
    (
        failover::IDENTITY_LEVEL,
        "ALTER TABLE failover_roles ADD COLUMN identity TEXT NOT NULL DEFAULT '';",
    ),
    (
        failover::CUTOVER_LEVEL,
        r#"
ALTER TABLE failover_state ADD COLUMN cutover TEXT;
ALTER TABLE failover_state ADD COLUMN cutover_step TEXT;
ALTER TABLE failover_state ADD COLUMN cutover_target TEXT;
ALTER TABLE failover_state ADD COLUMN in_cutover INTEGER NOT NULL DEFAULT 0;
ALTER TABLE failover_state ADD COLUMN type_changes INTEGER NOT NULL DEFAULT 0;
"#,
    ),
];

pub(crate) const LAYERS: [Layer; 3] = [Layer::Memory, Layer::Runtime, Layer::Disk];

/// Checks the version of an existing file, or creates the first schema version in an empty one. A
/// new file starts at the first version because the log contains every later migration.
pub(crate) fn prepare(connection: &Connection) -> Result<(), StorageError> {
    let known: Option<String> = connection
        .query_row(
            "SELECT name FROM sqlite_schema WHERE name = 'raft_meta'",
            [],
            |row| row.get(0),
        )
        .optional()?;
    if known.is_some() {
        return check_version(connection);
    }
    let transaction = connection.unchecked_transaction()?;
    migrate(&transaction, Schema::at(0), Schema::first())?;
    let version = Schema::first().version;
    transaction.execute(
        "INSERT INTO raft_meta VALUES (1, 0, 0, x'', '', 1, ?1, 0, 0, 0, 0, 0)",
        [version],
    )?;
    transaction.commit()?;
    Ok(())
}

/// Refuses a file of a newer build.
pub(crate) fn check_version(connection: &Connection) -> Result<(), StorageError> {
    let sql = "SELECT max(feature_level, schema_version) FROM raft_meta WHERE id = 1";
    let found: u32 = connection.query_row(sql, [], |row| row.get(0))?;
    if found > newest_level() {
        Err(StorageError::NewerState { found })
    } else {
        Ok(())
    }
}

/// Migrates the tables to a later schema version. Existing rows get the defaults of new columns.
pub(crate) fn migrate(connection: &Connection, from: &Schema, to: &Schema) -> rusqlite::Result<()> {
    for (_, statements) in INTERNAL
        .iter()
        .filter(|(since, _)| (from.version + 1..=to.version).contains(since))
    {
        connection.execute_batch(statements)?;
    }
    for (table, layer) in to
        .tables
        .iter()
        .flat_map(|table| LAYERS.map(|layer| (table, layer)))
    {
        match from.table(table.name) {
            None => connection.execute_batch(&table.ddl(layer))?,
            Some(before) if before.ddl(layer) != table.ddl(layer) => {
                recreate_table(connection, before, table, layer)?
            }
            Some(_) => {}
        }
    }
    for module in &to.modules {
        connection.execute(
            "INSERT OR IGNORE INTO module_state (module) VALUES (?1)",
            [module.name],
        )?;
    }
    Ok(())
}

/// Recreates a table with its rows. SQLite can add a column but cannot change a column's CHECK, so
/// both changes are made this way.
fn recreate_table(
    connection: &Connection,
    before: &TableDescription,
    table: &TableDescription,
    layer: Layer,
) -> rusqlite::Result<()> {
    let name = table.physical(layer);
    let columns = before.column_list();
    let ddl = table.ddl(layer);
    let counter = autoincrement(connection, &name)?;
    connection.execute_batch(&format!(
        "CREATE TEMP TABLE kept_rows AS SELECT {columns} FROM main.{name}; DROP TABLE main.{name}; {ddl};
         INSERT INTO main.{name} ({columns}) SELECT {columns} FROM temp.kept_rows; DROP TABLE temp.kept_rows;"
    ))?;
    if counter == 0 {
        Ok(())
    } else {
        set_autoincrement(connection, &name, counter)
    }
}

/// The AUTOINCREMENT counter of a physical table; 0 = the table has none.
pub(crate) fn autoincrement(connection: &Connection, physical: &str) -> rusqlite::Result<i64> {
    let mut statement =
        connection.prepare_cached("SELECT seq FROM sqlite_sequence WHERE name = ?1")?;
    Ok(statement
        .query_row([physical], |row| row.get(0))
        .optional()?
        .unwrap_or(0))
}

pub(crate) fn set_autoincrement(
    connection: &Connection,
    physical: &str,
    counter: i64,
) -> rusqlite::Result<()> {
    let changed = connection
        .prepare_cached("UPDATE sqlite_sequence SET seq = ?2 WHERE name = ?1")?
        .execute((physical, counter))?;
    if changed == 0 {
        connection
            .prepare_cached("INSERT INTO sqlite_sequence (name, seq) VALUES (?1, ?2)")?
            .execute((physical, counter))?;
    }
    Ok(())
}
