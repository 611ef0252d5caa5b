//! The only thread that writes the log. Each round drains the queue, writes all commands, flushes once and answers all
//! commands.

use std::{io, sync::Arc, thread, time::Duration};

use bytes::Bytes;
use openraft::storage::IOFlushed;
use quorumsql_store::busy::Busy;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot, watch};

use super::backend::{Backend, MetaKey};
use crate::type_config::TypeConfig;

/// The most queued commands. A full queue makes openraft wait.
const QUEUE: usize = 1024;
/// The most bytes of entries that wait for a flush. Further entries make openraft wait.
const QUEUE_BYTES: usize = 64 << 20;
/// The most commands that share one flush.
const BATCH: usize = 512;
/// The purged rows that are removed between two flushes: about a millisecond of work. Removing all rows at once would
/// stall every write.
const PURGE_ROWS: usize = 256;

/// The channel for a command's answer.
pub(crate) type Done = oneshot::Sender<io::Result<()>>;

/// A share of [`QUEUE_BYTES`].
pub(crate) type Room = OwnedSemaphorePermit;

pub(crate) enum WriterCommand {
    Append {
        entries: Vec<(u64, Bytes)>,
        last: u64,
        callback: IOFlushed<TypeConfig>,
        /// Released when the command is answered.
        room: Room,
    },
    Truncate {
        after: Option<u64>,
        done: Done,
    },
    Purge {
        mark: Vec<u8>,
        index: u64,
        done: Done,
    },
    Meta {
        key: MetaKey,
        value: Vec<u8>,
        done: Done,
    },
    /// The commit mark, which becomes durable with the next flush (R3). A separate flush would delay the next entry.
    Committed {
        value: Vec<u8>,
    },
    Close {
        done: Done,
    },
}

/// The durable end of the log, and the writer's health. A failure is permanent.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Progress {
    /// All entries below this index are durable.
    pub(crate) flushed_below: u64,
    /// Why the writer has stopped.
    pub(crate) failed: Option<String>,
    /// The number of unexpected files that the backend has written; see [`Backend::sync_strays`].
    pub(crate) strays: usize,
}

/// The sending end of the writer's queue.
#[derive(Clone)]
pub(crate) struct Writer {
    queue: mpsc::Sender<WriterCommand>,
    room: Arc<Semaphore>,
    progress: watch::Receiver<Progress>,
    busy: Arc<Busy>,
}

impl Writer {
    /// Creates the queue, and the loop that the caller must run.
    pub(crate) fn new(backend: Box<dyn Backend>, flushed_below: u64) -> (Self, WriterLoop) {
        let (queue, commands) = mpsc::channel(QUEUE);
        let (published, progress) = watch::channel(Progress {
            flushed_below,
            ..Progress::default()
        });
        let busy = Busy::new();
        let writes = WriterLoop {
            backend,
            commands,
            progress: published,
            busy: busy.clone(),
            is_awaited: false,
            purging: None,
        };
        (
            Self {
                queue,
                room: Arc::new(Semaphore::new(QUEUE_BYTES)),
                progress,
                busy,
            },
            writes,
        )
    }

    /// Waits until the queue has room for `bytes`. Entries larger than the limit wait for an empty queue.
    pub(crate) async fn room(&self, bytes: usize) -> io::Result<Room> {
        let share = u32::try_from(bytes.min(QUEUE_BYTES)).unwrap_or(u32::MAX);
        self.room
            .clone()
            .acquire_many_owned(share)
            .await
            .map_err(io::Error::other)
    }

    pub(crate) async fn send(&self, command: WriterCommand) -> io::Result<()> {
        self.queue
            .send(command)
            .await
            .map_err(|_| io::Error::other("the log writer has stopped"))
    }

    /// Sends a command and waits until the command is durable.
    pub(crate) async fn call(&self, command: impl FnOnce(Done) -> WriterCommand) -> io::Result<()> {
        let (done, answer) = oneshot::channel();
        self.send(command(done)).await?;
        answer
            .await
            .map_err(|_| io::Error::other("the log writer has stopped"))?
    }

    pub(crate) fn progress(&self) -> watch::Receiver<Progress> {
        self.progress.clone()
    }

    /// The duration of the flush that is under way; zero if there is none.
    pub(crate) fn busy_for(&self) -> Duration {
        self.busy.elapsed()
    }
}

/// The receiving end of the queue, which owns the backend.
pub(crate) struct WriterLoop {
    backend: Box<dyn Backend>,
    pub(crate) commands: mpsc::Receiver<WriterCommand>,
    progress: watch::Sender<Progress>,
    busy: Arc<Busy>,
    /// Whether a staged command waits for a flush.
    is_awaited: bool,
    /// The purged index, while rows up to that index remain to be removed.
    purging: Option<u64>,
}

