//! The Raft log: entries, vote and commit mark. Entries and votes are durable before being acknowledged.
//!
//! ```text
//! openraft ─► LogStore ─► in-memory tail (readable at once) ─► queue ─► writer thread ─► Backend (sled | sqlite) ─► disk
//!                                                                           └─► callbacks, Progress (apply waits for it, R2)
//! ```
//! Writes of vote and log are strictly ordered: one queue, one thread. The newest 32 MiB are read from memory, older
//! entries from the backend. Any error stops consensus on this node.

mod backend;
#[cfg(debug_assertions)]
mod faults;
mod open;
mod reader;
mod sled;
mod sqlite;
mod tail;
mod witness;
mod writer;

use std::{io, sync::Arc, time::Duration};

use bytes::Bytes;
use openraft::{
    LogState,
    storage::{IOFlushed, RaftLogStorage},
};
use parking_lot::Mutex;
use prost::Message;
use quorumsql_proto::peer as pb;
use tokio::{
    sync::{oneshot, watch},
    time::Instant,
};

#[cfg(test)]
pub(crate) use self::backend::Scanned;
pub(crate) use self::{
    backend::{Backend, BackendReader, MetaKey},
    open::files,
    reader::LogReader,
    tail::KnownPosition,
    writer::{Progress, WriterLoop},
};
use self::{
    tail::LogTail,
    writer::{Writer, WriterCommand},
};
use crate::{
    convert,
    status::LogStatus,
    type_config::{Entry, LogId, TypeConfig, Vote},
};

/// The log of this node. Clones share one log.
#[derive(Clone)]
pub(crate) struct LogStore {
    shared: Arc<SharedLog>,
    writer: Writer,
}

struct SharedLog {
    state: Mutex<LogTail>,
    /// Reads the entries that are no longer in memory. `None` after `close`, because a reader would keep the files
    /// locked.
    older: Mutex<Option<Arc<dyn BackendReader>>>,
    progress: watch::Receiver<Progress>,
    last_vote_flush: Mutex<Option<Flush>>,
}

/// A flush that has returned.
#[derive(Clone, Copy)]
pub(crate) struct Flush {
    pub(crate) ended: Instant,
    pub(crate) took: Duration,
}

impl LogStore {
    /// Watches how far the log is durable (for R2), and whether the writer has failed.
    pub(crate) fn progress(&self) -> watch::Receiver<Progress> {
        self.writer.progress()
    }

    /// The duration of the flush that is under way; zero if there is none.
    pub(crate) fn busy_for(&self) -> Duration {
        self.writer.busy_for()
    }

    /// The flush of the last vote since the start.
    pub(crate) fn last_vote_flush(&self) -> Option<Flush> {
        *self.shared.last_vote_flush.lock()
    }

    /// Size of the entries that are not purged.
    pub(crate) fn bytes(&self) -> usize {
        self.shared.state.lock().log_bytes()
    }

    /// The index up to which the log should be purged: entries that are in the `snapshot` and older than the newest 32
    /// MiB.
    pub(crate) fn surplus(&self, snapshot: u64) -> Option<u64> {
        self.shared.state.lock().surplus(snapshot)
    }

    /// Size and health, for metrics.
    pub(crate) fn status(&self) -> LogStatus {
        let progress = self.shared.progress.borrow().clone();
        let state = self.shared.state.lock();
        LogStatus {
            bytes: state.log_bytes(),
            unflushed_entries: state.end().saturating_sub(progress.flushed_below),
            strays: progress.strays,
        }
    }

    /// The last log id, if any entry was ever appended or installed.
    pub(crate) fn last(&self) -> Option<LogId> {
        self.shared.state.lock().last
    }

    /// The term of the last vote; 0 = there was none.
    pub(crate) fn term(&self) -> u64 {
        self.shared
            .state
            .lock()
            .vote
            .map_or(0, |vote| vote.leader_id.term)
    }

    /// How far this node had come before its log went back in time, until the log is refilled.
    pub(crate) fn reverted_from(&self) -> Option<KnownPosition> {
        self.shared.state.lock().reverted_from
    }

