//! The columns of `stats/servers` that show a server's part in its failover domain. The values come
//! from committed state, so the console can draw a topology without a leader.

use std::collections::HashMap;

use quorumsql_config::{HostgroupId, Protocol};
use quorumsql_observe::stats::PoolRow;
use quorumsql_runtime::Effective;
use quorumsql_topology::Domain;
use serde_json::{Value, json};

type DomainsByHostgroup<'a> = HashMap<HostgroupId, &'a Domain>;

pub(super) fn domains(effective: &Effective, protocol: Protocol) -> DomainsByHostgroup<'_> {
    let own = (effective.committed.domains.iter()).filter(|it| it.id.protocol == protocol);
    own.flat_map(|domain| domain.hostgroups().into_iter().map(move |id| (id, domain)))
        .collect()
}

/// A server has no role outside a domain, or before the domain's first decision.
pub(super) fn columns(
    effective: &Effective,
    domains: &DomainsByHostgroup<'_>,
    row: &PoolRow,
) -> Value {
    let domain = domains.get(&row.hostgroup).copied();
    let hostgroup_role = domain.map(|domain| match domain.kind.group() {
        _ if row.hostgroup == domain.id.writer => "writer",
        _ if row.hostgroup == domain.reader => "reader",
        Some(group) if row.hostgroup == group.backup => "backup",
        _ => "offline",
    });
    let assignment = domain.and_then(|domain| {
        let state = effective.states.of(domain);
        let member = domain.member(&row.address)?;
        (state.is_decided(domain)).then(|| state.assignment(domain, member))
    });
    json!({
        "domain": domain.map(|domain| domain.id.writer.0),
        "hostgroup_role": hostgroup_role.unwrap_or_default(),
        "role": assignment.map_or("", |assignment| assignment.role.as_str()),
        "role_explanation": assignment.map_or("", |assignment| assignment.reason.explanation()),
        "latched": assignment.is_some_and(|assignment| assignment.latched),
    })
}
