//! `*_hostgroup_attributes` and the variables that they override, and pairs of writer and reader hostgroups.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use quorumsql_types::{HostgroupId, ServerAddress};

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
    pub fn ignores(&self, variable: &str) -> bool {
        self.ignored.iter().any(|name| name == variable)
    }
}

/// `balance` of `hostgroup_settings`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Balance {
    /// At random, in proportion to the weights.
    #[default]
    Weight,
    /// The server with the fewest connections in use for its weight.
    LeastConnections,
    /// The servers whose pings are at most this much slower than the fastest.
    Latency(Duration),
}

/// How one hostgroup chooses.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ServerChoice {
    /// `balance`, with `latency_window_us`.
    pub balance: Balance,
    /// `slow_start_ms`: the time in which a server that returns gets its share back.
    pub slow_start: Duration,
    /// `zones`: each `host` or `host:port`, with its zone.
    pub zones: Vec<ZoneMember>,
    /// `min_num_servers_lantency_awareness`: among so many servers or more, those that are slower
    /// than the average are left out. 0 = never.
    pub latency_aware_from: usize,
}

/// A server or a host in a zone.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ZoneMember {
    /// The zone's name.
    pub zone: String,
    /// As `hostname` has it.
    pub host: String,
    /// `None` = all servers of the host.
    pub port: Option<u16>,
}

impl ServerChoice {
    /// The zone of a server. An entry with its port wins over one for its host.
    pub fn zone_of(&self, server: &ServerAddress) -> Option<&str> {
        let find = |port| {
            let mut members = self.zones.iter();
            members.find(|member| member.port == port && *member.host == *server.host)
        };
        Some(&find(Some(server.port)).or_else(|| find(None))?.zone)
    }
}

/// A pair of hostgroups whose reader side the routing guard protects.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ReplicationPair {
    /// `writer_hostgroup`.
    pub writer: HostgroupId,
    /// `reader_hostgroup`.
    pub reader: HostgroupId,
}
