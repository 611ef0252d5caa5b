//! Finds the settings with which a failover domain would never fail over.

use std::collections::BTreeSet;

use super::{Conflict, DOMAIN_TABLES, FAILOVER, SERVERS, Tables, USERS, VARIABLES};
use crate::row::Row;
use crate::variable_map::prefix;

/// A row of `failover_domains` with `executor = 'managed'`.
struct Managed {
    writer: u32,
    min_copies: u32,
}

pub(super) fn find(tables: Tables<'_>, is_loaded: impl Fn(&str) -> bool) -> Vec<Conflict> {
    if ![SERVERS, USERS, VARIABLES, FAILOVER]
        .into_iter()
        .any(&is_loaded)
    {
        return Vec::new();
    }
    let pairs = tables.pairs(&DOMAIN_TABLES);
    if pairs.is_empty() {
        return Vec::new();
    }
    let mut found = Vec::new();
    if is_loaded(SERVERS) || is_loaded(VARIABLES) {
        found.extend(monitor_is_off(tables));
    }
    let mut managed = tables.shared_rows(FAILOVER, "failover_domains", |row| {
        (row.text("executor").ok()? == "managed").then_some(Managed {
            writer: row.number("writer_hostgroup").ok()?,
            min_copies: row.number("min_copies").ok()?,
        })
    });
    managed.retain(|domain| pairs.iter().any(|[writer, _]| *writer == domain.writer));
    let mut of_promotion = Vec::from_iter(
        managed
            .first()
            .and_then(|domain| unfit_executor(tables, domain)),
    );
    if !managed.is_empty() && (is_loaded(SERVERS) || is_loaded(FAILOVER)) {
        of_promotion.extend(too_few_servers(tables, &managed, &pairs));
    }
    found.extend(of_promotion.into_iter().map(|conflict| Conflict {
        is_of_promotion: true,
        ..conflict
    }));
    found
}

fn monitor_is_off(tables: Tables<'_>) -> Option<Conflict> {
    let variables = tables.variables();
    if variables.of(tables.protocol).flag("monitor_enabled", true) {
        return None;
    }
    let message =
        "the monitor is off: no failover is followed, and strong reads stay on the primary";
    let statement = format!("SET {}-monitor_enabled = true", prefix(tables.protocol));
    Some(Conflict::new(
        message.into(),
        tables.advise(VARIABLES, &statement),
    ))
}

/// Finds that the executor has no account of its own.
fn unfit_executor(tables: Tables<'_>, domain: &Managed) -> Option<Conflict> {
    let name = prefix(tables.protocol);
    let variables = tables.variables();
    let variables = variables.of(tables.protocol);
    let user = variables.text("executor_username").unwrap_or_default();
    if user.is_empty() {
        let message = format!(
            "{name} hostgroup {}: nothing is protected or promoted until \
             {name}-executor_username is set",
            domain.writer
        );
        return Some(Conflict::new(message, "Run ctl setup with --managed.").into_error());
    }
    let is_same = |row: Row<'_>| (row.text("username").ok()? == user).then_some(());
    let is_shared = variables.text("monitor_username") == Some(user)
        || !tables.rows(USERS, "users", is_same).is_empty();
    is_shared.then(|| {
        let message = format!(
            "{name}-executor_username is also the monitor's or a client's account, but automatic failover ends all other sessions of that account"
        );
        let statement = format!("SET {name}-executor_username = 'NAME'");
        Conflict::new(message, tables.advise(VARIABLES, &statement)).into_error()
    })
}

fn too_few_servers(tables: Tables<'_>, managed: &[Managed], pairs: &[[u32; 2]]) -> Vec<Conflict> {
    let servers = tables.rows(SERVERS, "servers", |row| {
        let hostgroup: u32 = row.number("hostgroup_id").ok()?;
        (row.text("status").ok()? != "OFFLINE_HARD").then_some((hostgroup, row.address().ok()?))
    });
    let mut found = Vec::new();
    for domain in managed.iter().filter(|domain| domain.min_copies > 1) {
        let pair = pairs.iter().find(|[writer, _]| *writer == domain.writer);
        let is_member = |hostgroup| pair.is_some_and(|pair| pair.contains(hostgroup));
        let members = servers.iter().filter(|(hostgroup, _)| is_member(hostgroup));
        if BTreeSet::from_iter(members.map(|(_, address)| address)).len() < 3 {
            let message = format!(
                "hostgroup {} has fewer than three servers in service, so with min_copies = 2 no \
                 replica is promoted: none would be left to confirm its commits",
                domain.writer
            );
            let remedy = "Add a replica, or set min_copies = 1 in failover_domains.";
            found.push(Conflict::new(message, remedy));
        }
    }
    found
}
