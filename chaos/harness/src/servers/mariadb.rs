//! MariaDB of this Debian, or that of a newer Debian whose root directory is `QUORUMSQL_MARIADB_ROOT`.

use std::env::{self, consts::ARCH, temp_dir};
use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use tempfile::TempDir;

use super::{MYSQL_ACCOUNTS, directory, greets, in_own_group, words};
use crate::installed::{SERVER_ACCOUNT, assert_chosen_version, debian_path, give_to_server};
use crate::prepared::copy_data;
use crate::process::{Process, Signal, free_port, run, try_run};
use crate::wait::{equal, wait_for};

const PROGRAM: &str = "/usr/sbin/mariadbd";

/// A running MariaDB.
#[derive(Debug)]
pub struct MariaDb {
    /// Port on 127.0.0.1.
    pub port: u16,
    /// The server process, which a test may signal or kill.
    pub process: Process,
    /// The command that starts the server.
    pub argv: Vec<String>,
    dir: TempDir,
    group: Group,
}

/// The Unix group of a server's process.
#[derive(Clone, Copy, Debug)]
enum Group {
    /// The server starts as root, so that it can raise its limits, and then changes its account.
    Shared,
    /// See [`super::own_group`].
    Own,
}

impl MariaDb {
    /// Starts a server with `server_id`; `extra` are further options such as `--read-only=1`.
    ///
    /// # Panics
    /// When MariaDB is not installed.
    #[must_use]
    pub fn start(server_id: u32, extra: &[&str]) -> Self {
        let server = Self::start_from(other_root().as_deref(), Group::Shared, server_id, extra);
        assert_chosen_version("mariadb", || server.root("SELECT @@version"));
        server
    }

    /// Like [`Self::start`], for a replica that a test may cut off from its source.
    pub(super) fn start_in_own_group(server_id: u32, extra: &[&str]) -> Self {
        Self::start_from(other_root().as_deref(), Group::Own, server_id, extra)
    }

    /// Like [`Self::start`], with MariaDB 11.8, which has vectors.
    #[must_use]
    pub fn start_newer(server_id: u32, extra: &[&str]) -> Self {
        Self::start_from(Some(&newer_root()), Group::Shared, server_id, extra)
    }

    fn start_from(root: Option<&str>, group: Group, server_id: u32, extra: &[&str]) -> Self {
        let dir = directory("mariadb");
        copy_data(
            &temp_dir(),
            path_in(root, PROGRAM).as_ref(),
            &[MYSQL_ACCOUNTS],
            &dir.path().join("data"),
            || Self::initialise(root),
        );
        Self::boot(root, dir, group, server_id, extra)
    }

    /// Starts a writable server (id 1) and read-only replicas (ids from 2). Each server can become
    /// the source of the others, and is writable after a restart.
    #[must_use]
    pub fn replicated<const N: usize>() -> [Self; N] {
        Self::replicated_by(Self::start)
    }

    /// Like [`Self::replicated`], with servers that `start` makes.
    #[must_use]
    pub fn replicated_by<const N: usize>(start: fn(u32, &[&str]) -> Self) -> [Self; N] {
        let options = [
            "--log-bin=binlog",
            "--relay-log=relay",
            "--log-slave-updates",
            "--binlog-format=ROW",
            "--innodb-flush-log-at-trx-commit=2",
        ];
        let servers: [Self; N] = std::array::from_fn(|index| start(index as u32 + 1, &options));
        for server in &servers {
            server.grant_for_failover();
        }
        for replica in &servers[1..] {
            replica.follow(&servers[0]);
        }
        servers
    }

    /// Subjects `demo` to `read_only`, like an application's account, and lets `monitor` see the
    /// state of replication.
    pub(super) fn grant_for_failover(&self) {
        let _granted =
            self.root("SET sql_log_bin = 0; REVOKE SUPER, READ_ONLY ADMIN ON *.* FROM demo@'%'; GRANT SLAVE MONITOR ON *.* TO monitor@'%'");
    }

