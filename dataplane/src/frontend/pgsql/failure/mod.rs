//! The failure step: the proxy's own [`refusal`]s, a server's [`error`]s, [`lost`] connections, and
//! the requests that [`retry`] lets run again. A failure may end anything that the session is doing,
//! so this step works on the whole session.

mod error;
mod error_outcome;
pub(crate) mod failover;
mod lost;
pub(crate) mod lost_transaction;
mod refusal;
pub(crate) mod retry;