    /// Stores [`Self::reverted_from`]. Nothing waits for the flush: the value is durable before any later entry or vote.
    pub(crate) async fn set_reverted_from(&self, from: Option<KnownPosition>) -> io::Result<()> {
        let KnownPosition { term, index } = from.unwrap_or_default();
        let command = WriterCommand::Meta {
            key: MetaKey::RevertedFrom,
            value: pb::LogId { term, index }.encode_to_vec(),
            done: oneshot::channel().0,
        };
        self.writer.send(command).await?;
        self.shared.state.lock().reverted_from = from;
        Ok(())
    }

    /// Waits until everything is durable and ends the writer.
    pub(crate) async fn close(&self) -> io::Result<()> {
        self.shared.older.lock().take();
        self.writer.call(|done| WriterCommand::Close { done }).await
    }
}

impl RaftLogStorage<TypeConfig> for LogStore {
    type LogReader = LogReader;

    async fn get_log_state(&mut self) -> Result<LogState<TypeConfig>, io::Error> {
        let state = self.shared.state.lock();
        Ok(LogState {
            last_purged_log_id: state.purged,
            last_log_id: state.last,
        })
    }

    async fn get_log_reader(&mut self) -> LogReader {
        LogReader {
            shared: self.shared.clone(),
        }
    }

    async fn save_vote(&mut self, vote: &Vote) -> Result<(), io::Error> {
        let value = convert::vote_to(vote).encode_to_vec();
        let began = Instant::now();
        self.writer
            .call(|done| WriterCommand::Meta {
                key: MetaKey::Vote,
                value,
                done,
            })
            .await?;
        self.shared.state.lock().vote = Some(*vote);
        *self.shared.last_vote_flush.lock() = Some(Flush {
            ended: Instant::now(),
            took: began.elapsed(),
        });
        Ok(())
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> Result<(), io::Error> {
        let Some(committed) = committed else {
            return Ok(());
        };
        self.shared.state.lock().committed = Some(committed);
        self.writer
            .send(WriterCommand::Committed {
                value: convert::log_id_to(&committed).encode_to_vec(),
            })
            .await
    }

    /// Caps the commit mark at the end of the log (R3), because the mark is not flushed together with the entries.
    async fn read_committed(&mut self) -> Result<Option<LogId>, io::Error> {
        let state = self.shared.state.lock();
        Ok(state.committed.min(state.last))
    }

    async fn append<I>(
        &mut self,
        entries: I,
        callback: IOFlushed<TypeConfig>,
    ) -> Result<(), io::Error>
    where
        I: IntoIterator<Item = Entry> + Send,
        I::IntoIter: Send,
    {
        let encode = |entry: Entry| {
            let bytes: Bytes = convert::entry_to(&entry).encode_to_vec().into();
            (entry, bytes)
        };
        let entries: Vec<_> = entries.into_iter().map(encode).collect();
        let Some(last) = entries.last().map(|(entry, _)| entry.log_id.index) else {
            callback.io_completed(Ok(()));
            return Ok(());
        };
        let room = self
            .writer
            .room(entries.iter().map(|(_, bytes)| bytes.len()).sum())
            .await?;
        let mut rows = Vec::with_capacity(entries.len());
        {
            let mut state = self.shared.state.lock();
            for (entry, bytes) in entries {
                rows.push((entry.log_id.index, bytes.clone()));
                state.push(entry, bytes.len());
            }
            let flushed_below = self.shared.progress.borrow().flushed_below;
            state.evict(flushed_below);
        }
        self.writer
            .send(WriterCommand::Append {
                entries: rows,
                last,
                callback,
                room,
            })
            .await
    }

    async fn truncate_after(&mut self, last_log_id: Option<LogId>) -> Result<(), io::Error> {
        let after = last_log_id.map(|id| id.index);
        self.shared.state.lock().truncate(last_log_id);
        self.writer
            .call(|done| WriterCommand::Truncate { after, done })
            .await
    }

    async fn purge(&mut self, log_id: LogId) -> Result<(), io::Error> {
        let mark = convert::log_id_to(&log_id).encode_to_vec();
        self.shared.state.lock().purge(log_id);
        self.writer
            .call(|done| WriterCommand::Purge {
                mark,
                index: log_id.index,
                done,
            })
            .await
    }
}

#[cfg(test)]
mod tests;
