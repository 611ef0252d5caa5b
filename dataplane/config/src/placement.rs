//! The current assignment of servers to hostgroups.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use quorumsql_types::{HostgroupId, Protocol, ServerAddress, ServerStatus};

use crate::hostgroups::{HostgroupAttributes, ReplicationPair};
use crate::tls::ServerTls;

/// The servers of each hostgroup on this node: the configured rows, adjusted by failover roles and
/// by this node's health checks.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Placement {
    /// MySQL's and PostgreSQL's servers, sorted by hostgroup, hostname and port.
    servers: [Vec<Arc<Server>>; 2],
    /// Sorted by protocol, hostgroup and address.
    demotions: Vec<Demotion>,
    sides: Arc<[ServingSide]>,
    transaction_holds: Vec<(Protocol, HostgroupId)>,
}

/// Hostgroups of both protocols.
pub type HostgroupSet = BTreeSet<(Protocol, HostgroupId)>;

/// Returns `all` with the items of `hostgroups` taken from `new` instead. Both lists are sorted by
/// `hostgroup_of`. The other items are only copied.
pub fn replace_groups<T: Clone>(
    mut all: &[T],
    hostgroups: &HostgroupSet,
    mut new: &[T],
    hostgroup_of: impl Fn(&T) -> (Protocol, HostgroupId),
) -> Vec<T> {
    let mut merged = Vec::with_capacity(all.len() + new.len());
    for hostgroup in hostgroups {
        let start = all.partition_point(|item| hostgroup_of(item) < *hostgroup);
        let end = |items: &[T]| items.partition_point(|item| hostgroup_of(item) <= *hostgroup);
        merged.extend_from_slice(&all[..start]);
        merged.extend_from_slice(&new[..end(new)]);
        (all, new) = (&all[end(all)..], &new[end(new)..]);
    }
    merged.extend_from_slice(all);
    merged
}

/// The database cluster that serves a failover domain, and that a cutover replaces.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ServingSide {
    /// The domain's protocol.
    pub protocol: Protocol,
    /// The domain's hostgroups.
    pub pair: ReplicationPair,
    /// The cluster's system identifier; `None` before the domain's first writer.
    pub identity: Option<String>,
    /// The number of cutovers that have changed the OIDs of types.
    pub type_changes: u64,
    /// Set while a cutover holds the domain's new statements.
    pub hold: Option<CutoverHold>,
}

/// What happens to a domain's server connections while a cutover holds new statements.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CutoverHold {
    /// Connections stay open, so that a cutover that gives up has cost no session its state.
    Keeping,
    /// The servers shut clients out. The node closes its connections too, because the executor may
    /// not end those of superusers.
    Closing,
}

/// A member of a failover domain that is not currently a writer. If the server was a writer before,
/// `drain` decides the fate of the work that still runs on it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Demotion {
    /// The domain's protocol.
    pub protocol: Protocol,
    /// The domain's writer hostgroup.
    pub hostgroup: HostgroupId,
    /// The server's address.
    pub address: ServerAddress,
    /// How long transactions and pinned connections may continue after a planned switchover. Zero
    /// means a failover, which ends them at once.
    pub drain: Duration,
}

impl Demotion {
    fn key(&self) -> (Protocol, HostgroupId, &ServerAddress) {
        (self.protocol, self.hostgroup, &self.address)
    }
}

impl Placement {
    /// Creates a placement from servers in any order.
    #[must_use]
    pub fn new(mysql: Vec<Server>, pgsql: Vec<Server>) -> Self {
        let sorted = |mut servers: Vec<Server>| {
            servers.sort_by(|a, b| (a.hostgroup, &a.address).cmp(&(b.hostgroup, &b.address)));
            servers.into_iter().map(Arc::new).collect()
        };
        Self {
            servers: [sorted(mysql), sorted(pgsql)],
            demotions: Vec::new(),
            sides: Arc::default(),
            transaction_holds: Vec::new(),
        }
    }

    /// Takes the servers and demotions outside `hostgroups` from `rest`.
    #[must_use]
    pub fn with_rest_of(self, rest: &Self, hostgroups: &HostgroupSet) -> Self {
        let servers = [Protocol::Mysql, Protocol::Pgsql].map(|protocol| {
            let all = rest.servers(protocol);
            let new = self.servers(protocol);
            replace_groups(all, hostgroups, new, |server| (protocol, server.hostgroup))
        });
        let hostgroup_of = |one: &Demotion| (one.protocol, one.hostgroup);
        Self {
            servers,
            demotions: replace_groups(&rest.demotions, hostgroups, &self.demotions, hostgroup_of),
            ..self
        }
    }

    /// Sets the members of failover domains that are not writers.
    #[must_use]
    pub fn with_demotions(self, mut demotions: Vec<Demotion>) -> Self {
        demotions.sort_by(|a, b| a.key().cmp(&b.key()));
        Self { demotions, ..self }
    }

