//! Writes rows of admin tables and accounts for each in hashes, dirty keys, module states and
//! history. All row changes must pass through here.

use std::collections::{BTreeMap, BTreeSet};

use super::apply::Context;
use super::schema;
use super::{StorageError, hash, history, row, row_versions};
use crate::command::Layer;
use crate::integer::signed;
use crate::tables::TableDescription;

/// One changed row of RUNTIME, for history.
#[derive(Debug)]
pub(crate) struct RuntimeChange {
    pub(crate) table: &'static TableDescription,
    pub(crate) key: row::Row,
    pub(crate) old: Option<row::Row>,
    pub(crate) new: Option<row::Row>,
}

/// The changes that an entry has made so far.
#[derive(Debug, Default)]
pub(crate) struct Changes {
    /// The change in row count and in hash, for each layer, module and table.
    tally: BTreeMap<(Layer, &'static str, &'static str), (i64, u128)>,
    /// The changed rows of RUNTIME, in order.
    pub(crate) runtime: Vec<RuntimeChange>,
    /// Set when the entry makes a revision of RUNTIME.
    pub(crate) revision: Option<Revision>,
    /// New hashes of the tables that changed.
    pub(crate) hashes: Vec<(hash::HashKey, hash::TableHash)>,
}

/// The facts that history records about a new revision besides its rows.
#[derive(Debug)]
pub(crate) struct Revision {
    /// The row count and hash of RUNTIME before the revision.
    pub(crate) before: (i64, u128),
    /// The names of the revision's modules, joined by commas.
    pub(crate) modules: String,
    /// The info text for the client.
    pub(crate) result: String,
}

impl Changes {
    /// The modules with changed rows in `layer`.
    pub(crate) fn modules(&self, layer: Layer) -> BTreeSet<&'static str> {
        self.tally
            .keys()
            .filter(|(changed, module, _)| *changed == layer && !module.is_empty())
            .map(|(_, module, _)| *module)
            .collect()
    }

    /// The names of the modules with changed rows in MEMORY, for the entry's result.
    pub(crate) fn memory_modules(&self) -> Vec<String> {
        self.modules(Layer::Memory)
            .into_iter()
            .map(String::from)
            .collect()
    }

    /// The change in a table's row count.
    pub(crate) fn rows(&self, layer: Layer, module: &'static str, table: &'static str) -> i64 {
        self.tally
            .get(&(layer, module, table))
            .map_or(0, |(rows, _)| *rows)
    }

    fn add(
        &mut self,
        layer: Layer,
        module: &'static str,
        table: &'static TableDescription,
        row: &[crate::command::Value],
        sign: i64,
    ) {
        let (rows, sum) = self.tally.entry((layer, module, table.name)).or_default();
        *rows += sign;
        let hash = hash::row_hash(table.name, row);
        *sum = if sign > 0 {
            sum.wrapping_add(hash)
        } else {
            sum.wrapping_sub(hash)
        };
    }
}

