//! Runs CPU-heavy work, such as hashing a password, on a short-lived `hashing` thread so that it
//! does not block a worker.

use std::collections::HashMap;
use std::sync::Arc;
use std::thread;

use parking_lot::Mutex;
use tokio::sync::{Mutex as Turn, oneshot};

/// Number of per-caller queues at which the unused ones are dropped.
const MAX_CALLERS: usize = 1000;

/// A fair queue that hashes one password at a time.
///
/// Callers take turns, so a caller with a thousand requests does not starve the others. A request
/// that is cancelled before its turn never runs.
#[derive(Debug, Default)]
pub struct Hashing {
    turn: Arc<Turn<()>>,
    /// A lock for each caller, so that only one of its requests at a time waits for `turn`.
    callers: Mutex<HashMap<Box<str>, Arc<Turn<()>>>>,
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
        let own = {
            let mut callers = self.callers.lock();
            if callers.len() >= MAX_CALLERS {
                callers.retain(|_, own| Arc::strong_count(own) > 1);
            }
            Arc::clone(callers.entry(caller.into()).or_default())
        };
        let _own = own.lock().await;
        let turn = Arc::clone(&self.turn).lock_owned().await;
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
