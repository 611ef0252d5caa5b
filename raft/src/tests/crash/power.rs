//! Loss of power under both log stores.

use std::{fs, path::Path};

use quorumsql_basics::random::SeededRandom;

use super::{
    Orders,
    disk::{Loss, Recording, recorder},
    log::{Model, check, writer},
};
use crate::LogStoreKind;

/// Points tried for each kind of loss.
const POINTS: usize = 10;

/// Runs a child under the recorder, and returns the recording.
pub(super) fn record(directory: &Path, store: LogStoreKind, operations: u64) -> Recording {
    let directory = fs::canonicalize(directory).unwrap();
    let root = directory.join("data");
    let log = directory.join("log");
    fs::create_dir(&root).unwrap();
    let orders = Orders {
        directory: root.clone(),
        store,
        seed: 7,
        operations,
    };
    let recorder = recorder(&directory);
    let root_text = root.display().to_string();
    let log_text = log.display().to_string();
    let environment = [
        ("LD_PRELOAD", recorder.to_str().unwrap()),
        ("POWER_ROOT", &root_text),
        ("POWER_LOG", &log_text),
    ];
    let status = orders.start(&environment).wait().unwrap();
    assert!(status.success(), "{}", orders.output());
    Recording::read(&log, &root)
}

/// Tries a power loss at [`POINTS`] random points, and returns the failures.
async fn failures(
    recording: &Recording,
    store: LogStoreKind,
    loss: Loss,
    dice: &mut SeededRandom,
) -> Vec<String> {
    let mut failures = Vec::new();
    for _ in 0..POINTS {
        let directory = tempfile::tempdir().unwrap();
        let point = recording.point(dice);
        recording.lose_power(point, loss, dice, directory.path());
        if let Err(what) = check(
            directory.path(),
            store,
            &Model::default(),
            7,
            recording.acknowledged(point),
        )
        .await
        {
            failures.push(format!("{loss:?} at {point}: {what}"));
        }
    }
    failures
}

async fn the_log_survives(store: LogStoreKind, flushed: &str) {
    if let Some(orders) = Orders::read() {
        writer(orders).await;
    }
    let directory = tempfile::tempdir().unwrap();
    let recording = record(directory.path(), store, 400);
    let mut dice = SeededRandom(3);
    for loss in Loss::ALL {
        assert_eq!(
            failures(&recording, store, loss, &mut dice).await,
            [""; 0],
            "{store:?}"
        );
    }
    // Without the store's flush of that file the same points must fail, or this test sees nothing.
    let unsafe_store = recording.deaf(flushed);
    assert!(
        !failures(&unsafe_store, store, Loss::All, &mut dice)
            .await
            .is_empty(),
        "{store:?}: a lost flush went unnoticed"
    );
}

#[tokio::test]
async fn what_sled_acknowledged_survives_loss_of_power() {
    the_log_survives(LogStoreKind::Sled, "log/db").await;
}

#[tokio::test]
async fn what_sqlite_acknowledged_survives_loss_of_power() {
    the_log_survives(LogStoreKind::Sqlite, "log.sqlite-wal").await;
}
