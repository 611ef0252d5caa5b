//! The node's guarantees around the AI worker.

pub(crate) mod audit;
pub(crate) mod targets;
pub(crate) mod tokens;
pub(crate) mod worker;
