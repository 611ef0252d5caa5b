//! What the node guarantees around its worker.

pub(crate) mod audit;
pub(crate) mod targets;
pub(crate) mod tokens;
pub(crate) mod worker;
