//! Connections to database servers, and what the node knows about those servers.
//!
//! ```text
//! consistency, sharing ─► probe ─► backend ─► pool ─► dialer ─► dns, known_servers, passwords, versions
//! ```
//! [`pool`] lends connections to sessions, and [`backend`] speaks each protocol on them. [`probe`]
//! runs the node's own queries on servers. [`consistency`] tracks replication positions, and
//! [`sharing`] reads stored code from the servers' catalogs. [`pins`] records why a session must
//! keep its connection, and [`fence`] blocks statements on a node that is cut off from the cluster.
//! This crate knows neither client sockets nor sessions.
//!
//! Dropping a server connection instead of releasing it is always safe: the drop frees its slot and
//! updates its counters.
#![forbid(unsafe_code)]

pub mod advice;
pub mod backend;
pub mod compression;
mod connect_error;
pub mod consistency;
pub mod dialer;
pub mod dns;
pub mod fence;
pub mod findings;
pub mod gauge;
pub mod hashing;
pub mod known_servers;
pub mod login_limits;
pub mod login_warnings;
pub mod machine;
pub mod named_server;
pub mod notifiers;
pub mod passwords;
pub mod pins;
pub mod pool;
pub mod probe;
pub mod sharing;
#[cfg(any(test, feature = "test-util"))]
pub mod testing;
pub mod versions;
