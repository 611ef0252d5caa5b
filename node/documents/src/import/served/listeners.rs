//! The settings of a served file that belong to the node, and not to the cluster.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::Path;

use crate::{Document, is_node_variable};

const PGBOUNCER_PORT: &str = "6432";
const PGBOUNCER_SOCKET_DIR: &str = "/tmp";

/// Values for the node's configuration file, by `section.key`.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct NodeKeys(pub BTreeMap<&'static str, String>);

impl NodeKeys {
    /// Removes the variables that each node has for itself, such as `mysql-interfaces`.
    pub(super) fn take_variables(document: &mut Document) -> Self {
        let mut keys = BTreeMap::new();
        let variables = std::mem::take(&mut document.variables).into_iter();
        let own: BTreeMap<_, _>;
        (own, document.variables) = variables.partition(|(name, _)| is_node_variable(name));
        for (name, value) in own {
            // An admin port has one address, and no Unix socket.
            let first_address = || {
                let mut all = value
                    .split(';')
                    .map(|one| one.trim().replace("localhost", "127.0.0.1"));
                all.find(|one| one.parse::<SocketAddr>().is_ok())
            };
            let (key, value) = match name.as_str() {
                "mysql-interfaces" => ("listen.mysql", Some(value)),
                "pgsql-interfaces" => ("listen.pgsql", Some(value)),
                "mcp-interfaces" => ("listen.mcp", Some(value)),
                "admin-mysql_ifaces" => ("listen.admin_mysql", first_address()),
                "admin-pgsql_ifaces" => ("listen.admin_pgsql", first_address()),
                "mysql-threads" | "pgsql-threads" => ("node.threads", Some(value)),
                _ => continue,
            };
            keys.extend(value.map(|value| (key, value)));
        }
        Self(keys)
    }

    /// Converts the settings of `pgbouncer::LISTENERS`, with PgBouncer's defaults. Paths are relative
    /// to the file `beside`.
    pub(super) fn of_pgbouncer(settings: &BTreeMap<String, String>, beside: &Path) -> Self {
        let setting = |name: &str, default| settings.get(name).map_or(default, String::as_str);
        let path = |name: &str| {
            let joined = beside.with_file_name("").join(name);
            let absolute = std::path::absolute(&joined).unwrap_or(joined);
            absolute.display().to_string()
        };
        let port = setting("listen_port", PGBOUNCER_PORT);
        let hosts = setting("listen_addr", "").split(',').map(str::trim);
        let address = |host: &str| match host {
            "*" => format!("0.0.0.0:{port}"),
            _ if host.contains(':') => format!("[{host}]:{port}"),
            _ => format!("{host}:{port}"),
        };
        let mut addresses: Vec<_> = hosts.filter(|it| !it.is_empty()).map(address).collect();
        // A name with `@` is a socket in the abstract namespace, on which a node cannot listen.
        let directory = setting("unix_socket_dir", PGBOUNCER_SOCKET_DIR);
        if !directory.is_empty() && !directory.starts_with('@') {
            addresses.push(path(&format!("{directory}/.s.PGSQL.{port}")));
        }
        if addresses.is_empty() {
            addresses.push(address("127.0.0.1"));
        }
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
