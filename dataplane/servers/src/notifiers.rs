//! Which client has sent a PostgreSQL notification. The server names its own process, which serves one client after the other, and it may
//! deliver the notification long after it was sent.
//!
//! A wrong name is worse than none, because applications ignore what they have sent themselves. So a client is named only if nobody else has
//! written on that connection since the listener's first LISTEN. The clock for this is the number of listeners so far.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use quorumsql_config::ServerAddress;

/// A server's process.
type ProcessId = (ServerAddress, u32);

/// The [`Notifier`]s of all workers. Locked at a connection's first write, at its end, and for a notification.
#[derive(Default)]
pub struct Notifiers {
    clock: AtomicU64,
    turns: Mutex<HashMap<ProcessId, Arc<Mutex<NotifierTurn>>>>,
}

/// Who writes on a connection, and when the session before it was done.
#[derive(Clone, Copy, Default)]
struct NotifierTurn {
    session: u32,
    since: u64,
}

/// When a session began to listen.
#[derive(Clone, Copy)]
pub struct ListenStart(u64);

impl Notifiers {
    /// Adds a connection, until the result is dropped.
    pub fn register(self: &Arc<Self>, server: &ServerAddress, pid: u32) -> Notifier {
        let (process, turn) = ((server.clone(), pid), Arc::default());
        self.turns.lock().insert(process.clone(), Arc::clone(&turn));
        Notifier {
            all: Arc::clone(self),
            process,
            turn,
            ended: 0,
        }
    }

    /// A session sends its first LISTEN.
    pub fn listen(&self) -> ListenStart {
        ListenStart(self.clock.fetch_add(1, Ordering::SeqCst) + 1)
    }

    /// The session of this node that has surely sent a notification of this process.
    pub fn sender(&self, start: ListenStart, server: &ServerAddress, pid: u32) -> Option<u32> {
        let turn = *self.turns.lock().get(&(server.clone(), pid))?.lock();
        (turn.session != 0 && turn.since < start.0).then_some(turn.session)
    }
}

/// A connection on which something has run that may notify.
pub struct Notifier {
    all: Arc<Notifiers>,
    process: ProcessId,
    turn: Arc<Mutex<NotifierTurn>>,
    /// When its last such statement ended.
    ended: u64,
}

impl Notifier {
    /// A statement of `session` begins.
    pub fn begin(&self, session: u32) {
        let mut turn = self.turn.lock();
        if turn.session != session {
            *turn = NotifierTurn {
                session,
                since: self.ended,
            };
        }
    }

    /// It has ended.
    pub fn end(&mut self) {
        self.ended = self.all.clock.load(Ordering::SeqCst);
    }
}

impl Drop for Notifier {
    fn drop(&mut self) {
        self.all.turns.lock().remove(&self.process);
    }
}
