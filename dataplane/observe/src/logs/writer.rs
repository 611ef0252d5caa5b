//! The bounded queue and the `log-writer` thread of one log. Only that thread waits for the disk.

use std::io;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use quorumsql_config::logs::FileSettings;
use tokio::sync::oneshot;

use super::LogCounts;
use super::files::{LogFile, check_room};

/// The limits of the queue, in bytes and in batches.
pub(super) const MAX_QUEUED_BYTES: usize = 64 << 20;
const MAX_QUEUED_BATCHES: usize = 16_384;
/// The minimum time between two error messages about failed writes.
const ERROR_INTERVAL: Duration = Duration::from_secs(60);

/// Complete encoded records for one log file.
pub(super) struct Batch {
    pub(super) file: Arc<FileSettings>,
    pub(super) bytes: Vec<u8>,
    pub(super) records: u64,
}

impl Batch {
    pub(super) fn new(file: &Arc<FileSettings>) -> Self {
        Self {
            file: Arc::clone(file),
            bytes: Vec::new(),
            records: 0,
        }
    }
}

pub(super) enum Job {
    Write(Batch),
    /// Closes the file, and signals the sender once all earlier batches are written.
    Close(oneshot::Sender<()>),
}

#[derive(Default)]
struct Counters {
    queued_bytes: AtomicUsize,
    written: AtomicU64,
    dropped: AtomicU64,
}

/// The sending side of one log. The writer thread starts with the first record, and ends when this
/// value is dropped.
#[derive(Default)]
pub struct LogWriter {
    pub(super) queue: OnceLock<SyncSender<Job>>,
    counters: Arc<Counters>,
}

impl LogWriter {
    /// Queues a batch, or drops it if the queue is full. Never blocks.
    pub(super) fn send(&self, directory: &Arc<OnceLock<PathBuf>>, batch: Batch) {
        let queue = self.queue.get_or_init(|| self.start(directory));
        let bytes = batch.bytes.len();
        let records = batch.records;
        let queued = &self.counters.queued_bytes;
        let fits = queued.fetch_add(bytes, Ordering::Relaxed) + bytes <= MAX_QUEUED_BYTES;
        if !fits || queue.try_send(Job::Write(batch)).is_err() {
            queued.fetch_sub(bytes, Ordering::Relaxed);
            self.count_dropped(records);
        }
    }

    pub(super) fn count_dropped(&self, records: u64) {
        self.counters.dropped.fetch_add(records, Ordering::Relaxed);
    }

    /// Closes the file after the queued records are written; the next record starts a new file.
    ///
    /// The returned receiver completes when the file is closed, and fails if the queue was full.
    /// Returns `None` if the writer thread has never started.
    pub fn close_file(&self) -> Option<oneshot::Receiver<()>> {
        let (done, closed) = oneshot::channel();
        let _is_queued = self.queue.get()?.try_send(Job::Close(done));
        Some(closed)
    }

    /// Whether no record waits to be written.
    pub fn is_idle(&self) -> bool {
        self.counters.queued_bytes.load(Ordering::Relaxed) == 0
    }

    pub(super) fn counts(&self) -> LogCounts {
        LogCounts {
            written: self.counters.written.load(Ordering::Relaxed),
            dropped: self.counters.dropped.load(Ordering::Relaxed),
        }
    }

    #[cold]
    fn start(&self, directory: &Arc<OnceLock<PathBuf>>) -> SyncSender<Job> {
        let (queue, jobs) = sync_channel(MAX_QUEUED_BATCHES);
        let thread = WriterThread {
            directory: Arc::clone(directory),
            counters: Arc::clone(&self.counters),
            file: None,
            last_error: None,
        };
        let builder = std::thread::Builder::new().name("log-writer".into());
        if let Err(error) = builder.spawn(move || thread.run(&jobs)) {
            tracing::error!(%error, "a log has no thread; its records are dropped");
        }
        queue
    }
}

struct WriterThread {
    directory: Arc<OnceLock<PathBuf>>,
    counters: Arc<Counters>,
    file: Option<LogFile>,
    /// The time of the last error message about a failed write.
    last_error: Option<Instant>,
}

impl WriterThread {
    fn run(mut self, jobs: &Receiver<Job>) {
        for job in jobs {
            match job {
                Job::Write(batch) => self.write_or_drop(&batch),
                Job::Close(done) => {
                    self.file = None;
                    let _may_be_gone = done.send(());
                }
            }
        }
    }

    fn write_or_drop(&mut self, batch: &Batch) {
        let counter = match self.write(batch) {
            Ok(()) => &self.counters.written,
            Err(error) => {
                if self
                    .last_error
                    .is_none_or(|at| at.elapsed() >= ERROR_INTERVAL)
                {
                    self.last_error = Some(Instant::now());
                    let name = &batch.file.name;
                    let directory = self.directory.get();
                    tracing::error!(name, ?directory, %error, "a log cannot be written; its records are dropped");
                }
                &self.counters.dropped
            }
        };
        counter.fetch_add(batch.records, Ordering::Relaxed);
        let queued = &self.counters.queued_bytes;
        queued.fetch_sub(batch.bytes.len(), Ordering::Relaxed);
    }

    fn write(&mut self, batch: &Batch) -> io::Result<()> {
        let directory = self.directory.get().ok_or(io::ErrorKind::NotFound)?;
        check_room(directory, batch.bytes.len())?;
        let file = match self.file.take().filter(|file| file.takes(&batch.file)) {
            Some(file) => file,
            None => LogFile::create(directory, &batch.file)?,
        };
        self.file.insert(file).append(&batch.bytes)
    }
}
