//! Tests both backends alike: acknowledged writes survive reopening, and damage is told apart from a torn end.

use std::{fmt::Debug, fs, path::Path};

use openraft::{EntryPayload, RaftLogReader, storage::RaftLogStorage, type_config::TypeConfigExt};

use super::{reader::READ_BYTES, *};
use crate::own_file;
use crate::{
    error::StartError,
    options::LogStoreKind,
    type_config::{Payload, log_id},
};

const OWNER: &str = "cluster c node 1 incarnation i";
const KINDS: [LogStoreKind; 2] = [LogStoreKind::Sled, LogStoreKind::Sqlite];

fn open(directory: &Path, kind: LogStoreKind) -> Result<LogStore, StartError> {
    LogStore::open(directory, kind, OWNER)
}

fn entry(term: u64, index: u64) -> Entry {
    Entry {
        log_id: log_id(term, index),
        payload: EntryPayload::Normal(Payload(vec![index as u8; 100 * index as usize].into())),
    }
}

async fn append(log: &mut LogStore, entries: Vec<Entry>) {
    let (done, answer) = <TypeConfig as TypeConfigExt>::oneshot();
    log.append(entries, IOFlushed::signal(done)).await.unwrap();
    answer.await.unwrap().unwrap();
}

async fn indexes(log: &mut LogStore) -> Vec<u64> {
    let entries = log
        .get_log_reader()
        .await
        .try_get_log_entries(0..)
        .await
        .unwrap();
    entries.iter().map(|entry| entry.log_id.index).collect()
}

/// Imitates a crash by copying the files while the store is open.
fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for file in fs::read_dir(from).unwrap() {
        let file = file.unwrap();
        if file.file_type().unwrap().is_dir() {
            copy(&file.path(), &to.join(file.file_name()));
        } else {
            fs::copy(file.path(), to.join(file.file_name())).unwrap();
        }
    }
}

#[tokio::test]
async fn what_was_acknowledged_is_there_after_an_unclean_end() {
    for kind in KINDS {
        let live = tempfile::tempdir().unwrap();
        let cut = tempfile::tempdir().unwrap();
        let mut log = open(live.path(), kind).unwrap();
        append(&mut log, (0..=90).map(|index| entry(1, index)).collect()).await;
        log.save_vote(&Vote::new_committed(2, 7)).await.unwrap();
        log.truncate_after(Some(log_id(1, 80))).await.unwrap();
        append(&mut log, vec![entry(2, 81)]).await;
        log.purge(log_id(1, 10)).await.unwrap();
        copy(live.path(), cut.path());

        let mut log = open(cut.path(), kind).unwrap();
        assert_eq!(
            indexes(&mut log).await,
            (11..=81).collect::<Vec<_>>(),
            "{kind:?}"
        );
        let state = log.get_log_state().await.unwrap();
        assert_eq!(
            (state.last_purged_log_id, state.last_log_id),
            (Some(log_id(1, 10)), Some(log_id(2, 81)))
        );
        assert_eq!(
            log.get_log_reader().await.read_vote().await.unwrap(),
            Some(Vote::new_committed(2, 7))
        );
        assert_eq!(
            log.get_log_reader()
                .await
                .try_get_log_entries(40..41)
                .await
                .unwrap(),
            vec![entry(1, 40)]
        );
    }
}

#[test]
fn a_backend_removes_purged_rows_in_steps_and_no_others() {
    let directory = tempfile::tempdir().unwrap();
    let backends: [Box<dyn Backend>; 2] = [
        Box::new(sled::SledBackend::open(&directory.path().join("sled")).unwrap()),
        Box::new(sqlite::SqliteBackend::open(&directory.path().join("sqlite")).unwrap()),
    ];
    for mut backend in backends {
        backend
            .append(
                &(1..=7)
                    .map(|index| (index, Bytes::from_static(b"entry")))
                    .collect::<Vec<_>>(),
            )
            .unwrap();
        assert_eq!([(); 3].map(|()| backend.purge(5, 3).unwrap()), [3, 2, 0]);
        let mut left = Vec::new();
        backend.scan(0, &mut |row| left.push(row.index)).unwrap();
        assert_eq!(left, [6, 7]);
    }
}

#[tokio::test]
async fn a_commit_mark_never_exceeds_the_log() {
    for kind in KINDS {
        let directory = tempfile::tempdir().unwrap();
        let mut log = open(directory.path(), kind).unwrap();
        append(&mut log, vec![entry(1, 0), entry(1, 1)]).await;
        log.save_committed(Some(log_id(1, 9))).await.unwrap();
        log.close().await.unwrap();
        drop(log);
        let mut log = open(directory.path(), kind).unwrap();
        assert_eq!(
            log.read_committed().await.unwrap(),
            Some(log_id(1, 1)),
            "{kind:?}"
        );
    }
}

