//! Reading from targets: connections, the read-only check, descriptions of schemas, and the tools
//! that are made of them.
//!
//! Three things keep a call from writing, each by itself: the account (`account`), the read-only
//! transaction, and a connection that carries one statement at a time (both in `connection`).

pub mod account;
pub mod connection;
pub mod dialect;
pub mod key;
pub mod plan;
pub mod raw;
pub mod read_only;
pub mod rows;
pub mod schema;
pub mod time;
