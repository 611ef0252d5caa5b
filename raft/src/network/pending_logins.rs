//! Bounds the connections that have not logged in yet, so that silent clients can neither use up
//! descriptors nor keep others out.

use std::{collections::BTreeMap, sync::Arc};

use parking_lot::Mutex;
use quorumsql_descriptors::Position;
use tokio::task::AbortHandle;

/// The tasks of pending logins. When there are too many, the oldest is aborted: a real client would
/// have logged in long before. Cheap to clone.
#[derive(Clone, Debug)]
pub struct PendingLogins {
    max: usize,
    waiting: Arc<Mutex<Waiting>>,
}

#[derive(Debug, Default)]
struct Waiting {
    tasks: BTreeMap<u64, AbortHandle>,
    last: u64,
}

/// The slot of one pending login, which is freed on drop.
#[derive(Debug)]
#[must_use = "the slot is freed when it is dropped"]
pub struct PendingLogin {
    number: u64,
    waiting: Arc<Mutex<Waiting>>,
}

impl PendingLogins {
    /// Allows at most `max` pending logins, and fewer while descriptors are short.
    #[must_use]
    pub fn new(max: usize) -> Self {
        Self {
            max,
            waiting: Arc::default(),
        }
    }

    /// Starts the task of the connection at `position` with `spawn`. Returns whether older tasks
    /// were aborted to make room. The task drops its [`PendingLogin`] once the client has logged
    /// in.
    pub fn admit(
        &self,
        position: Position,
        spawn: impl FnOnce(PendingLogin) -> AbortHandle,
    ) -> bool {
        let mut waiting = self.waiting.lock();
        let surplus = (waiting.tasks.len() + 1).saturating_sub(position.max_strangers(self.max));
        let oldest: Vec<_> = (0..surplus)
            .filter_map(|_| waiting.tasks.pop_first())
            .collect();
        waiting.last += 1;
        let number = waiting.last;
        // The lock is still held, so that a task which ends at once cannot miss its entry.
        let task = spawn(PendingLogin {
            number,
            waiting: Arc::clone(&self.waiting),
        });
        waiting.tasks.insert(number, task);
        drop(waiting);
        oldest.iter().for_each(|(_, task)| task.abort());
        surplus > 0
    }
}

impl Drop for PendingLogin {
    fn drop(&mut self) {
        self.waiting.lock().tasks.remove(&self.number);
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::oneshot;

    use super::*;

    #[tokio::test]
    async fn the_oldest_is_aborted_and_a_finished_login_frees_its_slot() {
        let pending_logins = PendingLogins::new(2);
        let come = |speaks: oneshot::Receiver<()>| {
            let (ended, end) = oneshot::channel();
            let spawn = move |place: PendingLogin| {
                let task = async move {
                    let spoke = speaks.await.is_ok();
                    drop(place);
                    let _ = ended.send(spoke);
                };
                tokio::spawn(task).abort_handle()
            };
            (pending_logins.admit(Position::new(0, u64::MAX), spawn), end)
        };
        let (_silent, speaks) = oneshot::channel();
        let (made_room, first) = come(speaks);
        let (speak, speaks) = oneshot::channel();
        let (_, second) = come(speaks);
        let (_also_silent, speaks) = oneshot::channel();
        let (made_more_room, _third) = come(speaks);
        assert_eq!((made_room, made_more_room), (false, true));
        assert!(first.await.is_err(), "aborted");
        speak.send(()).unwrap();
        assert_eq!(second.await, Ok(true));
        let (_again_silent, speaks) = oneshot::channel();
        assert!(!come(speaks).0, "there is a free place");
    }
}
