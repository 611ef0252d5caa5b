//! Connections to database servers, and what the node knows about those servers.
//!
//! ```text
//! consistency, sharing ─► probe ─► backend ─► pool ─► dialer ─► dns, known_servers, versions
//! ```
//! [`pool`] lends connections and [`backend`] speaks each protocol on them. [`probe`] asks servers
//! questions of the node's own. [`consistency`] follows replication positions, and [`sharing`] reads
//! stored code from catalogs. Nothing here knows a client's socket or a session.
//!
//! Dropping a server connection instead of releasing it is always right: its slot and its counters follow.
#![forbid(unsafe_code)]

pub mod backend;
pub mod compression;
pub mod consistency;
pub mod dialer;
pub mod dns;
pub mod fence;
pub mod gauge;
pub mod hashing;
pub mod known_servers;
pub mod notifiers;
pub mod pins;
pub mod pool;
pub mod probe;
pub mod sharing;
#[cfg(any(test, feature = "test-util"))]
pub mod testing;
pub mod versions;
