//! Retrieval over the rows of a database.

pub mod batch;
pub mod store;
