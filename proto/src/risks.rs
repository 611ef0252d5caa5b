//! The risks in a domain's status that `ctl` picks out.

/// The start of the risk of a domain whose servers cannot confirm their primary.
pub const NO_CONFIRMATION: &str = "writes stop on a node that loses the leader";
