//! Makes a new failover domain of the hostgroups that already hold its servers, as after an import.
//! Users, databases and rules then follow a failover without a change.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use quorumsql_documents::{Document, Row};

use crate::checks::findings::{Build as _, Check, Finding, Findings};
use crate::checks::replication::Layout;
use crate::facts::databases::ANY;
use crate::facts::group::{Group, Kind};
use crate::facts::tables::{COMMENT, Tables, number, prefix, row, text};

/// The columns by which an import from PgBouncer leads clients to a hostgroup.
const REFERENCES: [(&str, &str); 3] = [
    ("pgsql_users", "default_hostgroup"),
    ("pgsql_databases", "hostgroup"),
    ("pgsql_databases", "auth_hostgroup"),
];

/// Returns the new domain `group` with the adopted hostgroups and all their servers; `None` if
/// there is nothing to adopt. `home` is the hostgroup of the user's statements.
pub(crate) fn adopt(
    tables: Tables<'_>,
    group: &Group,
    layout: &Layout,
    home: Option<u32>,
) -> Option<Group> {
    let primary = layout.writer.filter(|_| group.kind == Kind::Unknown)?;
    let mut of_primary = Vec::new();
    let mut of_replicas = Vec::new();
    for (index, server) in group.servers.iter().enumerate() {
        let ids = if index == primary {
            &mut of_primary
        } else {
            &mut of_replicas
        };
        ids.extend(
            server
                .hostgroups(tables)
                .into_iter()
                .filter(|id| !tables.is_in_domain(*id)),
        );
    }
    let replicas_in = |id: u32| of_replicas.iter().filter(|other| **other == id).count();
    let home = home.filter(|id| of_primary.contains(id) || of_replicas.contains(id));
    let best = of_primary
        .into_iter()
        .min_by_key(|id| (replicas_in(*id), Some(*id) != home, *id));
    // Any member of Galera can write, so the clients' hostgroup says more than the first name.
    let writer = if layout.kind == Kind::Galera {
        home.or(best)
    } else {
        best.or(home)
    }?;
    // Another `init_connect` could change the answers of the reads that a split moves.
    let suits_reads = |id: &u32| {
        let mut rules = tables.rows("query_rules").iter();
        tables.have_same_init(*id, writer)
            || rules.any(|rule| number(rule, "destination_hostgroup") == Some(*id))
    };
    let readers = of_replicas
        .iter()
        .copied()
        .filter(|id| *id != writer)
        .filter(suits_reads);
    let reader = readers.min_by_key(|id| (Reverse(replicas_in(*id)), *id));
    tracing::debug!(
        writer,
        reader,
        "the new domain adopts the hostgroups that hold its servers"
    );
    let mut adopted = group.clone();
    adopted.hostgroups[0] = writer;
    adopted.hostgroups[2] = reader.unwrap_or(group.reader());
    adopted.add_servers(tables);
    Some(adopted)
}

/// Completes the adoption in the planned configuration `after`.
pub(crate) fn plan(
    before: Tables<'_>,
    after: &mut Document,
    group: &Group,
    findings: &mut Findings,
) {
    let writer = group.hostgroups[0];
    let reader = group.reader();
    if servers(before, reader).is_empty() {
        if let Some(mut attributes) = before.hostgroup(writer).cloned() {
            attributes.extend(row([("hostgroup_id", &reader)]));
            table(
                after,
                &format!("{}_hostgroup_attributes", prefix(group.protocol)),
            )
            .push(attributes);
        }
    } else if is_a_default(before, reader) {
        let message = format!(
            "hostgroup {reader} becomes the readers' hostgroup, so its clients' writes go to the \
             primary instead of failing on a replica"
        );
        findings.add(
            Finding::warning(Check::Routing, message)
                .of(group.protocol)
                .action("If they must not write, revoke their privileges to do so."),
        );
    }
    let mapped = before
        .databases()
        .filter_map(|row| number(row, "hostgroup"));
    for twin in mapped.collect::<BTreeSet<_>>() {
        if !group.hostgroups.contains(&twin) && is_twin(before, twin, writer) {
            let mut merged = after.clone();
            merge(before, &mut merged, twin, writer);
            // A rule or a limit that names the hostgroup is the operator's own work.
            if !Tables::new(&merged, group.protocol).routes_to(twin) {
                *after = merged;
            }
        }
    }
}

