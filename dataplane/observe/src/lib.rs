//! The data plane's statistics and logs: counters, digests, query and audit logs, and spans.
//!
//! Each worker writes only its own counters (its *cells*) and log buffers, so the query path takes
//! no shared lock. Readers sum the cells of all workers on request. This crate makes no decision
//! about a statement.
//!
//! [`stats`] has the counters, [`logs`] the logs and spans, and [`mirror`] the results of query
//! mirroring. [`statement`] caches the scans of statement texts, each with a link to its counters.
#![forbid(unsafe_code)]

pub mod logs;
pub mod mirror;
pub mod statement;
pub mod stats;
