//! The levels of read consistency, which variables, users and query rules can ask for.

use std::str::FromStr;

/// `mysql-read_consistency`, `pgsql-read_consistency`: the writes that a read on a replica must
/// see.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum ReadConsistency {
    /// No guarantee: the replica may lag.
    #[default]
    Eventual,
    /// The session's own writes.
    Session,
    /// Every write that was acknowledged to any client.
    Strong,
}

impl ReadConsistency {
    /// The level as the variable spells it.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Eventual => "eventual",
            Self::Session => "session",
            Self::Strong => "strong",
        }
    }
}

impl FromStr for ReadConsistency {
    type Err = ();

    fn from_str(text: &str) -> Result<Self, ()> {
        [Self::Eventual, Self::Session, Self::Strong]
            .into_iter()
            .find(|level| level.as_str().eq_ignore_ascii_case(text))
            .ok_or(())
    }
}
