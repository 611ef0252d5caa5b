//! Frees the space of deleted rows, which no watermark shows, by looking up the index's keys in the
//! table. This needs neither all keys in memory nor the server's sort order. The comparison can be
//! rare, because a search serves no hit without its row.
//!
//! A document without a row is removed at once, however many there are. In case the deletion was a
//! mistake, the store keeps the row's key and vectors for [`KEEP_DELETED`]. A restored row has its
//! old watermark, so the kept keys are looked up too.

use std::collections::HashSet;
use std::time::Duration;

use quorumsql_ai_tool::now_ms;

use super::IngestError;
use super::document::Change;
use super::passes::Staging;
use super::table::{PAGE_ROWS, Table};
use super::task::Task;
use crate::machine::Machine;

/// How long a store keeps the key and the vectors of a deleted row: over a weekend.
pub(super) const KEEP_DELETED: Duration = Duration::from_secs(3 * 24 * 3600);
/// Up to this many keys, a comparison is cheaper than an early batch.
const SMALL_SOURCE_KEYS: u64 = 10_000;

impl Task {
    /// Whether `reconcile_hours` have passed since all keys were compared.
    pub(super) fn is_reconcile_due(&self) -> bool {
        self.is_overdue(self.index.cursor.reconciled_ms)
    }

    /// Whether `reconcile_hours` have passed since all rows were read from a replica. The replica's
    /// clock runs ahead of its data, so a row that is dated in the future can move the watermark
    /// past rows that have yet to arrive.
    pub(super) fn is_replica_scan_due(&self) -> bool {
        let cursor = &self.index.cursor;
        cursor.machine.as_ref().is_some_and(Machine::is_replica)
            && self.is_overdue(cursor.scanned_ms)
    }

    fn is_overdue(&self, last_ms: u64) -> bool {
        let age_ms = now_ms().saturating_sub(last_ms);
        let interval = self.definition.source.watermark.reconcile;
        interval.is_some_and(|interval| u128::from(age_ms) >= interval.as_millis())
    }

    /// Whether a pass by watermark ends with a comparison.
    pub(super) fn is_comparison_due(&self) -> bool {
        // The database searches a sink itself, and so checks no hit.
        let has_sink = self.sink.is_some() && self.definition.source.watermark.reconcile.is_some();
        has_sink || self.manual_run.is_some() || self.is_reconcile_due()
    }

    /// Deletes the documents that have no row. `scanned` is the number of rows that a scan has just
    /// found: if the index has exactly that many keys, no row is missing.
    pub(super) async fn delete_missing(
        &mut self,
        table: &Table,
        scanned: Option<u64>,
    ) -> Result<(), IngestError> {
        let is_whole = match scanned {
            Some(rows) => self.key_count(rows).await? == Some(rows),
            None => false,
        };
        if !is_whole {
            self.compare(table).await?;
        }
        self.index.cursor.reconciled_ms = now_ms();
        Ok(())
    }

    /// Indexes the deleted rows that are in the table again. An automatic pass stops at the first
    /// page of keys without such a row, and the next pass goes on from there.
    pub(super) async fn restore_returned(&mut self, table: &Table) -> Result<(), IngestError> {
        let is_manual = self.manual_run.is_some();
        let mut after = self.reading.last_deleted_key.take().filter(|_| !is_manual);
        loop {
            let page = self
                .index
                .read(move |store| store.deleted_keys(after.as_deref(), PAGE_ROWS));
            let keys = page.await?;
            after = keys.get(PAGE_ROWS - 1).cloned();
            let returned = self.returned(table, keys).await?;
            self.take_keys(table, &returned, None, Staging::Changed)
                .await?;
            if after.is_none() || returned.is_empty() && !is_manual {
                self.reading.last_deleted_key = after;
                return Ok(());
            }
        }
    }

    /// The deleted `keys` that have a row, which this pass has not read.
    async fn returned(
        &mut self,
        table: &Table,
        mut keys: Vec<String>,
    ) -> Result<Vec<String>, IngestError> {
        keys.retain(|key| !self.index.is_staged(key));
        let missing = table.missing(keys.clone(), None).await?;
        let missing: HashSet<_> = missing.into_iter().collect();
        keys.retain(|key| !missing.contains(key));
        Ok(keys)
    }

    /// The number of keys in the index; `None` if counting them is not worth committing a batch
    /// early.
    async fn key_count(&mut self, scanned: u64) -> Result<Option<u64>, IngestError> {
        let has_staged = self.index.staged_keys().len() > 0;
        if self.index.is_dry || has_staged && scanned <= SMALL_SOURCE_KEYS {
            return Ok(None);
        }
        if has_staged {
            self.commit().await?;
        }
        let counts = self.index.read(|store| store.counts()).await?;
        Ok(Some(counts.docs + counts.skipped.values().sum::<u64>()))
    }

    /// Looks up all keys in the table, and deletes the documents whose row is gone or excluded.
    async fn compare(&mut self, table: &Table) -> Result<(), IngestError> {
        let mut after = None;
        let mut total = 0;
        let mut deleted = 0;
        loop {
            let keys = self.keys_after(after).await?;
            after = keys.last().cloned();
            if after.is_none() {
                break;
            }
            total += keys.len();
            let gone = self.missing(table, keys).await?;
            deleted += gone.len();
            self.delete(gone).await?;
            self.between_pages(table).await?;
        }
        if deleted * 10 > total && !self.index.is_dry {
            let source = &self.definition.source.name;
            tracing::info!(
                source,
                "{deleted} of {total} documents have no row, and are removed"
            );
        }
        Ok(())
    }

    async fn keys_after(&mut self, after: Option<String>) -> Result<Vec<String>, IngestError> {
        let page = self
            .index
            .read(move |store| store.keys(after.as_deref(), PAGE_ROWS));
        Ok(page.await?.into_iter().map(|(key, _)| key).collect())
    }

    async fn missing(
        &mut self,
        table: &Table,
        mut keys: Vec<String>,
    ) -> Result<Vec<String>, IngestError> {
        keys.retain(|key| !self.index.is_deleted(key));
        table
            .missing(keys, self.index.cursor.position.as_ref())
            .await
    }

    pub(super) async fn delete(&mut self, keys: Vec<String>) -> Result<(), IngestError> {
        self.reporter.count(|all| all.deleted += keys.len() as u64);
        for key in keys {
            self.stage(key, Change::Delete).await?;
        }
        Ok(())
    }
}
