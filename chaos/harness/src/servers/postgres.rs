//! PostgreSQL 15 of Debian, or the one whose programs are in the directory `QUORUMSQL_POSTGRES`.

use std::env::{self, temp_dir};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use tempfile::TempDir;

use super::{directory, in_own_group, words};
use crate::cluster::binary;
use crate::installed::{
    SERVER_ACCOUNT, assert_chosen_version, conda_prefix, give_to_server, postgres_programs,
};
use crate::prepared::copy_data;
use crate::process::{
    Process, Signal, connects, free_port, processes_where, run, signal_pid, try_output,
};
use crate::wait::{equal, wait_for};

pub(super) const ACCOUNTS: &str = "CREATE ROLE demo LOGIN SUPERUSER PASSWORD 'demo'; CREATE ROLE monitor LOGIN PASSWORD 'monitor'; GRANT pg_monitor TO monitor;";

/// A running PostgreSQL, SCRAM-SHA-256 for every TCP login.
#[derive(Debug)]
pub struct Postgres {
    /// Port on 127.0.0.1.
    pub port: u16,
    /// The server process.
    pub process: Process,
    /// The directory of the server's programs.
    programs: String,
    pub(super) argv: Vec<String>,
    dir: TempDir,
}

impl Postgres {
    /// Starts a server; `extra` are further `-c` settings such as `work_mem=8MB`.
    ///
    /// # Panics
    /// When PostgreSQL is not installed.
    #[must_use]
    pub fn start(extra: &[&str]) -> Self {
        let server = Self::start_from(&postgres_programs(), extra);
        assert_chosen_version("postgresql", || server.root("demo", "SHOW server_version"));
        server
    }

    /// Like [`Self::start`], with a server that can `CREATE EXTENSION vector`.
    #[must_use]
    pub fn start_with_pgvector(extra: &[&str]) -> Self {
        let programs = env::var("QUORUMSQL_PGVECTOR").expect("deploy/test installs pgvector");
        Self::start_from(&programs, extra)
    }

    /// Starts a major version that `deploy/test --long` installs.
    #[must_use]
    pub fn start_version(major: &str) -> Self {
        Self::start_from(
            &(conda_prefix(&format!("postgresql-{major}")) + "/bin"),
            &[],
        )
    }

    fn start_from(programs: &str, extra: &[&str]) -> Self {
        let dir = directory("postgres");
        let server = format!("{programs}/postgres");
        let data = dir.path().join("data");
        copy_data(&temp_dir(), server.as_ref(), &[ACCOUNTS], &data, || {
            Self::initialise(programs)
        });
        Self::boot(programs, dir, extra)
    }

    /// Starts a server with a new system identifier. All servers of [`Self::start`] share one
    /// identifier.
    #[must_use]
    pub fn start_unrelated() -> Self {
        let programs = postgres_programs();
        Self::boot(&programs, Self::initialise(&programs), &[])
    }

    /// A directory with the data of a server that has accounts and databases.
    fn initialise(programs: &str) -> TempDir {
        let mut server = Self::boot(programs, initdb(programs, &[]), &[]);
        let _accounts = server.root("postgres", ACCOUNTS);
        let _demo = server.root("postgres", "CREATE DATABASE demo OWNER demo");
        let _sbtest = server.root("postgres", "CREATE DATABASE sbtest OWNER demo");
        server.process.stop();
        server.dir
    }

    /// Starts a server on the data in `dir`.
    pub(super) fn boot(programs: &str, dir: TempDir, extra: &[&str]) -> Self {
        let base = dir.path().display().to_string();
        give_to_server(&base);
        let port = free_port();
        let mut argv = vec![format!("{programs}/postgres")];
        argv.extend(words(&[
            "-D",
            &format!("{base}/data"),
            "-p",
            &port.to_string(),
        ]));
        let sockets = format!("unix_socket_directories={base}");
        let settings = [
            "listen_addresses=127.0.0.1",
            &sockets,
            "max_connections=300",
            "fsync=off",
            "shared_buffers=64MB",
            // Each connection that compiles a query would first load LLVM.
            "jit_above_cost=-1",
        ];
        for setting in settings.iter().chain(extra) {
            argv.extend(words(&["-c", setting]));
        }
        let process = spawn(&argv, &dir);
        let mut server = Self {
            port,
            process,
            programs: programs.to_owned(),
            argv,
            dir,
        };
        server.wait_ready();
        server
    }

    /// Starts a streaming standby of this server (`pg_is_in_recovery()` is true there).
    ///
    /// # Panics
    /// When the base backup fails or the standby does not start.
    #[must_use]
    pub fn standby(&self) -> Self {
        self.standby_with(&self.conninfo())
    }

