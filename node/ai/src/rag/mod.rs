//! Retrieval over the rows of a database.

pub mod batch;
pub mod binlog;
pub mod store;
