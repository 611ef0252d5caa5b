//! What only observes a session: the [`log`]s, the [`mirror`] and process lists ([`inspect`]). Any
//! step may call these, and they change nothing else.

pub(super) mod inspect;
pub(super) mod log;
pub(super) mod mirror;
