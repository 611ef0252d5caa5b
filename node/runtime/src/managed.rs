//! Checks managed domains during a LOAD. A managed domain depends on rows of several modules, and a
//! LOAD of any of these modules can break it.

use quorumsql_config::Protocol;
use quorumsql_store::command::TableRows;
use quorumsql_topology::discovery::Source;
use quorumsql_topology::promotion::check_replication_options;
use quorumsql_topology::{ConfirmFrom, Domain, DomainId, Executor, Policy, Writers};

use super::domains::{self, Policies, row_name};
use super::{discovery, rows};
use crate::row::find_table;
use crate::variable_map::{VariableMap, prefix};

/// Checks the `loaded` module together with the `referred` ones.
///
/// # Errors
/// The first row of `failover_domains` that the executor could not serve.
pub(super) fn check(loaded: &[TableRows], referred: &[TableRows]) -> Result<(), String> {
    let has_settings = |tables: &&[TableRows]| find_table(tables, "failover_domains").is_some();
    let Some(settings) = [loaded, referred].into_iter().find(has_settings) else {
        return Ok(());
    };
    for (place, variables) in VariableMap::of_all_nodes(loaded, referred) {
        let policies = Policies::parse(settings, &variables)?;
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
            .filter(|(id, _)| id.protocol == protocol)
            .filter(|(_, policy)| {
                policy.executor == Executor::Managed || policy.confirm_from != ConfirmFrom::Any
            })
            .peekable();
        let name = format!("{}_servers", prefix(protocol));
        let (Some(servers), Some(_)) = (find(&name), managed.peek()) else {
            continue;
        };
        let is_loaded = loaded.iter().any(|table| table.table == name);
        let module = if is_loaded { loaded } else { referred };
        let domains = domains::parse(protocol, module, &rows::servers(servers)?)?;
        for (id, policy) in managed {
            check_domain(*id, policy, &domains, &sources)
                .and_then(|()| check_segments(*id, policy, &domains, policies))
                .map_err(|why| {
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
    if policy.executor != Executor::Managed {
        return Ok(());
    }
    check_replication_options(id.protocol, &policy.replication_options)
        .map_err(|why| format!("replication_options: {why}"))?;
    if policy.writers == Writers::Many {
        return Err(
            "executor = 'managed' needs a single primary, but writers, or else \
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
                "{shared} is also in {}, but with automatic failover a server can be in only one domain",
                row_name(other)
            ));
        }
    }
    Ok(())
}

/// Refuses zones while the zone of a server is unknown.
fn check_segments(
    id: DomainId,
    policy: &Policy,
    domains: &[Domain],
    policies: &Policies,
) -> Result<(), String> {
    if policy.confirm_from == ConfirmFrom::Any {
        return Ok(());
    }
    let domain = domains.iter().filter(|domain| domain.id == id);
    for server in domain.flat_map(Domain::servers) {
        if policies
            .servers
            .get(&server)
            .is_none_or(|row| row.segment.is_none())
        {
            return Err(format!(
                "confirm_from = 'other_segment' needs the segment of every server, but {} has none; \
                 set it in failover_servers, and LOAD FAILOVER TO RUNTIME",
                server.1
            ));
        }
    }
    Ok(())
}
