//! Identifiers and statuses of protocols, hostgroups, rules and servers. They have a crate of their
//! own so that pure decisions about failover build without the data plane.
#![forbid(unsafe_code)]

mod counter;

use std::fmt;
use std::sync::Arc;

pub use counter::Counter;

/// ProxySQL's number of a server group; MySQL and PostgreSQL have separate number spaces.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Debug, Default)]
pub struct HostgroupId(pub u32);

/// `rule_id` of a `*_query_rules` row.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Debug)]
pub struct RuleId(pub i64);

/// A database protocol.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Debug)]
pub enum Protocol {
    /// MySQL and MariaDB.
    Mysql,
    /// PostgreSQL.
    Pgsql,
}

impl Protocol {
    /// The index in arrays that have one entry for each protocol.
    #[must_use]
    pub const fn index(self) -> usize {
        self as usize
    }
}

/// The address of a database server. Connections belong to the server; limits and counters belong
/// to its row in a hostgroup.
#[derive(Clone, PartialEq, Eq, Hash, PartialOrd, Ord, Debug)]
pub struct ServerAddress {
    /// Host name, address, or path of a Unix socket where `port` is 0.
    pub host: Arc<str>,
    /// TCP port; 0 = Unix socket.
    pub port: u16,
}

impl ServerAddress {
    /// Reads `host:port`, as an address is displayed.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let (host, port) = text.rsplit_once(':')?;
        Some(Self {
            host: host.into(),
            port: port.parse().ok()?,
        })
    }
}

impl fmt::Display for ServerAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.host, self.port)
    }
}

/// A server's status, spelled as in the tables. Shunning by the data plane itself shows only in
/// statistics.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ServerStatus {
    /// In service.
    Online,
    /// Temporarily excluded (too slow, or configured so); running work goes on.
    Shunned,
    /// The server's lag exceeds `max_replication_lag`; running work goes on.
    Lagging,
    /// The server is down or quarantined, and is shown as SHUNNED. Its connections are cut, because
    /// they may never answer.
    Unreachable,
    /// No new work; running transactions finish.
    OfflineSoft,
    /// Connections are cut.
    OfflineHard,
}

impl ServerStatus {
    /// All statuses, each at the index of its number.
    pub const ALL: [Self; 6] = [
        Self::Online,
        Self::Shunned,
        Self::Lagging,
        Self::Unreachable,
        Self::OfflineSoft,
        Self::OfflineHard,
    ];

    /// The status in `stats_*_connection_pool`, the only table that tells lag from other reasons.
    #[must_use]
    pub const fn as_pool_str(self) -> &'static str {
        if matches!(self, Self::Lagging) {
            "SHUNNED_REPLICATION_LAG"
        } else {
            self.as_str()
        }
    }

    /// The status in all other tables.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Online => "ONLINE",
            Self::Shunned | Self::Lagging | Self::Unreachable => "SHUNNED",
            Self::OfflineSoft => "OFFLINE_SOFT",
            Self::OfflineHard => "OFFLINE_HARD",
        }
    }
}

/// The five ways in which connections to servers can be protected.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum TlsMode {
    /// Plain text.
    Disable,
    /// TLS if the server offers it.
    Prefer,
    /// TLS or an error; the certificate is not checked.
    Require,
    /// TLS with a certificate of the configured CA.
    VerifyCa,
    /// Like `VerifyCa`, and the certificate's name must match.
    VerifyFull,
}
