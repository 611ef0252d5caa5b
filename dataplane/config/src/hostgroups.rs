//! `*_hostgroup_attributes` and the variables that they override, as pools and sessions read them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use crate::ids::HostgroupId;
use crate::pool::choice::ServerChoice;

/// The attributes of all hostgroups of a protocol.
#[derive(Clone, Debug, Default)]
pub struct Hostgroups {
    /// Of those with a row.
    pub rows: BTreeMap<HostgroupId, Arc<HostgroupAttributes>>,
    /// Of all others: what the variables say.
    pub others: Arc<HostgroupAttributes>,
}

impl Hostgroups {
    /// What is in force for one.
    #[must_use]
    pub fn of(&self, hostgroup: HostgroupId) -> &Arc<HostgroupAttributes> {
        self.rows.get(&hostgroup).unwrap_or(&self.others)
    }
}

/// What is in force for one hostgroup.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct HostgroupAttributes {
    /// `None` = its connections are as the server makes them.
    pub setup: Option<Arc<ConnectionSetup>>,
    /// `multiplex`; `false` = a connection serves one session and ends with it.
    pub multiplex: bool,
    /// `free_connections_pct`; `None` = the variable.
    pub free_connections_pct: Option<u32>,
    /// `connection_warming`: statements open new connections until there are as many as may be idle.
    pub warming: bool,
    /// `min_pool_size`: connections of each kind that this node keeps to each server.
    pub min_pool_size: u32,
    /// `reserve_pool_size`: connections beyond a server's `max_connections`.
    pub reserve_pool_size: u32,
    /// `reserve_pool_timeout_ms`: the wait after which a statement may have one of those.
    pub reserve_pool_timeout: Duration,
    /// `throttle_connections_per_sec`: new connections of this node.
    pub connections_per_second: u32,
    /// `default_query_timeout`; `None` = the variable.
    pub query_timeout: Option<Duration>,
    /// `handle_warnings` (MySQL): a connection is kept for SHOW WARNINGS.
    pub handle_warnings: bool,
    /// `vector_mode` is `emulate` (MySQL): an index answers `DISTANCE()`.
    pub emulates_distance: bool,
    /// `balance`, `zones` and `slow_start_ms`; `None` = servers are chosen by weight alone.
    pub choice: Option<Arc<ServerChoice>>,
}

impl Default for HostgroupAttributes {
    fn default() -> Self {
        Self {
            setup: None,
            multiplex: true,
            free_connections_pct: None,
            warming: false,
            min_pool_size: 0,
            reserve_pool_size: 0,
            reserve_pool_timeout: Duration::from_secs(5),
            connections_per_second: 1_000_000,
            query_timeout: None,
            handle_warnings: true,
            emulates_distance: false,
            choice: None,
        }
    }
}

/// What makes a hostgroup's connections differ from others to the same server. Pools exchange only connections with equal setups.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ConnectionSetup {
    /// `init_connect`: runs after the login and after each reset; empty = nothing.
    pub statements: String,
    /// PostgreSQL: what `init_connect` sets, as start-up parameters, so that the server itself returns to it at RESET.
    pub parameters: Vec<(String, String)>,
    /// `ignore_session_variables`: settings of sessions that these connections are not given.
    pub ignored: Vec<String>,
}

impl ConnectionSetup {
    pub(crate) fn ignores(&self, variable: &str) -> bool {
        self.ignored.iter().any(|name| name == variable)
    }
}
