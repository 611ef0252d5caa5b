//! The ports of a node, and the wait until the ports are open.

use std::net::SocketAddrV4;
use std::path::Path;
use std::time::Duration;

use crate::own_file;
use crate::process::Process;
use crate::reservation::can_listen;

/// The keys of `[listen]` whose ports every node opens.
const ALWAYS_OPEN: [&str; 7] = [
    "mysql",
    "pgsql",
    "admin_mysql",
    "admin_pgsql",
    "grpc",
    "peer",
    "http",
];

/// The keys of `[listen]` whose ports are open only while a variable says so.
const SWITCHED: [&str; 2] = ["web", "mcp"];

/// Only a node that hangs takes this long to start.
pub(crate) const START_LIMIT: Duration = Duration::from_secs(120);

/// The addresses in `[listen]` of a node, by key.
#[derive(Debug)]
pub struct Ports(Vec<(&'static str, SocketAddrV4)>);

impl Ports {
    /// Reads a bootstrap file. `QUORUMSQL_LISTEN__*` in `environment` overrides the file, as in the
    /// node.
    ///
    /// # Panics
    /// When the file is missing or no TOML.
    #[must_use]
    pub fn of(config: &Path, environment: &[(&str, &str)]) -> Self {
        let text = own_file::read_to_string(config).expect("a node has a bootstrap file");
        let file: toml::Table = text.parse().expect("a bootstrap file is TOML");
        let mut ports = Vec::new();
        for key in ALWAYS_OPEN.into_iter().chain(SWITCHED) {
            let variable = format!("QUORUMSQL_LISTEN__{}", key.to_uppercase());
            let overruled = environment.iter().find(|(name, _)| *name == variable);
            let list = overruled
                .map(|(_, list)| *list)
                .or_else(|| file.get("listen")?.get(key)?.as_str());
            let addresses = list.unwrap_or_default().split(';');
            ports.extend(addresses.filter_map(|address| Some((key, address.parse().ok()?))));
        }
        Self(ports)
    }

    /// Waits until the node listens on the ports that every node has, and on the optional ports in
    /// `switched_on`.
    ///
    /// # Panics
    /// When `process` ends first, or the ports stay closed. The message has the end of the
    /// process's output.
    pub fn wait_open(&self, process: &mut Process, switched_on: &[&str]) {
        let is_expected = |key| ALWAYS_OPEN.contains(key) || switched_on.contains(key);
        for (key, address) in self.0.iter().filter(|(key, _)| is_expected(key)) {
            let what = format!("listening on {address} ({key})");
            process.wait_state(&what, START_LIMIT, || is_open(*address));
        }
    }

    /// The keys of the switched ports that are open now.
    pub(crate) fn switched_on(&self) -> Vec<&'static str> {
        let ports = self.0.iter();
        ports
            .filter(|(key, address)| SWITCHED.contains(key) && is_open(*address))
            .map(|(key, _)| *key)
            .collect()
    }
}

/// Does not connect: the node would count an aborted login, and tests check such counters.
fn is_open(address: SocketAddrV4) -> bool {
    !can_listen(*address.ip(), address.port())
}
