//! Server errors, lost connections and retries.

pub(super) mod lost;
pub(super) mod lost_transaction;
pub(super) mod retry;
