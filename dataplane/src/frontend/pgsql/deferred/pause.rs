//! One timer for all sessions of a worker that wait for their client with a deferred command.
//!
//! The worker's ticks are too coarse for this wait, and a timer for each transaction would cost more.

use std::cell::{Cell, RefCell};
use std::rc::{Rc, Weak};
use std::time::Duration;

use quorumsql_io::driver;

/// A pause is over after one to two such periods. That is enough for a round trip to a client in
/// the same region, and for an ORM to build its statement.
const PERIOD: Duration = Duration::from_millis(3);

/// The pauses that have begun in the present period; `None` while the timer does not run.
#[derive(Default)]
pub(crate) struct Pauses(Rc<RefCell<Option<Vec<Weak<Pause>>>>>);

/// A session's wait for its client. Dropping it ends the wait.
pub(crate) struct Pause {
    is_over: Cell<bool>,
    wake: Box<dyn Fn()>,
}

impl Pause {
    pub(crate) fn is_over(&self) -> bool {
        self.is_over.get()
    }
}

impl Pauses {
    /// Begins a pause, which calls `wake` when it is over.
    pub(crate) fn begin(&self, wake: Box<dyn Fn()>) -> Rc<Pause> {
        let pause = Rc::new(Pause {
            is_over: Cell::new(false),
            wake,
        });
        let mut new = self.0.borrow_mut();
        let new = new.get_or_insert_with(|| {
            driver::spawn(Self(Rc::clone(&self.0)).run());
            Vec::new()
        });
        new.push(Rc::downgrade(&pause));
        pause
    }

    async fn run(self) {
        while let Some(due) = self.0.take().filter(|new| !new.is_empty()) {
            self.0.replace(Some(Vec::new()));
            driver::sleep(PERIOD).await;
            for pause in due.iter().filter_map(Weak::upgrade) {
                pause.is_over.set(true);
                (pause.wake)();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use quorumsql_servers::testing::block_on;

    use super::*;

    #[test]
    fn only_a_pause_that_lasts_wakes_its_session_and_the_timer_then_stops() {
        block_on(async {
            let pauses = Pauses::default();
            let woken = Rc::new(Cell::new(0));
            let begin = || {
                let woken = Rc::clone(&woken);
                pauses.begin(Box::new(move || woken.update(|count| count + 1)))
            };
            for round in 1..3 {
                drop(begin());
                let lasting = begin();
                while pauses.0.borrow().is_some() {
                    driver::sleep(PERIOD).await;
                }
                assert_eq!((lasting.is_over(), woken.get()), (true, round));
            }
        });
    }
}
