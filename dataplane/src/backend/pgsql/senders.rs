//! Which client has sent a notification. The server names its own process, which serves one client after the other.
//!
//! A wrong name is worse than none, because applications ignore what they have sent themselves. So a client is named only if nobody else has
//! written on that connection since the listener's first LISTEN. The clock for this is the number of listeners so far.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;

use crate::config::ServerAddress;

/// A server's process.
type ProcessId = (ServerAddress, u32);

static CLOCK: AtomicU64 = AtomicU64::new(0);
static TURNS: Mutex<BTreeMap<ProcessId, Arc<Mutex<NotifierTurn>>>> = Mutex::new(BTreeMap::new());

/// Who writes on a connection, and when the session before it was done.
#[derive(Clone, Copy, Default)]
struct NotifierTurn {
    session: u32,
    since: u64,
}

/// A connection on which something has run that may notify.
pub(crate) struct Notifier {
    process: ProcessId,
    turn: Arc<Mutex<NotifierTurn>>,
    /// When its last such statement ended.
    ended: u64,
}

impl Notifier {
    pub(crate) fn new(server: &ServerAddress, pid: u32) -> Self {
        let (process, turn) = ((server.clone(), pid), Arc::default());
        TURNS.lock().insert(process.clone(), Arc::clone(&turn));
        Self { process, turn, ended: 0 }
    }

    /// A statement of `session` begins.
    pub(crate) fn begin(&self, session: u32) {
        let mut turn = self.turn.lock();
        if turn.session != session {
            *turn = NotifierTurn { session, since: self.ended };
        }
    }

    /// It has ended.
    pub(crate) fn end(&mut self) {
        self.ended = CLOCK.load(Ordering::SeqCst);
    }
}

impl Drop for Notifier {
    fn drop(&mut self) {
        TURNS.lock().remove(&self.process);
    }
}

/// When a session began to listen.
#[derive(Clone, Copy)]
pub(crate) struct ListenStart(u64);

impl ListenStart {
    pub(crate) fn now() -> Self {
        Self(CLOCK.fetch_add(1, Ordering::SeqCst) + 1)
    }

    /// The session of this node that has surely sent a notification of this process.
    pub(crate) fn sender(self, server: &ServerAddress, pid: u32) -> Option<u32> {
        let turn = *TURNS.lock().get(&(server.clone(), pid))?.lock();
        (turn.since < self.0).then_some(turn.session)
    }
}
