//! A simulated disk for the log. Writes are durable only after a flush, which takes simulated time. A crash keeps at
//! most a prefix of the unflushed writes.

use std::{
    collections::BTreeMap,
    io,
    ops::Range,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use parking_lot::Mutex;
use quorumsql_basics::random::SeededRandom;
use tokio::time::Instant;

use super::cluster::random_time;
use crate::log_store::{Backend, BackendReader, MetaKey, Scanned, WriterLoop};

/// The unflushed writes that survive a crash.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Tail {
    Dropped,
    /// A prefix of random length survives.
    SomeKept,
}

/// A disk, which outlives the simulated processes. Clones share the content.
#[derive(Clone)]
pub(crate) struct Disk(Arc<Inner>);

struct Inner {
    content: Mutex<Content>,
    flush: Mutex<Range<Duration>>,
    /// No flush returns before this time.
    paused_until: Mutex<Instant>,
    flushing_since: Mutex<Option<Instant>>,
    /// The mutant: acknowledges a flush before flushing.
    lies: AtomicBool,
    dice: Mutex<SeededRandom>,
}

#[derive(Clone, Default)]
pub(crate) struct Content {
    entries: BTreeMap<u64, Bytes>,
    meta: BTreeMap<&'static str, Vec<u8>>,
    unflushed: Vec<Write>,
}

#[derive(Clone)]
enum Write {
    Entry(u64, Bytes),
    Truncate(Option<u64>),
    Purge(u64),
    Meta(MetaKey, Vec<u8>),
}

impl Content {
    fn settle(&mut self, count: usize) {
        for write in self.unflushed.drain(..count) {
            match write {
                Write::Entry(index, bytes) => drop(self.entries.insert(index, bytes)),
                Write::Truncate(after) => {
                    drop(self.entries.split_off(&after.map_or(0, |after| after + 1)))
                }
                Write::Purge(index) => self.entries = self.entries.split_off(&(index + 1)),
                Write::Meta(key, value) => drop(self.meta.insert(key.name(), value)),
            }
        }
    }
}

impl Disk {
    pub(crate) fn new(dice: SeededRandom, flush: Range<Duration>) -> Self {
        let inner = Inner {
            content: Mutex::default(),
            flush: Mutex::new(flush),
            paused_until: Mutex::new(Instant::now()),
            flushing_since: Mutex::default(),
            lies: AtomicBool::new(false),
            dice: Mutex::new(dice),
        };
        Self(Arc::new(inner))
    }

    pub(crate) fn flushes_within(&self, flush: Range<Duration>) {
        *self.0.flush.lock() = flush;
    }

    pub(crate) fn pause(&self, duration: Duration) {
        *self.0.paused_until.lock() = Instant::now() + duration;
    }

    pub(crate) fn busy_for(&self) -> Duration {
        self.0
            .flushing_since
            .lock()
            .map_or(Duration::ZERO, |since| since.elapsed())
    }

    pub(crate) fn image(&self) -> Content {
        self.0.content.lock().clone()
    }

    pub(crate) fn revert(&self, image: Content) {
        *self.0.content.lock() = image;
    }

    /// Whether a node has ever found this log shorter than acknowledged.
    pub(crate) fn has_revert_mark(&self) -> bool {
        self.0
            .content
            .lock()
            .meta
            .contains_key(MetaKey::RevertedFrom.name())
    }

    pub(crate) fn lies(&self) {
        self.0.lies.store(true, Ordering::Relaxed);
    }

    /// Drops unflushed writes as a crash would, and returns the number of lost writes.
    pub(crate) fn crash(&self, tail: Tail) -> usize {
        *self.0.flushing_since.lock() = None;
        let mut content = self.0.content.lock();
        let unflushed = content.unflushed.len();
        let kept = match tail {
            Tail::Dropped => 0,
            Tail::SomeKept => self.0.dice.lock().below(unflushed + 1),
        };
        content.settle(kept);
        content.unflushed.clear();
        unflushed - kept
    }

    /// Index after the last durable entry.
    pub(crate) fn durable_below(&self) -> u64 {
        self.0
            .content
            .lock()
            .entries
            .keys()
            .next_back()
            .map_or(0, |last| last + 1)
    }

    /// Replaces the log writer's thread by a task whose flushes take simulated time.
    pub(crate) async fn write(self, mut writes: WriterLoop) {
        while let Some(first) = writes.commands.recv().await {
            let mut batch = vec![first];
            while let Ok(next) = writes.commands.try_recv() {
                batch.push(next);
            }
            writes.stage(&batch).expect("this disk has no errors");
            let flush = random_time(&mut self.0.dice.lock(), &self.0.flush.lock());
            if self.0.lies.load(Ordering::Relaxed) {
                writes.answer(std::mem::take(&mut batch), &Ok(()));
            }
            let now = Instant::now();
            let end = now.max(*self.0.paused_until.lock()) + flush;
            *self.0.flushing_since.lock() = Some(now);
            tokio::time::sleep_until(end).await;
            *self.0.flushing_since.lock() = None;
            writes.sync().expect("this disk has no errors");
            if writes.answer(batch, &Ok(())) {
                return;
            }
        }
    }
}

impl Backend for Disk {
    fn append(&mut self, entries: &[(u64, Bytes)]) -> io::Result<()> {
        let writes = entries
            .iter()
            .map(|(index, bytes)| Write::Entry(*index, bytes.clone()));
        self.0.content.lock().unflushed.extend(writes);
        Ok(())
    }

    fn truncate_after(&mut self, index: Option<u64>) -> io::Result<()> {
        self.0.content.lock().unflushed.push(Write::Truncate(index));
        Ok(())
    }

    fn purge(&mut self, index: u64, _most: usize) -> io::Result<usize> {
        self.0.content.lock().unflushed.push(Write::Purge(index));
        Ok(0)
    }

    fn put_meta(&mut self, key: MetaKey, value: &[u8]) -> io::Result<()> {
        self.0
            .content
            .lock()
            .unflushed
            .push(Write::Meta(key, value.to_vec()));
        Ok(())
    }

    fn sync(&mut self) -> io::Result<()> {
        let mut content = self.0.content.lock();
        let all = content.unflushed.len();
        content.settle(all);
        Ok(())
    }

    fn meta(&mut self, key: MetaKey) -> io::Result<Option<Vec<u8>>> {
        Ok(self.0.content.lock().meta.get(key.name()).cloned())
    }

    fn scan(&mut self, from: u64, visit: &mut dyn FnMut(Scanned)) -> io::Result<()> {
        let content = self.0.content.lock();
        content.entries.range(from..).for_each(|(index, bytes)| {
            visit(Scanned {
                index: *index,
                bytes: Ok(bytes.to_vec()),
            })
        });
        Ok(())
    }

    fn reader(&self) -> Arc<dyn BackendReader> {
        Arc::new(self.clone())
    }
}

impl BackendReader for Disk {
    fn read(&self, range: Range<u64>) -> io::Result<Vec<(u64, Vec<u8>)>> {
        Ok(self
            .0
            .content
            .lock()
            .entries
            .range(range)
            .map(|(index, bytes)| (*index, bytes.to_vec()))
            .collect())
    }
}
