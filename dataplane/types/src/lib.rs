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

/// Which of the two data planes.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Debug)]
pub enum Protocol {
    /// MySQL and MariaDB.
    Mysql,
    /// PostgreSQL.
    Pgsql,
}

impl Protocol {
    /// Place in arrays of two.
    #[must_use]
    pub const fn index(self) -> usize {
        self as usize
    }
}

/// A database process; connections belong to it, limits and counters to its row in a hostgroup.
#[derive(Clone, PartialEq, Eq, Hash, PartialOrd, Ord, Debug)]
pub struct ServerAddress {
    /// Host name, address, or path of a Unix socket where `port` is 0.
    pub host: Arc<str>,
    /// TCP port; 0 = Unix socket.
    pub port: u16,
}

impl fmt::Display for ServerAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.host, self.port)
    }
}

/// Server statuses, spelled as in the tables. What the data plane itself shuns is not here but in its statistics.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ServerStatus {
    /// In service.
    Online,
    /// Temporarily excluded (too slow, or configured so); running work goes on.
    Shunned,
    /// It is further behind its source than `max_replication_lag` allows; running work goes on.
    Lagging,
    /// It is down or quarantined: shown as SHUNNED, and its connections are cut, as nobody knows when or what they would answer.
    Unreachable,
    /// No new work; running transactions finish.
    OfflineSoft,
    /// Connections are cut.
    OfflineHard,
}

impl ServerStatus {
    /// Each at the place of its number.
    pub const ALL: [Self; 6] = [
        Self::Online,
        Self::Shunned,
        Self::Lagging,
        Self::Unreachable,
        Self::OfflineSoft,
        Self::OfflineHard,
    ];

    /// The word in `stats_*_connection_pool`, the only table that tells lag from other reasons.
    #[must_use]
    pub const fn as_pool_str(self) -> &'static str {
        if matches!(self, Self::Lagging) {
            "SHUNNED_REPLICATION_LAG"
        } else {
            self.as_str()
        }
    }

    /// The word in the other tables.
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
    /// As `VerifyCa`, and the name must match.
    VerifyFull,
}