    /// Like [`Self::standby`], with this connection string.
    pub(super) fn standby_with(&self, source: &str) -> Self {
        let dir = directory("standby");
        let base = dir.path().display().to_string();
        give_to_server(&base);
        let data = format!("{base}/data");
        let backup = self.program("pg_basebackup");
        let _copied = run(&[
            "runuser",
            "-u",
            SERVER_ACCOUNT,
            "--",
            &backup,
            "-d",
            source,
            "-D",
            &data,
            "-R",
            "-X",
            "stream",
            "--checkpoint=fast",
            "--no-sync",
        ]);
        let port = free_port();
        let mut argv = self.argv.clone();
        for (old, new) in [
            (format!("{}/data", self.dir.path().display()), data),
            (self.port.to_string(), port.to_string()),
            (
                format!("unix_socket_directories={}", self.dir.path().display()),
                format!("unix_socket_directories={base}"),
            ),
        ] {
            argv.iter_mut()
                .filter(|word| **word == old)
                .for_each(|word| word.clone_from(&new));
        }
        let process = spawn(&argv, &dir);
        let mut server = Self {
            port,
            process,
            programs: self.programs.clone(),
            argv,
            dir,
        };
        server.wait_ready();
        server
    }

    /// Changes a setting by a reload, and waits until new sessions have the value. Spell `value` as
    /// SHOW does.
    pub fn set(&self, name: &str, value: &str) {
        let _set = self.root("postgres", &format!("ALTER SYSTEM SET {name} = '{value}'"));
        let _reloaded = self.root("postgres", "SELECT pg_reload_conf()");
        self.wait_true(&format!("SELECT current_setting('{name}') = '{value}'"));
    }

    /// Ends a standby's recovery, and waits until the server takes writes.
    pub fn promote(&self) {
        let control = self.program("pg_ctl");
        let data = self.dir.path().join("data").display().to_string();
        let _promoted = run(&[
            "runuser",
            "-u",
            SERVER_ACCOUNT,
            "--",
            &control,
            "promote",
            "--wait",
            "-D",
            &data,
        ]);
    }

    /// Makes a standby stream from `source`.
    pub fn follow(&self, source: &Self) {
        self.set("primary_conninfo", &source.conninfo());
        self.wait_true(&format!(
            "SELECT status = 'streaming' AND sender_port = {} FROM pg_stat_wal_receiver",
            source.port
        ));
    }

    /// Waits until a standby has replayed all that `primary` has written.
    pub fn catch_up(&self, primary: &Self) {
        let position = primary.root("postgres", "SELECT pg_current_wal_flush_lsn()");
        self.wait_true(&format!(
            "SELECT pg_last_wal_replay_lsn() >= '{}'",
            position.trim()
        ));
    }

    /// Waits until a query answers true.
    pub fn wait_true(&self, sql: &str) {
        wait_for(sql, Duration::from_secs(60), || {
            equal(self.root("postgres", sql).trim(), "t")
        });
    }

    /// Starts a stopped server as a standby of `source`, without a rewind.
    pub fn restart_as_standby_of(&mut self, source: &Self) {
        self.configure_standby(&format!("primary_conninfo = '{}'", source.conninfo()));
        self.restart();
    }

    /// Starts a stopped server in a state that refuses every login with 57P03, until a promotion.
    pub fn restart_unready(&mut self) {
        self.configure_standby("hot_standby = off");
        self.launch();
        let address = self.address();
        self.process
            .wait_ready(Duration::from_secs(60), || connects(&address));
    }

    fn configure_standby(&self, setting: &str) {
        let data = self.dir.path().join("data");
        fs::write(data.join("postgresql.auto.conf"), setting).expect("the directory is ours");
        fs::write(data.join("standby.signal"), "").expect("the directory is ours");
    }

    /// The data directory.
    #[must_use]
    pub fn data(&self) -> PathBuf {
        self.dir.path().join("data")
    }

    /// Runs `quorumsql rejoin` as the owner of this server, which has ended, with the executor's
    /// account. `source` is `host:port`.
    ///
    /// # Errors
    /// Returns the command's output if the command fails.
    pub fn run_rejoin(&self, source: &str) -> Result<String, String> {
        let [program, data] = [binary(), self.data()].map(|path| path.display().to_string());
        let mut argv = words(&[&program, "rejoin", "--pgdata", &data, "--source", source]);
        argv.extend(words(&["--bindir", &self.programs, "--user", "executor"]));
        let argv = as_server_account(&argv);
        let mut command = Command::new(&argv[0]);
        command.args(&argv[1..]).current_dir("/");
        try_output(command.env("PGPASSWORD", "executor"))
    }

    fn conninfo(&self) -> String {
        format!("host=127.0.0.1 port={} user=demo password=demo", self.port)
    }

    /// `127.0.0.1:port`.
    #[must_use]
    pub fn address(&self) -> String {
        format!("127.0.0.1:{}", self.port)
    }

    /// Runs statements as superuser through the Unix socket and returns what psql prints (tuples only, unaligned).
    #[must_use]
    pub fn root(&self, database: &str, sql: &str) -> String {
        let dir = self.dir.path().display().to_string();
        let port = self.port.to_string();
        run(&[
            // The `psql` on Debian's PATH is a Perl script, which takes longer than most statements.
            &self.program("psql"),
            "-X",
            "-h",
            &dir,
            "-p",
            &port,
            "-U",
            "postgres",
            "-d",
            database,
            "-At",
            "-v",
            "ON_ERROR_STOP=1",
            "-c",
            sql,
        ])
    }

