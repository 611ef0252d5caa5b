//! Finds the rows that have changed: by a scan of all rows, by a watermark, or by the binary log.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use data_encoding::HEXUPPER;
use quorumsql_ai_sql::raw::Page;
use quorumsql_ai_tool::now_ms;
use quorumsql_tasks::boxed;
use serde_json::json;
use tokio::time::Instant;

use super::chunks::WindowFit;
use super::cursor::{Pass, Place};
use super::document::{Change, Row, Skip};
use super::selection::Rows;
use super::table::{PAGE_ROWS, Table, Window};
use super::task::Task;
use super::{Cursor, Definition, IngestError, Progress, Run, State};
use crate::batch::Hash;
use crate::binlog::{self, Follower, Item, Position};
use crate::config::Mode;
use crate::hash::digest;
use crate::machine::Reader;
use crate::replica;

/// The rows of a pass's first page. Later pages grow while they fit.
const FIRST_PAGE_ROWS: usize = 125;
/// A scan that is not urgent waits this many times as long as the last scan took.
const REST_FACTOR: u32 = 10;
/// Added to the overlap: one second for the second in progress, and one for the time of a
/// statement.
const SETTLING_MARGIN: Duration = Duration::from_secs(2);

/// The state of reading that a task keeps between passes.
#[derive(Default)]
pub(super) struct ReadState {
    pub(super) reader: Option<Arc<Reader>>,
    table: Option<Arc<Table>>,
    pub(super) follower: Option<Follower>,
    /// Why a source in mode `binlog` is scanned at every refresh instead.
    pub(super) notice: String,
    idle: Option<IdleTable>,
    page_rows: usize,
    /// The end of the last scan, and the pause until the next one that is not urgent.
    scanned_at: Option<Instant>,
    scan_pause: Duration,
    /// The last deleted key that was looked up, in case its row has returned.
    pub(super) last_deleted_key: Option<String>,
    /// Whether a pass has ended since the task began.
    has_synced: bool,
}

/// Notes that a table has not changed, so that its overlap is not read again at every refresh.
struct IdleTable {
    window: Window,
    since: Instant,
    /// Whether the window was read after the overlap had passed.
    is_settled: bool,
}

impl ReadState {
    pub(super) fn is_following(&self, cursor: &Cursor) -> bool {
        cursor.position.is_some() && self.notice.is_empty()
    }

    pub(super) fn can_afford_scan(&self) -> bool {
        let has_paused = |end: Instant| end.elapsed() >= self.scan_pause;
        self.scanned_at.is_none_or(has_paused)
    }

    /// Drops everything that was known about the table, as after a failure. The cursor and the
    /// machine stay.
    pub(super) fn interrupt(&mut self) {
        (self.table, self.follower, self.idle) = (None, None, None);
    }

    fn page_rows(&self) -> usize {
        match self.page_rows {
            0 => FIRST_PAGE_ROWS,
            rows => rows,
        }
    }

    /// Sizes the next page after one of `rows` rows. Pages aim below their limit on bytes, because
    /// a cut page wastes the rest of the server's answer.
    fn note_page(&mut self, rows: usize, page: &Rows) {
        let fitting = (rows * (Page::MAX_BYTES / 4 * 3)).checked_div(page.bytes);
        let next = match page.is_cut {
            true => rows / 2,
            false => self.page_rows().max(rows * 2),
        };
        self.page_rows = next.min(fitting.unwrap_or(next)).clamp(1, PAGE_ROWS);
    }
}

impl Definition {
    /// Identifies the table and its key columns. A change empties the index.
    pub(super) fn origin(&self) -> String {
        self.source.origin(self.reader.as_ref().ok())
    }

    /// A hash of the settings that shape a document.
    fn salt(&self, fit: Option<&WindowFit>) -> Hash {
        let source = &self.source;
        let mut chunking = source.chunking.clone();
        // The store applies a new tokenizer by itself, so no row needs to be read again.
        chunking.tokenizer.clear();
        let column = self
            .model
            .as_ref()
            .filter(|it| it.is_column())
            .map(|it| &it.id);
        let settings = json!([
            source.target_id,
            self.origin(),
            source.doc_map,
            chunking,
            column
        ]);
        let fit = fit.map(|it| json!([it.window.model_id, it.window.max_tokens, it.cuts]));
        let parts = [Some(settings), fit].map(|part| part.map(|it| it.to_string()));
        digest(parts.iter().flatten().map(String::as_bytes))
    }

    /// The cursor's `shape`.
    pub(super) fn shape(&self, fit: Option<&WindowFit>) -> String {
        let source = &self.source;
        let watermark = &self.source.watermark;
        let filter = json!([source.where_sql, watermark.tombstone_column]).to_string();
        let mode = json!(watermark.mode).to_string();
        let shape = digest([&self.salt(fit)[..], filter.as_bytes(), mode.as_bytes()]);
        HEXUPPER.encode(&shape)
    }
}

