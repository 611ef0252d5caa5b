//! Kills a log writer at random moments, again and again on the same directory.

use std::{
    fs, thread,
    time::{Duration, Instant},
};

use quorumsql_basics::random::SeededRandom;
use quorumsql_harness::depth;

use super::{
    Acks, Orders,
    log::{Model, check, writer},
};
use crate::LogStoreKind;

/// The child's number of operations, so that an orphaned child ends eventually.
const OPERATIONS: u64 = 20_000;

async fn kill_again_and_again(store: LogStoreKind) {
    if let Some(orders) = Orders::read() {
        writer(orders).await;
    }
    let directory = tempfile::tempdir().unwrap();
    let root = directory.path().join("data");
    fs::create_dir(&root).unwrap();
    let wanted: Option<u64> = std::env::var("QUORUMSQL_KILL_ROUNDS")
        .ok()
        .and_then(|rounds| rounds.parse().ok());
    // The duration of the test, unless the number of rounds is given.
    let time = Duration::from_secs(depth(3, 12));
    let begin = Instant::now();
    let mut dice = SeededRandom(1);
    let mut model = Model::default();
    let mut rounds = 0;
    let mut operations = 0;
    while wanted.map_or(begin.elapsed() < time || rounds < 3, |wanted| {
        rounds < wanted
    }) {
        let _absent = fs::remove_file(root.join("acks"));
        let orders = Orders {
            directory: root.clone(),
            store,
            seed: rounds,
            operations: OPERATIONS,
        };
        let mut child = orders.start(&[]);
        let enough = dice.below_u64(120);
        while Acks::read(&root).is_none_or(|acks| acks < enough) {
            assert!(
                child.try_wait().unwrap().is_none(),
                "round {rounds}: {}",
                orders.output()
            );
            thread::sleep(Duration::from_micros(500)); // the pause between two looks
        }
        child.kill().unwrap();
        child.wait().unwrap();
        let acknowledged = Acks::read(&root).unwrap();
        operations += acknowledged;
        model = check(&root, store, &model, rounds, acknowledged)
            .await
            .unwrap_or_else(|what| panic!("{store:?}, round {rounds}: {what}"));
        rounds += 1;
    }
    println!("{store:?}: {rounds} kills, {operations} acknowledged operations");
}

#[tokio::test]
async fn what_sled_acknowledged_survives_kill_9() {
    kill_again_and_again(LogStoreKind::Sled).await;
}

#[tokio::test]
async fn what_sqlite_acknowledged_survives_kill_9() {
    kill_again_and_again(LogStoreKind::Sqlite).await;
}
