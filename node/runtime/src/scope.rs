//! Finds the hostgroups that an event concerns, so that only their servers are placed anew.

use std::collections::{BTreeSet, HashMap};

use quorumsql_config::{HostgroupId, HostgroupSet, Protocol, ServerAddress};
use quorumsql_topology::{Domain, DomainId, ServerId};

use crate::Effective;
use crate::rows::ServerRow;
use crate::source::Committed;

/// The ways into one protocol's rows of servers.
#[derive(Clone, Debug, Default)]
pub(crate) struct RowIndex {
    /// The positions of each hostgroup's rows.
    rows: HashMap<HostgroupId, Vec<usize>>,
    hostgroups: HashMap<ServerAddress, Vec<HostgroupId>>,
    domains: HashMap<HostgroupId, DomainId>,
}

impl RowIndex {
    pub(crate) fn new(rows: &[ServerRow], domains: &[Domain]) -> Self {
        let mut index = Self::default();
        for (at, row) in rows.iter().enumerate() {
            index.rows.entry(row.hostgroup).or_default().push(at);
            let hostgroups = index.hostgroups.entry(row.address.clone()).or_default();
            hostgroups.push(row.hostgroup);
        }
        for domain in domains {
            let own = domain.hostgroups().into_iter();
            index.domains.extend(own.map(|id| (id, domain.id)));
        }
        index
    }
}

/// Whole domains, and hostgroups outside all domains.
#[derive(Debug, Default)]
pub(crate) struct Scope {
    domains: BTreeSet<DomainId>,
    /// Includes the hostgroups of `domains`.
    pub(crate) hostgroups: HostgroupSet,
}

impl Scope {
    /// The scope of the decisions since `before`, and of new observations of `servers`. Both states
    /// have the same configuration. `None` if all hostgroups must be placed anew.
    pub(crate) fn of_change(
        before: &Effective,
        now: &Effective,
        servers: &[ServerId],
    ) -> Option<Self> {
        // An override may name a server in any hostgroup.
        if !now.overrides.is_empty() || !now.states.continues(&before.states) {
            return None;
        }
        let mut scope = Self::default();
        let committed = &now.committed;
        let mut domains = Vec::from_iter(now.states.changed_since(&before.states));
        domains.extend(before.first_phases.keys().chain(now.first_phases.keys()));
        for (protocol, address) in servers {
            let index = &committed.side(*protocol).servers.index;
            for hostgroup in index.hostgroups.get(address).into_iter().flatten() {
                scope.hostgroups.insert((*protocol, *hostgroup));
                domains.extend(index.domains.get(hostgroup));
            }
        }
        for domain in domains.into_iter().filter_map(|id| committed.domain(id)) {
            scope.domains.insert(domain.id);
            let own = domain.hostgroups().into_iter();
            (scope.hostgroups).extend(own.map(|id| (domain.id.protocol, id)));
        }
        Some(scope)
    }

    /// The domains of `protocol` in `scope`. `None` stands for everything.
    pub(crate) fn domains<'a>(
        scope: Option<&Self>,
        committed: &'a Committed,
        protocol: Protocol,
    ) -> Vec<&'a Domain> {
        let is_own = |domain: &&Domain| domain.id.protocol == protocol;
        match scope {
            None => committed.domains.iter().filter(is_own).collect(),
            Some(scope) => (scope.domains.iter().filter_map(|id| committed.domain(*id)))
                .filter(is_own)
                .collect(),
        }
    }

    /// Like [`Self::domains`], for the rows of servers.
    pub(crate) fn rows<'a>(
        scope: Option<&Self>,
        committed: &'a Committed,
        protocol: Protocol,
    ) -> Vec<&'a ServerRow> {
        let servers = &committed.side(protocol).servers;
        let Some(scope) = scope else {
            return servers.rows.iter().collect();
        };
        let own = scope.hostgroups.iter().filter(|(of, _)| *of == protocol);
        let places = own.filter_map(|(_, id)| servers.index.rows.get(id));
        places.flatten().map(|at| &servers.rows[*at]).collect()
    }
}
