//! Server errors, lost connections, and requests that run again.

pub(crate) mod error;
pub(crate) mod error_outcome;
pub(crate) mod failover;
pub(crate) mod lost;
pub(crate) mod retry;
