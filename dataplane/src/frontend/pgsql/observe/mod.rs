//! What only observes a session. Any step may call it.

pub(crate) mod inspect;
pub(crate) mod log;
pub(crate) mod mirror;
pub(crate) mod weak_commits;