impl WriterLoop {
    /// Runs the loop on a new thread.
    pub(crate) fn spawn(self) -> io::Result<()> {
        thread::Builder::new()
            .name("raft-log".into())
            .spawn(move || self.run())
            .map(drop)
    }

    fn run(mut self) {
        let mut failed: Option<String> = None;
        loop {
            let mut batch = Vec::new();
            if self.purging.is_none() || failed.is_some() || self.commands.is_closed() {
                let Some(first) = self.commands.blocking_recv() else {
                    return;
                };
                batch.push(first);
            }
            while batch.len() < BATCH {
                let Ok(next) = self.commands.try_recv() else {
                    break;
                };
                batch.push(next);
            }
            let result = match &failed {
                Some(reason) => Err(io::Error::other(reason.clone())),
                None => self.busy.clone().during(|| self.write(&batch)),
            };
            if let (Err(e), None) = (&result, &failed) {
                tracing::error!(error = %e, "raft log: storage error, this node takes no part in consensus any more");
                failed = Some(e.to_string());
                self.progress
                    .send_modify(|progress| progress.failed = Some(e.to_string()));
            }
            if self.answer(batch, &result) {
                return;
            }
        }
    }

    fn write(&mut self, batch: &[WriterCommand]) -> io::Result<()> {
        let _span = tracing::info_span!("raft.append", raft.commands = batch.len()).entered();
        self.stage(batch)?;
        self.sync()
    }

    /// Hands a batch to the backend, in order.
    pub(crate) fn stage(&mut self, batch: &[WriterCommand]) -> io::Result<()> {
        for command in batch {
            self.is_awaited |= !matches!(command, WriterCommand::Committed { .. });
            match command {
                WriterCommand::Append { entries, .. } => self.backend.append(entries)?,
                WriterCommand::Truncate { after, .. } => self.backend.truncate_after(*after)?,
                WriterCommand::Purge { mark, index, .. } => {
                    self.backend.put_meta(MetaKey::Purged, mark)?;
                    self.purging = self.purging.max(Some(*index));
                }
                WriterCommand::Meta { key, value, .. } => self.backend.put_meta(*key, value)?,
                WriterCommand::Committed { value } => {
                    self.backend.put_meta(MetaKey::Committed, value)?
                }
                WriterCommand::Close { .. } => {}
            }
        }
        Ok(())
    }

    /// Flushes the staged commands, and removes some of the purged rows.
    pub(crate) fn sync(&mut self) -> io::Result<()> {
        if std::mem::take(&mut self.is_awaited) {
            self.backend.sync()?;
        }
        // Rows are removed only after the purged mark is durable, so that rows which reappear after a crash stay
        // hidden.
        if let Some(index) = self.purging
            && self.backend.purge(index, PURGE_ROWS)? < PURGE_ROWS
        {
            self.purging = None;
            let strays = self.backend.sync_strays()?;
            self.progress.send_if_modified(|progress| {
                std::mem::replace(&mut progress.strays, strays) != strays
            });
            self.backend.sync()?;
        }
        Ok(())
    }

    /// Answers every command of `batch`; `true` = the log was closed.
    pub(crate) fn answer(&self, batch: Vec<WriterCommand>, result: &io::Result<()>) -> bool {
        let copy = || match result {
            Ok(()) => Ok(()),
            Err(e) => Err(io::Error::new(e.kind(), e.to_string())),
        };
        if result.is_ok() {
            self.progress.send_modify(|progress| {
                progress.flushed_below = flushed_below(progress.flushed_below, &batch)
            });
        }
        let mut closed = false;
        for command in batch {
            match command {
                WriterCommand::Append { callback, room, .. } => {
                    drop(room);
                    callback.io_completed(copy());
                }
                WriterCommand::Truncate { done, .. }
                | WriterCommand::Purge { done, .. }
                | WriterCommand::Meta { done, .. } => drop(done.send(copy())),
                WriterCommand::Committed { .. } => {}
                WriterCommand::Close { done } => {
                    closed = true;
                    drop(done.send(copy()));
                }
            }
        }
        closed
    }
}

/// The durable end of the log after a batch.
fn flushed_below(before: u64, batch: &[WriterCommand]) -> u64 {
    batch.iter().fold(before, |below, command| match command {
        WriterCommand::Append { last, .. } => below.max(last + 1),
        WriterCommand::Truncate { after, .. } => below.min(after.map_or(0, |after| after + 1)),
        WriterCommand::Purge { index, .. } => below.max(index + 1),
        WriterCommand::Meta { .. }
        | WriterCommand::Committed { .. }
        | WriterCommand::Close { .. } => below,
    })
}

#[cfg(test)]
mod tests;
