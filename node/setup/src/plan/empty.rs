//! Hosts that setup lists before they have a server. In a managed domain, a rebuild fills them.

use std::net::IpAddr;
use std::path::Path;
use std::time::Duration;

use futures::future::join_all;
use quorumsql_documents::{Document, Row};
use quorumsql_proto::admin::{Topology, TopologyServer};
use tokio::net::lookup_host;
use tokio::time::timeout;

use crate::checks::findings::{Build as _, Check, Finding, Findings};
use crate::facts::group::{EmptyHost, Group, Kind, Server};
use crate::facts::survey::Survey;
use crate::facts::tables::{Tables, prefix, row};
use crate::plan::request::Request;
use crate::plan::{pools, service};

const LOOKUP_TIME: Duration = Duration::from_secs(5);
/// The columns of `*_servers_ssl_params` that may differ among servers with the same TLS.
const OWN_COLUMNS: [&str; 3] = ["hostname", "port", "comment"];

/// Moves the empty hosts from the servers of `group`, which is the survey's first, to its list
/// `empty`. The checks then judge the other servers as a whole.
pub(crate) async fn set_apart(request: &Request, group: &mut Group, survey: &mut Survey) {
    let can_rebuild =
        group.executor.is_some() && matches!(group.kind, Kind::Unknown | Kind::Replication);
    let servers = &survey.groups[0].servers;
    // A wrong name or a firewall gives another error than a closed port, and stays a mistake.
    let is_empty = |index: &usize| {
        let server = &servers[*index];
        let had_data = group.with_data.contains(&server.to_string());
        request.names(server) && !had_data && survey.is_port_closed(*index)
    };
    let indexes: Vec<usize> = (0..servers.len()).filter(is_empty).collect();
    if !can_rebuild || indexes.len() == servers.len() {
        return;
    }
    group.empty = join_all(indexes.iter().map(|index| resolve(&servers[*index]))).await;
    for index in indexes.into_iter().rev() {
        let removed = survey.remove_server(index);
        tracing::debug!(server = %removed, "a host counts as empty: its port is closed, and it never had data");
        group.servers.retain(|server| !server.is(&removed));
    }
    survey.groups[0].empty.clone_from(&group.empty);
}

async fn resolve(server: &Server) -> EmptyHost {
    let found = timeout(LOOKUP_TIME, lookup_host((&*server.host, server.port))).await;
    let addresses = found.into_iter().flatten().flatten();
    EmptyHost {
        server: server.clone(),
        addresses: addresses.map(|address| address.ip()).collect(),
    }
}

/// Gives each new empty host a row with the TLS and the pool of the group's other servers, whose
/// rows in `planned` are final.
pub(crate) fn add_rows(planned: &mut Document, group: &Group) {
    let tables = Tables::new(planned, group.protocol);
    let use_ssl = group.demands_tls || group.servers.iter().any(|server| server.use_ssl);
    let mut server_rows = Vec::new();
    let mut tls_rows = Vec::new();
    for EmptyHost { server, .. } in &group.empty {
        let is_listed = |row: &Row| server.is_row(row) && group.has(row, "hostgroup_id");
        if tables.rows("servers").iter().any(is_listed) {
            continue;
        }
        let address = row([("hostname", &server.host), ("port", &server.port)]);
        let mut new = row([
            ("hostgroup_id", &group.reader()),
            ("use_ssl", &u8::from(use_ssl)),
        ]);
        new.extend(address.clone());
        new.extend(pools::smallest_pool(tables, group));
        server_rows.push(new);

        let own_tls = tables.rows("servers_ssl_params");
        if !own_tls.iter().any(|row| server.is_row(row)) {
            for mut shared in shared_tls_rows(tables, group) {
                shared.extend(address.clone());
                tls_rows.push(shared);
            }
        }
    }
    for (table, rows) in [("servers", server_rows), ("servers_ssl_params", tls_rows)] {
        if !rows.is_empty() {
            let name = format!("{}_{table}", prefix(group.protocol));
            planned.tables.entry(name).or_default().extend(rows);
        }
    }
}

