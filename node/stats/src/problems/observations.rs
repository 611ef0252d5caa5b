//! The input of the rules: the state of one node at one moment, and the node's recent counts.

use std::collections::BTreeMap;
use std::time::Duration;

use quorumsql_config::{HostgroupId, Protocol, ServerAddress};
use quorumsql_host::lifecycle::Stage;
use quorumsql_observe::stats::client_errors::RefusalCause;
use quorumsql_observe::stats::inventory::SessionRow;
use quorumsql_observe::stats::{LimitRow, LoginFailure};
use quorumsql_proto::admin::Alert;
use quorumsql_raft::{Abstention, MemberStatus};
use quorumsql_runtime::DiscoveryFault;
use quorumsql_servers::consistency::UnprovenReplica;
use quorumsql_servers::login_warnings::WarnedLogin;
use quorumsql_servers::passwords::UnreadablePassword;
use quorumsql_servers::pool::ExemptConnections;
use quorumsql_servers::sharing::UnreadCatalog;
use quorumsql_topology::discovery::Source;
use quorumsql_topology::{DomainId, DomainKind};

use super::dns::Failures;
use crate::locks::Watched;
use crate::mcp::TargetState;
use crate::resources::Resources;
use crate::resources::certificates::Expiry;
use crate::servers::ServerState;

/// The period that "recent" counts cover. The period is longer than the default wait for a
/// connection, so that clients which time out one after the other keep a problem in the list.
pub(super) const WINDOW: Duration = Duration::from_secs(15);

/// The state that one node observes.
#[derive(Debug, Default)]
pub(super) struct Observations {
    pub(super) now_ms: u64,
    pub(super) node: NodeState,
    /// Sorted by id.
    pub(super) domains: Vec<DomainState>,
    /// `failover-write_stall_ms`.
    pub(super) write_stall: Duration,
    /// The failing discovery sources; empty unless this node is the leader.
    pub(super) discovery_faults: Vec<(Source, DiscoveryFault)>,
    /// The hostgroups that have no server for new statements on this node.
    pub(super) empty_hostgroups: EmptyHostgroups,
    pub(super) servers: Vec<ServerState>,
    /// The health checks take all the time of their thread.
    pub(super) is_monitor_behind: bool,
    pub(super) unproven_replicas: Vec<UnprovenReplica>,
    /// Sorted by protocol and hostgroup.
    pub(super) unread_catalogs: Vec<UnreadCatalog>,
    /// Sorted by protocol and hostgroup.
    pub(super) ungranted_catalogs: Vec<UnreadCatalog>,
    pub(super) login_warnings: Vec<(WarnedLogin, String)>,
    pub(super) pools: Vec<PoolState>,
    pub(super) exempt_connections: Vec<ExemptConnections>,
    pub(super) limits: Vec<LimitState>,
    /// The sessions of each protocol that hold a server connection, the busiest first.
    /// Empty unless clients wait.
    pub(super) holders: [Vec<SessionRow>; 2],
    /// The servers on which this node has slow statements, with their lock waits.
    pub(super) locks: BTreeMap<(Protocol, ServerAddress), Watched>,
    /// The clients' activity for each protocol.
    pub(super) clients: [ClientActivity; 2],
    pub(super) breakers: Vec<BreakerState>,
    /// How long each silent server has been silent.
    pub(super) silences: BTreeMap<(Protocol, ServerAddress), Duration>,
    pub(super) peers: PeerViews,
    pub(super) resources: Resources,
    pub(super) expiries: Vec<Expiry>,
    /// Why changed TLS files are not in use.
    pub(super) tls_faults: Vec<String>,
    pub(super) unreadable_passwords: Vec<UnreadablePassword>,
    pub(super) dns_failures: Failures,
    /// Why the node serves no MCP calls; empty if it does, or if MCP is off.
    pub(super) mcp_failure: String,
    /// The MCP targets, by id.
    pub(super) targets: BTreeMap<String, TargetState>,
    /// The last error of each embedding endpoint that fails, by id.
    pub(super) failing_endpoints: BTreeMap<String, String>,
    /// Why the last fetch of the OAuth issuer's keys has failed; empty after a success.
    pub(super) issuer_error: String,
}

