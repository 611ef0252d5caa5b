//! The checks of a LOAD of WORKLOAD, beyond the parsing of single values.

use std::collections::{BTreeMap, BTreeSet};

use quorumsql_config::workload::{Class, Limit, OverAction, Route, Tenant, WorkloadConfig};
use quorumsql_config::{HostgroupId, Protocol};
use quorumsql_store::command::{TableRows, Value};

use super::rows::{self, BREAKERS, LIMITS, ROUTES, TENANTS, active};
use crate::row::Row;
use crate::variable_map::prefix;

/// The most active rows of each table, per protocol. A statement or a login scans these rows.
const MAX_ROWS: [(&str, usize); 4] = [
    (ROUTES, 1000),
    (LIMITS, 1000),
    (TENANTS, 1000),
    (BREAKERS, 100),
];

/// Refuses rows that contradict each other, and returns the warnings.
pub(crate) fn check(tables: &[TableRows]) -> Result<Vec<String>, String> {
    let mut warnings = Vec::new();
    for protocol in [Protocol::Mysql, Protocol::Pgsql] {
        for (name, most) in MAX_ROWS {
            if active(tables, name, protocol, |_| Ok(()))?.len() > most {
                return Err(format!(
                    "{name} has more than {most} active rows for {}",
                    prefix(protocol)
                ));
            }
        }
        let Some(all) = rows::parse(tables, protocol)? else {
            continue;
        };
        active(tables, ROUTES, protocol, |row| {
            check_route(row, &all.routes)
        })?;
        let limits = active(tables, LIMITS, protocol, |row| check_limit(row, &all))?;
        warnings.extend(limits.into_iter().flatten());
        active(tables, TENANTS, protocol, |row| {
            check_tenant(row, &all.tenants)
        })?;
        active(tables, BREAKERS, protocol, check_breaker)?;
    }
    Ok(warnings)
}

fn check_route(row: &Row<'_>, all: &[Route]) -> Result<(), String> {
    let route = rows::route(row)?;
    if route.class == Class::VectorWrite {
        return Err(row.error(
            "class",
            "is vector_write, which goes where the rules send it",
        ));
    }
    let of_class = || all.iter().filter(|other| other.class == route.class);
    if of_class()
        .filter(|other| other.source == route.source)
        .count()
        > 1
    {
        return Err(row.error("class", "stands in another row with this source_hostgroup"));
    }
    let next: BTreeMap<_, _> = of_class().map(|it| (it.source, it.destination)).collect();
    circle(route.source, &next).map_or(
        Ok(()),
        |text| Err(row.error("destination_hostgroup", &text)),
    )
}

/// Describes the cycle through `start`, if there is one.
fn circle(start: HostgroupId, next: &BTreeMap<HostgroupId, HostgroupId>) -> Option<String> {
    let way = std::iter::successors(next.get(&start), |at| next.get(at));
    let mut text = format!("leads in a circle: {}", start.0);
    for hostgroup in way.take(next.len()) {
        text += &format!(" -> {}", hostgroup.0);
        if *hostgroup == start {
            return Some(text);
        }
    }
    None
}

fn check_limit(row: &Row<'_>, all: &WorkloadConfig) -> Result<Option<String>, String> {
    let limit = rows::limit(row)?;
    let count =
        |is_meant: &dyn Fn(&Limit) -> bool| all.limits.iter().filter(|it| is_meant(it)).count();
    let has_criteria = |other: &Limit| {
        (other.class, other.hostgroup, other.digest) == (limit.class, limit.hostgroup, limit.digest)
            && (&other.tenant, &other.username) == (&limit.tenant, &limit.username)
    };
    if count(&has_criteria) > 1 {
        return Err(row.error("class", "and the other criteria are those of another row"));
    }
    for (column, is_set) in [
        ("adaptive", limit.is_adaptive),
        ("max_connections_pct", limit.max_connections_pct.is_some()),
    ] {
        if is_set && limit.hostgroup.is_none() {
            return Err(row.error(column, "needs a hostgroup"));
        }
    }
    if limit.is_adaptive && count(&|it| it.is_adaptive && it.hostgroup == limit.hostgroup) > 1 {
        return Err(row.error("adaptive", "is set in another row of this hostgroup"));
    }
    let diverts = all.limits.iter().filter(|other| other.class == limit.class);
    let diverts = diverts.filter_map(|other| other.hostgroup.zip(diverted_to(other)));
    if let Some((start, to)) = limit.hostgroup.zip(diverted_to(&limit))
        && let Some(text) = circle(start, &diverts.chain([(start, to)]).collect())
    {
        return Err(row.error("divert_hostgroup", &text));
    }
    let is_unknown = |name: &_| all.tenants.iter().all(|tenant| tenant.name != *name);
    let unknown = limit.tenant.filter(is_unknown);
    Ok(unknown.map(|_| {
        row.error(
            "tenant",
            "is in no active row of workload_tenants, so the row has no effect",
        )
    }))
}

