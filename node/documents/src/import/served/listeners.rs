//! The settings of a served file that belong to the node, and not to the cluster.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::Path;

use quorumsql_host::config::resolve::{Ipv6, own_addresses};

use crate::import::FindingClass::{Changed, NotSupported};
use crate::import::Import;
use crate::import::pgbouncer::DEFAULT_SOCKET_DIR;
use crate::is_node_variable;

const PGBOUNCER_PORT: &str = "6432";

/// The settings of each format that become a key of the node's configuration file.
const KEYS: [(&str, &str); 9] = [
    ("mysql-interfaces", "listen.mysql"),
    ("pgsql-interfaces", "listen.pgsql"),
    ("mcp-interfaces", "listen.mcp"),
    ("admin-mysql_ifaces", "listen.admin_mysql"),
    ("admin-pgsql_ifaces", "listen.admin_pgsql"),
    ("mysql-threads", "node.threads"),
    ("pgsql-threads", "node.threads"),
    ("listen_addr", "listen.pgsql"),
    ("listen_port", "listen.pgsql"),
];

/// The names of the settings that can give `key` its value.
pub(super) fn settings_of(key: &str) -> impl Iterator<Item = &'static str> {
    let rows = KEYS.into_iter().filter(move |(_, own)| *own == key);
    rows.map(|(name, _)| name)
}

/// Values for the node's configuration file, by `section.key`.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct NodeKeys(pub BTreeMap<&'static str, String>);

impl NodeKeys {
    /// Removes the variables that each node has for itself, such as `mysql-interfaces`.
    pub(super) fn take_variables(import: &mut Import) -> Self {
        let document = &mut import.document;
        let mut keys = BTreeMap::new();
        let variables = std::mem::take(&mut document.variables).into_iter();
        let own: BTreeMap<_, _>;
        (own, document.variables) = variables.partition(|(name, _)| is_node_variable(name));
        for (name, value) in own {
            let Some((_, key)) = KEYS.into_iter().find(|(setting, _)| *setting == name) else {
                continue;
            };
            let value = if name.ends_with("_ifaces") {
                admin_address(import, &name, &value)
            } else {
                Some(value)
            };
            keys.extend(value.map(|value| (key, value)));
        }
        Self(keys)
    }

    /// Converts the settings of `pgbouncer::LISTENERS`, with PgBouncer's defaults. Paths are relative
    /// to the file `beside`. Reports each restriction that the node would not obey.
    pub(super) fn of_pgbouncer(import: &mut Import, beside: &Path) -> Self {
        let settings = std::mem::take(&mut import.listeners);
        let setting = |name: &str, default| settings.get(name).map_or(default, String::as_str);
        let path = |name: &str| {
            let joined = beside.with_file_name("").join(name);
            let absolute = std::path::absolute(&joined).unwrap_or(joined);
            absolute.display().to_string()
        };
        let port = setting("listen_port", PGBOUNCER_PORT);
        let address = |ip: IpAddr| match ip {
            IpAddr::V4(_) => format!("{ip}:{port}"),
            IpAddr::V6(_) => format!("[{ip}]:{port}"),
        };
        let hosts = listen_addresses(import, setting("listen_addr", ""), Ipv6::of_machine());
        let mut addresses: Vec<_> = hosts.into_iter().map(address).collect();
        // A name with `@` is a socket in the abstract namespace, on which a node cannot listen.
        let directory = setting("unix_socket_dir", DEFAULT_SOCKET_DIR);
        if !directory.is_empty() && !directory.starts_with('@') {
            addresses.push(path(&format!("{directory}/.s.PGSQL.{port}")));
            report_socket_restrictions(import, &settings);
        }
        if addresses.is_empty() {
            addresses.push(address(Ipv4Addr::LOCALHOST.into()));
        }
        report_user(
            import,
            setting("user", ""),
            quorumsql_host::process::is_root(),
        );
        let mut keys = BTreeMap::from([("listen.pgsql", addresses.join(";"))]);
        for (name, key) in [
            ("client_tls_cert_file", "tls.server_cert"),
            ("client_tls_key_file", "tls.server_key"),
        ] {
            let file = settings.get(name).filter(|file| !file.is_empty());
            keys.extend(file.map(|file| (key, path(file))));
        }
        Self(keys)
    }
}