/// Which of the rows that were read are staged.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Staging {
    /// The rows whose hash the index does not have.
    Changed,
    /// All rows. A document can differ from its row despite an equal hash, as after a change of a
    /// column's type, and no search would ever serve it.
    All,
}

impl Task {
    /// Chooses the machine, describes the table, and gives the index its layout.
    pub(super) async fn open_table(&mut self, is_full: bool) -> Result<Arc<Table>, IngestError> {
        self.index.catch_up().await?;
        self.access.admit()?;
        self.describe_model().await;
        let reader = self.choose_machine(is_full).await?;
        let table = self.table(&reader).await?;
        self.adopt_layout().await?;
        Ok(table)
    }

    /// Stages the changes since the cursor. Returns whether the pass has reached the table's end.
    pub(super) async fn sync(&mut self, is_full: bool) -> Result<bool, IngestError> {
        let table = self.open_table(is_full).await?;
        self.embedding.plan_retry(is_full);
        let layout = &mut self.index.layout;
        layout.field_types = Some(table.selection.mapper.field_types());
        // An older index gets bigrams only in a full run, because every node must then index all
        // words again.
        layout.has_bigrams |= layout.edition > 0 || is_full;
        let cursor = &self.index.cursor;
        let mode = &self.definition.source.watermark.mode;
        let is_new = is_full || cursor.shape != self.definition.shape(self.fit());
        let is_scan = match (&cursor.pass, mode) {
            _ if is_new => true,
            (Some(pass), _) => pass.is_scan,
            (None, Mode::Column(_)) => self.is_replica_scan_due(),
            (None, Mode::Pk) => false,
            (None, Mode::Hash) => true,
            (None, Mode::Binlog) => {
                !self.reading.is_following(cursor)
                    || self.manual_run.is_some()
                    || self.is_reconcile_due()
            }
        };
        let is_complete = if is_scan {
            if is_new || cursor.pass.is_none() {
                self.begin_scan(&table).await?;
            }
            self.scan(&table).await?
        } else if *mode == Mode::Binlog {
            self.follow(&table).await?
        } else {
            self.read_changes(&table).await?
        };
        if is_complete
            && !self.index.is_dry
            && !self.reading.has_synced
            && let Some(sink) = self.sink.clone()
        {
            // A former leader may have left the sink out of date. Only a store with all rows can be
            // compared with the sink.
            if self.index.has_changes() {
                self.commit().await?;
            }
            self.reading.has_synced = true;
            sink.compare_all();
        }
        Ok(is_complete)
    }

    /// Describes the table. The description is reused only while the binary log is followed,
    /// because the log shows DDL.
    async fn table(&mut self, reader: &Arc<Reader>) -> Result<Arc<Table>, IngestError> {
        if let (Some(table), Some(_)) = (&self.reading.table, &self.reading.follower) {
            return Ok(table.clone());
        }
        let definition = &self.definition;
        let table =
            Table::describe(&definition.source, reader, definition.salt(self.fit())).await?;
        Ok(self.reading.table.insert(Arc::new(table)).clone())
    }

    fn begin_counting(&self) {
        self.reporter.enter(State::Reading);
        if self.manual_run.is_none() {
            self.reporter.count(|all| *all = Progress::default());
        }
    }

    /// Notes the table's watermark and log position before the first row is read, to continue from
    /// there after the scan.
    async fn begin_scan(&mut self, table: &Table) -> Result<(), IngestError> {
        self.begin_counting();
        let began_ms = now_ms();
        (self.reading.follower, self.reading.idle) = (None, None);
        let position = self.present_position(&table.reader).await?;
        let window = table.window(None).await?;
        let shape = self.definition.shape(self.fit());
        let cursor = &mut self.index.cursor;
        cursor.shape = shape;
        cursor.position = position;
        cursor.machine = table.reader.machine();
        cursor.pass = Some(Pass {
            is_scan: true,
            began_ms,
            next_mark: window.and_then(|window| window.settled_mark),
            ..Pass::default()
        });
        Ok(())
    }

    /// The current end of the binary log; `None` unless the source is in mode `binlog` and the log
    /// can be followed.
    async fn present_position(&mut self, reader: &Reader) -> Result<Option<Position>, IngestError> {
        if self.definition.source.watermark.mode != Mode::Binlog {
            return Ok(None);
        }
        let position = match binlog::position(&self.rag.channel, reader).await {
            Ok(position) => position,
            Err(error) => return self.fall_back(error).map(|()| None),
        };
        // If the log was unsuitable before, only an attempt to follow it shows whether that is
        // fixed.
        if !self.reading.notice.is_empty() && !self.open_follower(reader, position.clone()).await? {
            return Ok(None);
        }
        self.reading.follower = None;
        Ok(Some(position))
    }

