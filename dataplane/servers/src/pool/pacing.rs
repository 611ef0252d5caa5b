//! Paces one worker's logins to a server.
//!
//! A server takes logins in order of arrival, and gets slow at them once the first connections keep
//! it busy. If one worker sent a whole crowd's logins at once, another's would all stand behind
//! them, and its clients would wait seconds for a first connection.

use std::cell::RefCell;
use std::pin::pin;
use std::sync::{Arc, Weak};
use std::time::Duration;

use quorumsql_io::driver;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Logins of one worker to one server that hold back further ones.
pub(super) const AT_ONCE: usize = 16;
/// A login that takes longer holds back no other: the server is far away, or hangs.
const LONGEST_TURN: Duration = Duration::from_millis(300);

/// The queues of the rows to which logins are in progress, by the id of the row.
#[derive(Default)]
pub(super) struct Pacing(RefCell<Vec<(u64, Weak<Semaphore>)>>);

/// The right to begin a login.
pub(super) struct Turn(Option<OwnedSemaphorePermit>);

impl Pacing {
    /// Waits until a login to the row may begin.
    pub(super) async fn turn(&self, row: u64) -> Turn {
        Turn(self.queue(row).acquire_owned().await.ok())
    }

    fn queue(&self, row: u64) -> Arc<Semaphore> {
        let mut queues = self.0.borrow_mut();
        queues.retain(|(_, queue)| queue.strong_count() > 0);
        let known = queues.iter().find(|(id, _)| *id == row);
        known
            .and_then(|(_, queue)| queue.upgrade())
            .unwrap_or_else(|| {
                let queue = Arc::new(Semaphore::new(AT_ONCE));
                queues.push((row, Arc::downgrade(&queue)));
                queue
            })
    }
}

impl Turn {
    /// Runs `login`, and passes the turn on when it ends or takes too long.
    pub(super) async fn run<T>(self, login: impl Future<Output = T>) -> T {
        let mut login = pin!(login);
        tokio::select! {
            biased;
            ended = &mut login => return ended,
            () = driver::sleep(LONGEST_TURN) => drop(self.0),
        }
        login.await
    }
}
