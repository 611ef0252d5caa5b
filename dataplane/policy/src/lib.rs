//! What becomes of a statement. Knows no socket and no protocol's bytes.
//!
//! [`pipeline::plan`] decides whether the session answers a statement, a rule answers it, it is
//! refused, or a server runs it. [`workload`] admits it under limits, [`cache`] stores its result, and
//! [`explain`] tells the same decisions step by step for `EXPLAIN RULES`.
#![forbid(unsafe_code)]

pub mod cache;
pub mod explain;
pub mod firewall;
pub mod pipeline;
pub mod vector;
pub mod workload;
