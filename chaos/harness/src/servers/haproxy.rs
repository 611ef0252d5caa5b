//! HAProxy in TCP mode, as a load balancer in front of nodes or as a peer to compare with.

use std::fs;

use tempfile::TempDir;

use super::{directory, start_listener};
use crate::process::{Process, free_port};

/// A running HAProxy.
#[derive(Debug)]
pub struct HaProxy {
    /// The listener's port on 127.0.0.1.
    pub port: u16,
    /// The process.
    pub process: Process,
    _dir: TempDir,
}

impl HaProxy {
    /// Passes connections to `server`, an address that options may follow, without a health check.
    ///
    /// # Panics
    /// When HAProxy is not installed.
    #[must_use]
    pub fn start(server: &str) -> Self {
        let defaults = "defaults\n mode tcp\n retries 3\n timeout connect 5s\n timeout client 600s\n timeout server 600s\n";
        Self::start_with(defaults, &[server.to_owned()])
    }

    /// Balances connections over `port` of these nodes, with the settings that `ctl setup` prints.
    ///
    /// # Panics
    /// When HAProxy is not installed.
    #[must_use]
    pub fn before_nodes(hosts: &[String], port: u16) -> Self {
        let server = |host| format!("{host}:{port} check port 6070");
        Self::start_with(
            include_str!("../../../../node/setup/src/plan/haproxy.cfg"),
            &Vec::from_iter(hosts.iter().map(server)),
        )
    }

    fn start_with(defaults: &str, servers: &[String]) -> Self {
        let dir = directory("haproxy");
        let port = free_port();
        let mut config = format!(
            "global\n nbthread 2\n maxconn 9000\n{defaults}listen sql\n bind 127.0.0.1:{port}\n"
        );
        for (number, server) in servers.iter().enumerate() {
            config.push_str(&format!(" server s{number} {server}\n"));
        }
        let file = dir.path().join("haproxy.cfg");
        fs::write(&file, config).expect("the directory is ours");
        let argv = ["haproxy", "-db", "-f", &file.display().to_string()];
        let process = start_listener(&argv, None, &dir, port);
        Self {
            port,
            process,
            _dir: dir,
        }
    }
}
