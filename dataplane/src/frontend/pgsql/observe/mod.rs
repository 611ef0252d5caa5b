//! What only observes a session: logs, mirrors and process lists. Any step may call it, and it
//! changes nothing that a request depends on.

mod inspect;
pub(crate) mod log;
pub(crate) mod mirror;
pub(crate) mod weak_commits;
