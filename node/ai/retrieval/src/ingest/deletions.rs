//! Finds deleted rows, which no watermark shows, by looking up the index's keys in the table. This
//! needs neither all keys in memory nor the server's sort order.

use std::collections::HashSet;

use quorumsql_ai_tool::now_ms;

use super::IngestError;
use super::deletion_guard::{MissingKeys, Refusal};
use super::document::Change;
use super::table::{PAGE_ROWS, Table};
use super::task::Task;
use crate::machine::Machine;

/// Up to this many keys, a comparison is cheap enough for every refresh.
const SMALL_SOURCE_KEYS: usize = 10_000;
/// The pause between comparisons of a table that can hide rows without moving a watermark.
const PRIVACY_PAUSE_MS: u64 = 60_000;

impl Task {
    /// Whether `reconcile_hours` have passed.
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
    pub(super) async fn is_comparison_due(&mut self, table: &Table) -> Result<bool, IngestError> {
        let age_ms = now_ms().abs_diff(self.index.cursor.reconciled_ms);
        if age_ms >= PRIVACY_PAUSE_MS && table.may_hide_rows().await? {
            return Ok(true);
        }
        if self.definition.source.watermark.reconcile.is_none() {
            return Ok(false);
        }
        if self.manual_run.is_some() || self.is_reconcile_due() || self.has_old_refusal() {
            return Ok(true);
        }
        let keys = self
            .index
            .read(|store| store.keys(None, SMALL_SOURCE_KEYS + 1));
        Ok(keys.await?.len() <= SMALL_SOURCE_KEYS)
    }

    /// Whether deletions were refused before this task began, perhaps under another limit.
    pub(super) fn has_old_refusal(&self) -> bool {
        !self.index.cursor.refusal.is_empty() && !self.reading.has_compared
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
        let refusal = if is_whole {
            None
        } else {
            // A failover explains missing rows, but not an empty table.
            let cursor = &self.index.cursor;
            let is_expected =
                cursor.expects_deletions || cursor.expects_losses && scanned != Some(0);
            self.compare(table, is_expected).await?
        };
        let (reason, kept) = refusal
            .map(|refusal| (refusal.reason, refusal.kept))
            .unwrap_or_default();
        if !self.index.is_dry {
            self.kept_keys = kept;
        }
        let cursor = &mut self.index.cursor;
        cursor.reconciled_ms = now_ms();
        (cursor.expects_deletions, cursor.expects_losses) = (false, false);
        cursor.refusal = reason;
        self.reading.has_compared = true;
        Ok(())
    }

    /// The number of keys in the index; `None` if counting them is not worth committing a batch
    /// early.
    async fn key_count(&mut self, scanned: u64) -> Result<Option<u64>, IngestError> {
        let has_staged = self.index.staged_keys().len() > 0;
        if self.index.is_dry || has_staged && scanned <= SMALL_SOURCE_KEYS as u64 {
            return Ok(None);
        }
        if has_staged {
            self.commit().await?;
        }
        let counts = self.index.read(|store| store.counts()).await?;
        Ok(Some(counts.docs + counts.skipped.values().sum::<u64>()))
    }

    /// Compares all keys with the table, and returns the guard's refusal, if any. Documents
    /// whose rows exist but no longer count are deleted at once. Rows that are gone are counted
    /// first; their pages are then read again to delete them. With `is_expected`, nothing is refused.
    async fn compare(
        &mut self,
        table: &Table,
        is_expected: bool,
    ) -> Result<Option<Refusal>, IngestError> {
        let mut total = 0;
        let mut missing = MissingKeys::default();
        let (mut after, mut pages) = (None, Vec::new());
        loop {
            let keys = self.keys_after(after.clone()).await?;
            let Some(last) = keys.last().cloned() else {
                break;
            };
            total += keys.len() as u64;
            let unwanted = self.missing(table, keys).await?;
            let excluded = table
                .excluded(&unwanted, self.index.cursor.position.as_ref())
                .await?;
            let existing: HashSet<_> = excluded.iter().collect();
            let gone = unwanted.iter().filter(|key| !existing.contains(key));
            gone.for_each(|key| missing.add(key));
            let count = unwanted.len() - excluded.len();
            self.delete(excluded).await?;
            let start = after.replace(last.clone());
            pages.extend((count > 0).then_some((start, last)));
        }
        let max_fraction = self.definition.source.watermark.max_delete_fraction;
        let count = missing.count;
        let mut refusal = missing.judge(&self.kept_keys, total, max_fraction);
        if refusal.is_some() && (is_expected || table.may_hide_rows().await?) {
            refusal = None;
        }
        let mut left = refusal.as_ref().map_or(count, |refusal| refusal.deletions);
        for (start, last) in pages {
            if left == 0 {
                break;
            }
            let mut keys = self.keys_after(start).await?;
            keys.retain(|key| *key <= last);
            if let Some(refusal) = &refusal {
                keys.retain(|key| !refusal.kept.contains(key));
            }
            let mut gone = self.missing(table, keys).await?;
            // The table may have been emptied since the count.
            gone.truncate(left as usize);
            left -= gone.len() as u64;
            self.delete(gone).await?;
        }
        Ok(refusal)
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
