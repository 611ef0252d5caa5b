//! Checks the addresses of `[listen]`.

use std::io;
use std::net::{SocketAddr, TcpListener, ToSocketAddrs as _};
use std::path::Path;

use super::{ConfigError, ListenSection};

impl ListenSection {
    /// Refuses an address on which no machine could listen, and an address that is given twice.
    pub(super) fn check(&self) -> Result<(), ConfigError> {
        // The MCP port is open only while MCP is enabled, so another listener may use the same
        // port.
        let mut of_mcp = self.mcp.split(';').map(str::trim);
        if !of_mcp.all(|address| address.is_empty() || is_host_and_port(address)) {
            let form = "must be HOST:PORT, several separated by `;`";
            return Err(ConfigError::value("listen.mcp", form));
        }
        // The console's port is also opened on demand, and may be shared.
        if !self.web.is_empty() && self.web.parse::<SocketAddr>().is_err() {
            return Err(ConfigError::value("listen.web", "must be ADDRESS:PORT"));
        }
        let mut taken: Vec<(&str, SocketAddr)> = Vec::new();
        for (key, address) in self.addresses() {
            let Ok(parsed) = address.parse::<SocketAddr>() else {
                if !is_for_clients(key) {
                    return Err(ConfigError::value(key, "must be ADDRESS:PORT"));
                }
                if !address.starts_with('/') && !is_host_and_port(address) {
                    let forms = "must be HOST:PORT or /path/to/socket, several separated by `;`";
                    return Err(ConfigError::value(key, forms));
                }
                continue;
            };
            if let Some((other, _)) = taken.iter().find(|(_, other)| collide(*other, parsed)) {
                let message = format!("port {} is also that of {other}", parsed.port());
                return Err(ConfigError::value(key, message));
            }
            taken.push((key, parsed));
        }
        Ok(())
    }

    /// Refuses an address that this machine does not have. The ports are not tried, because a
    /// running node holds them.
    pub fn check_machine(&self) -> Result<(), ConfigError> {
        self.addresses().try_for_each(|(key, address)| {
            try_address(address).map_err(|error| {
                ConfigError::value(key, format!("cannot listen on {address}: {error}"))
            })
        })
    }

    /// Each address with its key.
    fn addresses(&self) -> impl Iterator<Item = (&'static str, &str)> {
        let lists = [("listen.mysql", &self.mysql), ("listen.pgsql", &self.pgsql)];
        let of_clients = lists
            .into_iter()
            .flat_map(|(key, list)| list.split(';').map(move |one| (key, one.trim())));
        let others = [
            ("listen.admin_mysql", self.admin_mysql.as_str()),
            ("listen.admin_pgsql", &self.admin_pgsql),
            ("listen.grpc", &self.grpc),
            ("listen.peer", &self.peer),
            ("listen.http", &self.http),
        ];
        of_clients
            .chain(others)
            .filter(|(key, address)| !address.is_empty() || *key == "listen.peer")
    }
}

fn is_for_clients(key: &str) -> bool {
    matches!(key, "listen.mysql" | "listen.pgsql")
}

/// Whether `address` is a name or an address, with a port.
pub(super) fn is_host_and_port(address: &str) -> bool {
    let is_name = |sign: char| sign.is_ascii_alphanumeric() || "-_.:[]%".contains(sign);
    address.rsplit_once(':').is_some_and(|(host, port)| {
        !host.is_empty() && host.chars().all(is_name) && port.parse::<u16>().is_ok()
    })
}

fn collide(one: SocketAddr, other: SocketAddr) -> bool {
    let is_wildcard = one.ip().is_unspecified() || other.ip().is_unspecified();
    let share_address = one.ip() == other.ip() || (is_wildcard && one.is_ipv4() == other.is_ipv4());
    share_address && one.port() == other.port() && one.port() != 0
}

fn try_address(address: &str) -> io::Result<()> {
    if address.starts_with('/') {
        return Path::new(address).with_file_name(".").metadata().map(drop);
    }
    let mut candidates: Vec<_> = address.to_socket_addrs()?.collect();
    candidates.iter_mut().for_each(|one| one.set_port(0));
    TcpListener::bind(&candidates[..]).map(drop)
}
