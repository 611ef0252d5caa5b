//! Which session a connection serves, and since when. A KILL of the connection's id must not hit a
//! session that got it after the id was read.

use std::time::Instant;

/// The last session that has used a connection.
#[derive(Clone, Copy, Debug, Default)]
pub enum Tenure {
    /// No session has used the connection.
    #[default]
    Unused,
    /// Only the session with this id has.
    First(u32),
    /// The session with this id took the connection over from another, at this time.
    Later(u32, Instant),
}

impl Tenure {
    /// Notes that `session` uses the connection.
    #[inline]
    pub fn pass_to(&mut self, session: u32) {
        match *self {
            Self::Unused => *self = Self::First(session),
            Self::First(last) | Self::Later(last, _) if last == session => {}
            Self::First(_) | Self::Later(..) => *self = Self::Later(session, Instant::now()),
        }
    }

    /// When `session`, which has the connection now, took it over from another session, if it did.
    #[must_use]
    pub fn taken_over_by(mut self, session: u32) -> Option<Instant> {
        self.pass_to(session);
        match self {
            Self::Unused | Self::First(_) => None,
            Self::Later(_, since) => Some(since),
        }
    }
}
