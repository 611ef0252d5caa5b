//! The limits in force with their meters, and which meters a statement needs.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorumsql_config::workload::{Account, Class, Criteria, WorkloadConfig};
use quorumsql_config::{HostgroupId, Server, ServerStatus};

use super::meter::MeterId;

/// The rows in force, each with its meter in the gate.
#[derive(Debug, Default)]
pub(super) struct Policy {
    pub(super) config: Arc<WorkloadConfig>,
    /// For each row of limits: its own, and that of its adaptive limit.
    pub(super) limits: Vec<(MeterId, Option<MeterId>)>,
    /// For each row of tenants.
    pub(super) tenants: Vec<MeterId>,
}

/// What a statement needs of the gate.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Demand {
    pub(super) class: Class,
    pub(super) hostgroup: HostgroupId,
    /// The meter of its tenant.
    pub(super) tenant: Option<MeterId>,
    /// All meters that must have room. It waits in the queue of the first that has none.
    pub(super) meters: Vec<MeterId>,
    /// Its tenant has counted it at an earlier admission, which it has withdrawn.
    pub(super) is_counted: bool,
}

impl Policy {
    /// `None` = nothing limits the statement.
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

/// The sum of `max_connections` of each hostgroup's servers that take work.
pub(super) fn connections(servers: &[Arc<Server>]) -> BTreeMap<HostgroupId, u64> {
    let mut sums = BTreeMap::new();
    for server in servers {
        if server.status == ServerStatus::Online && server.weight > 0 {
            *sums.entry(server.hostgroup).or_default() += u64::from(server.max_connections);
        }
    }
    sums
}