fn table<'a>(document: &'a mut Document, name: &str) -> &'a mut Vec<Row> {
    document.tables.entry(name.into()).or_default()
}

fn servers(tables: Tables<'_>, hostgroup: u32) -> Vec<&Row> {
    let rows = tables.rows("servers").iter();
    rows.filter(|row| number(row, "hostgroup_id") == Some(hostgroup))
        .collect()
}

fn is_a_default(tables: Tables<'_>, id: u32) -> bool {
    tables
        .databases()
        .any(|row| number(row, "hostgroup") == Some(id))
        || tables
            .active_users()
            .any(|row| number(row, "default_hostgroup") == Some(id))
}

/// Whether two hostgroups differ only in their pooling, as those of two `pool_mode`s do.
fn is_twin(tables: Tables<'_>, one: u32, other: u32) -> bool {
    let addresses = |id| -> BTreeSet<_> {
        let rows = servers(tables, id).into_iter();
        rows.map(|row| ["hostname", "port", "use_ssl"].map(|column| text(row, column)))
            .collect()
    };
    !addresses(one).is_empty()
        && addresses(one) == addresses(other)
        && tables.have_same_init(one, other)
}

/// Moves the clients and connections of `twin` to `writer`, because a domain has one writer
/// hostgroup.
fn merge(before: Tables<'_>, after: &mut Document, twin: u32, writer: u32) {
    if pool_mode(before, twin) != pool_mode(before, writer) {
        keep_pool_modes(before, table(after, "pgsql_pools"));
    }
    for (name, column) in REFERENCES {
        for client in table(after, name) {
            if number(client, column) == Some(twin) {
                client.extend(row([(column, &writer)]));
            }
        }
    }
    let size = |server: &Row| number(server, "max_connections").unwrap_or(0);
    let more = servers(before, twin)
        .into_iter()
        .map(size)
        .max()
        .unwrap_or(0);
    for server in table(after, "pgsql_servers") {
        if number(server, "hostgroup_id") == Some(writer) {
            let sum = size(server).saturating_add(more);
            server.extend(row([("max_connections", &sum)]));
        }
    }
    for name in ["pgsql_servers", "pgsql_hostgroup_attributes"] {
        table(after, name).retain(|row| number(row, "hostgroup_id") != Some(twin));
    }
}

fn pool_mode(tables: Tables<'_>, hostgroup: u32) -> &'static str {
    let own = tables
        .hostgroup(hostgroup)
        .map(|row| text(row, "multiplex") != "0");
    if own.unwrap_or_else(|| tables.is_on("multiplexing")) {
        "transaction"
    } else {
        "session"
    }
}

/// Writes each database's mode into `pools`. All need one, because the mode of `*` would otherwise
/// spread to them.
fn keep_pool_modes(before: Tables<'_>, pools: &mut Vec<Row>) {
    let is_for =
        |pool: &Row, name: &str| text(pool, "username") == ANY && text(pool, "database") == name;
    let has_mode = |pool: &Row| !text(pool, "pool_mode").is_empty();
    if pools.iter().any(|pool| is_for(pool, ANY) && has_mode(pool)) {
        return;
    }
    for database in before.databases() {
        let Some(hostgroup) = number(database, "hostgroup") else {
            continue;
        };
        let name = text(database, "name");
        let mode = pool_mode(before, hostgroup);
        match pools.iter_mut().find(|pool| is_for(pool, name)) {
            Some(pool) if has_mode(pool) => {}
            Some(pool) => pool.extend(row([("pool_mode", &mode)])),
            None => pools.push(row([
                ("username", &ANY),
                ("database", &name),
                ("pool_mode", &mode),
                ("comment", &COMMENT),
            ])),
        }
    }
}
