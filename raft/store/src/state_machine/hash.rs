//! Running hashes of the tables. Nodes with the same applied index must have the same hashes.
//!
//! The hashes cover all layers of the admin tables, and the failover tables except the list of
//! decisions.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::Hasher;

use rusqlite::{Connection, OptionalExtension};
use siphasher::sip128::{Hasher128, SipHasher24};

use super::schema::{LAYERS, autoincrement};
use super::{StorageError, row};
use crate::command::{Layer, Value};
use crate::tables::{Schema, TableDescription};

/// The key must never change, because nodes of different builds compare their hashes.
const KEY: &[u8; 16] = b"quorumsql tables";

/// A layer's name in `table_hash`.
pub(crate) const fn layer_name(layer: Layer) -> &'static str {
    match layer {
        Layer::Memory => "memory",
        Layer::Runtime => "runtime",
        Layer::Disk => "disk",
    }
}

/// Hash of one row of one table; a table's hash is the sum modulo 2^128, so the order of changes
/// does not matter.
pub(crate) fn row_hash(table: &str, row: &[Value]) -> u128 {
    let mut hasher = SipHasher24::new_with_key(KEY);
    hasher.write(table.as_bytes());
    hasher.write(&[0]);
    hasher.write(&row::encode(row));
    u128::from(hasher.finish128())
}

/// The module under which `table_hash` counts a row; empty for a variable that belongs to no
/// module.
pub(crate) fn scope_of(schema: &Schema, table: &TableDescription, row: &[Value]) -> &'static str {
    let first_key = table
        .key_positions()
        .first()
        .and_then(|position| row.get(*position))
        .unwrap_or(&Value::Null);
    schema
        .module_of(table, first_key)
        .map_or("", |module| module.name)
}

/// A row of `table_hash`: the summary of one table in one layer and module.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct TableHash {
    /// The number of rows.
    pub rows: i64,
    /// Sum of the rows' hashes.
    pub hash: u128,
    /// The table's AUTOINCREMENT counter.
    pub autoincrement: i64,
}

/// The key of `table_hash`: layer, module and table.
pub type HashKey = (String, String, String);

/// The content of `table_hash`. Empty tables are left out, so that an emptied table equals a new
/// one.
pub type TableHashes = BTreeMap<HashKey, TableHash>;

pub(crate) fn key(layer: Layer, module: &str, table: &str) -> HashKey {
    (
        layer_name(layer).to_owned(),
        module.to_owned(),
        table.to_owned(),
    )
}

pub(crate) fn read(
    connection: &Connection,
    layer: Layer,
    module: &str,
    table: &str,
) -> rusqlite::Result<TableHash> {
    read_by_name(connection, (layer_name(layer), module, table))
}

fn read_by_name(connection: &Connection, key: (&str, &str, &str)) -> rusqlite::Result<TableHash> {
    let sql = r#"SELECT rows, hash, counter FROM table_hash WHERE layer = ?1 AND module = ?2 AND "table" = ?3"#;
    let found = connection
        .prepare_cached(sql)?
        .query_row(key, table_hash)
        .optional()?;
    Ok(found.unwrap_or_default())
}

fn table_hash(row: &rusqlite::Row<'_>) -> rusqlite::Result<TableHash> {
    Ok(TableHash {
        rows: row.get(0)?,
        hash: u128::from_be_bytes(row.get(1)?),
        autoincrement: row.get(2)?,
    })
}

pub(crate) fn write(
    connection: &Connection,
    (layer, module, table): &HashKey,
    value: TableHash,
) -> rusqlite::Result<()> {
    let sql = "INSERT OR REPLACE INTO table_hash VALUES (?1, ?2, ?3, ?4, ?5, ?6)";
    let parameters = (
        layer,
        module,
        table,
        value.rows,
        value.hash.to_be_bytes(),
        value.autoincrement,
    );
    connection.prepare_cached(sql)?.execute(parameters)?;
    Ok(())
}