    /// Ends the server and waits. `INT` is a fast shutdown, which sends the remaining WAL to
    /// standbys; `QUIT` is an immediate shutdown.
    ///
    /// # Panics
    /// When the server does not end.
    pub fn shut_down(&mut self, signal: Signal) {
        self.process.signal(signal);
        assert!(
            self.process.wait_exit(Duration::from_secs(60)).is_some(),
            "postgres does not end"
        );
    }

    /// Signals every process of the server: `STOP` freezes the server, and `CONT` resumes it.
    pub fn signal_all(&self, signal: Signal) {
        self.process.signal(signal);
        self.backends()
            .into_iter()
            .for_each(|pid| signal_pid(pid, signal));
    }

    /// Ends every process of the server at once with kill -9, like a host failure. Returns when all
    /// are gone.
    pub fn kill_all(&mut self) {
        self.process.signal(Signal::STOP); // it begins no more of them
        self.backends()
            .into_iter()
            .for_each(|pid| signal_pid(pid, Signal::KILL));
        self.process.kill();
        self.wait_backends_gone();
    }

    /// Starts a killed or stopped server again.
    pub fn restart(&mut self) {
        self.launch();
        self.wait_ready();
    }

    /// Restarts the server with other programs of its major version, which may bring other libraries.
    pub fn restart_from(&mut self, programs: &str) {
        self.shut_down(Signal::INT);
        self.argv[0] = format!("{programs}/postgres");
        self.restart();
    }

    fn launch(&mut self) {
        self.process.kill();
        self.wait_backends_gone();
        self.process = spawn(&self.argv, &self.dir);
    }

    /// A server does not start while a process of the previous run still holds the shared memory.
    fn wait_backends_gone(&self) {
        wait_for(
            "the processes of a killed postgres to end",
            Duration::from_secs(60),
            || self.backends().is_empty(),
        );
    }

    /// The server's processes except the postmaster, found by having the data directory as working
    /// directory.
    fn backends(&self) -> Vec<u32> {
        let mut pids = processes_in(&self.dir.path().join("data"));
        pids.retain(|pid| *pid != self.process.pid());
        pids
    }

    /// The path of a program such as `pg_basebackup`, of the version that [`Self::start`] starts.
    #[must_use]
    pub fn client_program(name: &str) -> String {
        format!("{}/{name}", postgres_programs())
    }

    /// The path of one of this server's programs.
    #[must_use]
    pub fn program(&self, name: &str) -> String {
        format!("{}/{name}", self.programs)
    }

    fn wait_ready(&mut self) {
        let address = self.address();
        let socket = self.dir.path().display().to_string();
        let port = self.port.to_string();
        let ready = self.program("pg_isready");
        let answers = || {
            Command::new(&ready)
                .args(["-q", "-h", &socket, "-p", &port])
                .status()
                .is_ok_and(|s| s.success())
        };
        self.process
            .wait_ready(Duration::from_secs(60), || connects(&address) && answers());
    }
}

/// A directory with new data in `data`. The only account is `postgres`/`postgres`.
pub(super) fn initdb(programs: &str, extra: &[&str]) -> TempDir {
    let dir = directory("postgres");
    let base = dir.path().display().to_string();
    let password = format!("{base}/password");
    fs::write(&password, "postgres\n").expect("the directory is ours");
    give_to_server(&base);
    let data = format!("{base}/data");
    let initdb = format!("{programs}/initdb");
    let pwfile = format!("--pwfile={password}");
    let as_server = ["runuser", "-u", SERVER_ACCOUNT, "--", &initdb, "-D", &data];
    let options = [
        "--username=postgres",
        "--auth-host=scram-sha-256",
        "--auth-local=trust",
        &pwfile,
        "-E",
        "UTF8",
        "--locale=C.UTF-8",
        "--no-sync",
    ];
    let _init = run(&[&as_server[..], &options, extra].concat());
    dir
}

/// The server is not ended by SIGTERM, which would wait for all clients to leave.
fn spawn(argv: &[String], dir: &TempDir) -> Process {
    let argv = in_own_group(dir, &["--pdeathsig", "TERM"], argv);
    Process::start("postgres", None, &argv, &dir.path().join("log")).ended_by(Signal::QUIT)
}

/// `argv` as the servers' account. `setpriv` replaces itself, so the process id stays.
pub(super) fn as_server_account(argv: &[String]) -> Vec<String> {
    // A change of user clears the parent-death signal, so `--pdeathsig` is given again.
    let setpriv = words(&["setpriv", "--pdeathsig", "TERM", "--init-groups"]);
    let account = words(&["--reuid", SERVER_ACCOUNT, "--regid", SERVER_ACCOUNT, "--"]);
    [&setpriv, &account, argv].concat()
}

/// The processes that work in a data directory: all of one server.
pub(super) fn processes_in(data: &Path) -> Vec<u32> {
    processes_where(|process| fs::read_link(process.join("cwd")).is_ok_and(|it| it == data))
}
