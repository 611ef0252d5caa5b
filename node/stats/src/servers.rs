//! This node's view of each database server, with one entry even for a server in several
//! hostgroups.

use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use quorumsql_config::{HostgroupId, Protocol, ServerAddress, ServerStatus};
use quorumsql_runtime::Effective;
use quorumsql_topology::{
    Assignment, Domain, DomainId, Observation, Reason, ReplicationSource, Role, ServerFacts, Vote,
    is_source,
};

use crate::{PROTOCOLS, Statistics};

/// The state of one server on this node.
#[derive(Clone, Debug)]
pub struct ServerState {
    /// The server's protocol.
    pub protocol: Protocol,
    /// The server's address.
    pub address: ServerAddress,
    /// The first failover domain that the server is a member of.
    pub domain: Option<DomainId>,
    /// The server's role in that domain; `None` before the domain's first decision.
    pub role: Option<Role>,
    /// Whether the monitor reaches the server; `None` if the monitor cannot tell.
    pub answers: Option<bool>,
    /// Why the newest health check has failed.
    pub error: String,
    /// Whether the server was read-only in its last answer; `None` if unknown.
    pub read_only: Option<bool>,
    /// The server is the writer of its domain, or has not been seen replicating since it was the
    /// writer.
    pub was_primary: bool,
    /// The server belongs to another PostgreSQL cluster, as does the following side of a cutover.
    pub is_foreign: bool,
    /// The server reads the storage of its domain's writer.
    pub shares_storage: bool,
    /// The replication lag; `None` = the server is no replica, or cannot tell.
    pub lag: Option<Duration>,
    /// The lowest `max_replication_lag` of the server's rows.
    pub max_lag: Option<Duration>,
    /// Why a replica that answers does not replicate.
    pub replication_fault: Option<String>,
    /// The server's last known replication sources, as `host:port`.
    pub sources: Vec<String>,
    /// Why the server gets no statements in some hostgroup that it should serve.
    pub exclusion: Option<Exclusion>,
    /// Operators have set the server offline in some of its hostgroups, but not in all.
    pub is_partly_offline: bool,
}

/// Why a server is out of use.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Exclusion {
    /// An operator has given a row of the server this status.
    Status(ServerStatus),
    /// An operator has quarantined the server.
    Quarantine,
    /// An operator has announced a downtime.
    Downtime,
    /// The server exceeds its `max_replication_lag`, or its applier queue is too long.
    Lag(String),
    /// The server's role or this node's health checks keep the server out, for the given reason.
    Shunned(String),
}

impl ServerState {
    /// A server of which nothing is known.
    pub(crate) fn new(protocol: Protocol, address: ServerAddress) -> Self {
        Self {
            protocol,
            address,
            domain: None,
            role: None,
            answers: None,
            error: String::new(),
            read_only: None,
            was_primary: false,
            is_foreign: false,
            shares_storage: false,
            lag: None,
            max_lag: None,
            replication_fault: None,
            sources: Vec::new(),
            exclusion: None,
            is_partly_offline: false,
        }
    }

    fn take_observation(&mut self, seen: &Observation) {
        self.answers = match seen.vote {
            Vote::Up | Vote::UpUnknown => Some(true),
            Vote::Starting | Vote::DownRefused | Vote::DownSilent => Some(false),
            Vote::Suspect | Vote::Abstain => seen.local.unreachable.as_ref().map(|_| false),
        };
        let error = seen.error.as_ref().or(seen.local.unreachable.as_ref());
        self.error = error.cloned().unwrap_or_default();
        self.read_only = seen.facts.as_deref().and_then(ServerFacts::read_only);
        self.lag = seen.local.newest_lag.map(Duration::from_secs);
        // Outside domains there are no facts, and a lag of NULL is the only sign.
        if seen.facts.is_none() && seen.vote == Vote::Up && seen.local.lag.first() == Some(&None) {
            self.replication_fault = Some("it reports no replication lag (NULL)".into());
        }
    }