/// The damage that a test does to one stored entry.
#[derive(Clone, Copy, Debug)]
enum Harm {
    Remove,
    Tear,
}

/// Damages one entry directly in the files. The entry has one row in both stores.
fn harm(directory: &Path, kind: LogStoreKind, index: u32, harm: Harm) {
    let torn = |old: &[u8]| old[..old.len() - 1].to_vec();
    match kind {
        LogStoreKind::Sled => {
            let db = until_unlocked(|| ::sled::Config::new().path(directory.join("log")).open());
            let rows = db.open_tree("log").unwrap();
            let key = [&u64::to_be_bytes(index.into())[..], &[0, 0]].concat();
            let old = rows.remove(&key).unwrap().unwrap();
            if let Harm::Tear = harm {
                rows.insert(key, torn(&old)).unwrap();
            }
            db.flush().unwrap();
        }
        LogStoreKind::Sqlite => {
            let file = rusqlite::Connection::open(directory.join("log.sqlite")).unwrap();
            let old: Vec<u8> = file
                .query_row("SELECT d FROM log WHERE idx = ?1", [index], |row| {
                    row.get(0)
                })
                .unwrap();
            match harm {
                Harm::Remove => file
                    .execute("DELETE FROM log WHERE idx = ?1", [index])
                    .unwrap(),
                Harm::Tear => file
                    .execute("UPDATE log SET d = ?2 WHERE idx = ?1", (index, torn(&old)))
                    .unwrap(),
            };
        }
    }
}

#[tokio::test]
async fn a_torn_end_is_removed_and_a_damaged_middle_refused() {
    for kind in KINDS {
        for (index, how, expected) in [
            (3, Harm::Tear, Ok(vec![0, 1, 2])),
            (3, Harm::Remove, Ok(vec![0, 1, 2])),
            (2, Harm::Tear, Err((2, ""))),
            (1, Harm::Remove, Err((1, "missing"))),
        ] {
            let directory = tempfile::tempdir().unwrap();
            let mut log = open(directory.path(), kind).unwrap();
            append(&mut log, (0..=3).map(|index| entry(1, index)).collect()).await;
            log.close().await.unwrap();
            drop(log);
            harm(directory.path(), kind, index, how);

            match (open(directory.path(), kind), expected) {
                (Ok(mut log), Ok(left)) => {
                    assert_eq!(indexes(&mut log).await, left, "{kind:?}");
                    // The removed entry must not reappear after the next append.
                    append(&mut log, vec![entry(2, 3)]).await;
                    drop(log);
                    let mut log = until_unlocked(|| open(directory.path(), kind));
                    assert_eq!(
                        log.get_log_reader()
                            .await
                            .try_get_log_entries(3..4)
                            .await
                            .unwrap(),
                        vec![entry(2, 3)],
                        "{kind:?}"
                    );
                }
                (Err(refused), Err((index, what))) => {
                    let text = refused.to_string();
                    assert!(
                        text.starts_with(&format!("raft log damaged at index {index}: {what}")),
                        "{kind:?}: {text}"
                    );
                    assert!(text.ends_with("; remove this member and join it again, or run raft-rebuild on a single node"), "{text}");
                    assert_eq!(refused.exit_code(), 74);
                }
                (found, expected) => panic!("{kind:?}: {:?} instead of {expected:?}", found.err()),
            }
        }
    }
}

#[tokio::test]
async fn a_damaged_mark_is_refused() {
    for kind in KINDS {
        let directory = tempfile::tempdir().unwrap();
        let mut log = open(directory.path(), kind).unwrap();
        log.save_vote(&Vote::new_committed(2, 7)).await.unwrap();
        log.close().await.unwrap();
        drop(log);
        match kind {
            LogStoreKind::Sled => {
                let db = until_unlocked(|| {
                    ::sled::Config::new()
                        .path(directory.path().join("log"))
                        .open()
                });
                db.open_tree("meta")
                    .unwrap()
                    .insert("vote", b"12345")
                    .unwrap();
                db.flush().unwrap();
            }
            LogStoreKind::Sqlite => {
                let file = rusqlite::Connection::open(directory.path().join("log.sqlite")).unwrap();
                file.execute("UPDATE meta SET v = x'3132333435' WHERE k = 'vote'", [])
                    .unwrap();
            }
        }
        let refused = until_unlocked(|| match open(directory.path(), kind) {
            Err(StartError::LogInUse(text)) => Err(text),
            other => Ok(other),
        });
        let refused = refused.err().unwrap();
        let text = refused.to_string();
        let place = directory.path().join("log").display().to_string();
        assert_eq!(refused.exit_code(), 74, "{kind:?}");
        for told in [
            &*place,
            "raft log: vote fails its checksum",
            "quorumsql ctl remove ID",
            "join it again",
        ] {
            assert!(text.contains(told), "{kind:?}: {text}");
        }
    }
}

