//! The query event log, the client audit log and the slow log.
//!
//! ```text
//! session (trace) ─► QueryEvent ─► worker's buffers ─► queue ─► writer thread ─► NAME.00000001
//!                                        └─► ring ─► DUMP EVENTSLOG
//! ```
//! A worker encodes its records and queues them in batches. Each log in use has a bounded queue and
//! a thread named `log-writer`. A worker never waits for that thread: records that do not fit into
//! the queue or onto the disk are dropped and counted.
//!
//! Statement traces also feed OpenTelemetry spans ([`SpanSink`]) and `ctl tail` ([`tail`]).

mod audit;
pub mod binary;
mod buffers;
mod event;
mod files;
mod json;
mod parameters;
mod refusals;
mod ring;
mod spans;
pub mod tail;
#[cfg(test)]
mod tests;
mod trace;
mod writer;

use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use quorumsql_config::Protocol;
use quorumsql_config::logs::{FileSettings, LogKind, LogSettings};

use ring::EventRing;
use writer::LogWriter;

pub use audit::{AuditEvent, AuditRecord};
pub use buffers::WorkerLogs;
pub use event::{EventError, EventKind, QueryEvent, Times, timestamp};
pub use parameters::Parameters;
pub use refusals::RefusalLog;
pub use ring::MAX_EVENT_BYTES;
pub use spans::{SpanSettings, SpanSink, StatementSpan, TraceParent};
pub use trace::{Client, Phase, SessionLog, Statement, Trace};

/// The logs of one protocol, shared by all workers.
#[derive(Default)]
pub struct ProtocolLogs {
    /// Indexed by [`LogKind`].
    pub(crate) writers: [LogWriter; 3],
    /// The most recent query events, for `DUMP EVENTSLOG`.
    pub ring: Mutex<EventRing>,
    /// The state of the slow log's rate limit; see [`within_rate`].
    slow_log_rate: AtomicU64,
    /// The state of the rate limit for statement errors and warnings in the node's own log.
    node_log_rate: AtomicU64,
}

/// All logs of a node.
#[derive(Default)]
pub struct Logs {
    /// The directory of the log files. Until it is set, all records are dropped.
    pub directory: Arc<OnceLock<PathBuf>>,
    /// The destination of spans. Until it is set, no spans are made.
    pub spans: OnceLock<SpanSink>,
    protocols: [ProtocolLogs; 2],
    /// The readers of `ctl tail`.
    pub tail: tail::Tail,
}

/// The number of records of one log since the process started.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct LogCounts {
    /// Records that were written to a file.
    pub written: u64,
    /// Records that were lost to a slow or full disk, or to the slow log's rate limit.
    pub dropped: u64,
}

/// The counters of one protocol's logs.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct LogStats {
    /// The query event log.
    pub events: LogCounts,
    /// The client audit log.
    pub audit: LogCounts,
    /// The slow log.
    pub slow: LogCounts,
    /// Events in the in-memory buffer that `DUMP EVENTSLOG` reads.
    pub buffered: u64,
    /// Events that newer ones have pushed out of that buffer.
    pub overwritten: u64,
}

impl Logs {
    /// The logs of `protocol`.
    pub fn of(&self, protocol: Protocol) -> &ProtocolLogs {
        &self.protocols[protocol.index()]
    }

    /// The writers of all logs of both protocols.
    pub fn writers(&self) -> impl Iterator<Item = &LogWriter> {
        self.protocols.iter().flat_map(|logs| &logs.writers)
    }

    /// Applies new settings: closes the files of disabled logs, and trims the event ring to its
    /// size.
    pub fn follow(&self, protocol: Protocol, settings: Option<&LogSettings>) {
        let logs = self.of(protocol);
        for kind in LogKind::ALL {
            if settings.and_then(|settings| settings.file(kind)).is_none() {
                logs.writer(kind).close_file();
            }
        }
        let size = settings.map_or(0, |settings| settings.ring_events);
        logs.ring.lock().trim(size);
    }

    /// Queues one audit record without buffering, for a thread that is not a worker.
    pub fn audit(&self, file: &Arc<FileSettings>, record: &AuditRecord<'_>) {
        let mut batch = writer::Batch::new(file);
        record.encode(&mut batch.bytes);
        batch.records = 1;
        let writer = self.of(record.protocol).writer(LogKind::Audit);
        writer.send(&self.directory, batch);
    }
}

impl ProtocolLogs {
    fn writer(&self, kind: LogKind) -> &LogWriter {
        &self.writers[kind as usize]
    }

    /// The current counters of these logs.
    pub fn stats(&self) -> LogStats {
        let ring = self.ring.lock();
        LogStats {
            events: self.writer(LogKind::Events).counts(),
            audit: self.writer(LogKind::Audit).counts(),
            slow: self.writer(LogKind::Slow).counts(),
            buffered: ring.len() as u64,
            overwritten: ring.overwritten(),
        }
    }
}

/// A rate limiter: counts one event and returns `true`, unless `second` has had `rate` events.
/// `counter` holds the latest second in its high 32 bits, and that second's count in its low 32
/// bits.
fn within_rate(counter: &AtomicU64, second: u64, rate: u32) -> bool {
    let count_one = |state: u64| {
        let state = state.max(second << 32);
        (state & u64::from(u32::MAX) < u64::from(rate)).then_some(state + 1)
    };
    counter
        .try_update(Ordering::Relaxed, Ordering::Relaxed, count_one)
        .is_ok()
}