    fn fall_back(&mut self, error: binlog::BinlogError) -> Result<(), IngestError> {
        if !error.is_permanent() {
            return Err(error.into());
        }
        self.reading.notice = format!("{error}; the whole table is read every refresh_sec instead");
        Ok(())
    }

    async fn scan(&mut self, table: &Table) -> Result<bool, IngestError> {
        self.reporter.enter(State::Reading);
        let began = Instant::now();
        let position = self.index.cursor.position.clone();
        let mut pass = self.index.cursor.pass.clone().unwrap_or_default();
        loop {
            let limit = self.reading.page_rows().min(self.rows_allowed());
            if limit == 0 {
                return Ok(false);
            }
            let after = pass.after.as_ref().map(|place| place.key.as_str());
            let rows = table.rows_after(after, limit, position.as_ref()).await?;
            let count = rows.len();
            let is_cut = rows.is_cut;
            self.reading.note_page(count, &rows);
            pass.rows += rows.live.len() as u64;
            if let Some(key) = rows.last_key {
                let mark = String::new();
                pass.after = Some(Place { mark, key });
            }
            self.take_rows(table, rows.live, rows.tombstoned, count, Staging::Changed)
                .await?;
            self.index.cursor.pass = Some(pass.clone());
            if count < limit && !is_cut {
                break;
            }
            self.between_pages(table).await?;
        }
        self.delete_missing(table, Some(pass.rows)).await?;
        self.reading.scanned_at = Some(Instant::now());
        self.reading.scan_pause = began.elapsed() * REST_FACTOR;
        self.index.cursor.scanned_ms = now_ms();
        self.end_pass(pass);
        Ok(true)
    }

    async fn read_changes(&mut self, table: &Table) -> Result<bool, IngestError> {
        let from = self.index.cursor.mark.clone();
        let (mut pass, mut has_more) = match self.index.cursor.pass.clone() {
            Some(pass) => (pass, true),
            None => {
                let began_ms = now_ms();
                let window = table.window(from.as_deref()).await?;
                let pass = Pass {
                    began_ms,
                    next_mark: window.as_ref().and_then(|it| it.settled_mark.clone()),
                    ..Pass::default()
                };
                (
                    pass,
                    window.is_none_or(|it| self.may_have_changed(table, it)),
                )
            }
        };
        if has_more {
            self.begin_counting();
        }
        while has_more {
            let limit = PAGE_ROWS.min(self.rows_allowed());
            if limit == 0 {
                self.reading.idle = None;
                return Ok(false);
            }
            let places;
            (places, has_more) = table
                .places_after(from.as_deref(), pass.after.as_ref(), limit)
                .await?;
            let keys: Vec<_> = places.iter().map(|place| place.key.clone()).collect();
            self.take_keys(table, &keys, None, Staging::Changed).await?;
            pass.after = places.into_iter().next_back().or(pass.after);
            self.index.cursor.pass = Some(pass.clone());
            self.between_pages(table).await?;
        }
        self.restore_returned(table).await?;
        if self.is_comparison_due() {
            self.delete_missing(table, None).await?;
        }
        self.end_pass(pass);
        Ok(true)
    }

    fn may_have_changed(&mut self, table: &Table, window: Window) -> bool {
        let overlap = self.definition.source.watermark.overlap;
        match &mut self.reading.idle {
            Some(idle) if idle.window == window && table.has_fine_marks() => {
                let has_waited = idle.since.elapsed() > overlap + SETTLING_MARGIN;
                !std::mem::replace(&mut idle.is_settled, has_waited) || self.manual_run.is_some()
            }
            idle => {
                *idle = Some(IdleTable {
                    window,
                    since: Instant::now(),
                    is_settled: false,
                });
                true
            }
        }
    }

    fn end_pass(&mut self, pass: Pass) {
        let cursor = &mut self.index.cursor;
        (cursor.pass, cursor.mark, cursor.synced_ms) = (None, pass.next_mark, pass.began_ms);
    }

    /// Returns whether the log can be followed.
    async fn open_follower(
        &mut self,
        reader: &Reader,
        from: Position,
    ) -> Result<bool, IngestError> {
        let source = &self.definition.source;
        let channel = &self.rag.channel;
        let table = binlog::Table {
            schema: source.schema.clone(),
            name: source.table.clone(),
            key_columns: source.key_columns.clone(),
        };
        let rest = self.reading.scan_pause;
        match Follower::open(channel, reader, &table, from, rest).await {
            Ok(follower) => {
                self.reading.notice.clear();
                self.reading.follower = Some(follower);
            }
            Err(error) => self.fall_back(error)?,
        }
        Ok(self.reading.follower.is_some())
    }

