//! The policy layer of the data plane: decides how each statement is handled.
//!
//! [`pipeline::plan`] is the entry point. It decides whether a statement is answered by its
//! session, answered by a rule, refused, or sent to a server. The other modules support that
//! decision:
//!
//! - [`workload`] admits, queues or refuses statements under limits and circuit breakers.
//! - [`cache`] is the query cache.
//! - [`firewall`] records statements that the whitelist lacks, and learns new entries.
//! - [`explain`] reports the pipeline's decisions step by step for `EXPLAIN RULES`.
//! - [`vector`] builds the SQL that emulates `DISTANCE()`.
//!
//! This crate does no socket I/O and encodes no protocol messages. The sessions in the `dataplane`
//! crate carry out its decisions.
#![forbid(unsafe_code)]

pub mod cache;
pub mod explain;
pub mod firewall;
pub mod pipeline;
pub mod vector;
pub mod workload;
