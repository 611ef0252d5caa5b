//! What the pools of all workers share about one referenced password at one server.

use std::sync::Arc;
use std::sync::atomic::{AtomicU8, AtomicU64, Ordering};

use tokio::sync::{Mutex, MutexGuard};

use crate::pool::Limit;

/// What the last login means for the connections that are open.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Health {
    /// They age as usual.
    Working,
    /// They stay, because no other can be opened.
    Rotating,
    /// They are closed.
    Refused,
}

#[derive(Default)]
pub(crate) struct Standing {
    health: AtomicU8,
    /// The number of the pools' logins that have ended.
    logins: AtomicU64,
    first_login: Mutex<()>,
    /// Each pooled connection holds a clone.
    pub(crate) connections: Arc<()>,
    /// A limit without permits, at which requests wait for those connections in a rotation.
    pub(crate) queue: Arc<Limit>,
}

impl Standing {
    pub(crate) fn health(&self) -> Health {
        [Health::Working, Health::Rotating, Health::Refused]
            [usize::from(self.health.load(Ordering::Acquire))]
    }

    pub(super) fn set_health(&self, health: Health) {
        self.health.store(health as u8, Ordering::Release);
    }

    pub(crate) fn has_connections(&self) -> bool {
        Arc::strong_count(&self.connections) > 1
    }

    pub(crate) fn logins(&self) -> u64 {
        self.logins.load(Ordering::Acquire)
    }

    pub(crate) fn count_login(&self) {
        self.logins.fetch_add(1, Ordering::Release);
    }

    /// Lets one login of a burst go first, and the others together when it has ended. A changed
    /// password then costs one failed login. The first holds the result until its end.
    pub(crate) async fn turn(&self) -> Option<MutexGuard<'_, ()>> {
        let before = self.logins();
        let turn = self.first_login.lock().await;
        (self.logins() == before).then_some(turn)
    }
}
