//! Turns at hashing, and lines about refused clients.

use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc;
use std::thread;

use crate::logins::*;

fn block_on(test: impl Future<Output = ()>) {
    tokio::runtime::Builder::new_current_thread()
        .build()
        .unwrap()
        .block_on(test);
}

#[test]
fn who_asks_often_keeps_nobody_waiting() {
    block_on(async {
        let (hashing, order) = (Hashing::default(), Arc::new(Mutex::new(String::new())));
        let asked = ["a", "a", "a", "b", "a", "c", "b"].map(|asker| {
            let order = Arc::clone(&order);
            hashing.run(asker, move || order.lock().push_str(asker))
        });
        let mut all = pin!(futures::future::join_all(asked));
        // The first is held up until all have asked.
        {
            let _held = order.lock();
            assert!(futures::FutureExt::now_or_never(&mut all).is_none());
        }
        all.await;
        assert_eq!(*order.lock(), "abcabaa");
    });
}

#[test]
fn work_is_done_elsewhere_and_a_panic_is_its_own() {
    block_on(async {
        let hashing = Hashing::default();
        let here = thread::current().id();
        assert_eq!(hashing.run("a", || panic!("as asked")).await, None::<()>);
        assert_eq!(
            hashing
                .run("a", move || thread::current().id() == here)
                .await,
            Some(false)
        );

        let (open, gate) = mpsc::sync_channel(1);
        let mut first = pin!(hashing.run("a", move || gate.recv()));
        let done = Arc::new(AtomicBool::new(false));
        let told = Arc::clone(&done);
        let mut given_up = Box::pin(hashing.run("a", move || told.store(true, Ordering::Relaxed)));
        assert!(
            futures::poll!(&mut first).is_pending() && futures::poll!(&mut given_up).is_pending()
        );
        drop(given_up);
        open.send(()).unwrap();
        assert_eq!(first.await, Some(Ok(())));
        assert_eq!(hashing.run("a", || ()).await, Some(()));
        assert!(!done.load(Ordering::Relaxed), "nobody waited for it");
    });
}

#[test]
fn a_flood_is_counted_instead_of_written() {
    let (start, mut minute) = (Instant::now(), CurrentMinute::default());
    let mut lines = |client: &str, times: usize, at: Duration| {
        (0..times)
            .filter(|number| minute.take(client, &format!("user {number}"), start + at).0)
            .count()
    };
    assert_eq!(
        lines("a", 1000, Duration::ZERO),
        LINES,
        "one client that tries a thousand users"
    );
    assert_eq!(
        lines("b", 1, Duration::ZERO),
        1,
        "keeps no other out of the log"
    );
    let all: usize = (0..1000)
        .map(|client| lines(&client.to_string(), 10, Duration::ZERO))
        .sum();
    assert_eq!(all, (CLIENTS - 2) * LINES, "a thousand clients");
    assert_eq!(lines("a", 1, WHILE / 2), 0);
    let silent = (1000 - LINES) + (10_000 - (CLIENTS - 2) * LINES) + 1;
    assert_eq!(
        minute.take("a", "user 0", start + WHILE),
        (true, silent as u64)
    );
    assert_eq!(minute.take("a", "user 0", start + WHILE), (false, 0));
}