#[tokio::test]
async fn a_log_larger_than_memory_may_hold_is_read_from_disk() {
    let large = |index| Entry {
        log_id: log_id(1, index),
        payload: EntryPayload::Normal(Payload(vec![index as u8; 1 << 20].into())),
    };
    for kind in KINDS {
        let directory = tempfile::tempdir().unwrap();
        let mut log = open(directory.path(), kind).unwrap();
        append(&mut log, (0..40).map(large).collect()).await;
        append(&mut log, vec![large(40)]).await;
        let before = log.status();
        assert_eq!((before.unflushed_entries, before.strays), (0, 0));
        drop(log);
        let mut log = until_unlocked(|| open(directory.path(), kind));
        assert_eq!(log.bytes(), before.bytes);
        assert_eq!(
            log.surplus(30),
            None,
            "fewer than 256 entries stay, whatever their size"
        );
        let mut reader = log.get_log_reader().await;
        assert_eq!(
            reader.try_get_log_entries(0..41).await.unwrap(),
            (0..41).map(large).collect::<Vec<_>>(),
            "{kind:?}"
        );
        assert_eq!(
            reader.limited_get_log_entries(3, 41).await.unwrap(),
            vec![large(3)]
        );
    }
}

#[tokio::test]
async fn an_error_of_the_disk_is_final_and_nothing_acknowledged_is_lost() {
    for kind in KINDS {
        for code in [5, 28] {
            let directory = tempfile::tempdir().unwrap();
            let mut log = open(directory.path(), kind).unwrap();
            append(&mut log, vec![entry(1, 0), entry(1, 1)]).await;
            fs::write(directory.path().join("fault"), format!("errno {code}")).unwrap();
            let (done, answer) = <TypeConfig as TypeConfigExt>::oneshot();
            log.append(vec![entry(1, 2)], IOFlushed::signal(done))
                .await
                .unwrap();
            assert!(answer.await.unwrap().is_err());
            fs::remove_file(directory.path().join("fault")).unwrap();
            assert!(
                log.save_vote(&Vote::new_committed(2, 7)).await.is_err(),
                "{kind:?}: a later success proves nothing"
            );
            assert!(
                log.progress()
                    .borrow()
                    .failed
                    .as_ref()
                    .unwrap()
                    .contains(&format!("os error {code}"))
            );
            drop(log);
            let mut log = until_unlocked(|| open(directory.path(), kind));
            assert_eq!(indexes(&mut log).await[..2], [0, 1], "{kind:?}");
        }
    }
}

#[tokio::test]
async fn a_disk_that_hangs_is_seen_while_it_does() {
    for kind in KINDS {
        let directory = tempfile::tempdir().unwrap();
        let mut log = open(directory.path(), kind).unwrap();
        let fault = directory.path().join("fault");
        fs::write(&fault, "delay 60000").unwrap();
        let (done, answer) = <TypeConfig as TypeConfigExt>::oneshot();
        log.append(vec![entry(1, 0)], IOFlushed::signal(done))
            .await
            .unwrap();
        while log.busy_for() < Duration::from_millis(50) {
            tokio::task::yield_now().await;
        }
        assert_eq!(log.status().unflushed_entries, 1);
        fs::remove_file(&fault).unwrap();
        answer.await.unwrap().unwrap();
        assert_eq!(
            (log.busy_for(), log.status().unflushed_entries),
            (Duration::ZERO, 0),
            "{kind:?}"
        );
    }
}

/// Retries `open`, because sled releases its lock only when its last thread ends, shortly after the drop.
fn until_unlocked<T, E: Debug>(mut open: impl FnMut() -> Result<T, E>) -> T {
    let begin = std::time::Instant::now();
    loop {
        match open() {
            Ok(opened) => return opened,
            Err(e) => assert!(begin.elapsed() < Duration::from_secs(10), "{e:?}"),
        }
        std::thread::yield_now();
    }
}

#[test]
fn a_blank_log_stays_lost() {
    for kind in KINDS {
        let directory = tempfile::tempdir().unwrap();
        let is_lost = || {
            LogStore::reopen(directory.path(), kind, OWNER)
                .unwrap()
                .is_none()
        };
        assert!(is_lost(), "{kind:?}");
        match kind {
            LogStoreKind::Sled => std::fs::create_dir(directory.path().join("log")).unwrap(),
            LogStoreKind::Sqlite => {
                std::fs::write(directory.path().join("log.sqlite"), "").unwrap()
            }
        }
        assert!(is_lost() && is_lost(), "{kind:?}");
    }
}

