//! SQL functions that make a statement last for as long as a test wants.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use rusqlite::Connection;
use rusqlite::functions::FunctionFlags;
use tokio::sync::watch;

/// Where a statement runs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(in crate::proposer) enum Place {
    /// On `state.db`, under the writer lock.
    State,
    /// On a private copy.
    Copy,
}

/// The SQL function `released('name')`: 0 until [`Hold::release`], then once 1.
pub(super) struct Hold {
    pub(super) name: &'static str,
    releases: AtomicUsize,
    /// How often the function was called on `state.db` and on copies.
    pub(super) calls: watch::Sender<[u64; 2]>,
}

static HOLDS: Mutex<BTreeMap<&str, Arc<Hold>>> = Mutex::new(BTreeMap::new());

impl Hold {
    /// `name` is one test's alone.
    pub(super) fn new(name: &'static str) -> Arc<Self> {
        let hold = Arc::new(Self {
            name,
            releases: AtomicUsize::new(0),
            calls: watch::Sender::new([0; 2]),
        });
        HOLDS.lock().insert(name, hold.clone());
        hold
    }

    /// An expression that has the value 1 once released, after as much work as it took until then.
    pub(super) fn one(&self) -> String {
        let name = self.name;
        format!(
            "(WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE NOT released('{name}')) SELECT max(i) > 0 FROM n)"
        )
    }

    /// Lets one statement go on.
    pub(super) fn release(&self) {
        self.releases.fetch_add(1, Ordering::Relaxed);
    }

    /// Waits for the next call from there, so a statement has to call the function for as long as it runs. On a paused clock, which
    /// goes on only when nothing runs, it fails if none ever will.
    pub(super) async fn runs_on(&self, place: Place) {
        let mut calls = self.calls.subscribe();
        let before = calls.borrow()[place as usize];
        let called = calls.wait_for(|calls| calls[place as usize] > before);
        let called = tokio::time::timeout(Duration::from_secs(3600), called).await;
        assert!(
            matches!(called, Ok(Ok(_))),
            "{} does not run on {place:?}",
            self.name
        );
    }

    fn call(&self, place: Place) -> bool {
        self.calls.send_modify(|calls| calls[place as usize] += 1);
        self.releases
            .fetch_update(Ordering::Relaxed, Ordering::Relaxed, |releases| {
                releases.checked_sub(1)
            })
            .is_ok()
    }
}

/// `released('name')`, and `long()`: 1, for which a turn on `state.db` is always too short.
pub(in crate::proposer) fn register(connection: &Connection, place: Place) -> rusqlite::Result<()> {
    let interrupt = || {
        rusqlite::Error::SqliteFailure(
            rusqlite::ffi::Error::new(rusqlite::ffi::SQLITE_INTERRUPT),
            None,
        )
    };
    connection.create_scalar_function(
        "long",
        0,
        FunctionFlags::SQLITE_UTF8,
        move |_| match place {
            Place::State => Err(interrupt()),
            Place::Copy => Ok(1),
        },
    )?;
    connection.create_scalar_function("released", 1, FunctionFlags::SQLITE_UTF8, move |context| {
        let name: String = context.get(0)?;
        let hold = HOLDS.lock().get(&*name).cloned();
        Ok(hold.is_some_and(|hold| hold.call(place)))
    })
}