    /// The [`Demotion::drain`] of a member of the domain of `writer`; `None` unless it is demoted.
    #[must_use]
    pub fn drain(
        &self,
        protocol: Protocol,
        writer: HostgroupId,
        server: &ServerAddress,
    ) -> Option<Duration> {
        let wanted = (protocol, writer, server);
        let at = self
            .demotions
            .binary_search_by(|one| one.key().cmp(&wanted));
        Some(self.demotions[at.ok()?].drain)
    }

    /// Sets the serving sides of the domains that can have a cutover, sorted by writer hostgroup.
    #[must_use]
    pub fn with_sides(self, sides: impl Into<Arc<[ServingSide]>>) -> Self {
        let sides = sides.into();
        Self { sides, ..self }
    }

    /// The serving sides of the domains that can have a cutover.
    #[must_use]
    pub fn sides(&self) -> &Arc<[ServingSide]> {
        &self.sides
    }

    /// Sets the hostgroups in which new transactions wait.
    #[must_use]
    pub fn with_transaction_holds(self, transaction_holds: Vec<(Protocol, HostgroupId)>) -> Self {
        Self {
            transaction_holds,
            ..self
        }
    }

    /// The hostgroups in the first phase of a drain: new transactions wait, and other work goes on.
    #[must_use]
    pub fn transaction_holds(&self) -> &[(Protocol, HostgroupId)] {
        &self.transaction_holds
    }

    /// All servers of a protocol.
    #[must_use]
    pub fn servers(&self, protocol: Protocol) -> &[Arc<Server>] {
        match protocol {
            Protocol::Mysql => &self.servers[0],
            Protocol::Pgsql => &self.servers[1],
        }
    }

    /// Whether `hostgroup` has a server that may be chosen for new statements.
    #[must_use]
    pub fn has_server(&self, protocol: Protocol, hostgroup: HostgroupId) -> bool {
        let mut servers = self.online(protocol, hostgroup);
        servers.any(|server| server.weight > 0)
    }

    /// The servers of a hostgroup, sorted by address.
    #[must_use]
    pub fn of(&self, protocol: Protocol, hostgroup: HostgroupId) -> &[Arc<Server>] {
        let all = self.servers(protocol);
        let rest = &all[all.partition_point(|server| server.hostgroup < hostgroup)..];
        &rest[..rest.partition_point(|server| server.hostgroup == hostgroup)]
    }

    /// The server with this address in a hostgroup.
    #[must_use]
    pub fn server(
        &self,
        protocol: Protocol,
        hostgroup: HostgroupId,
        address: &ServerAddress,
    ) -> Option<&Server> {
        let own = self.of(protocol, hostgroup);
        let at = own.binary_search_by(|server| server.address.cmp(address));
        Some(&own[at.ok()?])
    }

    /// The ONLINE servers of a hostgroup.
    pub fn online(
        &self,
        protocol: Protocol,
        hostgroup: HostgroupId,
    ) -> impl Iterator<Item = &Server> {
        let own = self.of(protocol, hostgroup).iter().map(|server| &**server);
        own.filter(|server| server.status == ServerStatus::Online)
    }
}

/// One row of `*_servers`, with the values that are in effect on this node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Server {
    /// The hostgroup that the server is currently in.
    pub hostgroup: HostgroupId,
    /// The server's host and port.
    pub address: ServerAddress,
    /// The configured status, combined with this node's health checks.
    pub status: ServerStatus,
    /// The server's share of the traffic; a server with weight 0 is never chosen.
    pub weight: u32,
    /// The maximum number of this node's connections to the server in this hostgroup, used and idle
    /// together.
    pub max_connections: u32,
    /// The TLS settings that result from `use_ssl` and `*-ssl_p2s_*`.
    pub tls: ServerTls,
    /// The compression level, if the row enables `compression` (MySQL).
    pub compression: Option<u32>,
    /// The attributes of the server's hostgroup.
    pub attributes: Arc<HostgroupAttributes>,
    /// The monitor's last ping time in microseconds; 0 if unknown.
    pub latency_us: u64,
    /// The reason why the monitor cannot reach the server. Appears in the error of a statement that
    /// gets no connection.
    pub trouble: Option<Arc<str>>,
    /// The IP address at which the monitor checked the server, if it is a domain's writer with a
    /// host name. If the name has since moved to another address, that machine is not yet known to
    /// be safe for writes.
    pub probed_at: Option<std::net::IpAddr>,
}

impl Server {
    /// Creates an ONLINE server with weight 1, without TLS and without results of health checks.
    #[must_use]
    pub fn new(hostgroup: HostgroupId, address: ServerAddress, max_connections: u32) -> Self {
        let status = ServerStatus::Online;
        let tls = ServerTls::DISABLE;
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
