//! Workers and sessions: the top layer of the data plane, and the handle that a node holds.
//!
//! ```text
//! client ─► acceptor ─► worker (thread): session ─► plan ─► pool ─► server
//!                                           ▲                         │
//!                                           └── relay, chunk by chunk ┘
//! ```
//! The layers below are crates of their own: `quorumsql_config` (the configuration in force),
//! `quorumsql_observe` (counters and logs), `quorumsql_servers` (pools and server connections) and
//! `quorumsql_policy` (the plan of a statement, the cache and workload limits).
//!
//! | Module | Job |
//! |---|---|
//! | [`DataPlane`] | The handle: starts workers, swaps the configuration, reads statistics. |
//! | `frontend` | Logins and sessions in each protocol. `frontend/*/run.rs` shows the steps of a statement. |
//! | `session` | The parts of a session that both protocols share. |
//! | `mirror` | Runs the copies of mirrored statements. |
//! | [`worker`] | The threads, and the state that the sessions of one thread share. |
//! | [`logins`], [`client_limits`], [`private`] | Who may log in, how many clients may, and the listeners for the node's own clients. |
//!
//! Invariants:
//! - A session, its buffers and its server connection belong to one worker at a time. A plain
//!   statement takes no lock and writes nothing that workers share.
//! - A statement keeps the [`quorumsql_config::RuntimeConfig`] of its plan until it is answered. An
//!   idle session keeps none. The servers' roles are not part of that snapshot: the pool reads them
//!   anew for each attempt.
//! - A waiting session owns no buffer and no timer of the runtime.
//! - Dropping a server connection instead of releasing it is always safe: its slot and its counters
//!   follow.
//!
//! This crate knows nothing of consensus or SQLite, and decides no server's role. It keeps serving
//! with the configuration that it was given until it gets another, however long that takes.
#![forbid(unsafe_code)]

pub mod client_limits;
mod data_plane;
mod frontend;
pub mod logins;
mod mirror;
mod named_connections;
pub mod private;
mod session;
pub mod weak_commits;
pub mod worker;

pub use data_plane::{DataPlane, TransactionCounts};
pub use named_connections::NamedConnections;
pub use quorumsql_io::{DriverKind, NoIoUring};
pub use worker::DataPlaneOptions;
