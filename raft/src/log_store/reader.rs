//! Reads entries: the newest from memory, older ones from the backend.

use std::{
    fmt::Debug,
    io,
    ops::{Bound, Range, RangeBounds},
    sync::Arc,
};

use openraft::RaftLogReader;
use prost::Message;
use quorumsql_proto::peer as pb;

use crate::{
    blocking, convert,
    type_config::{Entry, TypeConfig, Vote},
};

use super::{BackendReader, SharedLog, backend::damaged};

/// The size limit of one read for replication. A larger single entry is still returned.
pub(super) const READ_BYTES: usize = 1 << 20;

/// A reader of the log and the vote. Any number of readers may exist.
#[derive(Clone)]
pub(crate) struct LogReader {
    pub(super) shared: Arc<SharedLog>,
}

impl RaftLogReader<TypeConfig> for LogReader {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + Send>(
        &mut self,
        range: RB,
    ) -> Result<Vec<Entry>, io::Error> {
        self.read(bounds(&range), usize::MAX).await
    }

    async fn read_vote(&mut self) -> Result<Option<Vote>, io::Error> {
        Ok(self.shared.state.lock().vote)
    }

    async fn limited_get_log_entries(
        &mut self,
        start: u64,
        end: u64,
    ) -> Result<Vec<Entry>, io::Error> {
        self.read(start..end, READ_BYTES).await
    }
}

impl LogReader {
    /// Reads the entries of `wanted` that the log has, up to `max_bytes`, but at least one entry.
    async fn read(&self, wanted: Range<u64>, max_bytes: usize) -> io::Result<Vec<Entry>> {
        let (older, newer) = {
            let state = self.shared.state.lock();
            let range = wanted.start.max(state.first())..wanted.end.min(state.end());
            let boundary = state
                .tail_start()
                .clamp(range.start, range.end.max(range.start));
            (
                range.start..boundary,
                state.take(boundary..range.end, max_bytes),
            )
        };
        if older.is_empty() {
            return Ok(newer);
        }
        let reader = self
            .shared
            .older
            .lock()
            .clone()
            .ok_or_else(|| io::Error::other("the log is closed"))?;
        let (mut entries, complete) =
            blocking::run(move || read_older(reader.as_ref(), older, max_bytes)).await??;
        if complete && max_bytes == usize::MAX {
            entries.extend(newer);
        }
        match entries
            .windows(2)
            .find(|pair| pair[0].log_id.index + 1 != pair[1].log_id.index)
        {
            Some(pair) => Err(damaged(format!(
                "no entry after index {}",
                pair[0].log_id.index
            ))),
            None => Ok(entries),
        }
    }
}

/// Reads entries from the backend, up to `max_bytes`. The flag is `true` if the whole range was read.
fn read_older(
    reader: &dyn BackendReader,
    range: Range<u64>,
    max_bytes: usize,
) -> io::Result<(Vec<Entry>, bool)> {
    const STEP: u64 = 256;
    let mut entries = Vec::new();
    let mut size = 0;
    let mut from = range.start;
    while from < range.end {
        let to = range.end.min(from + STEP);
        for (index, bytes) in reader.read(from..to)? {
            if size + bytes.len() > max_bytes && !entries.is_empty() {
                return Ok((entries, false));
            }
            size += bytes.len();
            entries.push(decode_entry(&bytes, index).map_err(damaged)?);
        }
        from = to;
    }
    Ok((entries, true))
}

pub(super) fn decode_entry(bytes: &[u8], index: u64) -> Result<Entry, String> {
    let entry = pb::Entry::decode(bytes).map_err(|e| e.to_string())?;
    let entry = convert::entry_from(entry).map_err(|e| e.to_string())?;
    if entry.log_id.index == index {
        Ok(entry)
    } else {
        Err(format!("holds entry {}", entry.log_id.index))
    }
}

fn bounds(range: &impl RangeBounds<u64>) -> Range<u64> {
    let start = match range.start_bound() {
        Bound::Included(start) => *start,
        Bound::Excluded(start) => start.saturating_add(1),
        Bound::Unbounded => 0,
    };
    let end = match range.end_bound() {
        Bound::Included(end) => end.saturating_add(1),
        Bound::Excluded(end) => *end,
        Bound::Unbounded => u64::MAX,
    };
    start..end
}
