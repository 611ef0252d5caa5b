//! Checks managed domains during a LOAD. A managed domain depends on rows of several modules, and a
//! LOAD of any of these modules can break it.

use quorumsql_config::Protocol;
use quorumsql_store::command::TableRows;
use quorumsql_topology::discovery::Source;
use quorumsql_topology::promotion::check_replication_options;
use quorumsql_topology::{Domain, DomainId, Executor, Policy, Writers};

use super::domains::{self, Policies, row_name};
use super::{discovery, rows};
use crate::row::find_table;
use crate::variable_map::{VariableMap, prefix};

/// Checks the `loaded` module together with the `referred` ones.
///
/// # Errors
/// The first row of `failover_domains` that the executor could not serve.
pub(super) fn check(loaded: &[TableRows], referred: &[TableRows]) -> Result<(), String> {
    let name = "failover_domains";
    let Some(settings) = find_table(loaded, name).or(find_table(referred, name)) else {
        return Ok(());
    };
    for (place, variables) in VariableMap::of_all_nodes(loaded, referred) {
        let policies = Policies::parse(std::slice::from_ref(settings), &variables)?;
        check_policies(&policies, loaded, referred).map_err(|why| format!("{why}{place}"))?;
    }
    Ok(())
}

fn check_policies(
    policies: &Policies,
    loaded: &[TableRows],
    referred: &[TableRows],
) -> Result<(), String> {
    let find = |name: &str| find_table(loaded, name).or(find_table(referred, name));
    // An invalid source is ignored here, because the check of its own module refuses it.
    let sources = [loaded, referred].map(|tables| discovery::parse(tables).unwrap_or_default());
    let sources = sources.concat();
    for protocol in [Protocol::Mysql, Protocol::Pgsql] {
        let mut managed = (policies.domains.iter())
            .filter(|(id, policy)| id.protocol == protocol && policy.executor == Executor::Managed)
            .peekable();
        let name = format!("{}_servers", prefix(protocol));
        let (Some(servers), Some(_)) = (find(&name), managed.peek()) else {
            continue;
        };
        let is_loaded = loaded.iter().any(|table| table.table == name);
        let module = if is_loaded { loaded } else { referred };
        let domains = domains::parse(protocol, module, &rows::servers(servers)?)?;
        for (id, policy) in managed {
            check_domain(*id, policy, &domains, &sources).map_err(|why| {
                format!(
                    "failover_domains ({}, {}): {why}",
                    prefix(protocol),
                    id.writer.0
                )
            })?;
        }
    }
    Ok(())
}

/// Checks one managed domain. `domains` holds all domains of the protocol, and need not contain
/// `id` yet.
fn check_domain(
    id: DomainId,
    policy: &Policy,
    domains: &[Domain],
    sources: &[Source],
) -> Result<(), String> {
    check_replication_options(id.protocol, &policy.replication_options)
        .map_err(|why| format!("replication_options: {why}"))?;
    if policy.writers == Writers::Many {
        return Err(
            "executor = 'managed' needs a single writer, but writers, or else \
                    failover-default_writers, is 'many'; set writers = 'single'"
                .into(),
        );
    }
    let Some(domain) = domains.iter().find(|domain| domain.id == id) else {
        return Ok(());
    };
    if domain.kind.group().is_some() {
        return Err(format!(
            "executor = 'managed' is for a primary and its replicas, but the members of {} need no \
             promotion; set executor = 'none'",
            row_name(domain)
        ));
    }
    let of_aurora = domain.aurora.iter().map(|aurora| &aurora.source);
    if let Some(source) = of_aurora.chain(sources).find(|it| it.feeds(domain)) {
        return Err(format!(
            "executor = 'managed' allows no discovery, but servers of hostgroup {} are discovered \
             from {}; delete that source, or set executor = 'none'",
            source.hostgroup.0, source.name
        ));
    }
    for other in domains.iter().filter(|other| other.id != id) {
        let mut addresses = domain.members.iter().map(|member| &member.address);
        if let Some(shared) = addresses.find(|address| other.member(address).is_some()) {
            return Err(format!(
                "{shared} is also in {}, but a server of a managed domain can be in no other",
                row_name(other)
            ));
        }
    }
    Ok(())
}
