//! MySQL 5.7 and 8.0, which `deploy/test --long` installs from conda-forge.

use std::time::Duration;

use tempfile::TempDir;

use super::{MYSQL_ACCOUNTS, directory, greets, words};
use crate::installed::conda_prefix;
use crate::process::{Process, Signal, free_port, run};

/// A running MySQL of a release before 9.
#[derive(Debug)]
pub struct OlderMysql {
    /// Port on 127.0.0.1.
    pub port: u16,
    /// The path of the release's own client.
    pub client: String,
    _process: Process,
    _dir: TempDir,
}

impl OlderMysql {
    /// Starts a server of `release`, which is `5.7` or `8.0`.
    ///
    /// # Panics
    /// When the release is not installed.
    #[must_use]
    pub fn start(release: &str) -> Self {
        let programs = conda_prefix(&format!("mysql-{release}")) + "/bin";
        let dir = directory("mysql");
        let port = free_port();
        let base = dir.path().display();
        let command = [
            &format!("{programs}/mysqld"),
            "--no-defaults",
            "--user=root",
            &format!("--datadir={base}/data"),
            &format!("--tmpdir={base}"),
            "--secure-file-priv=NULL",
        ];
        let _initialised = run(&[&command[..], &["--initialize-insecure"]].concat());
        let socket = format!("--socket={base}/s");
        let mut argv = words(&command);
        argv.extend(words(&[
            &socket,
            &format!("--port={port}"),
            "--bind-address=127.0.0.1",
            "--loose-mysqlx=OFF",
            "--performance-schema=OFF",
        ]));
        let mut process =
            Process::start("mysqld", None, &argv, &dir.path().join("log")).ended_by(Signal::KILL);
        process.wait_ready(Duration::from_secs(90), || greets(port));
        let client = format!("{programs}/mysql");
        let _accounts = run(&[
            &client,
            "--no-defaults",
            "-uroot",
            &socket,
            "-e",
            MYSQL_ACCOUNTS,
        ]);
        Self {
            port,
            client,
            _process: process,
            _dir: dir,
        }
    }
}
