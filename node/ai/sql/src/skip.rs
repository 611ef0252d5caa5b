//! The values of a target's `skip_reason` by which code decides. The node sends the reason to the
//! worker as text, and other values are only shown.

/// Why a target cannot be used.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SkipReason {
    /// The target's row has `active = 0`.
    Inactive,
    /// The worker has not checked the target's account yet.
    NotChecked,
    /// The target's hostgroup is empty, as during an outage.
    NoServers,
    /// The target needs a read-only server, but its hostgroup holds a writer, as after a failover.
    HasWriter,
}

impl SkipReason {
    /// The text of the column `skip_reason`.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Inactive => "inactive",
            Self::NotChecked => "account not checked yet",
            Self::NoServers => "hostgroup has no servers",
            Self::HasWriter => "hostgroup has a writer",
        }
    }

    /// Reads a `skip_reason`; `None` for an empty text and for any other reason.
    pub fn parse(text: &str) -> Option<Self> {
        let all = [
            Self::Inactive,
            Self::NotChecked,
            Self::NoServers,
            Self::HasWriter,
        ];
        all.into_iter().find(|reason| reason.as_str() == text)
    }
}
