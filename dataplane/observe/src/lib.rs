//! What the data plane counts and logs: counters, digests, query and audit logs, and spans.
//!
//! Each worker writes only its own cells and buffers, so the query path takes no shared lock.
//! Readers sum the cells when statistics are asked for. Nothing here decides about a statement.
#![forbid(unsafe_code)]

pub mod logs;
pub mod mirror;
pub mod statement;
pub mod stats;