/// The rows of `*_servers_ssl_params` that every server of the group has, without [`OWN_COLUMNS`].
fn shared_tls_rows(tables: Tables<'_>, group: &Group) -> Vec<Row> {
    let of_server = |server: &Server| {
        let mut rows = tables.rows("servers_ssl_params").to_vec();
        rows.retain(|row| server.is_row(row));
        for row in &mut rows {
            row.retain(|column, _| !OWN_COLUMNS.contains(&column.as_str()));
        }
        rows
    };
    let common = |mut shared: Vec<Row>, next: Vec<Row>| {
        shared.retain(|row| next.contains(row));
        shared
    };
    let all = group.servers.iter().map(of_server);
    all.reduce(common).unwrap_or_default()
}

pub(crate) fn add_to_topology(group: &Group, topology: &mut Topology) {
    let entry = |host: &EmptyHost| TopologyServer {
        address: host.server.to_string(),
        role: "empty".into(),
        tls: false,
    };
    topology.servers.extend(group.empty.iter().map(entry));
}

/// Tells the operator how to fill each empty host. `authority` is the file of the CA that has
/// signed the nodes' certificates, if that is the cluster's own.
pub(crate) fn report(
    planned: Tables<'_>,
    survey: &Survey,
    authority: Option<&Path>,
    findings: &mut Findings,
) {
    let group = &survey.groups[0];
    for EmptyHost { server, addresses } in &group.empty {
        let is_remote = !addresses.iter().any(IpAddr::is_loopback);
        let command = service::command(planned, survey, server, authority);
        if let Some(finding) = service::unreachable(survey, is_remote) {
            findings.add(finding);
        }
        let message =
            "nothing listens on this port, so it counts as an empty host, and was not checked";
        let action = format!(
            "Install the package there, and run the command at the end of this line. Then run quorumsql ctl failover rebuild {server} on a node. The command: {command}"
        );
        let finding = Finding::warning(Check::Connection, message).action(action);
        findings.add(finding.of(group.protocol).at(server));
    }
}

#[cfg(test)]
mod tests {
    use quorumsql_config::Protocol;
    use quorumsql_host::escape::shell_quoted;

    use super::*;
    use crate::facts::tables::text;

    fn server(host: &str) -> Server {
        Server {
            host: host.into(),
            port: 5432,
            use_ssl: true,
            is_new: false,
        }
    }

    #[test]
    fn an_empty_host_gets_the_tls_and_the_smallest_pool_of_the_others_once() {
        let mut group = Group::for_test(Protocol::Pgsql, Kind::Replication);
        group.servers = vec![server("db1"), server("db2")];
        group.empty = vec![EmptyHost {
            server: server("db3"),
            addresses: Vec::new(),
        }];
        let of = |host: &str, column, value: &str| {
            row([("hostname", &host), ("port", &5432), (column, &value)])
        };
        let mut servers = vec![
            of("db1", "max_connections", "70"),
            of("db2", "max_connections", "50"),
        ];
        for server in &mut servers {
            server.extend(row([("hostgroup_id", &10)]));
        }
        let tls = vec![
            of("db1", "ssl_ca", "/ca.pem"),
            of("db1", "username", "only_here"),
            of("db2", "ssl_ca", "/ca.pem"),
        ];
        let mut planned = Document::default();
        planned.tables.insert("pgsql_servers".into(), servers);
        planned
            .tables
            .insert("pgsql_servers_ssl_params".into(), tls);

        add_rows(&mut planned, &group);
        add_rows(&mut planned, &group);
        let tables = Tables::new(&planned, Protocol::Pgsql);
        let [_, _, new] = tables.rows("servers") else {
            panic!("not one new row");
        };
        let cells = ["hostgroup_id", "use_ssl", "max_connections"].map(|name| text(new, name));
        assert_eq!(cells, ["20", "1", "50"]);
        let new_tls = &tables.rows("servers_ssl_params")[3..];
        assert_eq!(new_tls, [of("db3", "ssl_ca", "/ca.pem")]);
    }

    #[test]
    fn options_stay_one_word_of_the_shell() {
        assert_eq!(shell_quoted("a='$b c'"), r"'a='\''$b c'\'''");
    }
}
