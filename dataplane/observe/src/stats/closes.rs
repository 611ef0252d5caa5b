//! The reasons for which the pools close server connections.

use quorumsql_types::{HostgroupId, ServerAddress};

/// Why a pooled server connection was closed. Operators see [`Self::name`].
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum CloseReason {
    /// The server or the network ended the connection, or a ping got no answer.
    Lost,
    /// The session gave the connection up before the server had answered.
    Interrupted,
    /// The session gave the connection up inside a transaction.
    OpenTransaction,
    /// A cancel request could still have hit another client's statement.
    CancelPending,
    /// The connection had state of its session that no reset has cleared.
    SessionState,
    /// Stored code may have left state on the connection.
    StoredCode,
    /// The server is no longer ONLINE in the hostgroup.
    ServerOffline,
    /// The server's IP address or its settings for connections have changed.
    Reconfigured,
    /// A command such as `PAUSE`, a change of users, a cutover or the node's end emptied the pool.
    Retired,
    /// The server has since refused a login of the same account.
    LoginRefused,
    /// There were more connections than `max_connections` or `pgsql_pools` allows.
    OverLimit,
    /// The connection reached `connection_max_age_ms`.
    MaxAge,
    /// The server refused a login for lack of connections.
    ServerFull,
    /// The connection was idle beyond `free_connections_pct`, or in a reserve pool.
    Surplus,
    /// No session used the connection for ten minutes.
    IdleTimeout,
    /// A waiting session needed the place for a connection with another user or database.
    SlotNeeded,
    /// A session could not use the connection, and opened a new one in its place.
    Replaced,
    /// The connection kept its database from being dropped, renamed or copied.
    DatabaseNeeded,
    /// The node had run out of file descriptors.
    NoDescriptors,
}

impl CloseReason {
    /// The name in tables, metrics and logs.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Lost => "lost",
            Self::Interrupted => "interrupted",
            Self::OpenTransaction => "open_transaction",
            Self::CancelPending => "cancel_pending",
            Self::SessionState => "session_state",
            Self::StoredCode => "stored_code",
            Self::ServerOffline => "server_offline",
            Self::Reconfigured => "reconfigured",
            Self::Retired => "retired",
            Self::LoginRefused => "login_refused",
            Self::OverLimit => "over_limit",
            Self::MaxAge => "max_age",
            Self::ServerFull => "server_full",
            Self::Surplus => "surplus",
            Self::IdleTimeout => "idle_timeout",
            Self::SlotNeeded => "slot_needed",
            Self::Replaced => "replaced",
            Self::DatabaseNeeded => "database_needed",
            Self::NoDescriptors => "no_descriptors",
        }
    }
}

/// The key of a row of `stats_*_connection_closes`.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct CloseKey {
    /// The hostgroup for which the connections were opened.
    pub hostgroup: HostgroupId,
    /// The server's address.
    pub address: ServerAddress,
    /// Why the connections were closed.
    pub reason: CloseReason,
}
