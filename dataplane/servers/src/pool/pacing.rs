//! Paces one worker's logins to a server.
//!
//! A server takes logins in order of arrival, and gets slow at them once the first connections keep
//! it busy. If one worker sent a whole crowd's logins at once, another's would all stand behind
//! them, and its clients would wait seconds for a first connection.

use std::cell::{Cell, RefCell};
use std::pin::pin;
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::time::Duration;

use quorumsql_io::driver;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Logins of one worker to one server that hold back further ones.
pub(super) const AT_ONCE: usize = 16;
/// If no request has got a released connection for this long, a login holds back no other: the
/// server hangs, or is far away and its clients keep their connections.
const LONGEST_STANDSTILL: Duration = Duration::from_millis(300);

/// The queues of the rows to which logins are in progress, by the id of the row.
#[derive(Default)]
pub(super) struct Pacing(RefCell<Vec<(u64, Weak<Queue>)>>);

struct Queue {
    turns: Arc<Semaphore>,
    /// Counts the requests that have got a released connection while they waited.
    served: Cell<u64>,
}

/// The right to begin a login.
pub(super) struct Turn {
    queue: Rc<Queue>,
    permit: Option<OwnedSemaphorePermit>,
}

impl Pacing {
    /// Waits until a login to the row may begin.
    pub(super) async fn turn(&self, row: u64) -> Turn {
        let queue = self.find(row).unwrap_or_else(|| self.add(row));
        let permit = Arc::clone(&queue.turns).acquire_owned().await.ok();
        Turn { queue, permit }
    }

    /// Records that a waiting request has got a released connection of the row.
    pub(super) fn note_served(&self, row: u64) {
        if let Some(queue) = self.find(row) {
            queue.served.update(|served| served + 1);
        }
    }

    fn find(&self, row: u64) -> Option<Rc<Queue>> {
        let queues = self.0.borrow();
        queues.iter().find(|(id, _)| *id == row)?.1.upgrade()
    }

    fn add(&self, row: u64) -> Rc<Queue> {
        let queue = Rc::new(Queue {
            turns: Arc::new(Semaphore::new(AT_ONCE)),
            served: Cell::new(0),
        });
        let mut queues = self.0.borrow_mut();
        queues.retain(|(_, queue)| queue.strong_count() > 0);
        queues.push((row, Rc::downgrade(&queue)));
        queue
    }
}

impl Queue {
    /// While requests are served, a slow login means a busy server, and more logins would time out.
    async fn standstill(&self) {
        loop {
            let before = self.served.get();
            driver::sleep(LONGEST_STANDSTILL).await;
            if self.served.get() == before {
                return;
            }
        }
    }
}

impl Turn {
    /// Runs `login`, and passes the turn on when it ends or the queue stands still.
    pub(super) async fn run<T>(self, login: impl Future<Output = T>) -> T {
        let mut login = pin!(login);
        tokio::select! {
            biased;
            ended = &mut login => return ended,
            () = self.queue.standstill() => drop(self.permit),
        }
        login.await
    }
}