/// Reads `table_hash`.
pub(crate) fn stored(connection: &Connection) -> rusqlite::Result<TableHashes> {
    let mut statement = connection
        .prepare_cached(r#"SELECT rows, hash, counter, layer, module, "table" FROM table_hash"#)?;
    let rows = statement.query_map([], |row| {
        Ok(((row.get(3)?, row.get(4)?, row.get(5)?), table_hash(row)?))
    })?;
    rows.filter(|row| !matches!(row, Ok((_, hash)) if *hash == TableHash::default()))
        .collect()
}

/// Computes from the rows what [`stored`] should return. Reads every row.
pub(crate) fn recompute(connection: &Connection, schema: &Schema) -> rusqlite::Result<TableHashes> {
    let mut found = TableHashes::new();
    for table in &schema.tables {
        for layer in LAYERS {
            let mut scopes: BTreeMap<&'static str, TableHash> = BTreeMap::new();
            row::for_each(connection, table, layer, |row| {
                let hash = scopes.entry(scope_of(schema, table, row)).or_default();
                hash.rows += 1;
                hash.hash = hash.hash.wrapping_add(row_hash(table.name, row));
            })?;
            let counter = if table.autoincrement {
                autoincrement(connection, &table.physical(layer))?
            } else {
                0
            };
            if counter != 0 {
                scopes
                    .entry(scope_of(schema, table, &[]))
                    .or_default()
                    .autoincrement = counter;
            }
            found.extend(
                scopes
                    .into_iter()
                    .map(|(module, hash)| (key(layer, module, table.name), hash)),
            );
        }
    }
    if schema.version >= crate::failover::LEVEL {
        found.extend(
            failover_hashes(connection, None)?
                .into_iter()
                .filter(|(_, hash)| hash.rows > 0),
        );
    }
    Ok(found)
}

/// Hashes the failover tables that routing depends on, or only their rows of one `domain`.
/// `failover_decisions` is left out: it is large and does not affect routing.
pub(crate) fn failover_hashes(
    connection: &Connection,
    domain: Option<(&str, u32)>,
) -> rusqlite::Result<TableHashes> {
    let mut found = TableHashes::new();
    let filter = domain.map_or("", |_| crate::failover::OF_DOMAIN);
    for table in [
        "failover_downtimes",
        "failover_locks",
        "failover_roles",
        "failover_state",
    ] {
        let hash = found
            .entry(("decided".to_owned(), String::new(), table.to_owned()))
            .or_default();
        let sql = format!("SELECT * FROM main.{table} {filter}");
        let mut statement = connection.prepare_cached(&sql)?;
        let mut rows = match domain {
            Some(domain) => statement.query(domain)?,
            None => statement.query([])?,
        };
        while let Some(row) = rows.next()? {
            let values = row::values_of(row, 0, row.as_ref().column_count())?;
            hash.rows += 1;
            hash.hash = hash.hash.wrapping_add(row_hash(table, &values));
        }
    }
    Ok(found)
}

/// Recomputes, stores and returns the hashes of the failover tables. Reads the rows of all domains.
pub(crate) fn rehash_failover(connection: &Connection) -> rusqlite::Result<TableHashes> {
    let now = failover_hashes(connection, None)?;
    now.iter()
        .try_for_each(|(key, hash)| write(connection, key, *hash))?;
    Ok(now)
}

/// Has the result of [`rehash_failover`] if only one `domain` has changed. `before` is that
/// domain's [`failover_hashes`] from before the change.
pub(crate) fn rehash_domain(
    connection: &Connection,
    domain: (&str, u32),
    before: &TableHashes,
) -> rusqlite::Result<TableHashes> {
    let mut changed = TableHashes::new();
    for (key, now) in failover_hashes(connection, Some(domain))? {
        let was = before.get(&key).copied().unwrap_or_default();
        if now != was {
            let mut table = read_by_name(connection, (&key.0, &key.1, &key.2))?;
            table.rows += now.rows - was.rows;
            table.hash = table.hash.wrapping_sub(was.hash).wrapping_add(now.hash);
            write(connection, &key, table)?;
            changed.insert(key, table);
        }
    }
    Ok(changed)
}

/// Recomputes and stores all hashes after a schema change. Returns the new hashes, with the default
/// for each one that is gone.
pub(crate) fn rehash_all(
    connection: &Connection,
    schema: &Schema,
) -> rusqlite::Result<Vec<(HashKey, TableHash)>> {
    let before = stored(connection)?;
    let now = recompute(connection, schema)?;
    connection.execute("DELETE FROM table_hash", [])?;
    now.iter()
        .try_for_each(|(key, hash)| write(connection, key, *hash))?;
    let gone = before.into_keys().map(|key| (key, TableHash::default()));
    Ok(gone
        .chain(now)
        .collect::<TableHashes>()
        .into_iter()
        .collect())
}

/// Returns the stored hashes after checking that the rows match them. Reads every row.
pub(crate) fn verified(connection: &Connection, index: u64) -> Result<TableHashes, StorageError> {
    let stored = stored(connection)?;
    let rows = recompute(connection, Schema::of(connection)?)?;
    if stored == rows {
        return Ok(stored);
    }
    let differences = differences(&rows, "by the rows", &stored, "by the hashes");
    Err(StorageError::Altered { index, differences })
}

/// Describes the tables that differ: `memory mysql_servers: 3 rows, hash 0x… here; 2 rows, hash 0x…
/// there`.
pub fn differences(ours: &TableHashes, here: &str, theirs: &TableHashes, there: &str) -> String {
    let parts = |tables: &TableHashes, key: &HashKey| {
        let found = tables.get(key).copied().unwrap_or_default();
        let counter = if found.autoincrement == 0 {
            String::new()
        } else {
            format!(", counter {}", found.autoincrement)
        };
        format!("{} rows, hash 0x{:032x}{counter}", found.rows, found.hash)
    };
    let keys: BTreeSet<&HashKey> = ours
        .keys()
        .chain(theirs.keys())
        .filter(|key| ours.get(*key) != theirs.get(*key))
        .collect();
    let lines = keys.into_iter().map(|key| {
        let (layer, module, table) = key;
        let module = if table == "global_variables" {
            format!(" ({})", module.to_lowercase())
        } else {
            String::new()
        };
        format!(
            "{layer} {table}{module}: {} {here}; {} {there}",
            parts(ours, key),
            parts(theirs, key)
        )
    });
    lines.collect::<Vec<_>>().join(" | ")
}

/// The root: one hash over all tables and layers. Equal on all nodes at the same applied index.
///
/// # Errors
/// SQLite fails.
pub fn root_hash(connection: &Connection) -> rusqlite::Result<u128> {
    Ok(root_of(&stored(connection)?))
}

/// Combines table hashes into the root hash.
pub fn root_of(tables: &TableHashes) -> u128 {
    combine(tables.iter())
}

fn combine<'a>(parts: impl Iterator<Item = (&'a HashKey, &'a TableHash)>) -> u128 {
    let mut hasher = SipHasher24::new_with_key(KEY);
    for ((layer, module, table), value) in parts {
        for word in [layer, module, table] {
            hasher.write(word.as_bytes());
            hasher.write(&[0]);
        }
        hasher.write(&value.rows.to_be_bytes());
        hasher.write(&value.hash.to_be_bytes());
        hasher.write(&value.autoincrement.to_be_bytes());
    }
    u128::from(hasher.finish128())
}

/// Hash of a module in a layer as tables and tools show it: `0x` and 16 hex digits; equal on all
/// nodes at equal applied index.
///
/// # Errors
/// SQLite fails.
pub fn module_hash(
    connection: &Connection,
    module: &str,
    layer: Layer,
) -> rusqlite::Result<String> {
    let parts = stored(connection)?;
    let hash = combine(
        parts
            .iter()
            .filter(|((found, name, _), _)| found == layer_name(layer) && name == module),
    );
    Ok(format!(
        "0x{:016X}",
        u64::try_from(hash >> 64).unwrap_or_default()
    ))
}

/// The row count and hash of RUNTIME, for history.
pub(crate) fn runtime_summary(connection: &Connection) -> rusqlite::Result<(i64, u128)> {
    let parts = stored(connection)?;
    let runtime = || {
        parts
            .iter()
            .filter(|((layer, _, _), _)| layer == layer_name(Layer::Runtime))
    };
    Ok((
        runtime().map(|(_, value)| value.rows).sum(),
        combine(runtime()),
    ))
}