    /// Becomes a read-only replica of `source`.
    pub fn follow(&self, source: &Self) {
        let _started = self.root(&format!(
            "SET GLOBAL read_only = 1; STOP SLAVE; CHANGE MASTER TO MASTER_HOST = '127.0.0.1', MASTER_PORT = {}, MASTER_USER = 'demo', \
             MASTER_PASSWORD = 'demo', MASTER_CONNECT_RETRY = 1, MASTER_USE_GTID = current_pos; START SLAVE",
            source.port
        ));
    }

    /// Waits until this replica has applied what `source` has now.
    ///
    /// # Panics
    /// When the replica does not catch up.
    pub fn catch_up(&self, source: &Self) {
        let position = source.root("SELECT @@gtid_binlog_pos");
        wait_for("a replica to catch up", Duration::from_secs(60), || {
            let reached = format!(
                "SELECT @@gtid_binlog_pos = '{0}' OR MASTER_GTID_WAIT('{0}', 1) = 0",
                position.trim()
            );
            equal(self.root(&reached).trim(), "1")
        });
    }

    /// Stops replication and makes the server writable, as a failover manager would.
    pub fn promote(&self) {
        let _promoted = self.root("STOP SLAVE; RESET SLAVE ALL; SET GLOBAL read_only = 0");
    }

    /// A planned switchover that loses nothing: afterwards this server replicates from `replica`.
    pub fn switch_over_to(&self, replica: &Self) {
        let _demoted = self.root("SET GLOBAL read_only = 1");
        replica.catch_up(self);
        replica.promote();
        self.follow(replica);
    }

    /// The data directory.
    pub(super) fn data(&self) -> PathBuf {
        self.dir.path().join("data")
    }

    /// A directory with the data of a server that has accounts and databases.
    fn initialise(root: Option<&str>) -> TempDir {
        let dir = directory("mariadb");
        let base = dir.path().display().to_string();
        match root {
            None => install(&[], &debian_path("/usr"), &base),
            Some(root) => {
                let inside = TempDir::new_in(format!("{root}/tmp")).expect("a temporary directory");
                let made = inside.path().display().to_string();
                install(&["chroot", root], "/usr", &made[root.len()..]);
                let _moved = run(&["mv", &format!("{made}/data"), &base]);
            }
        }
        let mut server = Self::boot(root, dir, Group::Shared, 1, &[]);
        let _accounts = server.root(MYSQL_ACCOUNTS);
        server.process.stop();
        server.dir
    }

    /// Starts a server on the data in `dir`.
    fn boot(
        root: Option<&str>,
        dir: TempDir,
        group: Group,
        server_id: u32,
        extra: &[&str],
    ) -> Self {
        let base = dir.path().display().to_string();
        give_to_server(&base);
        let port = free_port();
        // A starting server cleans its temporary directory, so servers must not share that
        // directory.
        let mut argv = command(root);
        argv.extend(words(&[
            "--user",
            SERVER_ACCOUNT,
            "--bind-address=127.0.0.1",
        ]));
        argv.extend([
            format!("--datadir={base}/data"),
            format!("--tmpdir={base}"),
            format!("--port={port}"),
            format!("--socket={base}/s"),
            format!("--pid-file={base}/pid"),
            format!("--server-id={server_id}"),
        ]);
        argv.extend(words(&[
            "--max-connections=2000",
            "--innodb-buffer-pool-size=64M",
            "--innodb-flush-log-at-trx-commit=0",
            "--performance-schema=OFF",
        ]));
        argv.extend(words(extra));
        let process = spawn(&argv, &dir, group);
        let mut server = Self {
            port,
            process,
            argv,
            dir,
            group,
        };
        server.wait_ready();
        server
    }

    /// `127.0.0.1:port`.
    #[must_use]
    pub fn address(&self) -> String {
        format!("127.0.0.1:{}", self.port)
    }

    /// Runs statements as root through the Unix socket and returns what the client prints (no column names, tab-separated).
    ///
    /// # Panics
    /// When a statement fails.
    #[must_use]
    pub fn root(&self, sql: &str) -> String {
        self.try_root(sql)
            .unwrap_or_else(|error| panic!("{sql} failed at port {}: {error}", self.port))
    }

    /// Like [`Self::root`], for a server that may close the connection.
    pub(super) fn try_root(&self, sql: &str) -> Result<String, String> {
        try_run(&[
            "mariadb",
            "--no-defaults",
            "-uroot",
            "-S",
            &self.dir.path().join("s").display().to_string(),
            "-N",
            "-e",
            sql,
        ])
    }

