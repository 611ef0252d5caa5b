//! SQL functions that let a test control how long a statement runs.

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

/// The state of the SQL function `released('name')`, which returns 1 once for each [`Hold::release`], and else 0.
pub(super) struct Hold {
    pub(super) name: &'static str,
    releases: AtomicUsize,
    /// How often the function was called on `state.db` and on copies.
    pub(super) calls: watch::Sender<[u64; 2]>,
}

static HOLDS: Mutex<BTreeMap<&str, Arc<Hold>>> = Mutex::new(BTreeMap::new());

impl Hold {
    /// Registers a hold. `name` must be unique among all tests.
    pub(super) fn new(name: &'static str) -> Arc<Self> {
        let hold = Arc::new(Self {
            name,
            releases: AtomicUsize::new(0),
            calls: watch::Sender::new([0; 2]),
        });
        HOLDS.lock().insert(name, hold.clone());
        hold
    }

    /// An expression that keeps computing until released, and then has the value 1.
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

    /// Waits for the next call of the function from `place`, so a statement must keep calling while running. A paused
    /// clock advances only when nothing runs, so the wait fails if no call will ever come.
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
            .try_update(Ordering::Relaxed, Ordering::Relaxed, |releases| {
                releases.checked_sub(1)
            })
            .is_ok()
    }
}

/// Registers `released('name')` and `long()`. `long()` returns 1 on a copy, and is always interrupted on `state.db`.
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
