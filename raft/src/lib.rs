//! Consensus and storage: the log, the replicated admin tables, and the peers of a quorumsql cluster.
//!
//! `node` sees this crate through [`command`] (what can be asked and answered), `handle::Consensus` (who is asked) and
//! [`tables`] (what the rows are). openraft's types never leave it.
//!
//! The life of a change:
//! ```text
//!  submit ─► leader's proposer ─► log entry ─► quorum ─► apply on every node ─► watch ─► node::runtime
//!            │ BEGIN, for 50 ms at most                   │ one SQLite transaction
//!            │  statement, rows captured by triggers      │  request id known? base rows unchanged?
//!            │  the entry applied to try it               │  rows, strictly; hashes, dirty keys, revision, history
//!            └ ROLLBACK                                   └ last_index
//! ```
//! To be read in this order: [`command`], `proposer` (`worker`, `batch`, `speculation`), `state_machine` (`apply`, `changes`,
//! `layer_copy`), then `core`, `log_store`, `machine`, `network`, `membership`.
//!
//! What a commit promises: a quorum has the entry on disk, and every node that reaches its index has the same rows, hashes
//! and result. SQL text is never executed at apply, and apply reads no clock and no randomness.
//!
//! What this crate does not do: it knows rows, not routing. What a row means, and what this node observes, is `node`'s.
//!
//! Invariants around openraft: no leader is restored after a restart (R1); nothing is applied that the own log does not hold
//! durably (R2); the commit mark never exceeds the log (R3); a state that is ahead of its log gets a snapshot first (R4). A
//! storage error ends this node's part in consensus, never the process.
#![forbid(unsafe_code)]

mod blocking;
mod convert;
mod core;
mod divergence;
pub mod error;
mod handle;
mod identity;
mod log_store;
mod machine;
pub mod membership;
mod network;
mod options;
mod own_file;
mod peer_port;
mod proposer;
pub mod recovery;
mod runtime;
mod snapshots;
mod status;
#[cfg(test)]
mod tests;
mod type_config;

pub use self::core::{
    BatchHandler, FailoverHandler, KillHandler, Leadership, StatsHandler, VacateHandler,
};
pub use divergence::Leave;
pub use handle::Consensus;
pub use identity::Identity;
pub use network::limited_stream::{LimitLifter, LimitedStream, StreamLimiter, StreamLimits};
pub use network::pending_logins::{PendingLogin, PendingLogins};
pub use network::seeds::Seeds;
pub use network::validity::expired_on;
pub use options::{LogStoreKind, RaftOptions, Timings};
pub use proposer::{Draft, DraftReader, TableRead};
pub use status::{ClusterStatus, LogStatus, MemberStatus};