/// The first address of `list`. An admin port has only one, and no Unix socket.
fn admin_address(import: &mut Import, name: &str, list: &str) -> Option<String> {
    let entries = list.split(';').map(str::trim).filter(|one| !one.is_empty());
    let mut addresses = entries
        .clone()
        .map(|one| one.replace("localhost", "127.0.0.1"));
    let first = addresses.find(|one| one.parse::<SocketAddr>().is_ok());
    if entries.count() > usize::from(first.is_some()) {
        let address = first.as_deref().unwrap_or("its default address");
        let why = format!(
            "an admin port has one IP address and no Unix socket, so it listens only on {address}"
        );
        import.report(Changed, name, why);
    }
    first
}

/// The addresses of `listen_addr`. PgBouncer listens on every address of a name, and gives IPv4 and
/// IPv6 a socket each (`add_listen` in its `pooler.c`).
pub(super) fn listen_addresses(import: &mut Import, list: &str, ipv6: Ipv6) -> Vec<IpAddr> {
    let any_v4 = IpAddr::from(Ipv4Addr::UNSPECIFIED);
    let any_v6 = IpAddr::from(Ipv6Addr::UNSPECIFIED);
    let mut all = Vec::new();
    for host in list.split(',').map(str::trim) {
        let resolved = match host {
            "" => continue,
            "*" => Ok(vec![any_v4, any_v6]),
            _ => (host.parse().map(|ip| vec![ip])).or_else(|_| own_addresses(host)),
        };
        match resolved {
            Ok(addresses) => all.extend(addresses),
            Err(error) => {
                let why = format!("the node cannot listen on {host}: {error}");
                import.report(NotSupported, "listen_addr", why);
            }
        }
    }
    all.sort();
    all.dedup();
    let has_any_v4 = all.contains(&any_v4);
    let has_any_v6 = all.contains(&any_v6);
    if has_any_v4 && has_any_v6 {
        return ipv6.wildcards();
    }
    if has_any_v6 && ipv6 == Ipv6::DualStack {
        let why = "on `::` the node would accept clients of IPv4 too; name the IPv6 addresses";
        import.report(NotSupported, "listen_addr", why);
        return ipv6.wildcards();
    }
    // A second socket cannot take an address that the wildcard has.
    let has_wildcard = |ip: &IpAddr| if ip.is_ipv4() { has_any_v4 } else { has_any_v6 };
    all.retain(|ip| ip.is_unspecified() || !has_wildcard(ip));
    all
}

/// The node's socket has the mode 0777, which is also PgBouncer's default.
fn report_socket_restrictions(import: &mut Import, settings: &BTreeMap<String, String>) {
    let Some(mode) = settings.get("unix_socket_mode") else {
        return;
    };
    // Connecting takes the permission to write.
    let lets_all_connect = u32::from_str_radix(mode, 8).is_ok_and(|mode| mode & 0o222 == 0o222);
    if !lets_all_connect {
        let why = "every user who can enter unix_socket_dir could connect to the node's socket; \
            restrict that directory instead, and remove this setting";
        import.report(NotSupported, "unix_socket_mode", why);
    }
}

/// PgBouncer gives up root's privileges for those of `user`.
pub(super) fn report_user(import: &mut Import, user: &str, is_root: bool) {
    if is_root && !matches!(user, "" | "root") {
        let why = format!(
            "the node would keep running as root; start it as {user}, for example with \
             `runuser -u {user} -- quorumsql run FILE`"
        );
        import.report(NotSupported, "user", why);
    }
}
