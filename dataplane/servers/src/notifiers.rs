//! Finds the client session that sent a PostgreSQL notification.
//!
//! A notification carries the pid of a server process, but that process serves many clients in
//! turn, and the notification may arrive long after it was sent. Reporting the wrong sender is
//! worse than reporting none, because applications ignore their own notifications. A session is
//! therefore reported only if no other session has written on that connection since the listener's
//! first `LISTEN`. Events are ordered by a logical clock: the number of listeners so far.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use quorumsql_config::ServerAddress;

/// A server's address and the pid of a backend process on it.
type ProcessId = (ServerAddress, u32);

/// The registry of all workers' [`Notifier`]s. It is locked at a connection's first write, when the
/// connection closes, and for each notification.
#[derive(Default)]
pub struct Notifiers {
    clock: AtomicU64,
    turns: Mutex<HashMap<ProcessId, Arc<Mutex<NotifierTurn>>>>,
}

/// The latest session to write on a connection, and the logical time at which the previous
/// session's last write ended.
#[derive(Clone, Copy, Default)]
struct NotifierTurn {
    session: u32,
    since: u64,
}

/// The logical time of a session's first `LISTEN`.
#[derive(Clone, Copy)]
pub struct ListenStart(u64);

impl Notifiers {
    /// Registers a server connection until the returned [`Notifier`] is dropped.
    pub fn register(self: &Arc<Self>, server: &ServerAddress, pid: u32) -> Notifier {
        let process = (server.clone(), pid);
        let turn = Arc::default();
        self.turns.lock().insert(process.clone(), Arc::clone(&turn));
        Notifier {
            all: Arc::clone(self),
            process,
            turn,
            ended: 0,
        }
    }

    /// Advances the clock for a session that sends its first `LISTEN`.
    pub fn listen(&self) -> ListenStart {
        ListenStart(self.clock.fetch_add(1, Ordering::SeqCst) + 1)
    }

    /// The id of the local session that sent a notification from process `pid`, if that is certain
    /// for a listener that began at `start`.
    pub fn sender(&self, start: ListenStart, server: &ServerAddress, pid: u32) -> Option<u32> {
        let turn = *self.turns.lock().get(&(server.clone(), pid))?.lock();
        (turn.session != 0 && turn.since < start.0).then_some(turn.session)
    }
}

/// Tracks the writers on a server connection that has run a statement that may notify.
pub struct Notifier {
    all: Arc<Notifiers>,
    process: ProcessId,
    turn: Arc<Mutex<NotifierTurn>>,
    /// The logical time at which the last such statement ended.
    ended: u64,
}

impl Notifier {
    /// Records that `session` starts a statement that may notify.
    pub fn begin(&self, session: u32) {
        let mut turn = self.turn.lock();
        if turn.session != session {
            *turn = NotifierTurn {
                session,
                since: self.ended,
            };
        }
    }

    /// Records that the statement has ended.
    pub fn end(&mut self) {
        self.ended = self.all.clock.load(Ordering::SeqCst);
    }
}

impl Drop for Notifier {
    fn drop(&mut self) {
        self.all.turns.lock().remove(&self.process);
    }
}
