//! MySQL Router with one static route, as a peer to compare with.

use std::fs;

use tempfile::TempDir;

use super::{PeerOptions, directory, start_listener};
use crate::process::{Process, free_port};

/// A running MySQL Router.
#[derive(Debug)]
pub struct MysqlRouter {
    /// The listener's port on 127.0.0.1.
    pub port: u16,
    /// The process.
    pub process: Process,
    _dir: TempDir,
}

impl MysqlRouter {
    /// Starts the router, which opens one server connection for each client.
    ///
    /// # Panics
    /// When MySQL Router is not installed.
    #[must_use]
    pub fn start(options: PeerOptions<'_>) -> Self {
        let dir = directory("mysqlrouter");
        let port = free_port();
        let client_tls = options.write_certificate(dir.path()).map_or_else(
            || "client_ssl_mode = DISABLED".to_owned(),
            |[cert, key]| {
                format!(
                    "client_ssl_mode = PREFERRED\nclient_ssl_cert = {cert}\nclient_ssl_key = {key}"
                )
            },
        );
        let server_tls = if options.server_tls {
            "REQUIRED"
        } else {
            "DISABLED"
        };
        let config = format!(
            "[DEFAULT]\nlogging_folder =\nruntime_folder = {base}\ndata_folder = {base}\n\
             max_total_connections = 4000\n[logger]\nlevel = WARNING\n[io]\nthreads = 2\n\
             [routing:server]\nbind_address = 127.0.0.1\nbind_port = {port}\n\
             destinations = 127.0.0.1:{server}\nrouting_strategy = first-available\n\
             {client_tls}\nserver_ssl_mode = {server_tls}\n",
            base = dir.path().display(),
            server = options.server
        );
        let file = dir.path().join("mysqlrouter.conf");
        fs::write(&file, config).expect("the directory is ours");
        let argv = ["mysqlrouter", "-c", &file.display().to_string()];
        let process = start_listener(&argv, None, &dir, port);
        Self {
            port,
            process,
            _dir: dir,
        }
    }
}
