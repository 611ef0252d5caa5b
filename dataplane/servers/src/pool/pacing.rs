//! Paces one worker's logins to a server.
//!
//! A server takes logins in order of arrival, and gets slow at them once the first connections keep
//! it busy. If one worker sent a whole crowd's logins at once, another's would all stand behind
//! them, and its clients would wait seconds for a first connection.

use std::cell::RefCell;
use std::pin::pin;
use std::rc::{Rc, Weak};
use std::time::Duration;

use quorumsql_io::driver;
use tokio::sync::Semaphore;

/// Logins of one worker to one server that hold back further ones.
pub(super) const AT_ONCE: usize = 16;
/// A login that takes longer holds back no other: the server is far away, or hangs.
const LONGEST_TURN: Duration = Duration::from_millis(300);

/// The queues of the rows to which logins are in progress, by the id of the row.
#[derive(Default)]
pub(super) struct Pacing(RefCell<Vec<(u64, Weak<Semaphore>)>>);

impl Pacing {
    /// Runs `login` when it is its turn at the row.
    pub(super) async fn in_turn<T>(&self, row: u64, login: impl Future<Output = T>) -> T {
        let (queue, mut login) = (self.queue(row), pin!(login));
        let turn = queue.acquire().await;
        tokio::select! {
            biased;
            ended = &mut login => return ended,
            () = driver::sleep(LONGEST_TURN) => drop(turn),
        }
        login.await
    }

    fn queue(&self, row: u64) -> Rc<Semaphore> {
        let mut queues = self.0.borrow_mut();
        queues.retain(|(_, queue)| queue.strong_count() > 0);
        let known = queues.iter().find(|(id, _)| *id == row);
        known
            .and_then(|(_, queue)| queue.upgrade())
            .unwrap_or_else(|| {
                let queue = Rc::new(Semaphore::new(AT_ONCE));
                queues.push((row, Rc::downgrade(&queue)));
                queue
            })
    }
}