impl Context<'_> {
    /// Replaces `old` by `new` (`None` = no row). Strict: the present row must be exactly `old`,
    /// and a new key must be free.
    pub(crate) fn change_row(
        &mut self,
        table: &'static TableDescription,
        layer: Layer,
        old: Option<row::Row>,
        new: Option<row::Row>,
    ) -> Result<(), StorageError> {
        let old_key = old.as_ref().map(|row| row::key_of(table, row));
        let new_key = new.as_ref().map(|row| row::key_of(table, row));
        let Some(key) = old_key.as_ref().or(new_key.as_ref()).cloned() else {
            return Ok(());
        };
        self.expect_row(table, layer, &key, old.as_ref())?;
        if let (Some(old_key), Some(new_key)) = (&old_key, &new_key)
            && !row::same(old_key, new_key)
        {
            self.expect_row(table, layer, new_key, None)?;
        }
        self.write_row(table, layer, old, new)
    }

    /// Like [`Self::change_row`] without the checks: the caller has just read `old`, and `new` has
    /// the same key.
    pub(crate) fn write_row(
        &mut self,
        table: &'static TableDescription,
        layer: Layer,
        old: Option<row::Row>,
        new: Option<row::Row>,
    ) -> Result<(), StorageError> {
        let old_key = old.as_ref().map(|row| row::key_of(table, row));
        let written = match (&old_key, &new) {
            (None, Some(new)) => row::insert(self.connection, table, layer, new)?,
            (Some(key), Some(new)) => row::update(self.connection, table, layer, key, new)?,
            (Some(key), None) => row::delete(self.connection, table, layer, key)?,
            (None, None) => 1,
        };
        if written != 1 {
            let key = old_key
                .unwrap_or_else(|| new.map(|row| row::key_of(table, &row)).unwrap_or_default());
            return Err(self.diverged(format!(
                "{written} rows of {} have the key {}",
                table.physical(layer),
                row::key_text(&key)
            )));
        }
        let is_left = |key: &row::Row| {
            (new.as_ref()).is_none_or(|new| !row::same(key, &row::key_of(table, new)))
        };
        let left_key = old_key.filter(|key| layer == Layer::Memory && is_left(key));
        self.account(table, layer, old, new)?;
        left_key.map_or(Ok(()), |key| self.forget_if_unsaved(table, &key))
    }

    /// Drops from `dirty` a key that has left MEMORY and is not on DISK. A cluster that rotates its
    /// users and never saves them would otherwise keep every key that it has ever had.
    fn forget_if_unsaved(
        &self,
        table: &TableDescription,
        key: &[crate::command::Value],
    ) -> Result<(), StorageError> {
        if row::fetch(self.connection, table, Layer::Disk, key)?.is_none() {
            let sql = r#"DELETE FROM dirty WHERE pair = 'md' AND "table" = ?1 AND pk = ?2"#;
            let mut statement = self.connection.prepare_cached(sql)?;
            statement.execute((table.name, row::encode(key)))?;
        }
        Ok(())
    }

    fn expect_row(
        &self,
        table: &TableDescription,
        layer: Layer,
        key: &[crate::command::Value],
        expected: Option<&row::Row>,
    ) -> Result<(), StorageError> {
        let found = row::fetch(self.connection, table, layer, key)?;
        if row::same_or_absent(found.as_ref(), expected) {
            return Ok(());
        }
        let what = match (found, expected) {
            (None, _) => "is missing",
            (Some(_), None) => "exists already",
            (Some(_), Some(_)) => "has other values",
        };
        Err(self.diverged(format!(
            "row {} of {} {what}",
            row::key_text(key),
            table.physical(layer)
        )))
    }

    /// Accounts for a row change that has already been written.
    pub(crate) fn account(
        &mut self,
        table: &'static TableDescription,
        layer: Layer,
        old: Option<row::Row>,
        new: Option<row::Row>,
    ) -> Result<(), StorageError> {
        for (row, sign) in [(&old, -1), (&new, 1)] {
            if let Some(row) = row {
                self.changes.add(
                    layer,
                    hash::scope_of(self.schema(), table, row),
                    table,
                    row,
                    sign,
                );
                let key = row::encode(&row::key_of(table, row));
                self.mark_dirty(table, layer, &key)?;
                if layer == Layer::Memory {
                    row_versions::record(self, table, &key)?;
                }
            }
        }
        if layer == Layer::Runtime
            && let Some(key) = new
                .as_ref()
                .or(old.as_ref())
                .map(|row| row::key_of(table, row))
        {
            self.changes.runtime.push(RuntimeChange {
                table,
                key,
                old,
                new,
            });
        }
        Ok(())
    }

    /// Records in `dirty` that two layers may differ in this key. For MEMORY it also records the
    /// author, whom conflict messages name.
    fn mark_dirty(
        &self,
        table: &TableDescription,
        layer: Layer,
        key: &[u8],
    ) -> Result<(), StorageError> {
        let pairs: &[&str] = match layer {
            Layer::Memory => &["mr", "md"],
            Layer::Runtime => &["mr"],
            Layer::Disk => &["md"],
        };
        let (index, author, node) = match layer {
            Layer::Memory => (self.index, self.author(), self.entry.origin_node),
            Layer::Runtime | Layer::Disk => (0, String::new(), 0),
        };
        let on_conflict = if layer == Layer::Memory {
            "UPDATE SET memory_index = excluded.memory_index, memory_author = excluded.memory_author, memory_node = excluded.memory_node"
        } else {
            "NOTHING"
        };
        let mut statement = self.connection.prepare_cached(&format!(
            "INSERT INTO dirty VALUES (?1, ?2, ?3, ?4, ?5, ?6) ON CONFLICT DO {on_conflict}"
        ))?;
        for pair in pairs {
            statement.execute((pair, table.name, key, signed(index), &author, signed(node)))?;
        }
        Ok(())
    }

    /// Writes the accounted changes: hashes, module states, `last_data_index`, and history if there
    /// is a new revision.
    pub(crate) fn finish(&mut self) -> Result<(), StorageError> {
        if !self.changes.runtime.is_empty() {
            self.meta.runtime_index = self.index;
        }
        self.write_hashes()?;
        for layer in schema::LAYERS {
            for module in self.changes.modules(layer) {
                self.write_module_state(layer, module)?;
            }
        }
        if !self.changes.tally.is_empty() || self.entry.base_index.is_some() {
            self.meta.last_data_index = self.index;
            self.meta.last_batch = self.entry.batch;
            self.meta.last_batch_position = self.entry.batch_position;
        }
        match self.changes.revision.take() {
            Some(revision) => history::record(self, &revision),
            None => Ok(()),
        }
    }

    pub(super) fn write_hashes(&mut self) -> Result<(), StorageError> {
        for ((layer, module, name), (rows, sum)) in &self.changes.tally {
            let mut value = hash::read(self.connection, *layer, module, name)?;
            value.rows += rows;
            value.hash = value.hash.wrapping_add(*sum);
            if let Some(table) = self
                .schema()
                .table(name)
                .filter(|table| table.autoincrement)
            {
                value.autoincrement =
                    schema::autoincrement(self.connection, &table.physical(*layer))?;
            }
            let key = hash::key(*layer, module, name);
            hash::write(self.connection, &key, value)?;
            self.changes.hashes.push((key, value));
        }
        Ok(())
    }

    fn write_module_state(&self, layer: Layer, module: &str) -> Result<(), StorageError> {
        let index = signed(self.index);
        match layer {
            Layer::Memory => {
                let sql = "UPDATE module_state SET memory_index = ?2, memory_author = ?3, memory_node = ?4 WHERE module = ?1";
                self.connection.prepare_cached(sql)?.execute((
                    module,
                    index,
                    self.author(),
                    signed(self.entry.origin_node),
                ))?;
            }
            Layer::Runtime => {
                let sql = "UPDATE module_state SET runtime_revision = ?2, runtime_index = ?3 WHERE module = ?1";
                self.connection.prepare_cached(sql)?.execute((
                    module,
                    signed(self.meta.runtime_revision),
                    index,
                ))?;
            }
            Layer::Disk => {
                self.connection
                    .prepare_cached("UPDATE module_state SET disk_index = ?2 WHERE module = ?1")?
                    .execute((module, index))?;
            }
        }
        Ok(())
    }

    /// Makes this entry's changes of RUNTIME the next revision. `before` is the row count and hash
    /// of RUNTIME before them.
    pub(crate) fn new_revision(&mut self, before: (i64, u128), modules: String) -> u64 {
        self.meta.runtime_revision += 1;
        self.changes.revision = Some(Revision {
            before,
            modules,
            result: String::new(),
        });
        self.meta.runtime_revision
    }

    /// Sets the info text that history records for the new revision.
    pub(crate) fn describe_revision(&mut self, result: &str) {
        if let Some(revision) = &mut self.changes.revision {
            revision.result = result.to_string();
        }
    }
}