fn diverted_to(limit: &Limit) -> Option<HostgroupId> {
    match limit.over_action {
        OverAction::Divert(hostgroup) => Some(hostgroup),
        OverAction::Queue | OverAction::Reject => None,
    }
}

fn check_tenant(row: &Row<'_>, all: &[Tenant]) -> Result<(), String> {
    let tenant = rows::tenant(row)?;
    let settings = |it: &Tenant| (it.weight, it.priority, it.allowance, it.vector_enabled);
    if all
        .iter()
        .any(|other| other.name == tenant.name && settings(other) != settings(&tenant))
    {
        let text = "has another row with other settings; its rows may differ only in username and schemaname";
        return Err(row.error("tenant", text));
    }
    Ok(())
}

fn check_breaker(row: &Row<'_>) -> Result<(), String> {
    let kept = rows::breaker(row)?
        .classes
        .into_iter()
        .find(|class| !class.may_be_shed());
    kept.map_or(Ok(()), |class| {
        Err(row.error("classes", &format!("names {class}, which is never shed")))
    })
}

/// Refuses a row that names a hostgroup that no table in `servers` has.
pub(crate) fn check_hostgroups(tables: &[TableRows], servers: &[TableRows]) -> Result<(), String> {
    for protocol in [Protocol::Mysql, Protocol::Pgsql] {
        let known = hostgroups(servers, protocol);
        let name = prefix(protocol);
        let exists = |row: &Row<'_>, column, id: HostgroupId| {
            if known.contains(&i64::from(id.0)) {
                return Ok(());
            }
            let text = format!(
                "names hostgroup {}, which does not exist in runtime_{name}_servers",
                id.0
            );
            Err(row.error(column, &text))
        };
        active(tables, ROUTES, protocol, |row| {
            let route = rows::route(row)?;
            exists(row, "source_hostgroup", route.source)?;
            exists(row, "destination_hostgroup", route.destination)
        })?;
        active(tables, LIMITS, protocol, |row| {
            let limit = rows::limit(row)?;
            limit
                .hostgroup
                .map_or(Ok(()), |id| exists(row, "hostgroup", id))?;
            diverted_to(&limit).map_or(Ok(()), |id| exists(row, "divert_hostgroup", id))
        })?;
        active(tables, BREAKERS, protocol, |row| {
            let mut protected = rows::breaker(row)?.protected.into_iter();
            protected.try_for_each(|id| exists(row, "protected_hostgroups", id))
        })?;
    }
    Ok(())
}

/// The hostgroups that have a server, or into which a role can put a server.
fn hostgroups(tables: &[TableRows], protocol: Protocol) -> BTreeSet<i64> {
    let mut known = BTreeSet::new();
    for table in tables
        .iter()
        .filter(|table| table.table.starts_with(prefix(protocol)))
    {
        let names_one = |column: &str| {
            column.ends_with("_hostgroup")
                || column == "hostgroup_id" && table.table.ends_with("_servers")
        };
        for (column, value) in table
            .rows
            .iter()
            .flat_map(|row| table.columns.iter().zip(row))
        {
            if let (true, Value::Integer(id)) = (names_one(column), value) {
                known.insert(*id);
            }
        }
    }
    known
}
