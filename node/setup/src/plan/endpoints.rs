//! How to reach the cluster: the connection string, the console and a configuration for HAProxy.

use std::fmt::Write as _;
use std::net::{IpAddr, SocketAddr};

use quorumsql_config::Protocol;
use quorumsql_documents::Document;
use quorumsql_host::config::is_loopback;
use quorumsql_host::escape::shell_quoted;
use quorumsql_proto::admin::SetupResponse;

use crate::checks::findings::{Build as _, Check, Finding, Findings};
use crate::facts::survey::{Member, Survey};
use crate::facts::tables::{Tables, prefix};
use crate::plan::planner::WEB_ENABLED;
use crate::plan::request::Request;

/// The default of `admin-web_port`, which leaves the port to the bootstrap file.
const DEFAULT_WEB_PORT: u16 = 6080;

/// The one template for HAProxy. A test keeps the examples in `deploy` equal to it.
///
/// With `error-status L7OKC`, any answer but 200 drains a server, and only silence marks it down
/// (HAProxy's manual, "http-check expect"). `tcp-ut` would notice silence too, but it also ends a
/// session whose node merely does not read, as behind a lock.
const HAPROXY_TEMPLATE: &str = include_str!("haproxy.cfg");
/// Where the template's check of `/readyz` begins.
const HAPROXY_READINESS: &str = "    # A node that is not ready";
/// Replaces that check. A TCP check cannot tell a drain from a dead node, so it must end no session.
const HAPROXY_TCP_CHECK: &str = "    # Without /readyz, only TCP notices that a node is silent.
    default-server fall 2
";
/// Goes on each server's line, because HAProxy 2.6 ignores it in `default-server`.
const HAPROXY_TCP_TIMEOUT: &str = " tcp-ut 30s";

/// The options of a server that follows its name. HAProxy takes such a server out after 30 s, with
/// its sessions, if DNS does not know the name exactly as written. So only DNS may put it in.
const HAPROXY_BY_DNS: &str = "resolvers dns init-addr none";
/// Introduces the backup entries.
const HAPROXY_BACKUPS: &str = "    # For names that only /etc/hosts or a search domain resolves: their addresses at the start.\n";

fn ip(host: &str) -> Option<IpAddr> {
    host.trim_matches(['[', ']']).parse().ok()
}

/// The address at which other hosts reach a listener.
struct Endpoint {
    /// The host; an IPv6 address is in brackets.
    host: String,
    port: u16,
    is_loopback: bool,
}

impl Endpoint {
    /// The first TCP address of `listeners` that other hosts can reach, or else the first loopback
    /// address.
    fn of(member: &Member, listeners: &str) -> Option<Self> {
        let endpoint = |text: &str| {
            let (host, port) = text.trim().rsplit_once(':')?;
            let host = if ip(host).is_some_and(|ip| ip.is_unspecified()) {
                &member.host
            } else {
                host
            };
            Some(Self {
                host: host.into(),
                port: port.parse().ok()?,
                is_loopback: host == "localhost" || ip(host).is_some_and(is_loopback),
            })
        };
        listeners
            .split(';')
            .filter_map(endpoint)
            .min_by_key(|endpoint| endpoint.is_loopback)
    }

    fn for_clients(member: &Member, protocol: Protocol) -> Option<Self> {
        Self::of(member, &member.answer.listeners.clients[protocol.index()])
    }
}

/// How a database host reaches the nodes' gRPC.
#[derive(Default)]
pub(crate) struct Grpc {
    pub(crate) addresses: Vec<String>,
    pub(crate) demands_tls: bool,
    /// No node listens outside loopback.
    pub(crate) is_only_local: bool,
}

pub(crate) fn grpc(survey: &Survey) -> Grpc {
    let mut grpc = Grpc {
        is_only_local: true,
        ..Grpc::default()
    };
    for member in &survey.members {
        let listeners = &member.answer.listeners;
        let own = Endpoint::of(member, &listeners.grpc);
        // A member of a cluster has its health port open to other hosts already.
        let health = Endpoint::of(member, &listeners.http)
            .filter(|health| listeners.http_serves_hosts && !health.is_loopback)
            .filter(|_| own.as_ref().is_some_and(|own| own.is_loopback));
        let has_tls = health.is_some() || listeners.grpc_has_tls;
        if let Some(endpoint) = health.or(own) {
            let Endpoint { host, port, .. } = &endpoint;
            grpc.addresses.push(format!("{host}:{port}"));
            grpc.demands_tls |= has_tls;
            grpc.is_only_local &= endpoint.is_loopback;
        }
    }
    grpc
}

