//! The roles in `cluster_nodes` and `join_tokens`.

/// The feature level that introduced satellites.
pub(crate) const SATELLITE_LEVEL: u32 = 8;

/// What a member is meant to be.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum MemberRole {
    /// Votes once it has caught up.
    Voter,
    /// Has no vote, but can be promoted.
    Learner,
    /// A learner that is never promoted, refuses changes, and is removed if it stays away.
    Satellite,
}

impl MemberRole {
    /// Decodes the two flags by which messages carry a role.
    #[must_use]
    pub fn of_flags(is_voter: bool, is_satellite: bool) -> Self {
        match (is_voter, is_satellite) {
            (_, true) => Self::Satellite,
            (true, false) => Self::Voter,
            (false, false) => Self::Learner,
        }
    }

    /// Decodes a stored name.
    #[must_use]
    pub fn named(name: &str) -> Self {
        Self::of_flags(name == "voter", name == "satellite")
    }

    /// The stored name.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Voter => "voter",
            Self::Learner => "learner",
            Self::Satellite => "satellite",
        }
    }
}
