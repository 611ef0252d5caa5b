//! Consensus: the Raft log, the peers and members of a cluster, and the proposer that turns a write
//! into a log entry. The tables that the entries change are in [`quorumsql_store`].
//!
//! The node uses this crate through [`Consensus`]. openraft's types never leave the crate.
//!
//! The life of a change:
//! ```text
//!  submit ─► leader's proposer ─► log entry ─► quorum ─► apply on every node ─► watch ─► node::runtime
//!            │ BEGIN, for 50 ms at most                   │ one SQLite transaction
//!            │  statement, rows captured by triggers      │  request id known? base rows unchanged?
//!            │  the entry applied to try it               │  rows, strictly; hashes, dirty keys, revision, history
//!            └ ROLLBACK                                   └ last_index
//! ```
//! A commit promises that a quorum has the entry on disk, and that every node that reaches the
//! entry's index has the same rows, hashes and result.
//!
//! A module uses only modules of its own row and of the rows above:
//!
//! | modules | job |
//! |---|---|
//! | `type_config`, `convert`, `identity`, `status` | openraft's types, their messages, the data directory |
//! | `proposer` | runs a statement on the leader and captures its row changes as an entry |
//! | `snapshots`, `options`, `presence` | snapshot files; settings; detects deleted files |
//! | `log_store`, `full_disk`, `divergence`, `machine` | the durable log; drives the store's state machine |
//! | `participation`, `network` | whether this node may vote and lead now; calls to peers, their TLS and keys |
//! | `core`, `membership` | the running node; how nodes join, change role and leave |
//! | `peer_port`, `recovery` | the server that peers call; backup and restore |
//! | `handle` | [`Consensus`] |
//!
//! Rules around openraft, which comments cite by number:
//!
//! - R1: a node that was the leader is never restored as leader after a restart.
//! - R2: an entry is applied only after this node's log holds it durably.
//! - R3: the commit mark never exceeds the log.
//! - R4: a state that is ahead of its log gets a snapshot first.
//!
//! A storage error ends this node's part in consensus, never the process. A slow disk only suspends it.
#![forbid(unsafe_code)]

mod blocking;
mod convert;
mod core;
mod divergence;
pub mod error;
mod full_disk;
mod handle;
mod identity;
mod log_store;
mod machine;
pub mod membership;
mod network;
mod options;
mod own_file;
mod participation;
mod peer_port;
mod presence;
mod proposer;
pub mod recovery;
mod runtime;
mod snapshots;
mod status;
#[cfg(test)]
mod tests;
mod type_config;

pub use self::core::{
    BatchHandler, FailoverHandler, KillHandler, LEADER_WAIT, Leadership, NoticeHandler, Readiness,
    Shortfall, StatsHandler, VacateHandler,
};
pub use divergence::Leave;
pub use handle::Consensus;
pub use identity::Identity;
pub use network::MAX_STATEMENT_BYTES;
pub use network::certificates::MYSQL_RSA_KEY;
pub use network::limited_stream::{LimitLifter, LimitedStream, StreamLimiter, StreamLimits};
pub use network::pending_logins::{PendingLogin, PendingLogins};
pub use network::seeds::Seeds;
pub use network::validity::expired_on;
pub use options::{LogStoreKind, RaftOptions, Timings};
pub use proposer::{Draft, DraftReader, TableRead};
pub use status::{Abstention, ClusterStatus, LogStatus, MemberStatus};
