//! The names of the obstacles to a cutover.

use crate::words;

words! {
    /// Why a cutover is refused or undone.
    #[derive(serde::Deserialize)]
    Cause {
        /// A grant, a setting, a subscription, a slot or a standby is missing or wrong.
        Setup = "setup",
        /// A table is not replicated in both directions.
        Tables = "tables",
        Schema = "schema",
        /// A prepared transaction exists.
        Prepared = "prepared",
        /// The target or a standby does not catch up in time, or its replication has stopped.
        Lag = "lag",
        Login = "login",
        /// The target's rows differ, or its indexes may be in the wrong order.
        Data = "data",
        /// A type has another OID on the target.
        Types = "types",
        /// Sessions exist that cannot move.
        Sessions = "sessions",
        Unlogged = "unlogged",
        Matviews = "matviews",
        LargeObjects = "large_objects",
        /// A user passes the connection limit.
        Superuser = "superuser",
        /// Other slots, subscriptions or jobs stay behind.
        Consumers = "consumers",
        /// A server of the target's side is reached without the TLS that the source's side has.
        Tls = "tls",
        Settings = "settings",
        /// A statement or a transaction has outlasted `drain_ms`.
        Drain = "drain",
        /// A primary has failed, restarted or lost its role.
        Down = "down",
        /// An operator has sent `FAILOVER ABORT`.
        Aborted = "aborted",
    }
}

words! {
    /// The effect of a finding, from worst to mildest.
    Level {
        Refuse = "refuse",
        /// The cutover is refused unless `ACCEPT` names the cause.
        Accept = "accept",
        Note = "note",
    }
}

impl Cause {
    /// The causes that `ACCEPT` may name.
    pub const ACCEPTABLE: [Self; 8] = [
        Self::Types,
        Self::Sessions,
        Self::Unlogged,
        Self::Matviews,
        Self::LargeObjects,
        Self::Superuser,
        Self::Consumers,
        Self::Tls,
    ];

    /// The effect of a finding with this cause.
    pub fn level(self) -> Level {
        match self {
            Self::Settings => Level::Note,
            _ if Self::ACCEPTABLE.contains(&self) => Level::Accept,
            _ => Level::Refuse,
        }
    }
}

/// The most characters of a failure's text, which may quote a server.
const MAX_TEXT: usize = 2000;

/// The reason why a cutover does not begin, or does not finish.
#[derive(Clone, PartialEq, Eq, Debug, serde::Serialize, serde::Deserialize, thiserror::Error)]
#[error("{cause}: {text}")]
pub struct Failure {
    /// The obstacle, as a word for programs.
    pub cause: Cause,
    /// The obstacle, for the operator.
    pub text: String,
}

impl Failure {
    /// A failure whose text is short enough for the Raft log.
    pub fn new(cause: Cause, text: impl AsRef<str>) -> Self {
        let text = text.as_ref().chars().take(MAX_TEXT).collect();
        Self { cause, text }
    }
}
