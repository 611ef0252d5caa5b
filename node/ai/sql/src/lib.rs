//! SQL access to *targets*: the databases that MCP tools and retrieval read.
//!
//! Every connection goes through this node's data plane ([`connection`]), so the worker holds no
//! password. Three barriers keep a call from writing, and each suffices alone:
//!
//! 1. The target's account has no privilege that writes ([`account`]).
//! 2. Statements run in a read-only transaction.
//! 3. A connection carries one statement at a time.
//!
//! [`read_only`] checks a statement's text as well, to give clear errors and to refuse locks,
//! sleeps and access to files. [`schema`] and [`plan`] read metadata. Tools get results as JSON
//! ([`rows`]), and retrieval gets them as bytes ([`raw`], [`key`]). Both encode values with
//! [`value`].

pub mod account;
pub mod connection;
pub mod dialect;
pub mod key;
pub mod plan;
pub mod raw;
pub mod read_only;
pub mod rows;
pub mod schema;
pub mod skip;
pub mod time;
pub mod value;