/// The reports of the other nodes that answer.
#[derive(Clone, Debug, Default)]
pub(super) struct PeerViews {
    /// The name of a node that has a leader and reaches a majority.
    pub(super) quorum_on: Option<String>,
    /// The servers that are silent to this node, each with another node that reaches the server.
    pub(super) reached: BTreeMap<(Protocol, ServerAddress), String>,
    /// By how much each node's clock is ahead of this node's.
    pub(super) clock_offsets_ms: BTreeMap<String, i64>,
}

/// The host of a member's peer address.
pub(super) fn host_of(member: &MemberStatus) -> &str {
    let address = member.raft_addr.as_str();
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    host.trim_matches(['[', ']'])
}

/// This node and its view of the others.
#[derive(Debug, Default)]
pub(super) struct NodeState {
    pub(super) name: String,
    /// The stage in which the node takes no clients; `None` while the node serves.
    pub(super) idle_stage: Option<Stage>,
    pub(super) members: Vec<MemberStatus>,
    pub(super) has_leader: bool,
    pub(super) voters: usize,
    pub(super) voters_reachable: usize,
    /// Why the node takes no part in consensus.
    pub(super) consensus_stopped: Option<String>,
    pub(super) abstention: Option<Abstention>,
    pub(super) config_diverged: bool,
    /// Why the newest configuration is not in force.
    pub(super) config_error: Option<String>,
    /// Why this node refuses a configuration file that is sent again and again.
    pub(super) config_refusal: Option<String>,
    /// Why an address of `*-interfaces` is not bound.
    pub(super) interfaces_error: Option<String>,
    /// The authors of the local overrides.
    pub(super) overrides: Vec<String>,
    /// The build knows a higher feature level than the cluster has.
    pub(super) awaits_finalize: bool,
    /// The cluster was made by `restore --drill`.
    pub(super) is_drill: bool,
}

/// A failover domain.
#[derive(Debug)]
pub(super) struct DomainState {
    pub(super) id: DomainId,
    pub(super) kind: DomainKind,
    /// The cluster promotes a replica itself.
    pub(super) is_managed: bool,
    /// The domain is set to be managed, but has no open writer to begin with, as after a restore.
    pub(super) awaits_writer: bool,
    pub(super) is_frozen: bool,
    /// This node refuses writes because its route lease has ended.
    pub(super) is_fenced: bool,
    /// The writer comes from the backup that this cluster was restored from, and is not confirmed
    /// yet.
    pub(super) is_undecided: bool,
    /// The leader's alerts if this node leads, and this node's own lack of proof.
    pub(super) alerts: Vec<Alert>,
    pub(super) last_change: Option<WriterChange>,
    pub(super) members: Vec<ServerAddress>,
}

/// A decision that has replaced a writer.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct WriterChange {
    pub(super) time_ms: u64,
    pub(super) former: Vec<String>,
    pub(super) present: Vec<String>,
    /// The reason and the actor of the decision that took the role from `former`.
    pub(super) reason: String,
    pub(super) actor: String,
}

/// A hostgroup without a server that takes statements.
#[derive(Debug)]
pub(super) struct EmptyHostgroup {
    pub(super) protocol: Protocol,
    pub(super) id: HostgroupId,
    pub(super) purpose: Purpose,
    /// The servers that could serve the hostgroup. For a domain's hostgroup, these are all members.
    pub(super) servers: Vec<ServerAddress>,
}

/// The empty hostgroups, which are also found by their servers.
#[derive(Debug, Default)]
pub(super) struct EmptyHostgroups {
    all: Vec<EmptyHostgroup>,
    /// Positions in `all`.
    by_server: BTreeMap<(Protocol, ServerAddress), Vec<usize>>,
}

impl EmptyHostgroups {
    pub(super) fn push(&mut self, hostgroup: EmptyHostgroup) {
        for server in &hostgroup.servers {
            let key = (hostgroup.protocol, server.clone());
            self.by_server.entry(key).or_default().push(self.all.len());
        }
        self.all.push(hostgroup);
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &EmptyHostgroup> {
        self.all.iter()
    }

    /// The hostgroups that one of `servers` could serve.
    pub(super) fn of_servers(
        &self,
        protocol: Protocol,
        servers: &[ServerAddress],
    ) -> impl Iterator<Item = &EmptyHostgroup> {
        let found =
            (servers.iter()).filter_map(move |it| self.by_server.get(&(protocol, it.clone())));
        found.flatten().map(|at| &self.all[*at])
    }
}

impl FromIterator<EmptyHostgroup> for EmptyHostgroups {
    fn from_iter<I: IntoIterator<Item = EmptyHostgroup>>(hostgroups: I) -> Self {
        let mut all = Self::default();
        hostgroups.into_iter().for_each(|one| all.push(one));
        all
    }
}

/// Why clients need a hostgroup, the strongest need first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Purpose {
    /// The hostgroup is the writer hostgroup of a domain.
    Writer,
    /// The hostgroup is in no domain and is a user's `default_hostgroup`, so it gets that user's
    /// writes.
    Default,
    /// A rule names the hostgroup, or statements have recently waited for it.
    Destination,
    Unused,
}

