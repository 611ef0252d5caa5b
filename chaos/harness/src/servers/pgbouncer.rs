//! PgBouncer with transaction pooling, as a peer to compare with.

use std::fs;

use tempfile::TempDir;

use super::{PeerOptions, directory, start_listener};
use crate::installed::{SERVER_ACCOUNT, give_to_server};
use crate::process::{Process, free_port, run};

/// A running PgBouncer.
#[derive(Debug)]
pub struct PgBouncer {
    /// The listener's port on 127.0.0.1.
    pub port: u16,
    /// The process.
    pub process: Process,
    _dir: TempDir,
}

impl PgBouncer {
    /// Pools connections of user demo to the PostgreSQL on this port of 127.0.0.1, never fewer than clients ask for.
    ///
    /// # Panics
    /// When PgBouncer is not installed.
    #[must_use]
    pub fn start(server: u16) -> Self {
        Self::start_with(PeerOptions::plain(server))
    }

    /// Like [`Self::start`], with other settings.
    ///
    /// # Panics
    /// When PgBouncer does not start.
    #[must_use]
    pub fn start_with(options: PeerOptions<'_>) -> Self {
        let server = options.server;
        let connections = options.connections;
        let dir = directory("pgbouncer");
        let base = dir.path().display().to_string();
        let port = free_port();
        let prepared = if Self::keeps_prepared_statements() {
            "max_prepared_statements = 1000\n"
        } else {
            ""
        };
        let client_tls = options.write_certificate(dir.path()).map_or_else(String::new, |[cert, key]| {
            format!("client_tls_sslmode = allow\nclient_tls_cert_file = {cert}\nclient_tls_key_file = {key}\n")
        });
        let server_tls = if options.server_tls {
            "require"
        } else {
            "disable"
        };
        let config = format!(
            "[databases]\n* = host=127.0.0.1 port={server}\n[pgbouncer]\nlisten_addr = 127.0.0.1\nlisten_port = {port}\nunix_socket_dir =\n\
             stats_users = demo\nauth_type = scram-sha-256\nauth_file = {base}/users\npool_mode = transaction\nmax_client_conn = 12000\n\
             default_pool_size = {connections}\nlog_connections = 0\nlog_disconnections = 0\n{prepared}\
             server_tls_sslmode = {server_tls}\nlisten_backlog = 4096\n{client_tls}"
        );
        fs::write(dir.path().join("users"), "\"demo\" \"demo\"\n").expect("the directory is ours");
        Self::launch(dir, port, &config, options.launcher)
    }

    /// Runs a `pgbouncer.ini` that ends with the section `[pgbouncer]` and has no listener. In
    /// `ini`, `{dir}` stands for the directory of `files`, which are names and contents.
    ///
    /// # Panics
    /// When PgBouncer does not start.
    #[must_use]
    pub fn start_from(ini: &str, files: &[(&str, &str)]) -> Self {
        let dir = directory("pgbouncer");
        let port = free_port();
        for (name, text) in files {
            fs::write(dir.path().join(name), text).expect("the directory is ours");
        }
        let ini = ini.replace("{dir}", &dir.path().display().to_string());
        let listener = format!("listen_addr = 127.0.0.1\nlisten_port = {port}\nunix_socket_dir =");
        Self::launch(dir, port, &format!("{ini}\n{listener}\n"), &[])
    }

    fn launch(dir: TempDir, port: u16, config: &str, launcher: &[String]) -> Self {
        let base = dir.path().display().to_string();
        let file = dir.path().join("pgbouncer.ini");
        fs::write(&file, config).expect("the directory is ours");
        give_to_server(&base);
        let own = ["pgbouncer", "-q", &file.display().to_string()];
        let argv = Vec::from_iter(launcher.iter().map(String::as_str).chain(own));
        let process = start_listener(&argv, Some(SERVER_ACCOUNT), &dir, port);
        Self {
            port,
            process,
            _dir: dir,
        }
    }

    /// Whether the one that is installed carries prepared statements in transaction pooling: from 1.21 on.
    ///
    /// # Panics
    /// When PgBouncer is not installed.
    #[must_use]
    pub fn keeps_prepared_statements() -> bool {
        version(&run(&["pgbouncer", "--version"])).is_some_and(|version| version >= (1, 21))
    }
}

/// Major and minor number in `PgBouncer 1.18.0`.
fn version(text: &str) -> Option<(u32, u32)> {
    let mut numbers = text
        .split_ascii_whitespace()
        .nth(1)?
        .split('.')
        .map(|number| number.parse::<u32>().ok());
    Some((numbers.next()??, numbers.next()??))
}

#[cfg(test)]
mod tests {
    use super::version;

    #[test]
    fn versions_are_compared_as_numbers() {
        for (text, expected) in [
            ("PgBouncer 1.18.0\nlibevent 2.1", Some((1, 18))),
            ("PgBouncer 1.9.0", Some((1, 9))),
            ("?", None),
        ] {
            assert_eq!(version(text), expected, "{text}");
        }
        assert!(version("PgBouncer 1.9.0") < Some((1, 21)));
    }
}
