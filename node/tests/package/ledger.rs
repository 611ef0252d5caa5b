//! A client that writes all the time, and notes which writes were acknowledged. Each write has a
//! number of its own, and none is repeated.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::mpsc::{self, RecvTimeoutError, SyncSender};
use std::thread::Scope;
use std::time::Duration;

use parking_lot::Mutex;
use quorumsql_harness::wait::wait_for;

use crate::LIMIT;

/// Between two writes, to leave the nodes some processor time.
const PACE: Duration = Duration::from_millis(50);

pub(crate) struct Ledger {
    name: &'static str,
    acknowledged: Mutex<BTreeSet<u64>>,
    /// How often each error came.
    errors: Mutex<BTreeMap<String, u32>>,
}

impl Ledger {
    pub(crate) fn new(name: &'static str) -> Self {
        Self {
            name,
            acknowledged: Mutex::default(),
            errors: Mutex::default(),
        }
    }

    /// Calls `write` with 1, 2, 3 and so on, until the result is dropped.
    pub(crate) fn start<'scope>(
        &'scope self,
        scope: &'scope Scope<'scope, '_>,
        mut write: impl FnMut(u64) -> Result<(), String> + Send + 'scope,
    ) -> SyncSender<()> {
        let (running, stopped) = mpsc::sync_channel(0);
        scope.spawn(move || {
            let mut id = 0;
            while stopped.recv_timeout(PACE) == Err(RecvTimeoutError::Timeout) {
                id += 1;
                if let Err(error) = write(id) {
                    *self.errors.lock().entry(error).or_default() += 1;
                } else {
                    self.acknowledged.lock().insert(id);
                }
            }
        });
        running
    }

    /// Waits until a few more writes are acknowledged.
    pub(crate) fn await_writes(&self) {
        let enough = self.acknowledged.lock().len() + 6;
        wait_for(&format!("writes of {}", self.name), LIMIT, || {
            self.acknowledged.lock().len() >= enough
        });
    }

    pub(crate) fn has_errors(&self) -> bool {
        !self.errors.lock().is_empty()
    }

    /// `rows` has one stored number on each line.
    pub(crate) fn assert_stored(&self, rows: &str) {
        let stored: BTreeSet<u64> = rows.lines().filter_map(|id| id.parse().ok()).collect();
        let acknowledged = self.acknowledged.lock();
        let lost: Vec<_> = acknowledged.difference(&stored).collect();
        let name = self.name;
        let count = acknowledged.len();
        let errors = self.errors.lock();
        println!("{name}: {count} writes acknowledged; errors: {errors:#?}");
        assert!(lost.is_empty(), "{name} has lost {lost:?}");
    }
}