    /// What keeps the server out now. The `recorded` reason of a former primary only says how the
    /// server lost its role.
    fn current_reason(&self, domain: &Domain, recorded: Reason) -> &'static str {
        let is_former_primary = domain.kind.group().is_none()
            && matches!(recorded, Reason::WriterDown | Reason::Switchover);
        match self.read_only {
            _ if !is_former_primary || self.answers != Some(true) => recorded.explanation(),
            Some(false) => "it is a former primary, and still writable",
            Some(true) => {
                "it is a former primary, and has not been seen to apply its successor's changes"
            }
            None => recorded.explanation(),
        }
    }

    /// Adds the member's role. `observed` has the observations of all members.
    fn take_role(&mut self, domain: &Domain, effective: &Effective, observed: &Observed) {
        let state = effective.states.of(domain);
        let seen = observed.get(&self.address);
        let Some(member) = domain.member(&self.address) else {
            return;
        };
        let assignment = state.assignment(domain, member);
        self.domain = Some(domain.id);
        self.role = state.is_decided(domain).then_some(assignment.role);
        self.is_foreign =
            self.protocol == Protocol::Pgsql && assignment.reason == Reason::WrongCluster;
        let last_facts = seen.and_then(|seen| seen.facts.as_deref());
        self.was_primary = assignment.was_primary(last_facts);
        self.shares_storage = domain.shares_storage(last_facts);
        let facts_of = |address| observed.get(address)?.facts.as_deref();
        let name = |source: &ReplicationSource| {
            let members = domain.members.iter().map(|member| &member.address);
            let mut others = members.filter(|other| **other != self.address);
            let known = others.find(|other| is_source(source, other, facts_of(*other)));
            known.map_or_else(
                || format!("{}:{}", source.host, source.port),
                ToString::to_string,
            )
        };
        let sources = seen.iter().flat_map(|seen| &seen.local.last_sources);
        self.sources = sources.map(name).collect();
        if self.read_only == Some(true) && assignment.role != Role::Writer {
            let has_position = |writer| facts_of(writer).is_some_and(|it| it.position().is_some());
            let needs_source = !self.sources.is_empty()
                || (domain.kind).needs_source(state.writers().any(has_position));
            let facts = seen.and_then(Observation::fresh_facts);
            self.replication_fault = facts.and_then(|facts| facts.replication_fault(needs_source));
        }
        if state.downtimes.contains(&self.address) {
            self.exclusion = Some(Exclusion::Downtime);
        } else if assignment == Assignment::latched(Reason::Operator) {
            self.exclusion = Some(Exclusion::Quarantine);
        } else if !assignment.role.serves() && state.is_decided(domain) {
            let why = format!(
                "{}: {}",
                assignment.role,
                self.current_reason(domain, assignment.reason)
            );
            self.exclusion.get_or_insert(Exclusion::Shunned(why));
        }
    }
}

type Observed = HashMap<ServerAddress, Observation>;

impl Statistics {
    /// All configured servers, ordered by protocol and address.
    pub fn servers(&self, effective: &Effective) -> Vec<ServerState> {
        let of_protocol = |protocol| self.servers_of(protocol, effective).into_values();
        PROTOCOLS.into_iter().flat_map(of_protocol).collect()
    }

    fn servers_of(
        &self,
        protocol: Protocol,
        effective: &Effective,
    ) -> BTreeMap<ServerAddress, ServerState> {
        let mut servers = BTreeMap::new();
        for row in &effective.committed.side(protocol).servers.rows {
            let server = (servers.entry(row.address.clone()))
                .or_insert_with(|| ServerState::new(protocol, row.address.clone()));
            let limit = (row.max_replication_lag > 0).then_some(row.max_replication_lag);
            let limits = limit.map(Duration::from_secs).into_iter();
            server.max_lag = limits.chain(server.max_lag).min();
            if row.status != ServerStatus::Online {
                server.exclusion = Some(Exclusion::Status(row.status));
            }
        }
        let mut observed = Observed::new();
        for (address, server) in &mut servers {
            if let Some(seen) = self.monitor.observation(&(protocol, address.clone())) {
                server.take_observation(&seen);
                observed.insert(address.clone(), seen);
            }
        }
        let domains = effective.committed.domains.iter();
        for domain in domains.filter(|domain| domain.id.protocol == protocol) {
            for member in &domain.members {
                let server = servers.get_mut(&member.address);
                if let Some(server) = server.filter(|server| server.domain.is_none()) {
                    server.take_role(domain, effective, &observed);
                }
            }
        }
        // A Galera backup is shunned in the writer hostgroup because it stands by.
        let stands_by = |writer: HostgroupId, address: &ServerAddress| {
            let domain = effective.committed.domain(DomainId { protocol, writer });
            let role = domain.and_then(|domain| effective.states.of(domain).roles.get(address));
            role.is_some_and(|assignment| assignment.role == Role::Backup)
        };
        for placed in self.dataplane.placement().servers(protocol) {
            let hostgroup = placed.hostgroup;
            let address = &placed.address;
            let Some(server) = servers.get_mut(address) else {
                continue;
            };
            if let Some(Exclusion::Status(status)) = server.exclusion {
                let is_offline = matches!(
                    placed.status,
                    ServerStatus::OfflineSoft | ServerStatus::OfflineHard
                );
                server.is_partly_offline |= !is_offline && placed.status != status;
            }
            if let Some(why) = effective.servers[protocol.index()].trouble(hostgroup, address)
                && !stands_by(hostgroup, address)
            {
                server.exclusion.get_or_insert(match placed.status {
                    ServerStatus::Lagging => Exclusion::Lag(why.into()),
                    _ => Exclusion::Shunned(why.into()),
                });
            }
        }
        servers
    }
}
