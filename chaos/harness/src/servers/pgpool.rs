//! Pgpool-II with its read/write split, as a peer to compare with.

use std::fs;

use tempfile::TempDir;

use super::{directory, start_listener};
use crate::installed::{SERVER_ACCOUNT, give_to_server};
use crate::process::{Process, Signal, free_port};

/// A running Pgpool-II.
#[derive(Debug)]
pub struct Pgpool {
    /// The listener's port on 127.0.0.1.
    pub port: u16,
    /// The parent of the processes that serve clients.
    pub process: Process,
    _dir: TempDir,
}

impl Pgpool {
    /// Spreads the reads of up to `clients` sessions of user demo evenly over a primary and its
    /// standbys, which are at the ports `servers` of 127.0.0.1.
    ///
    /// # Panics
    /// When Pgpool-II is not installed.
    #[must_use]
    pub fn start(servers: &[u16], clients: usize) -> Self {
        let dir = directory("pgpool");
        let port = free_port();
        let control_port = free_port();
        let base = dir.path().display().to_string();
        let mut config = format!(
            "backend_clustering_mode = 'streaming_replication'
listen_addresses = '127.0.0.1'
port = {port}
pcp_listen_addresses = '127.0.0.1'
pcp_port = {control_port}
unix_socket_directories = '{base}'
pcp_socket_dir = '{base}'
pid_file_name = '{base}/pid'
work_dir = '{base}'
pool_passwd = '{base}/users'
num_init_children = {clients}
load_balance_mode = on
statement_level_load_balance = on
sr_check_user = 'monitor'
sr_check_password = 'monitor'
"
        );
        for (n, server) in servers.iter().enumerate() {
            config += &format!("backend_hostname{n} = '127.0.0.1'\nbackend_port{n} = {server}\n");
            config += &format!("backend_weight{n} = 1\n");
        }
        let files = [
            ("pgpool.conf", &*config),
            ("pcp.conf", ""),
            ("users", "demo:TEXTdemo\n"),
        ];
        let [config, control, _] = files.map(|(name, text)| {
            fs::write(dir.path().join(name), text).expect("the directory is ours");
            format!("{base}/{name}")
        });
        give_to_server(&base);
        let key = format!("{base}/key");
        let argv = ["pgpool", "-n", "-f", &config, "-F", &control, "-k", &key];
        let process = start_listener(&argv, Some(SERVER_ACCOUNT), &dir, port);
        Self {
            port,
            // SIGTERM would wait for all clients to leave.
            process: process.ended_by(Signal::INT),
            _dir: dir,
        }
    }
}
