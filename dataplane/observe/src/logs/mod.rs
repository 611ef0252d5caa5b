//! The query event log, the client audit log and the slow log.
//!
//! ```text
//! session (trace) ─► QueryEvent ─► worker's buffers ─► queue ─► writer thread ─► NAME.00000001
//!                                        └─► ring ─► DUMP EVENTSLOG
//! ```
//! A worker encodes its records and hands them over in batches. It never waits for a writer: what
//! the queue or the disk does not take is dropped and counted.

mod audit;
pub mod binary;
mod buffers;
mod event;
mod files;
mod json;
mod parameters;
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
pub use ring::MAX_EVENT_BYTES;
pub use spans::SpanSink;
pub use spans::{SpanSettings, StatementSpan, TraceParent};
pub use trace::SessionLog;
pub use trace::{Client, Phase, Statement, Trace};

/// The logs of one protocol, as all workers share them.
#[derive(Default)]
pub struct ProtocolLogs {
    /// By [`LogKind`].
    pub(crate) writers: [LogWriter; 3],
    pub ring: Mutex<EventRing>,
    /// The rate of the slow log, for [`admits`].
    slow_records: AtomicU64,
    /// The same for the lines about statements in the node's own log.
    lines: AtomicU64,
}

/// All logs of a node.
#[derive(Default)]
pub struct Logs {
    /// Where the files are. Without it, all records are dropped.
    pub directory: Arc<OnceLock<PathBuf>>,
    /// Where spans go. Without it, none are made.
    pub spans: OnceLock<SpanSink>,
    protocols: [ProtocolLogs; 2],
    pub tail: tail::Tail,
}

/// Records of one log since the start.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct LogCounts {
    /// Those that are in a file.
    pub written: u64,
    /// Those that a slow or full disk has not taken, or that were beyond the slow log's rate.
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
    /// Events that wait for `DUMP EVENTSLOG`.
    pub buffered: u64,
    /// Events that newer ones have pushed out of that buffer.
    pub overwritten: u64,
}

impl Logs {
    pub fn of(&self, protocol: Protocol) -> &ProtocolLogs {
        &self.protocols[protocol.index()]
    }

    pub fn writers(&self) -> impl Iterator<Item = &LogWriter> {
        self.protocols.iter().flat_map(|logs| &logs.writers)
    }

    /// Closes the files that `settings` no longer name, and fits the ring to its size.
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

    /// Writes a record for a thread that is no worker.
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

/// Counts one more in `second`, unless that has had `rate`. `counter` has the last second that was
/// counted, and in its low half how often.
fn admits(counter: &AtomicU64, second: u64, rate: u32) -> bool {
    let count_one = |state: u64| {
        let state = state.max(second << 32);
        (state & u64::from(u32::MAX) < u64::from(rate)).then_some(state + 1)
    };
    counter
        .fetch_update(Ordering::Relaxed, Ordering::Relaxed, count_one)
        .is_ok()
}
