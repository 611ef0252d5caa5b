//! PostgreSQL 15 under Patroni, with one etcd and synchronous replication. `deploy/test --full`
//! installs etcd, and Patroni in the virtual environment `QUORUMSQL_PATRONI`.

use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{env, fs};

use tempfile::TempDir;

use super::postgres::{ACCOUNTS, processes_in};
use super::{directory, words};
use crate::installed::{SERVER_ACCOUNT, give_to_server, postgres_programs};
use crate::process::{Process, Signal, connects, free_port, run, signal_pid, try_run};
use crate::wait::wait_for;

/// For a failover, which begins when the leader's key of 20 s has expired.
const LIMIT: Duration = Duration::from_secs(180);

/// A running Patroni cluster. Members are numbered from 0.
#[derive(Debug)]
pub struct Patroni {
    members: Vec<Member>,
    _etcd: Process,
    _dir: TempDir,
}

#[derive(Debug)]
struct Member {
    port: u16,
    rest_port: u16,
    process: Process,
    dir: PathBuf,
}

impl Patroni {
    /// The least values that Patroni accepts, and a failover instead of a restart after a crash.
    pub const SHORTEST_TIMINGS: &[&str] = &[
        "ttl: 20",
        "loop_wait: 1",
        "retry_timeout: 3",
        "primary_start_timeout: 0",
    ];

    /// Starts a cluster, and returns when all standbys are synchronous.
    ///
    /// # Panics
    /// When Patroni or etcd is not installed.
    #[must_use]
    pub fn start(members: usize) -> Self {
        Self::start_with(members, &["ttl: 20", "loop_wait: 2", "retry_timeout: 8"])
    }

    /// Like [`Self::start`], with these lines of the dynamic configuration.
    #[must_use]
    pub fn start_with(members: usize, timings: &[&str]) -> Self {
        let dir = directory("patroni");
        let (etcd, etcd_port) = start_etcd(&dir);
        let start = |number| {
            Member::start(
                dir.path().join(format!("m{number}")),
                number,
                etcd_port,
                members,
                timings,
            )
        };
        let patroni = Self {
            members: (0..members).map(start).collect(),
            _etcd: etcd,
            _dir: dir,
        };
        let primary = patroni.wait_primary(None);
        patroni.wait_synchronous();
        for sql in [ACCOUNTS, "CREATE DATABASE demo OWNER demo"] {
            let _created = patroni.root(primary, "postgres", sql);
        }
        patroni
    }

    /// The members' PostgreSQL ports on 127.0.0.1.
    #[must_use]
    pub fn ports(&self) -> Vec<u16> {
        self.members.iter().map(|member| member.port).collect()
    }

    /// Waits until a member other than `former` is the primary, and returns that member.
    #[must_use]
    pub fn wait_primary(&self, former: Option<usize>) -> usize {
        wait_for("a primary of Patroni", LIMIT, || {
            (0..self.members.len())
                .find(|at| Some(*at) != former && self.members[*at].is("primary"))
        })
    }

    /// Waits until every standby has all that the primary acknowledges, and may be promoted.
    pub fn wait_synchronous(&self) {
        wait_for("synchronous standbys", LIMIT, || {
            let mut members = self.members.iter();
            members.all(|member| member.is("primary") || member.is("synchronous"))
        });
    }

