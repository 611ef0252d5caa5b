//! Tests the order of the writer's calls to the backend.

use std::{
    ops::Range,
    sync::atomic::{AtomicBool, Ordering},
};

use parking_lot::Mutex;

use super::{
    super::backend::{BackendReader, Scanned},
    *,
};

/// A backend that records flushes and purges, and fails while `broken` is set.
#[derive(Clone, Default)]
struct Failing {
    broken: Arc<AtomicBool>,
    calls: Arc<Mutex<Vec<&'static str>>>,
    purged_rows: usize,
}

impl Backend for Failing {
    fn append(&mut self, _: &[(u64, Bytes)]) -> io::Result<()> {
        Ok(())
    }
    fn truncate_after(&mut self, _: Option<u64>) -> io::Result<()> {
        Ok(())
    }
    fn purge(&mut self, index: u64, most: usize) -> io::Result<usize> {
        self.calls.lock().push("purge");
        let removed = most.min(index as usize - self.purged_rows);
        self.purged_rows += removed;
        Ok(removed)
    }
    fn put_meta(&mut self, _: MetaKey, _: &[u8]) -> io::Result<()> {
        Ok(())
    }
    fn sync(&mut self) -> io::Result<()> {
        self.calls.lock().push("sync");
        if self.broken.load(Ordering::SeqCst) {
            Err(io::Error::other("no space"))
        } else {
            Ok(())
        }
    }
    fn meta(&mut self, _: MetaKey) -> io::Result<Option<Vec<u8>>> {
        Ok(None)
    }
    fn scan(&mut self, _: u64, _: &mut dyn FnMut(Scanned)) -> io::Result<()> {
        Ok(())
    }
    fn reader(&self) -> Arc<dyn BackendReader> {
        Arc::new(self.clone())
    }
}

impl BackendReader for Failing {
    fn read(&self, _: Range<u64>) -> io::Result<Vec<(u64, Vec<u8>)>> {
        Ok(Vec::new())
    }
}

#[tokio::test]
async fn an_error_is_final_even_if_the_disk_recovers() {
    let disk = Failing::default();
    let (writer, writes) = Writer::new(Box::new(disk.clone()), 5);
    writes.spawn().unwrap();
    let vote = |done| WriterCommand::Meta {
        key: MetaKey::Vote,
        value: vec![1],
        done,
    };
    writer.call(vote).await.unwrap();
    disk.broken.store(true, Ordering::SeqCst);
    assert!(writer.call(vote).await.is_err());
    disk.broken.store(false, Ordering::SeqCst);
    assert!(writer.call(vote).await.is_err());
    let progress = writer.progress().borrow().clone();
    assert_eq!(
        progress,
        Progress {
            flushed_below: 5,
            failed: Some("no space".into()),
            strays: 0
        }
    );
}

#[test]
fn a_commit_mark_has_no_flush_of_its_own_and_a_purge_lets_others_write() {
    let disk = Failing::default();
    let (_writer, mut writes) = Writer::new(Box::new(disk.clone()), 0);
    let done = || oneshot::channel().0;
    for (batch, expected) in [
        (vec![WriterCommand::Committed { value: vec![1] }], &[][..]),
        (
            vec![WriterCommand::Purge {
                mark: Vec::new(),
                index: 2 * PURGE_ROWS as u64 + 1,
                done: done(),
            }],
            &["sync", "purge"],
        ),
        (
            vec![WriterCommand::Meta {
                key: MetaKey::Vote,
                value: vec![1],
                done: done(),
            }],
            &["sync", "purge"],
        ),
        (vec![], &["purge", "sync"]),
        (vec![], &[]),
    ] {
        writes.write(&batch).unwrap();
        assert_eq!(std::mem::take(&mut *disk.calls.lock()), expected);
    }
}

#[test]
fn the_durable_end_follows_appends_truncations_and_purges() {
    let done = || oneshot::channel().0;
    let room = || Arc::new(Semaphore::new(1)).try_acquire_owned().unwrap();
    let append = |last| WriterCommand::Append {
        entries: Vec::new(),
        last,
        callback: IOFlushed::noop(),
        room: room(),
    };
    assert_eq!(flushed_below(0, &[append(9)]), 10);
    assert_eq!(
        flushed_below(
            10,
            &[
                WriterCommand::Truncate {
                    after: Some(3),
                    done: done()
                },
                append(4)
            ]
        ),
        5
    );
    assert_eq!(
        flushed_below(
            10,
            &[WriterCommand::Truncate {
                after: None,
                done: done()
            }]
        ),
        0
    );
    assert_eq!(
        flushed_below(
            10,
            &[WriterCommand::Purge {
                mark: Vec::new(),
                index: 99,
                done: done()
            }]
        ),
        100
    );
}