/// This node's connections to one server in one hostgroup.
#[derive(Debug)]
pub(super) struct PoolState {
    pub(super) protocol: Protocol,
    pub(super) hostgroup: HostgroupId,
    pub(super) address: ServerAddress,
    pub(super) max_connections: u64,
    pub(super) used: u64,
    /// Sessions in the queue for a connection.
    pub(super) queued: u64,
    /// No statement has been sent for some seconds.
    pub(super) is_stuck: bool,
    /// Recent waits for a connection of the hostgroup that have failed or were abandoned.
    pub(super) failed_waits: u64,
    /// Recent logins that have succeeded.
    pub(super) opened: u64,
    /// Recent logins that the server has refused.
    pub(super) refused: u64,
    pub(super) last_failure: LoginFailure,
}

/// A limit of `pgsql_pools` on this node.
#[derive(Debug, Default)]
pub(super) struct LimitState {
    pub(super) row: LimitRow,
    /// The limit's queue has served nobody for some seconds.
    pub(super) is_stuck: bool,
    pub(super) recent_timeouts: u64,
}

/// The recent statements, errors and refused logins of one protocol's clients.
#[derive(Debug, Default)]
pub(super) struct ClientActivity {
    pub(super) statements: u64,
    /// The valid statements that were not served. `last_outage` is the last such error.
    pub(super) outages: u64,
    pub(super) last_outage: String,
    /// The part of `outages` that has lost a server connection.
    pub(super) lost: u64,
    /// The outages and abandoned statements since the node's start.
    pub(super) total_unserved: u64,
    /// Statements whose clients gave up waiting for a server connection.
    pub(super) abandoned: u64,
    /// Statements that were wrong, forbidden, over a limit or too slow.
    pub(super) rejections: u64,
    pub(super) last_rejection: String,
    pub(super) refused_logins: u64,
    /// The part of `refused_logins` that was over a `max_connections`.
    pub(super) logins_over_limit: u64,
    pub(super) last_refused_login: String,
    pub(super) last_refusal_cause: RefusalCause,
    /// The user of the last refused login, if that user has a row of its own.
    pub(super) last_refused_user: Option<String>,
}

/// A breaker that is not closed.
#[derive(Debug)]
pub(super) struct BreakerState {
    pub(super) protocol: Protocol,
    pub(super) id: String,
    pub(super) level: u8,
    pub(super) reason: String,
}

impl Observations {
    pub(super) fn server(
        &self,
        protocol: Protocol,
        address: &ServerAddress,
    ) -> Option<&ServerState> {
        let order =
            |server: &ServerState| (server.protocol, &server.address).cmp(&(protocol, address));
        let at = self.servers.binary_search_by(order).ok()?;
        self.servers.get(at)
    }

    pub(super) fn domain(&self, id: DomainId) -> Option<&DomainState> {
        let at = self.domains.binary_search_by_key(&id, |domain| domain.id);
        self.domains.get(at.ok()?)
    }

    /// The servers whose first domain is `domain`.
    pub(super) fn members<'a>(
        &'a self,
        domain: &DomainState,
    ) -> impl Iterator<Item = &'a ServerState> + Clone {
        let members = (domain.members.iter()).filter_map(|it| self.server(domain.id.protocol, it));
        members.filter(|server| server.domain == Some(domain.id))
    }

    /// Whether this node has no server for the writes of a domain.
    pub(super) fn lacks_writer(&self, id: DomainId) -> bool {
        let members = self.domain(id).map_or(&[][..], |domain| &domain.members);
        let mut empty = self.empty_hostgroups.of_servers(id.protocol, members);
        empty.any(|hostgroup| hostgroup.id == id.writer)
    }
}
