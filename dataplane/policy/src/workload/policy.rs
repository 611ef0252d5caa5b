//! Maps the configured limits and tenants to the gate's meters, and finds the meters that apply to
//! a statement.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorumsql_config::workload::{Account, Class, Criteria, WorkloadConfig};
use quorumsql_config::{HostgroupId, Server, ServerStatus};

use super::meter::MeterId;

/// The active workload configuration, with the ids of each row's meters.
#[derive(Debug, Default)]
pub(super) struct Policy {
    pub(super) config: Arc<WorkloadConfig>,
    /// For each limit row: its meter, and the meter of its adaptive limit if it has one.
    pub(super) limits: Vec<(MeterId, Option<MeterId>)>,
    /// The meter of each tenant row.
    pub(super) tenants: Vec<MeterId>,
}

/// A statement's request for admission.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Demand {
    pub(super) class: Class,
    pub(super) hostgroup: HostgroupId,
    /// The meter of the statement's tenant.
    pub(super) tenant: Option<MeterId>,
    /// The meters that must all have room. The statement queues at the first one that has none.
    pub(super) meters: Vec<MeterId>,
    /// The tenant's statistics already counted the statement, at an admission that was withdrawn.
    pub(super) is_counted: bool,
}

impl Policy {
    /// Returns `None` if no limit, tenant or breaker applies to the statement.
    pub(super) fn demand(&self, account: &Account, statement: Criteria) -> Option<Demand> {
        let Criteria {
            class, hostgroup, ..
        } = statement;
        let tenant = account.tenant_position(class).map(|at| self.tenants[at]);
        let rows = || {
            account
                .limits(&self.config, statement)
                .map(|at| self.limits[at])
        };
        let meters: Vec<_> = (tenant.into_iter())
            .chain(rows().map(|(own, _)| own))
            .chain(rows().filter_map(|(_, adaptive)| adaptive))
            .collect();
        (!meters.is_empty() || self.config.is_watched(class)).then_some(Demand {
            class,
            hostgroup,
            tenant,
            meters,
            is_counted: false,
        })
    }
}

/// The sum of `max_connections` over each hostgroup's online servers with a weight above 0.
pub(super) fn connections(servers: &[Arc<Server>]) -> BTreeMap<HostgroupId, u64> {
    let mut sums = BTreeMap::new();
    for server in servers {
        if server.status == ServerStatus::Online && server.weight > 0 {
            *sums.entry(server.hostgroup).or_default() += u64::from(server.max_connections);
        }
    }
    sums
}
