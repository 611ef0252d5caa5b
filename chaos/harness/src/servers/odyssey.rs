//! Odyssey with transaction pooling, as a peer to compare with.

use std::fs;

use tempfile::TempDir;

use super::{PeerOptions, directory, start_listener};
use crate::process::{Process, free_port};

/// A running Odyssey.
#[derive(Debug)]
pub struct Odyssey {
    /// The listener's port on 127.0.0.1.
    pub port: u16,
    /// The process.
    pub process: Process,
    _dir: TempDir,
}

impl Odyssey {
    /// Pools the connections of user demo, with one worker for each of two cores.
    ///
    /// # Panics
    /// When Odyssey is not installed.
    #[must_use]
    pub fn start(options: PeerOptions<'_>) -> Self {
        let dir = directory("odyssey");
        let port = free_port();
        let server = options.server;
        let connections = options.connections;
        let client_tls = options.write_certificate(dir.path()).map_or_else(
            || "tls \"disable\"".to_owned(),
            |[cert, key]| {
                format!("tls \"allow\"\n tls_cert_file \"{cert}\"\n tls_key_file \"{key}\"")
            },
        );
        let server_tls = if options.server_tls {
            "require"
        } else {
            "disable"
        };
        let config = format!(
            r#"daemonize no
log_format "%t %l %m\n"
log_to_stdout yes
log_session no
log_stats no
workers 2
client_max 12000
locks_dir "{base}"
listen {{
 host "127.0.0.1"
 port {port}
 backlog 4096
 {client_tls}
}}
storage "server" {{
 type "remote"
 host "[127.0.0.1]:{server}"
 tls "{server_tls}"
}}
database "demo" {{
 user "demo" {{
  authentication "scram-sha-256"
  password "demo"
  storage "server"
  pool "transaction"
  pool_size {connections}
  pool_discard no
  pool_reserve_prepared_statement yes
 }}
}}
"#,
            base = dir.path().display()
        );
        let file = dir.path().join("odyssey.conf");
        fs::write(&file, config).expect("the directory is ours");
        let argv = ["odyssey", &file.display().to_string()];
        let process = start_listener(&argv, None, &dir, port);
        Self {
            port,
            process,
            _dir: dir,
        }
    }
}