    /// Does what `patronictl switchover` does, and returns when `candidate` is the primary.
    pub fn switch_over(&self, candidate: usize) {
        let leader = self.wait_primary(None);
        self.wait_synchronous();
        let body = format!(r#"{{"leader": "m{leader}", "candidate": "m{candidate}"}}"#);
        // A member that has just rejoined may be refused for a moment.
        wait_for("a switchover", LIMIT, || {
            let is_done = self.members[candidate].is("primary");
            if !is_done {
                let _answer =
                    self.members[leader].call("switchover", &["--max-time", "60", "--data", &body]);
            }
            is_done.then_some(())
        });
    }

    /// Signals a member's Patroni and PostgreSQL: `STOP` freezes the member, and `CONT` resumes it.
    pub fn signal(&self, member: usize, signal: Signal) {
        self.members[member].signal(signal);
    }

    /// Ends a member's Patroni and PostgreSQL with kill -9, like a host failure.
    pub fn kill(&mut self, member: usize) {
        self.members[member].kill();
    }

    /// kill -9 of a member's PostgreSQL alone.
    pub fn kill_postgres(&self, member: usize) {
        let pids = processes_in(&self.members[member].dir.join("data"));
        for signal in [Signal::STOP, Signal::KILL] {
            pids.iter().for_each(|pid| signal_pid(*pid, signal));
        }
    }

    /// Ends a member's Patroni with SIGTERM. A paused Patroni leaves PostgreSQL running.
    pub fn stop(&mut self, member: usize) {
        self.members[member].process.stop();
    }

    /// The directory with a member's `patroni.yml`, `data` and socket.
    #[must_use]
    pub fn directory(&self, member: usize) -> &Path {
        &self.members[member].dir
    }

    /// Starts a member that was killed or stopped again.
    pub fn restart(&mut self, member: usize) {
        self.members[member].process = spawn(&self.members[member].dir);
    }

    /// Runs statements as superuser on a member, and returns what psql prints.
    #[must_use]
    pub fn root(&self, member: usize, database: &str, sql: &str) -> String {
        let Member { port, dir, .. } = &self.members[member];
        let server = format!(
            "host={} port={port} user=postgres dbname={database}",
            dir.display()
        );
        run(&[
            "psql",
            "-X",
            "-At",
            "-v",
            "ON_ERROR_STOP=1",
            "-d",
            &server,
            "-c",
            sql,
        ])
    }
}

impl Member {
    fn start(
        dir: PathBuf,
        number: usize,
        etcd_port: u16,
        members: usize,
        timings: &[&str],
    ) -> Self {
        let port = free_port();
        let rest_port = free_port();
        let base = dir.display();
        let programs = postgres_programs();
        let config = format!(
            "scope: lab
name: m{number}
restapi: {{listen: '127.0.0.1:{rest_port}', connect_address: '127.0.0.1:{rest_port}'}}
etcd3: {{host: '127.0.0.1:{etcd_port}'}}
watchdog: {{mode: 'off'}}
bootstrap:
  initdb: [data-checksums, no-sync, {{encoding: UTF8}}, {{locale: C.UTF-8}}]
  dcs:
    {timings}
    synchronous_mode: true
    synchronous_mode_strict: true
    synchronous_node_count: {standbys}
    postgresql: {{use_pg_rewind: true, parameters: {{wal_keep_size: 256MB}}}}
postgresql:
  listen: '127.0.0.1:{port}'
  connect_address: '127.0.0.1:{port}'
  bin_dir: {programs}
  data_dir: {base}/data
  pgpass: {base}/pgpass
  basebackup: [no-sync, {{checkpoint: fast}}]
  authentication:
    superuser: {{username: postgres, password: postgres}}
    replication: {{username: replicator, password: replicator}}
  parameters: {{unix_socket_directories: {base}, shared_buffers: 32MB}}
  pg_hba:
    - local all all trust
    - host all all 127.0.0.0/8 scram-sha-256
    - host replication all 127.0.0.0/8 scram-sha-256
",
            standbys = members - 1,
            timings = timings.join("\n    "),
        );
        fs::create_dir(&dir).expect("the directory is ours");
        fs::write(dir.join("patroni.yml"), config).expect("the directory is ours");
        give_to_server(&base.to_string());
        Self {
            port,
            rest_port,
            process: spawn(&dir),
            dir,
        }
    }

    /// Whether the member's REST API reports `role`: `primary`, or `synchronous` for a standby.
    fn is(&self, role: &str) -> bool {
        self.call(role, &["--max-time", "2"]).is_ok()
    }

    fn call(&self, path: &str, options: &[&str]) -> Result<String, String> {
        let url = format!("http://127.0.0.1:{}/{path}", self.rest_port);
        try_run(
            &[
                &["curl", "--silent", "--fail", "--noproxy", "*", &url],
                options,
            ]
            .concat(),
        )
    }

    fn signal(&self, signal: Signal) {
        self.process.signal(signal);
        for pid in processes_in(&self.dir.join("data")) {
            signal_pid(pid, signal);
        }
    }

    /// Also kills PostgreSQL, which is not Patroni's child and would go on running.
    fn kill(&mut self) {
        self.process.kill();
        wait_for("the processes of a killed postgres to end", LIMIT, || {
            let pids = processes_in(&self.dir.join("data"));
            pids.iter().for_each(|pid| signal_pid(*pid, Signal::KILL));
            pids.is_empty()
        });
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let log = self.process.output();
            let last: Vec<&str> = log.lines().rev().take(40).collect();
            eprintln!(
                "Patroni at port {}, newest line first:\n{}",
                self.port,
                last.join("\n")
            );
        }
        self.kill();
    }
}

fn spawn(dir: &Path) -> Process {
    let environment = env::var("QUORUMSQL_PATRONI").expect("deploy/test sets QUORUMSQL_PATRONI");
    let program = format!("{environment}/bin/patroni");
    let base = dir.display().to_string();
    // The servers' account may not be able to enter the working and home directories of the tests.
    let home = format!("HOME={base}");
    let argv = words(&["env", "--chdir", &base, &home, &program, "patroni.yml"]);
    Process::start("patroni", Some(SERVER_ACCOUNT), &argv, &dir.join("log"))
}

/// Returns the process and the client port.
fn start_etcd(dir: &TempDir) -> (Process, u16) {
    let port = free_port();
    let [clients, peers] = [port, free_port()].map(|port| format!("http://127.0.0.1:{port}"));
    let argv = [
        "etcd".to_owned(),
        format!("--data-dir={}/etcd", dir.path().display()),
        format!("--listen-client-urls={clients}"),
        format!("--advertise-client-urls={clients}"),
        format!("--listen-peer-urls={peers}"),
        format!("--initial-advertise-peer-urls={peers}"),
        format!("--initial-cluster=default={peers}"),
    ];
    let mut process = Process::start("etcd", None, &argv, &dir.path().join("etcd.log"));
    process.wait_ready(LIMIT, || connects(&format!("127.0.0.1:{port}")));
    (process, port)
}