/// Fills in the fields of `response` that say how to connect. `tables` is the planned configuration.
pub(crate) fn describe(
    response: &mut SetupResponse,
    tables: Tables<'_>,
    request: &Request,
    survey: &Survey,
    findings: &mut Findings,
) {
    let mut members: Vec<_> = survey.members.iter().collect();
    let is_served = |protocol: &Protocol| {
        !Tables::new(tables.document, *protocol)
            .rows("servers")
            .is_empty()
    };
    let protocols: Vec<_> = [Protocol::Mysql, Protocol::Pgsql]
        .into_iter()
        .filter(is_served)
        .collect();
    response.haproxy = haproxy(&members, &protocols, findings);
    for (name, _) in &survey.silent {
        let _ = writeln!(
            response.haproxy,
            "# Add the node {}, which did not answer.",
            word(name)
        );
    }
    members.sort_by_key(|member| !member.is_asked);
    response.console = (members.first())
        .and_then(|member| console(member, tables.document))
        .unwrap_or_default();

    let endpoints: Vec<_> = (members.iter())
        .filter_map(|member| Endpoint::for_clients(member, request.protocol))
        .collect();
    let name = prefix(request.protocol);
    let database = request.client(tables, survey).database;
    match connection(request.protocol, &endpoints, &request.user, &database) {
        Some(found) => (response.connection, response.client) = found,
        None => findings.add(
            Finding::error(
                Check::Configuration,
                format!("no node has a TCP port for {name} clients"),
            )
            .action(format!("Set [listen] {name} in the configuration files.")),
        ),
    }
}

/// Returns a connection URI and a client's command line.
fn connection(
    protocol: Protocol,
    endpoints: &[Endpoint],
    user: &str,
    database: &str,
) -> Option<(String, String)> {
    let Endpoint { host, port, .. } = endpoints.first()?;
    let account = percent_encoded(user);
    let path = percent_encoded(database);
    Some(match protocol {
        // libpq and pgjdbc try the hosts in turn.
        Protocol::Pgsql => {
            let hosts: Vec<_> = endpoints
                .iter()
                .map(|endpoint| format!("{}:{}", endpoint.host, endpoint.port))
                .collect();
            let uri = format!("postgresql://{account}@{}/{path}", hosts.join(","));
            let client = format!("psql {}", shell_word(&uri));
            (uri, client)
        }
        Protocol::Mysql => {
            let bare = shell_word(host.trim_matches(['[', ']']));
            let user = shell_word(user);
            let mut client = format!("mysql -h {bare} -P {port} -u {user} -p");
            if !database.is_empty() {
                client += &format!(" -D {}", shell_word(database));
            }
            (format!("mysql://{account}@{host}:{port}/{path}"), client)
        }
    })
}

fn percent_encoded(text: &str) -> String {
    let encode = |byte: u8| {
        if byte.is_ascii_alphanumeric() || b"-._~".contains(&byte) {
            char::from(byte).to_string()
        } else {
            format!("%{byte:02X}")
        }
    };
    text.bytes().map(encode).collect()
}

fn shell_word(text: &str) -> String {
    if text
        .bytes()
        .all(|byte| byte.is_ascii_alphanumeric() || b"-._:/@,%".contains(&byte))
    {
        text.into()
    } else {
        shell_quoted(text)
    }
}

/// Replaces the characters that HAProxy does not allow in a name.
fn word(name: &str) -> String {
    name.replace(
        |sign: char| !sign.is_ascii_alphanumeric() && !"-_.".contains(sign),
        "_",
    )
}

fn console(member: &Member, planned: &Document) -> Option<String> {
    let variable = |name| planned.variables.get(name).map(String::as_str);
    let listeners = &member.answer.listeners;
    listeners.web.parse::<SocketAddr>().ok()?;
    let Endpoint { host, port, .. } = Endpoint::of(member, &listeners.web)?;
    let chosen = variable("admin-web_port").and_then(|port| port.parse().ok());
    let port = chosen
        .filter(|port| *port != DEFAULT_WEB_PORT)
        .unwrap_or(port);
    let scheme = if listeners.web_has_tls {
        "https"
    } else {
        "http"
    };
    matches!(variable(WEB_ENABLED), Some("true" | "1"))
        .then(|| format!("{scheme}://{host}:{port}/"))
}