#[tokio::test]
async fn a_log_that_has_lost_its_end_stays_lost() {
    for kind in KINDS {
        let live = tempfile::tempdir().unwrap();
        let cut = tempfile::tempdir().unwrap();
        let entry = |index| Entry {
            log_id: log_id(1, index),
            payload: EntryPayload::Blank,
        };
        let mut log = open(live.path(), kind).unwrap();
        append(&mut log, vec![entry(0)]).await;
        copy(live.path(), cut.path());
        append(&mut log, vec![entry(1)]).await;
        std::fs::copy(
            live.path().join("durable-points"),
            cut.path().join("durable-points"),
        )
        .unwrap();
        let reopen = || until_unlocked(|| LogStore::reopen(cut.path(), kind, OWNER));
        assert!(reopen().is_none(), "{kind:?}");
        let rest = until_unlocked(|| LogStore::salvage(cut.path(), kind, OWNER)).unwrap();
        assert_eq!(rest.last(), Some(log_id(1, 0)), "{kind:?}");
        rest.close().await.unwrap();
        assert!(reopen().is_none(), "{kind:?}");

        // A power loss may leave garbage in a file that is never synced.
        std::fs::write(cut.path().join("durable-points"), [0xff; 12]).unwrap();
        assert_eq!(reopen().unwrap().last(), Some(log_id(1, 0)), "{kind:?}");
    }
}

/// Without the lock, another program that reads the file would delete the WAL on exit.
#[test]
fn the_sqlite_log_keeps_its_lock() {
    let directory = tempfile::tempdir().unwrap();
    let _log = open(directory.path(), LogStoreKind::Sqlite).unwrap();
    let inode = std::os::unix::fs::MetadataExt::ino(
        &directory.path().join("log.sqlite").metadata().unwrap(),
    );
    let descriptors = std::fs::read_dir("/proc/self/fdinfo")
        .unwrap()
        .filter_map(|file| own_file::read_to_string(file.ok()?.path()).ok());
    assert!(
        descriptors
            .collect::<String>()
            .lines()
            .any(|line| line.starts_with("lock:") && line.contains(&format!(":{inode} ")))
    );
}

#[tokio::test]
async fn a_start_that_found_the_disk_full_does_not_hinder_the_next() {
    let live = tempfile::tempdir().unwrap();
    let copied = tempfile::tempdir().unwrap();
    let mut log = open(live.path(), LogStoreKind::Sled).unwrap();
    append(
        &mut log,
        vec![Entry {
            log_id: log_id(1, 0),
            payload: EntryPayload::Blank,
        }],
    )
    .await;
    copy(live.path(), copied.path());
    std::fs::write(
        copied.path().join("log/snap.0000000000FFFFFF.generating"),
        "",
    )
    .unwrap();
    assert_eq!(
        open(copied.path(), LogStoreKind::Sled).unwrap().last(),
        Some(log_id(1, 0))
    );
}

#[tokio::test]
async fn a_log_belongs_to_one_node() {
    for kind in KINDS {
        let live = tempfile::tempdir().unwrap();
        let cut = tempfile::tempdir().unwrap();
        let log = open(live.path(), kind).unwrap();
        copy(live.path(), cut.path());
        assert!(
            matches!(
                LogStore::open(cut.path(), kind, "cluster c node 2 incarnation i"),
                Err(StartError::Identity(_))
            ),
            "{kind:?}"
        );
        drop(log);
    }
}

#[tokio::test]
async fn a_node_does_not_begin_a_second_log_in_the_other_store() {
    for (kind, other) in [(KINDS[0], KINDS[1]), (KINDS[1], KINDS[0])] {
        let directory = tempfile::tempdir().unwrap();
        let log = open(directory.path(), kind).unwrap();
        assert!(matches!(
            open(directory.path(), other),
            Err(StartError::Options(_))
        ));
        drop(log);
    }
}

#[tokio::test]
async fn limited_reads_give_whole_entries_and_at_least_one() {
    let directory = tempfile::tempdir().unwrap();
    let mut log = open(directory.path(), LogStoreKind::Sled).unwrap();
    let large = |index| Entry {
        log_id: log_id(1, index),
        payload: EntryPayload::Normal(Payload(vec![1; READ_BYTES].into())),
    };
    append(&mut log, (0..4).map(large).collect()).await;
    let read = log
        .get_log_reader()
        .await
        .limited_get_log_entries(1, 4)
        .await
        .unwrap();
    assert_eq!(read, vec![large(1)]);
}
