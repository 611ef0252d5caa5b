//! Per-worker log buffers. A batch goes to its writer thread when it is large or old enough.

use std::cell::RefCell;
use std::sync::Arc;

use arc_swap::ArcSwap;
use quorumsql_config::logs::{FileSettings, Format, LogKind, LogSettings};
use quorumsql_config::{Protocol, RuntimeState};
use quorumsql_io::random::Random;
use quorumsql_io::ticker::micros;
use quorumsql_io::{TICK, Ticker};

use super::audit::AuditRecord;
use super::event::QueryEvent;
use super::writer::Batch;
use super::{Logs, binary, json};
use crate::stats::WorkerCells;

/// A worker moves its events to the shared ring at each tick, or earlier at this many bytes.
const RING_BATCH_BYTES: usize = 256 << 10;

/// The rate limit of [`WorkerLogs::log_error_or_warnings`], for each protocol.
const LINES_PER_SECOND: u32 = 50;

/// The records that one worker has buffered for one protocol.
#[derive(Default)]
struct LogBuffers {
    /// Indexed by [`LogKind`]. Each batch has the tick at which it must be flushed.
    batches: [Option<(Batch, u64)>; 3],
    for_ring: Vec<QueryEvent>,
    ring_bytes: usize,
}

/// One worker's access to the logs, the tail and the spans.
pub struct WorkerLogs {
    pub(super) shared: Arc<Logs>,
    pub(super) cells: Arc<WorkerCells>,
    pub(super) random: Random,
    state: Arc<ArcSwap<RuntimeState>>,
    ticker: Ticker,
    buffers: [RefCell<LogBuffers>; 2],
}

impl WorkerLogs {
    /// Creates the log buffers of the worker that owns `cells` and `ticker`.
    #[must_use]
    pub fn new(
        shared: Arc<Logs>,
        state: Arc<ArcSwap<RuntimeState>>,
        cells: Arc<WorkerCells>,
        ticker: Ticker,
    ) -> Self {
        Self {
            shared,
            cells,
            random: Random::default(),
            state,
            ticker,
            buffers: Default::default(),
        }
    }

    /// Whether `ctl tail` has a reader. Statements are then traced even if no log is enabled.
    #[inline]
    pub fn is_tailed(&self) -> bool {
        self.shared.tail.is_read()
    }

    /// Adds a record to the audit log in `file`.
    pub fn audit(&self, file: &Arc<FileSettings>, record: &AuditRecord<'_>) {
        self.append(record.protocol, LogKind::Audit, file, |out| {
            record.encode(out)
        });
    }

    /// Adds an event to the event log and to the ring.
    pub(super) fn log_event(
        &self,
        protocol: Protocol,
        settings: &LogSettings,
        mut event: QueryEvent,
    ) {
        if let Some(file) = settings.file(LogKind::Events) {
            self.append(protocol, LogKind::Events, file, |out| match file.format {
                Format::Binary => binary::encode(&event, out),
                Format::Json => json::encode(&event, protocol, settings.extended, out),
            });
        }
        if settings.ring_events > 0 {
            event.text.truncate(settings.ring_text_bytes);
            event.text.shrink_to_fit();
            let buffers = &mut *self.buffers[protocol.index()].borrow_mut();
            buffers.ring_bytes += event.bytes();
            buffers.for_ring.push(event);
            if buffers.ring_bytes >= RING_BATCH_BYTES {
                self.fill_ring(protocol, buffers);
            }
        }
    }

    /// Adds a statement to the slow log, or counts it as dropped if it exceeds `slowlog_rate`.
    pub(super) fn log_slow(
        &self,
        protocol: Protocol,
        settings: &LogSettings,
        event: impl FnOnce() -> QueryEvent,
    ) {
        let (Some(file), logs) = (settings.file(LogKind::Slow), self.shared.of(protocol)) else {
            return;
        };
        if super::within_rate(
            &logs.slow_log_rate,
            micros() / 1_000_000,
            settings.slow_rate,
        ) {
            self.append(protocol, LogKind::Slow, file, |out| {
                json::encode(&event(), protocol, true, out);
            });
        } else {
            logs.writer(LogKind::Slow).count_dropped(1);
        }
    }

    /// Reports a statement's error or warnings in the node's own log.
    pub(super) fn log_error_or_warnings(
        &self,
        protocol: Protocol,
        warnings: u16,
        event: impl FnOnce() -> QueryEvent,
    ) {
        if !super::within_rate(
            &self.shared.of(protocol).node_log_rate,
            micros() / 1_000_000,
            LINES_PER_SECOND,
        ) {
            return;
        }
        let event = event();
        let what = match &event.error {
            Some(error) => format!("failed with {}", error.code()),
            None => format!("ended with {warnings} warnings"),
        };
        tracing::warn!(
            session.id = event.session,
            user = event.user,
            client = event.client,
            schema = event.schema,
            server.addr = event.server.as_ref().map(|(_, server)| server.as_str()),
            digest = format!("0x{:016X}", event.digest),
            digest_text = format!("{:.200}", String::from_utf8_lossy(&event.text)),
            "a statement {what}"
        );
    }

    /// Sends the batches that are due at `tick` to their writers, and the buffered events to the
    /// ring. `u64::MAX` flushes everything.
    pub fn flush(&self, tick: u64) {
        for protocol in [Protocol::Mysql, Protocol::Pgsql] {
            let buffers = &mut *self.buffers[protocol.index()].borrow_mut();
            for (kind, slot) in LogKind::ALL.into_iter().zip(&mut buffers.batches) {
                self.send_batch(protocol, kind, slot.take_if(|(_, due)| *due <= tick));
            }
            if !buffers.for_ring.is_empty() {
                self.fill_ring(protocol, buffers);
            }
        }
    }

    fn append(
        &self,
        protocol: Protocol,
        kind: LogKind,
        file: &Arc<FileSettings>,
        encode: impl FnOnce(&mut Vec<u8>),
    ) {
        let slot = &mut self.buffers[protocol.index()].borrow_mut().batches[kind as usize];
        let outdated = slot.take_if(|(batch, _)| !Arc::ptr_eq(&batch.file, file));
        self.send_batch(protocol, kind, outdated);
        let (batch, _) = slot.get_or_insert_with(|| {
            let ticks = (file.flush_after.as_millis() / TICK.as_millis()) as u64;
            (Batch::new(file), self.ticker.now() + ticks)
        });
        encode(&mut batch.bytes);
        batch.records += 1;
        if batch.bytes.len() >= file.flush_bytes || file.flush_after.is_zero() {
            self.send_batch(protocol, kind, slot.take());
        }
    }

    fn send_batch(&self, protocol: Protocol, kind: LogKind, batch: Option<(Batch, u64)>) {
        if let Some((batch, _)) = batch {
            let logs = &*self.shared;
            logs.of(protocol).writer(kind).send(&logs.directory, batch);
        }
    }

    fn fill_ring(&self, protocol: Protocol, buffers: &mut LogBuffers) {
        let state = self.state.load();
        let settings = state.config.side(protocol).variables.logs.as_deref();
        let size = settings.map_or(0, |settings| settings.ring_events);
        buffers.ring_bytes = 0;
        let ring = &self.shared.of(protocol).ring;
        ring.lock().extend(buffers.for_ring.drain(..), size);
    }
}
