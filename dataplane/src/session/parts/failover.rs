//! Server loss and statements that may commit: how such a statement is cancelled, and when its
//! success is withheld from the client.
//!
//! PostgreSQL reports success for a commit that is cancelled while it waits for its synchronous
//! replica, though no replica has the data. So the session queries the server before it cancels. A
//! waiting commit is not cancelled, and the client is told that the outcome is unknown. If the
//! commit may begin to wait before the cancel request arrives, the session does not trust a success
//! either.
//!
//! On MySQL and MariaDB, the node's KILL never ends that wait. The session queries the server
//! afterwards, only so that the client need not wait as well.
//!
//! The route lease (`fence`) is checked when a statement is sent, and again by [`doubt`] before a
//! commit's success is passed on.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use quorumsql_errors::NodeError;
use quorumsql_servers::backend::AckWait;
use quorumsql_servers::pool::{Dialect, PooledConnection};

use super::scope::Scope;
use crate::worker::session::{SessionEntry, Signal};

/// How long a statement may take to end after it was cancelled at its time limit.
pub(crate) const CANCEL_LIMIT: Duration = Duration::from_secs(2);

/// Why the outcome of a cancelled commit is unknown.
pub(crate) const UNACKNOWLEDGED: &str =
    "it was cancelled, and no synchronous replica is known to have acknowledged its commit";

/// When a request may commit a write.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Commits {
    /// A read or a ROLLBACK.
    Never,
    /// A write, which commits by itself unless a transaction is open.
    WithoutTransaction,
    /// A COMMIT, or a request that may contain or cause one.
    Always,
}

impl Commits {
    /// Whether the server may commit something while the request runs.
    #[inline]
    pub(crate) fn is_possible(self, in_transaction: bool) -> bool {
        self == Self::Always || self == Self::WithoutTransaction && !in_transaction
    }
}

/// Whether the commit of a statement that is being cancelled waits for a replica, as the server
/// has reported. The session keeps the watch until the statement ends.
#[derive(Debug, Default)]
pub(crate) struct CommitWatch(Rc<Cell<AckWait>>);

impl CommitWatch {
    /// A callback for the task that cancels the statement. The callback takes the server's report
    /// and returns whether to cancel. If the commit is waiting, the callback signals the session
    /// again instead, so that the session reports an unknown outcome.
    pub(crate) fn gate(&self, session: Rc<SessionEntry>) -> impl FnOnce(AckWait) -> bool + use<> {
        let watch = Rc::downgrade(&self.0);
        move |wait| {
            if let Some(watch) = watch.upgrade() {
                watch.set(wait.max(watch.get()));
                if wait == AckWait::Own {
                    session.signal(Signal::KillQuery);
                }
            }
            wait != AckWait::Own
        }
    }

    /// A callback that reports a commit which still waits for a replica after a KILL.
    pub(crate) fn on_waiting(&self, session: Rc<SessionEntry>) -> impl FnOnce() + use<> {
        let gate = self.gate(session);
        move || {
            gate(AckWait::Own);
        }
    }

    /// Whether the commit waits for a replica, and so is not interrupted.
    pub(crate) fn is_waiting(&self) -> bool {
        self.0.get() == AckWait::Own
    }
}

/// The reason to report an unknown outcome for a successful statement that may have committed on
/// `server`. `None` if the success can be passed on.
pub(crate) fn doubt<D: Dialect>(
    server: &PooledConnection<D>,
    watch: Option<&CommitWatch>,
) -> Option<&'static str> {
    if watch.is_some_and(|watch| watch.0.get() != AckWait::Never) {
        return Some(UNACKNOWLEDGED);
    }
    server
        .may_be_replaced()
        .then_some("its answer came when another server may already have been the writer")
}

/// Asks the monitor to probe the server of a lost connection, and counts the loss.
pub(crate) fn note_loss<D: Dialect>(
    scope: Scope<'_>,
    server: &PooledConnection<D>,

    was_running: bool,
) {
    server.suspect();
    scope.ctx.note_failure(
        server.row(),
        scope.origin,
        NodeError::ConnectionLost,
        "the connection to the server was lost",
    );
    let is_cut_off = was_running && server.is_cut();
    scope.stats().cut_off.add(is_cut_off.into());
}

/// Whether a session must give its connection up now, because the server is out of service. After
/// a planned switchover, a statement that `runs_alone`, without a transaction or state, may finish.
#[inline]
pub(crate) fn must_leave<D: Dialect>(
    server: &PooledConnection<D>,
    runs_alone: impl FnOnce() -> bool,
) -> bool {
    server.is_cut() && !(server.row().is_drained() && runs_alone())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::session::parts::scope::testing::Fixture;

    #[test]
    fn a_commit_that_waits_for_its_replica_is_not_cancelled() {
        let fixture = Fixture::new();
        let session = fixture.session();
        let watch = CommitWatch::default();
        assert!(watch.gate(session.entry())(AckWait::Others));
        assert_eq!((watch.is_waiting(), session.take_signal()), (false, None));
        assert!(!watch.gate(session.entry())(AckWait::Own));
        assert!(watch.is_waiting());
        assert_eq!(session.take_signal(), Some(Signal::KillQuery));
    }
}
