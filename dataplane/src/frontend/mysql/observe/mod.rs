//! Logs, mirrors and process lists. Any step may call these, and they change nothing else.

pub(super) mod inspect;
pub(super) mod log;
pub(super) mod mirror;