fn haproxy(members: &[&Member], protocols: &[Protocol], findings: &mut Findings) -> String {
    let nodes_for = |protocol: Protocol| {
        let node = |member: &&Member| {
            let clients = Endpoint::for_clients(member, protocol)?;
            let health = Endpoint::of(member, &member.answer.listeners.http);
            let health = health.filter(|health| clients.is_loopback || !health.is_loopback);
            Some((word(&member.name), clients, health))
        };
        Vec::from_iter(members.iter().filter_map(node))
    };
    // A check that cannot reach `/readyz` would take a healthy node out permanently.
    let mut all = protocols.iter().flat_map(|protocol| nodes_for(*protocol));
    let checks_readiness = all.all(|(.., health)| health.is_some());
    let mut text = format!("# haproxy.cfg\n{HAPROXY_TEMPLATE}");
    if !checks_readiness {
        text.truncate(text.find(HAPROXY_READINESS).unwrap_or(text.len()));
        text += HAPROXY_TCP_CHECK;
        let message = "HAProxy on another host cannot reach /readyz, so it checks only TCP, and \
            notices late that a node drains";
        findings.add(Finding::warning(Check::Configuration, message).action(
            "Set [listen] http = \"0.0.0.0:6070\" in each configuration file, restart the nodes, and \
            run ctl setup again.",
        ));
    }
    for protocol in protocols {
        let port = if *protocol == Protocol::Mysql {
            3306
        } else {
            5432
        };
        let _ = write!(text, "\nlisten {}\n    bind :{port}\n", prefix(*protocol));
        let mut backups = String::new();
        for (name, Endpoint { host, port, .. }, health) in &nodes_for(*protocol) {
            let mut target = format!("{host}:{port} check");
            if let Some(health) = health.as_ref().filter(|_| checks_readiness) {
                if health.host != *host {
                    let _ = write!(target, " addr {}", health.host);
                }
                let _ = write!(target, " port {}", health.port);
            } else {
                target += HAPROXY_TCP_TIMEOUT;
            }
            if ip(host).is_some() {
                let _ = writeln!(text, "    server {name} {target}");
            } else {
                let _ = writeln!(text, "    server {name} {target} {HAPROXY_BY_DNS}");
                let _ = writeln!(backups, "    server {name}:at-start {target} backup");
            }
        }
        if !backups.is_empty() {
            text += HAPROXY_BACKUPS;
            text += &backups;
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::facts::answer::{Answer, Listeners};

    fn member(http: &str) -> Member {
        let listeners = Listeners {
            clients: [
                "/run/mysql.sock;0.0.0.0:6033".into(),
                "127.0.0.1:1;[::]:6133".into(),
            ],
            http: http.into(),
            ..Listeners::default()
        };
        Member {
            name: "node 1".into(),
            host: "n1".into(),
            is_asked: true,
            answer: Answer {
                listeners,
                visits: Vec::new(),
                symptoms: Default::default(),
            },
        }
    }

    #[test]
    fn haproxy_checks_readiness_only_where_it_can_reach_it() {
        for (http, target) in [
            ("0.0.0.0:6070", "n1:6133 check port 6070"),
            ("10.0.0.1:7", "n1:6133 check addr 10.0.0.1 port 7"),
            ("127.0.0.1:6070", "n1:6133 check tcp-ut 30s"),
            ("", "n1:6133 check tcp-ut 30s"),
        ] {
            let mut findings = Findings::default();
            let text = haproxy(&[&member(http)], &[Protocol::Pgsql], &mut findings);
            let end = format!(
                "    server node_1 {target} {HAPROXY_BY_DNS}\n{HAPROXY_BACKUPS}    \
                 server node_1:at-start {target} backup\n"
            );
            assert!(text.ends_with(&end), "{text}");
            let checks_readiness = target.contains("port");
            assert_eq!(findings.0.is_empty(), checks_readiness);
            assert_eq!(text.contains("GET /readyz"), checks_readiness);
            assert_eq!(text.contains("shutdown-sessions"), checks_readiness);
            assert_eq!(text.contains("tcp-ut"), !checks_readiness);
        }
    }

    #[test]
    fn the_examples_have_the_template_for_haproxy() {
        for example in [
            include_str!("../../../../deploy/compose/haproxy.cfg"),
            include_str!("../../../../deploy/three-nodes/haproxy.cfg"),
        ] {
            assert!(example.contains(HAPROXY_TEMPLATE), "{example}");
        }
    }

    #[test]
    fn names_stay_names_in_a_connection_string() {
        let endpoints = [Endpoint::for_clients(&member(""), Protocol::Mysql).unwrap()];
        let (uri, client) = connection(Protocol::Mysql, &endpoints, "a@b'", "$(c)").unwrap();
        assert_eq!(uri, "mysql://a%40b%27@n1:6033/%24%28c%29");
        assert_eq!(client, r"mysql -h n1 -P 6033 -u 'a@b'\''' -p -D '$(c)'");
    }
}