    /// Starts a killed or stopped server again.
    pub fn restart(&mut self) {
        self.restart_with(&[]);
    }

    /// Like [`Self::restart`], with options that hold for this start only.
    pub fn restart_with(&mut self, extra: &[&str]) {
        self.process.kill();
        let argv = [self.argv.clone(), words(extra)].concat();
        self.process = spawn(&argv, &self.dir, self.group);
        self.wait_ready();
    }

    /// Starts MariaDB 11.8 on the data of a stopped server, and upgrades the system tables.
    pub(super) fn upgrade(&mut self) {
        let root = newer_root();
        let port = format!("--port={}", self.port);
        let options = self.argv.split_off(command(other_root().as_deref()).len());
        self.argv = [command(Some(&root)), options].concat();
        self.restart();
        // The program leaves a note in the data directory, which the chroot lacks.
        let inside = format!("{root}{}", self.dir.path().display());
        fs::create_dir_all(format!("{inside}/data")).expect("the chroot is ours");
        let program = ["chroot", &root, "mariadb-upgrade", "--no-defaults"];
        let login = ["--host=127.0.0.1", &port, "--user=root", "--skip-ssl"];
        let _upgraded = run(&[
            &program[..],
            &login,
            &["--force", "--upgrade-system-tables"],
        ]
        .concat());
        fs::remove_dir_all(inside).expect("the chroot is ours");
    }

    /// Runs statements as root while the server has no port and does not replicate, then starts the
    /// server as usual.
    pub(super) fn run_offline(&mut self, sql: &str) {
        self.process.kill();
        let offline = words(&["--skip-networking", "--skip-slave-start"]);
        self.process = spawn(
            &[self.argv.clone(), offline].concat(),
            &self.dir,
            self.group,
        );
        wait_for("MariaDB's socket", Duration::from_secs(120), || {
            self.try_root("DO 1").ok()
        });
        let _done = self.root(sql);
        self.process.stop();
        self.restart();
    }

    fn wait_ready(&mut self) {
        self.process
            .wait_ready(Duration::from_secs(120), || greets(self.port));
    }
}

fn newer_root() -> String {
    env::var("QUORUMSQL_NEWER_MARIADB_ROOT").expect("deploy/test installs MariaDB 11.8")
}

fn other_root() -> Option<String> {
    env::var("QUORUMSQL_MARIADB_ROOT").ok()
}

/// The server program and the first options. A server from another `root` uses that root's
/// libraries but no chroot, so the paths that tests pass are valid.
fn command(root: Option<&str>) -> Vec<String> {
    let mut command = Vec::new();
    if let Some(root) = root {
        command.extend([
            format!("{root}/usr/bin/ld.so"),
            "--library-path".to_owned(),
            format!("{root}/usr/lib/{ARCH}-linux-gnu"),
        ]);
    }
    command.extend([
        path_in(root, PROGRAM),
        "--no-defaults".to_owned(),
        format!("--basedir={}", path_in(root, "/usr")),
        format!("--plugin-dir={}", path_in(root, "/usr/lib/mysql/plugin")),
    ]);
    command
}

fn path_in(root: Option<&str>, path: &str) -> String {
    root.map_or_else(|| debian_path(path), |root| format!("{root}{path}"))
}

/// Makes the system tables in `base`/data; `runner` is what starts the program.
fn install(runner: &[&str], basedir: &str, base: &str) {
    let command = [
        "mariadb-install-db",
        "--no-defaults",
        "--force",
        &format!("--basedir={basedir}"),
        &format!("--datadir={base}/data"),
        &format!("--tmpdir={base}"),
        "--skip-test-db",
        "--auth-root-authentication-method=normal",
    ];
    let _installed = run(&[runner, &command].concat());
}

fn spawn(argv: &[String], dir: &TempDir, group: Group) -> Process {
    let argv = match group {
        Group::Shared => argv.to_vec(),
        Group::Own => in_own_group(dir, &[], argv),
    };
    Process::start("mariadbd", None, &argv, &dir.path().join("log")).ended_by(Signal::KILL)
}
