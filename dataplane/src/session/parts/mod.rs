//! The parts of a session that both protocols use.

pub(crate) mod account;
pub(crate) mod begin;
pub(crate) mod failover;
