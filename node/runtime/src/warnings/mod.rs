//! The warnings of a successful LOAD that depend on several modules or on the servers' roles. Pure.

mod firewall;
mod lookups;
pub(crate) mod tls;

use std::time::Duration;

use quorumsql_config::Protocol;
use quorumsql_config::rules::{MAX_RESTARTS, looping_rule};
use quorumsql_topology::{Assignment, Domain, DomainKind, DomainState, Reason, Role};

use super::domains::row_name;
use super::source::Committed;
use super::states::States;
use crate::variable_map::{Prefixed, prefix};

/// How long Galera and Group Replication take to replace a killed writer, with their default
/// settings.
const GALERA_VIEW_CHANGE: Duration = Duration::from_millis(6_200);
const GROUP_ELECTION: Duration = Duration::from_secs(22);

/// The warnings that concern the loaded `modules`, e.g. `MYSQL SERVERS`.
pub(super) fn after_load(
    committed: &Committed,
    states: &States,
    modules: &[String],
) -> Vec<String> {
    let loaded = |name: &str| {
        modules
            .iter()
            .any(|module| module.eq_ignore_ascii_case(name))
    };
    let mut warnings = Vec::new();
    for domain in committed.domains.iter() {
        let protocol = domain.id.protocol_name();
        let variables = committed.variables.of(domain.id.protocol);
        let state = states.of(domain);
        let servers = loaded(&format!("{protocol} SERVERS"));
        if servers {
            warnings.extend(writer_not_moved(domain, state));
        }
        if servers
            || loaded(&format!("{protocol} VARIABLES"))
            || loaded("FAILOVER")
            || loaded("FAILOVER VARIABLES")
        {
            warnings.extend(if domain.policy.active {
                outage_too_long(domain, &variables)
            } else {
                roles_stand_still(domain, state)
            });
        }
    }
    for protocol in [Protocol::Mysql, Protocol::Pgsql] {
        warnings.extend(firewall::warning(committed, protocol, loaded));
        warnings.extend(tls::after_load(committed, protocol, loaded));
        warnings.extend(lookups::warning(committed, protocol, loaded));
    }
    if loaded("FAILOVER") {
        warnings.extend(unused_policies(committed));
    }
    for protocol in [Protocol::Mysql, Protocol::Pgsql] {
        let of_protocol = |module| loaded(&format!("{} {module}", prefix(protocol)));
        if of_protocol("QUERY RULES") || of_protocol("VARIABLES") {
            warnings.extend(flags_loop(committed, protocol));
        }
    }
    warnings
}

/// Warns of a loop of rule flags. Flags can loop only if `query_processor_iterations` lets a new
/// flag restart at the first rule.
fn flags_loop(committed: &Committed, protocol: Protocol) -> Option<String> {
    let variables = committed.variables.of(protocol);
    let restarts = variables
        .number("query_processor_iterations", 0)
        .min(MAX_RESTARTS);
    let rule = (restarts > 0).then(|| looping_rule(&committed.side(protocol).rules.rows))??;
    Some(format!(
        "{}_query_rules ({rule}): the rule closes a loop of flags, which ends after {restarts} \
         restarts; a rule rewrites a statement only once in it",
        prefix(protocol)
    ))
}

/// Warns if the rows name a different writer than the cluster has chosen, because LOAD never moves
/// a writer.
fn writer_not_moved(domain: &Domain, state: &DomainState) -> Option<String> {
    let writer = state
        .writers()
        .filter_map(|writer| domain.member(writer))
        .find(|writer| writer.hostgroup != domain.id.writer)?;
    let named = domain.members.iter().find(|one| {
        one.hostgroup == domain.id.writer && state.writers().all(|writer| *writer != one.address)
    })?;
    let id = domain.id;
    let hostgroup = domain.id.in_sql();
    // Outside managed domains, `FAILOVER SWITCHOVER` accepts only a member that is already
    // writable.
    let can_write =
        state.assignment(domain, named) == Assignment::new(Role::Backup, Reason::SurplusWriter);
    let how = if can_write || domain.is_managed() {
        format!("FAILOVER SWITCHOVER {hostgroup} TO '{}'", named.address)
    } else {
        "make that server the primary in the database".into()
    };
    Some(format!(
        "{id}: the primary is {}, although the rows name {named}; LOAD does not move a primary. To move it: {how}. \
         To make the rows agree: FAILOVER SAVE PLACEMENT {hostgroup}",
        writer.address,
        named = named.address
    ))
}

fn roles_stand_still(domain: &Domain, state: &DomainState) -> Option<String> {
    state.is_decided(domain).then(|| {
        format!(
            "{}: automatic decisions are off, and servers keep their last roles; to place them by their rows, delete {}",
            domain.id,
            row_name(domain)
        )
    })
}

/// Warns if a failover can take longer than `connect_timeout_server_max`, the time that statements
/// wait for a new writer.
fn outage_too_long(domain: &Domain, variables: &Prefixed<'_>) -> Option<String> {
    let (check, database) = match domain.kind {
        DomainKind::Pair(_) => ("read_only", Duration::ZERO),
        DomainKind::Galera(_) => ("galera_healthcheck", GALERA_VIEW_CHANGE),
        DomainKind::GroupReplication(_) => ("groupreplication_healthcheck", GROUP_ELECTION),
    };
    let time = |name: &str| variables.millis(&format!("monitor_{check}_{name}"), Duration::ZERO);
    let detection = time("interval")
        + time("timeout")
            .saturating_mul(variables.number(&format!("monitor_{check}_max_timeout_count"), 3));
    let fence = if domain.policy.minority.fences() {
        domain.policy.route_lease
    } else {
        Duration::ZERO
    };
    let outage = detection.max(database) + fence;
    let patience = variables.millis("connect_timeout_server_max", Duration::MAX);
    (domain.members.len() > 1 && outage > patience).then(|| {
        format!(
            "{}: replacing a silent primary can take {} ms, but statements wait only {} ms for it; raise {}-connect_timeout_server_max",
            domain.id,
            outage.as_millis(),
            patience.as_millis(),
            domain.id.protocol_name()
        )
    })
}

/// Warns of rows of the module `FAILOVER` that match no domain or server, most likely because of a
/// typing error.
fn unused_policies(committed: &Committed) -> impl Iterator<Item = String> {
    let policies = &committed.policies;
    let domains = &committed.domains;
    let of_domains = policies.domains.keys().filter(|id| domains.iter().all(|domain| domain.id != **id)).map(|id| {
        format!(
            "failover_domains ({}, {}) has no effect yet: no active row in RUNTIME has this writer_hostgroup",
            id.protocol_name(),
            id.writer.0
        )
    });
    let unknown = policies.servers.keys().filter(|(protocol, address)| {
        !domains
            .iter()
            .any(|domain| domain.id.protocol == *protocol && domain.member(address).is_some())
    });
    of_domains.chain(unknown.map(|(protocol, address)| {
        format!(
            "failover_servers ({}, {}, {}) has no effect yet: the server is in no domain",
            prefix(*protocol),
            address.host,
            address.port
        )
    }))
}
