//! Which server stands in which hostgroup: the configured servers, moved by failovers and health checks.

use std::sync::Arc;
use std::time::Duration;

use quorumsql_types::{HostgroupId, Protocol, ServerAddress, ServerStatus};

use crate::hostgroups::HostgroupAttributes;
use crate::tls::ServerTls;

/// Which server stands in which hostgroup now: configured servers, moved by what this node observes of them.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Placement {
    /// MySQL's and PostgreSQL's servers in the order (hostgroup, hostname, port).
    servers: [Vec<Arc<Server>>; 2],
    demotions: Vec<Demotion>,
}

/// A member of a domain that is not a writer now. If it was one, this says what becomes of the work that is still on it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Demotion {
    /// The domain's protocol.
    pub protocol: Protocol,
    /// Its writer hostgroup.
    pub hostgroup: HostgroupId,
    /// The server.
    pub address: ServerAddress,
    /// How long transactions and pinned connections may go on after a planned change; zero = a failover, which ends everything at once.
    pub drain: Duration,
}

impl Placement {
    /// Of servers in any order.
    #[must_use]
    pub fn new(mysql: Vec<Server>, pgsql: Vec<Server>) -> Self {
        let sorted = |mut servers: Vec<Server>| {
            servers.sort_by(|a, b| (a.hostgroup, &a.address).cmp(&(b.hostgroup, &b.address)));
            servers.into_iter().map(Arc::new).collect()
        };
        Self {
            servers: [sorted(mysql), sorted(pgsql)],
            demotions: Vec::new(),
        }
    }

    /// With the members of domains that are not writers.
    #[must_use]
    pub fn with_demotions(self, demotions: Vec<Demotion>) -> Self {
        Self { demotions, ..self }
    }

    /// The members of domains that are not writers.
    #[must_use]
    pub fn demotions(&self) -> &[Demotion] {
        &self.demotions
    }

    /// All servers of a protocol.
    #[must_use]
    pub fn servers(&self, protocol: Protocol) -> &[Arc<Server>] {
        match protocol {
            Protocol::Mysql => &self.servers[0],
            Protocol::Pgsql => &self.servers[1],
        }
    }
}

/// One row of `*_servers` as it is in force on this node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Server {
    /// Hostgroup in which it is now.
    pub hostgroup: HostgroupId,
    /// Address.
    pub address: ServerAddress,
    /// Status of the row combined with this node's observations.
    pub status: ServerStatus,
    /// Share of traffic; 0 = never chosen.
    pub weight: u32,
    /// Most connections of this node to it in this hostgroup, used and free together.
    pub max_connections: u32,
    /// `use_ssl` and `*-ssl_p2s_*` resolved.
    pub tls: ServerTls,
    /// The level, if its row asks for `compression` (MySQL).
    pub compression: Option<u32>,
    /// Those of its hostgroup.
    pub attributes: Arc<HostgroupAttributes>,
    /// Last monitor ping in microseconds; 0 = unknown.
    pub latency_us: u64,
    /// Why the monitor finds it unreachable, for the texts of statements that wait for it in vain.
    pub trouble: Option<Arc<str>>,
    /// For a domain's writer that has a host name: the address at which the monitor checked it.
    /// If the name has moved since, nobody knows yet whether the new machine may get writes.
    pub probed_at: Option<std::net::IpAddr>,
}

impl Server {
    /// One that is ONLINE with a weight of 1, without TLS, and of which nothing has been observed.
    #[must_use]
    pub fn new(hostgroup: HostgroupId, address: ServerAddress, max_connections: u32) -> Self {
        let (status, tls) = (ServerStatus::Online, ServerTls::DISABLE);
        Self {
            hostgroup,
            address,
            status,
            weight: 1,
            max_connections,
            tls,
            compression: None,
            attributes: Arc::default(),
            latency_us: 0,
            trouble: None,
            probed_at: None,
        }
    }
}
