//! A thread for work that would hold up a worker, such as hashing a password.

use std::collections::HashMap;
use std::sync::Arc;
use std::thread;

use parking_lot::Mutex;
use tokio::sync::{Mutex as Turn, oneshot};

/// Askers that are remembered before those who have gone are forgotten.
const MANY: usize = 1000;

/// Hashes one password at a time. Those who ask take turns, so that one who asks a thousand times keeps nobody else waiting; what nobody waits
/// for any more is not done.
#[derive(Debug, Default)]
pub struct Hashing {
    turn: Arc<Turn<()>>,
    /// Each waits for one turn at a time.
    askers: Mutex<HashMap<Box<str>, Arc<Turn<()>>>>,
}

impl Hashing {
    /// Runs `work` when it is `asker`'s turn: the address of a client or server. `None` = it panicked, or the system has no thread left.
    /// Works on any runtime; who stops waiting gives up its turn.
    pub async fn run<T: Send + 'static>(
        &self,
        asker: &str,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Option<T> {
        let own = {
            let mut askers = self.askers.lock();
            if askers.len() >= MANY {
                askers.retain(|_, own| Arc::strong_count(own) > 1);
            }
            Arc::clone(askers.entry(asker.into()).or_default())
        };
        let _own = own.lock().await;
        let turn = Arc::clone(&self.turn).lock_owned().await;
        let (tell, told) = oneshot::channel();
        let hashing = move || {
            // Whoever has stopped waiting meanwhile needs no answer.
            let _ = tell.send(work());
            drop(turn);
        };
        if let Err(error) = thread::Builder::new().name("hashing".into()).spawn(hashing) {
            tracing::error!(%error, "no thread for the passwords of clients and servers: a login fails");
        }
        told.await.ok()
    }
}
