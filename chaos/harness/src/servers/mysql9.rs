//! MySQL 9 of Debian sid, in the chroot that `deploy/test` makes.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use tempfile::TempDir;

use super::prepared::copy_data;
use super::{MYSQL_ACCOUNTS, greets, words};
use crate::process::{Process, Signal, free_port, run};

/// A running MySQL 9; its accounts use caching_sha2_password.
#[derive(Debug)]
pub struct Mysql9 {
    /// Port on 127.0.0.1.
    pub port: u16,
    /// The server process.
    pub process: Process,
    argv: Vec<String>,
    dir: TempDir,
}

impl Mysql9 {
    /// Where the chroot is: `QUORUMSQL_SID`, default `sid` in the temporary directory.
    #[must_use]
    pub fn chroot() -> PathBuf {
        std::env::var_os("QUORUMSQL_SID")
            .map_or_else(|| std::env::temp_dir().join("sid"), PathBuf::from)
    }

    /// Starts a server; `extra` are further options.
    ///
    /// # Panics
    /// When it does not start: the chroot is missing.
    #[must_use]
    pub fn start(server_id: u32, extra: &[&str]) -> Self {
        let root = Self::chroot();
        let program = root.join("usr/sbin/mysqld");
        assert!(
            program.exists(),
            "no MySQL 9 in {}; deploy/test installs it",
            root.display()
        );
        let dir = Self::directory();
        copy_data(
            &root.join("tmp"),
            &program,
            &[MYSQL_ACCOUNTS],
            &dir.path().join("data"),
            Self::initialise,
        );
        Self::boot(dir, server_id, extra)
    }

    fn directory() -> TempDir {
        TempDir::with_prefix_in("quorumsql-mysql-", Self::chroot().join("tmp"))
            .expect("a directory in the chroot")
    }

    /// A directory with the data of a server that has accounts and databases.
    fn initialise() -> TempDir {
        let dir = Self::directory();
        let options = Self::command(&dir);
        let init = options
            .iter()
            .map(String::as_str)
            .chain(["--initialize-insecure"])
            .collect::<Vec<_>>();
        let _init = run(&init);
        let mut server = Self::boot(dir, 1, &[]);
        let _accounts = server.root(MYSQL_ACCOUNTS);
        server.process.stop();
        // The identity of the server: each copy makes its own.
        fs::remove_file(server.dir.path().join("data/auto.cnf")).expect("a server has an identity");
        server.dir
    }

    /// The program with what every call of it says.
    fn command(dir: &TempDir) -> Vec<String> {
        let (root, inside) = (Self::chroot().display().to_string(), inside(dir));
        let mut argv = words(&["chroot", &root, "mysqld", "--no-defaults", "--user=root"]);
        argv.extend([
            format!("--datadir={inside}/data"),
            format!("--log-error={inside}/error.log"),
        ]);
        argv
    }

    /// Starts a server on the data in `dir`.
    fn boot(dir: TempDir, server_id: u32, extra: &[&str]) -> Self {
        let (port, inside) = (free_port(), inside(&dir));
        let mut argv = Self::command(&dir);
        argv.extend([
            format!("--port={port}"),
            format!("--socket={inside}/s"),
            format!("--pid-file={inside}/pid"),
            format!("--server-id={server_id}"),
        ]);
        argv.extend(words(&[
            "--bind-address=127.0.0.1",
            "--mysqlx=OFF",
            "--secure-file-priv=NULL",
            "--gtid-mode=ON",
            "--enforce-gtid-consistency=ON",
        ]));
        argv.extend(words(&[
            "--performance-schema=OFF",
            "--innodb-buffer-pool-size=64M",
            "--innodb-flush-log-at-trx-commit=0",
        ]));
        argv.extend(words(extra));
        let process = spawn(&argv, &dir);
        let mut server = Self {
            port,
            process,
            argv,
            dir,
        };
        server.wait_ready();
        server
    }

    /// Starts the same server again after it was killed or stopped.
    pub fn restart(&mut self) {
        self.process.kill();
        self.process = spawn(&self.argv, &self.dir);
        self.wait_ready();
    }

    fn wait_ready(&mut self) {
        self.process
            .wait_ready(Duration::from_secs(90), || greets(self.port));
    }

    /// `127.0.0.1:port`.
    #[must_use]
    pub fn address(&self) -> String {
        format!("127.0.0.1:{}", self.port)
    }

    /// Runs statements as root through the Unix socket and returns what the client prints.
    #[must_use]
    pub fn root(&self, sql: &str) -> String {
        let (root, socket) = (
            Self::chroot().display().to_string(),
            format!("{}/s", inside(&self.dir)),
        );
        run(&[
            "chroot",
            &root,
            "mysql",
            "--no-defaults",
            "-uroot",
            "-S",
            &socket,
            "-N",
            "-e",
            sql,
        ])
    }
}

/// The path of a directory as the server in the chroot sees it.
fn inside(dir: &TempDir) -> String {
    format!(
        "/tmp/{}",
        dir.path()
            .file_name()
            .expect("a temporary directory has a name")
            .to_string_lossy()
    )
}

fn spawn(argv: &[String], dir: &TempDir) -> Process {
    Process::start("mysqld", None, argv, &dir.path().join("log")).ended_by(Signal::KILL)
}
