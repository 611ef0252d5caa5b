//! Tests of admin sessions on a cluster of one node.

mod faces;
pub(crate) mod script;
