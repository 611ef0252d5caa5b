//! Finds deleted rows, which no watermark shows, by looking up the index's keys in the table. This
//! needs neither all keys in memory nor the server's sort order.
//!
//! Every pass looks up all keys of a small source. In a large one it does so on evidence: the table
//! has fewer rows than the index, or a sample of the keys lacks a row, as after a reload. If the
//! table has more rows than the index, or cannot be counted, the keys are looked up after a rest.
//!
//! A document without a row is removed at once, however many there are. In case the deletion was a
//! mistake, the store keeps the row's key and vectors for [`KEEP_DELETED`]. A restored row has its
//! old watermark, so the kept keys are looked up too.

use std::cmp::Ordering;
use std::collections::HashSet;
use std::time::Duration;

use quorumsql_ai_tool::now_ms;
use tokio::time::Instant;

use super::IngestError;
use super::document::Change;
use super::rest::Rest;
use super::table::{PAGE_ROWS, Table};
use super::task::Task;
use crate::machine::Machine;

/// How long a store keeps the key and the vectors of a deleted row: over a weekend.
pub(super) const KEEP_DELETED: Duration = Duration::from_secs(3 * 24 * 3600);
/// Up to this many keys, a comparison is cheap enough for every refresh.
const SMALL_SOURCE_KEYS: usize = 10_000;
/// The random keys that each refresh looks up in a larger source. They take one statement, and
/// notice the loss of 1 % of the rows in 99 of 100 refreshes.
const SAMPLE_KEYS: usize = 500;
/// After a count or a comparison, a table rests this many times as long, so that each takes at most
/// 1 % of one of the server's processes.
const REST_FACTOR: u32 = 99;
/// The pause between comparisons of a table that can hide rows without moving a watermark.
const PRIVACY_PAUSE_MS: u64 = 60_000;

/// `rows_to_keys` compares the table's rows with the index's keys; `None` if a count is missing.
fn calls_for_comparison(rows_to_keys: Option<Ordering>, rest: &Rest) -> bool {
    match rows_to_keys {
        Some(Ordering::Less) => true,
        Some(Ordering::Equal) => false,
        // Rows that the index leaves out can hide a deletion. They are usual and they stay, so they
        // must not cause a comparison at every pass.
        Some(Ordering::Greater) | None => rest.is_over(),
    }
}

impl Task {
    /// Whether `reconcile_hours` have passed, or an older build has left documents without a row.
    pub(super) fn is_reconcile_due(&self) -> bool {
        let cursor = &self.index.cursor;
        self.is_overdue(cursor.reconciled_ms) || !cursor.refusal.is_empty()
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
        if self.is_reconcile_due() {
            return Ok(true);
        }
        if self.definition.source.watermark.reconcile.is_none() {
            return Ok(false);
        }
        let keys = self
            .index
            .read(|store| store.keys(None, SMALL_SOURCE_KEYS + 1));
        if keys.await?.len() <= SMALL_SOURCE_KEYS || self.manual_run.is_some() {
            return Ok(true);
        }
        if self.is_count_suspicious(table).await? {
            return Ok(true);
        }
        let sample = self.index.read(|store| store.random_keys(SAMPLE_KEYS));
        let sample = sample.await?;
        Ok(!self.missing(table, sample).await?.is_empty())
    }

    /// Whether the number of rows calls for a comparison, after a pass has read all changes.
    async fn is_count_suspicious(&mut self, table: &Table) -> Result<bool, IngestError> {
        if !self.reading.count_rest.is_over() {
            return Ok(false);
        }
        let began = Instant::now();
        let rows = table.count().await;
        self.reading.count_rest = Rest::after_work_since(began, REST_FACTOR);
        let rows_to_keys = match rows {
            Ok(Some(rows)) => self.key_count(rows).await?.map(|keys| rows.cmp(&keys)),
            // A table may be too large to count within the time limit, and must still be indexed.
            Ok(None) | Err(_) => None,
        };
        let rest = &self.reading.comparison_rest;
        Ok(calls_for_comparison(rows_to_keys, rest))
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
            let began = Instant::now();
            let compared = self.compare(table).await;
            self.reading.comparison_rest = Rest::after_work_since(began, REST_FACTOR);
            compared?;
        }
        self.index.cursor.reconciled_ms = now_ms();
        self.index.cursor.refusal.clear();
        Ok(())
    }

    /// Indexes the deleted rows that are in the table again.
    pub(super) async fn restore_returned(&mut self, table: &Table) -> Result<(), IngestError> {
        if self.manual_run.is_none() {
            let sample = self
                .index
                .read(|store| store.random_deleted_keys(SAMPLE_KEYS));
            let sample = sample.await?;
            if self.returned(table, sample).await?.is_empty() {
                return Ok(());
            }
        }
        let mut after: Option<String> = None;
        loop {
            let page = self
                .index
                .read(move |store| store.deleted_keys(after.as_deref(), PAGE_ROWS));
            let keys = page.await?;
            after = keys.last().cloned();
            if after.is_none() {
                return Ok(());
            }
            let returned = self.returned(table, keys).await?;
            self.take_keys(table, &returned, None).await?;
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
        if self.index.is_dry || has_staged && scanned <= SMALL_SOURCE_KEYS as u64 {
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

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_count_that_proves_nothing_calls_for_a_comparison_after_a_rest() {
        use Ordering::{Equal, Greater, Less};
        let decisions = |rest: &Rest| {
            [Some(Less), Some(Equal), Some(Greater), None].map(|it| calls_for_comparison(it, rest))
        };
        assert_eq!(decisions(&Rest::default()), [true, false, true, true]);

        let began = Instant::now();
        tokio::time::advance(Duration::from_secs(6)).await;
        let rest = Rest::after_work_since(began, REST_FACTOR);
        tokio::time::advance(Duration::from_secs(593)).await;
        assert_eq!(decisions(&rest), [true, false, false, false]);
        tokio::time::advance(Duration::from_secs(1)).await;
        assert_eq!(decisions(&rest), [true, false, true, true]);
    }
}
