//! Runs CPU-heavy work, such as hashing a password, on a short-lived `hashing` thread so that it
//! does not block a worker.

use std::collections::HashMap;
use std::sync::Arc;
use std::thread;

use parking_lot::Mutex;
use tokio::sync::{Mutex as Turn, OwnedMutexGuard, oneshot};

/// Unused per-caller queues are not dropped while there are fewer queues than this.
const MIN_SWEPT_CALLERS: usize = 1000;

/// A fair queue that hashes one password at a time.
///
/// Callers take turns, so a caller with a thousand requests does not starve the others. A request
/// that is cancelled before its turn never runs.
#[derive(Debug, Default)]
pub struct Hashing {
    turn: Arc<Turn<()>>,
    /// A lock for each caller, so that only one of its requests at a time waits for `turn`.
    callers: Mutex<Callers>,
}

#[derive(Debug, Default)]
struct Callers {
    queues: HashMap<Box<str>, Arc<Turn<()>>>,
    /// The number of queues in use at the last sweep. The next sweep comes at twice as many, so that
    /// a storm from many addresses does not make every login sweep.
    kept: usize,
}

/// The right to hash one password.
#[derive(Debug)]
pub struct HashingTurn {
    _own: OwnedMutexGuard<()>,
    turn: OwnedMutexGuard<()>,
}

impl Hashing {
    /// Runs `work` when it is the turn of `caller`, the address of a client or server. Returns
    /// `None` if `work` panicked or no thread could be started.
    ///
    /// Works on any runtime. Dropping the future gives up the place in the queue.
    pub async fn run<T: Send + 'static>(
        &self,
        caller: &str,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Option<T> {
        self.turn(caller).await.run(work).await
    }

    /// The waiting part of [`Self::run`], for a caller whose work may become unnecessary meanwhile.
    pub async fn turn(&self, caller: &str) -> HashingTurn {
        let own = {
            let Callers { queues, kept } = &mut *self.callers.lock();
            if queues.len() >= MIN_SWEPT_CALLERS.max(2 * *kept) {
                queues.retain(|_, own| Arc::strong_count(own) > 1);
                *kept = queues.len();
            }
            Arc::clone(queues.entry(caller.into()).or_default())
        };
        let _own = own.lock_owned().await;
        let turn = Arc::clone(&self.turn).lock_owned().await;
        HashingTurn { _own, turn }
    }
}

impl HashingTurn {
    /// Runs `work` on a thread. Returns `None` if `work` panicked or no thread could be started.
    pub async fn run<T: Send + 'static>(
        self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Option<T> {
        let Self { _own, turn } = self;
        let (sender, receiver) = oneshot::channel();
        let hashing = move || {
            // The send fails if the caller has stopped waiting.
            let _ = sender.send(work());
            drop(turn);
        };
        if let Err(error) = thread::Builder::new().name("hashing".into()).spawn(hashing) {
            tracing::error!(%error, "no thread for the passwords of clients and servers: a login fails");
        }
        receiver.await.ok()
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::sync::atomic::{AtomicBool, Ordering};
    use std::sync::mpsc;

    use super::*;

    fn block_on(test: impl Future<Output = ()>) {
        tokio::runtime::Builder::new_current_thread()
            .build()
            .unwrap()
            .block_on(test);
    }

    #[test]
    fn who_asks_often_keeps_nobody_waiting() {
        block_on(async {
            let hashing = Hashing::default();
            let order = Arc::new(Mutex::new(String::new()));
            let asked = ["a", "a", "a", "b", "a", "c", "b"].map(|asker| {
                let order = Arc::clone(&order);
                hashing.run(asker, move || order.lock().push_str(asker))
            });
            let mut all = pin!(futures::future::join_all(asked));
            // The first is held up until all have asked.
            {
                let _held = order.lock();
                assert!(futures::FutureExt::now_or_never(&mut all).is_none());
            }
            all.await;
            assert_eq!(*order.lock(), "abcabaa");
        });
    }

    #[test]
    fn work_is_done_elsewhere_and_a_panic_is_its_own() {
        block_on(async {
            let hashing = Hashing::default();
            let here = thread::current().id();
            assert_eq!(hashing.run("a", || panic!("as asked")).await, None::<()>);
            assert_eq!(
                hashing
                    .run("a", move || thread::current().id() == here)
                    .await,
                Some(false)
            );

            let (open, gate) = mpsc::sync_channel(1);
            let mut first = pin!(hashing.run("a", move || gate.recv()));
            let done = Arc::new(AtomicBool::new(false));
            let told = Arc::clone(&done);
            let mut given_up =
                Box::pin(hashing.run("a", move || told.store(true, Ordering::Relaxed)));
            assert!(
                futures::poll!(&mut first).is_pending()
                    && futures::poll!(&mut given_up).is_pending()
            );
            drop(given_up);
            open.send(()).unwrap();
            assert_eq!(first.await, Some(Ok(())));
            assert_eq!(hashing.run("a", || ()).await, Some(()));
            assert!(!done.load(Ordering::Relaxed), "nobody waited for it");
        });
    }
}
