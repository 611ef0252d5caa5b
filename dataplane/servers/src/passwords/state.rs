//! What the pools of all workers share about one referenced password at one server.

use std::sync::Arc;
use std::sync::atomic::{AtomicU8, AtomicU64, Ordering};

use tokio::sync::{Mutex, MutexGuard};

/// The result of the last login with the password.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum PasswordStatus {
    Working,
    /// The server has refused the password, and the reference may soon give another.
    Rotating,
    /// The server has refused the password, and no other is awaited.
    Refused,
}

#[derive(Default)]
pub(crate) struct PasswordState {
    status: AtomicU8,
    /// The number of the pools' logins that have ended.
    logins: AtomicU64,
    first_login: Mutex<()>,
    /// The number of [`PasswordUse`]s.
    connections: AtomicU64,
}

/// Counts one pooled connection that has logged in with the password, until it is dropped.
pub(crate) struct PasswordUse(Arc<PasswordState>);

impl PasswordUse {
    pub(crate) fn new(state: Arc<PasswordState>) -> Self {
        state.connections.fetch_add(1, Ordering::Relaxed);
        Self(state)
    }

    pub(crate) fn status(&self) -> PasswordStatus {
        self.0.status()
    }
}

impl Drop for PasswordUse {
    fn drop(&mut self) {
        self.0.connections.fetch_sub(1, Ordering::Relaxed);
    }
}

impl PasswordState {
    pub(crate) fn status(&self) -> PasswordStatus {
        use PasswordStatus::{Refused, Rotating, Working};
        [Working, Rotating, Refused][usize::from(self.status.load(Ordering::Acquire))]
    }

    pub(super) fn set_status(&self, status: PasswordStatus) {
        self.status.store(status as u8, Ordering::Release);
    }

    pub(crate) fn has_connections(&self) -> bool {
        self.connections.load(Ordering::Relaxed) > 0
    }

    fn logins(&self) -> u64 {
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
