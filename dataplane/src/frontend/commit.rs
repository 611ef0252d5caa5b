//! Statements that may commit: how they are stopped, and when their success is not passed on.
//!
//! A server that is interrupted while a commit waits for its synchronous replica reports success, though no replica has the data. So it
//! is asked first. If the commit waits, it is left alone, and the client is told that the outcome is unknown. If it may begin to wait before
//! the request arrives, a success is not believed.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use quorumsql_servers::backend::AckWait;
use quorumsql_servers::pool::{Dialect, PooledConnection};

use crate::worker::session::{SessionEntry, Signal};

/// Time for a statement to end that was stopped because its time was over.
pub(super) const CANCEL_LIMIT: Duration = Duration::from_secs(2);

/// Why an outcome is unknown.
pub(super) const UNACKNOWLEDGED: &str =
    "it was cancelled, and no synchronous replica is known to have acknowledged its commit";

/// What the server has said. A session keeps it until the statement ends.
#[derive(Debug, Default)]
pub(super) struct CommitWatch(Rc<Cell<AckWait>>);

impl CommitWatch {
    /// For the task that stops the statement: takes the server's word, and returns whether to go on. If not, the session is signalled
    /// once more.
    pub(super) fn gate(&self, session: Rc<SessionEntry>) -> impl FnOnce(AckWait) -> bool + use<> {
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

    /// The commit waits, and is not interrupted.
    pub(super) fn is_waiting(&self) -> bool {
        self.0.get() == AckWait::Own
    }
}

/// Why the success of a statement that may have committed on `server` is told as an unknown outcome; `None` = it is passed on.
pub(super) fn doubt<D: Dialect>(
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