    /// Takes one item of the binary log. Returns false if a scan must follow.
    async fn follow(&mut self, table: &Table) -> Result<bool, IngestError> {
        if let (None, Some(from)) = (&self.reading.follower, self.index.cursor.position.clone()) {
            self.open_follower(&table.reader, from).await?;
        }
        let Some(follower) = &mut self.reading.follower else {
            return Ok(false);
        };
        let asked_ms = now_ms();
        match follower.next().await {
            Ok(Item::Keys { keys, position }) => {
                if !keys.is_empty() {
                    self.begin_counting();
                    self.take_keys(table, &keys, Some(&position), Staging::Changed)
                        .await?;
                }
                let cursor = &mut self.index.cursor;
                (cursor.position, cursor.synced_ms) = (Some(position), asked_ms);
                return Ok(true);
            }
            Ok(Item::Pass(reason)) => {
                let source = &self.definition.source.name;
                tracing::info!(source, "reads the whole table again: {reason}");
                self.index.cursor.position = None;
            }
            Err(error) => self.fall_back(error)?,
        }
        self.reading.interrupt();
        Ok(false)
    }

    /// Reads the rows of `keys` again. A key whose row is not found is deleted.
    pub(super) async fn take_keys(
        &mut self,
        table: &Table,
        mut keys: &[String],
        position: Option<&Position>,
        staging: Staging,
    ) -> Result<(), IngestError> {
        while !keys.is_empty() {
            let (asked, rest) = keys.split_at(self.reading.page_rows().min(keys.len()));
            let rows = table.rows_of(asked, position).await?;
            self.reading.note_page(rows.len().min(asked.len()), &rows);
            if rows.is_cut {
                continue;
            }
            let present: HashSet<_> = rows.live.iter().map(|row| &row.key).collect();
            let gone = asked.iter().filter(|key| !present.contains(key));
            let gone = gone.cloned().collect();
            self.take_rows(table, rows.live, gone, asked.len(), staging)
                .await?;
            keys = rest;
        }
        Ok(())
    }

    /// Stages `rows`, and the deletion of `gone`.
    async fn take_rows(
        &mut self,
        table: &Table,
        rows: Vec<Row>,
        mut gone: Vec<String>,
        rows_read: usize,
        staging: Staging,
    ) -> Result<(), IngestError> {
        self.access.admit()?;
        let keys = rows.iter().map(|row| &row.key).chain(&gone);
        let known = self.index.row_hashes(keys.cloned().collect()).await?;
        gone.retain(|key| known.contains_key(key));
        let mapper = table.selection.mapper.clone();
        let count = rows.len();
        let fit = self.fit().cloned();
        let mapped = quorumsql_tasks::spawn_blocking(move || {
            let change = |row: Row| {
                let hash = mapper.row_hash(&row);
                let former = known.get(&row.key);
                let is_staged = staging == Staging::All || former != Some(&hash);
                let change = is_staged.then(|| mapper.map(&row, hash, fit.as_ref()))?;
                Some(change.map(|change| (row.key, change, former.is_some())))
            };
            rows.into_iter()
                .filter_map(change)
                .collect::<Result<Vec<_>, _>>()
        });
        let changes = mapped.await.map_err(replica::Error::from)?;
        let changes = changes.map_err(IngestError::Source)?;
        self.reporter.count(|all| {
            all.rows_read += rows_read as u64;
            all.unchanged += (count - changes.len()) as u64;
            changes
                .iter()
                .for_each(|(_, change, was_known)| count_change(all, change, *was_known));
        });
        for (key, change, _) in changes {
            self.stage(key, change).await?;
        }
        self.delete(gone).await
    }

    pub(super) async fn stage(&mut self, key: String, change: Change) -> Result<(), IngestError> {
        if self.index.is_full() {
            self.commit().await?;
        }
        self.index.stage(key, change);
        Ok(())
    }

    /// Keeps reported rows and staged changes from waiting for the end of a long pass.
    pub(super) async fn between_pages(&mut self, table: &Table) -> Result<(), IngestError> {
        let is_restricted = |run: Run| run.dry_run || run.limit.is_some();
        if !self.manual_run.is_some_and(is_restricted) {
            boxed(self.take_reported(table)).await?;
        }
        if self.index.is_overdue() {
            self.commit().await?;
        }
        Ok(())
    }
}

fn count_change(progress: &mut Progress, change: &Change, was_known: bool) {
    match change {
        Change::Put(document, _) => {
            progress.changed += u64::from(was_known);
            progress.new += u64::from(!was_known);
            progress.chunks += document.chunks.len() as u64;
        }
        Change::Skip(_, Skip::TooLarge) => progress.skipped_too_large += 1,
        Change::Skip(_, Skip::NotText) => progress.skipped_not_text += 1,
        Change::Delete => {}
    }
}
