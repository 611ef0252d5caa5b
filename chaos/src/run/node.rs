//! A node process with a private `/etc/hosts`, disk and clock.

use std::fs;
use std::io::Write as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail, ensure};
use quorumsql_harness::cluster::{SmallDisk, binary};
use quorumsql_harness::process::{Process, Signal, run};
use quorumsql_proto::admin::CreateJoinTokenRequest;
use quorumsql_proto::admin::create_join_token_request::Role;
use tempfile::TempDir;

use super::control::{PATIENCE, as_admin, grpc, status};
use super::footprint::{Footprint, ProcessUse};
use super::history::Resources;
use super::links::AddressLayout;

/// Of each node's tmpfs. Only what is written takes memory.
const DISK_MIB: u32 = 2048;

/// The settings that all nodes of a run share.
pub(super) struct NodeTemplate {
    pub(super) layout: AddressLayout,
    /// The directory with each node's `NAME.log`.
    logs: PathBuf,
    /// `NAME=value`
    environment: Vec<String>,
    directory: TempDir,
}

impl NodeTemplate {
    /// libfaketime slows every look at the clock, so it is loaded only if `clocks_jump`.
    pub(super) fn new(
        layout: AddressLayout,
        logs: &Path,
        clocks_jump: bool,
        mut environment: Vec<String>,
    ) -> anyhow::Result<Self> {
        let directory = TempDir::with_prefix("quorumsql-chaos-")?;
        let [source, mut preload] = ["slow_fsync.c", "slow_fsync.so"]
            .map(|name| directory.path().join(name).display().to_string());
        fs::write(&source, include_str!("slow_fsync.c"))?;
        let _quiet = run(&["cc", "-shared", "-fPIC", "-o", &preload, &source]);
        if clocks_jump {
            let library = format!(
                "/usr/lib/{}-linux-gnu/faketime/libfaketimeMT.so.1",
                std::env::consts::ARCH
            );
            ensure!(
                fs::exists(&library)?,
                "{library} is missing: apt-get install libfaketime"
            );
            preload += &format!(":{library}");
        }
        environment.push(format!("LD_PRELOAD={preload}"));
        Ok(Self {
            layout,
            logs: logs.to_owned(),
            environment,
            directory,
        })
    }

    /// A node with an empty disk, at the addresses of `number`.
    pub(super) fn create(&self, number: usize, name: &str) -> anyhow::Result<Node> {
        let directory = self.directory.path().join(name);
        let host = self.layout.host(number);
        let node = Node {
            name: name.to_owned(),
            host: host.clone(),
            log: self.logs.join(format!("{name}.log")),
            environment: self.environment.clone(),
            process: None,
            _disk: SmallDisk::mount(directory.join("disk"), DISK_MIB),
            directory,
        };
        // The node deletes no query log, so these stay out of the data directory.
        let config = format!(
            "[node]\nname = '{name}'\ndata_dir = '{}'\nlogs_dir = '{}'\nthreads = 2\npack_clients = 0\n\
             [listen]\nmysql = '{host}:6033'\npgsql = '{host}:6133'\nadmin_mysql = '{host}:6032'\nadmin_pgsql = '{host}:6132'\n\
             grpc = '{host}:6034'\npeer = '{host}:6035'\nhttp = '{host}:6070'\nmcp = '{host}:6071'\nweb = '{host}:6080'\n\
             [cluster]\nadvertise = 'node{number}:6035'\n\
             [drain]\ninitial_wait = '0s'\nidle_spread = '500ms'\ntransactions = '1s'\n",
            node.path("disk/data"),
            node.directory.display()
        );
        fs::write(node.path("quorumsql.toml"), config)?;
        fs::write(node.path("hosts"), self.layout.hosts_file(number))?;
        node.set_clock(0)?;
        Ok(node)
    }
}

pub(super) struct Node {
    pub(super) name: String,
    pub(super) host: String,
    directory: PathBuf,
    log: PathBuf,
    environment: Vec<String>,
    /// `None` while the node is meant to be down.
    process: Option<Process>,
    _disk: SmallDisk,
}

impl Node {
    /// Makes the node the first member of a new cluster.
    pub(super) async fn init(&self) -> anyhow::Result<()> {
        fs::write(self.path("password"), "admin")?;
        self.command(&["init", "--admin-password-file", &self.path("password")])
            .await
    }

    /// Joins through the node `peer`, with a token from that node.
    pub(super) async fn join(
        &self,
        layout: &AddressLayout,
        peer: usize,
        role: Role,
    ) -> anyhow::Result<()> {
        let request = CreateJoinTokenRequest {
            role: role.into(),
            ..Default::default()
        };
        let token = grpc(&layout.host(peer))
            .create_join_token(as_admin(request))
            .await?
            .into_inner()
            .token;
        self.command(&[
            "join",
            "--peer",
            &format!("node{peer}:6035"),
            "--token",
            &token,
        ])
        .await
    }

    pub(super) fn start(&mut self) {
        self.process = Some(Process::start(
            &self.name,
            None,
            &self.argv(&["run"]),
            &self.log,
        ));
    }

    pub(super) fn signal(&self, signal: Signal) {
        if let Some(process) = &self.process {
            process.signal(signal);
        }
    }

    /// Sends `signal` and waits for the end of the process.
    pub(super) fn end(&mut self, signal: Signal) -> anyhow::Result<()> {
        self.ensure_running()?;
        let Some(mut process) = self.process.take() else {
            return Ok(());
        };
        process.signal(signal);
        ensure!(
            process.wait_exit(PATIENCE).is_some(),
            "{} does not end at {signal:?}",
            self.name
        );
        // libfaketime removes the shared memory files only at a regular exit.
        for prefix in ["faketime_shm_", "sem.faketime_sem_"] {
            let _absent = fs::remove_file(format!("/dev/shm/{prefix}{}", process.pid()));
        }
        Ok(())
    }

    /// Fails if the process has exited unexpectedly.
    pub(super) fn ensure_running(&mut self) -> anyhow::Result<()> {
        match self.process.take_if(|process| !process.running()) {
            Some(process) => bail!(
                "{} has ended by itself: {}",
                self.name,
                process.output().lines().last().unwrap_or_default()
            ),
            None => Ok(()),
        }
    }

    /// Shifts the node's wall clock against the machine's. Takes effect within two seconds.
    pub(super) fn set_clock(&self, seconds: i64) -> anyhow::Result<()> {
        fs::write(self.path("clock.next"), format!("{seconds:+}"))?;
        Ok(fs::rename(self.path("clock.next"), self.path("clock"))?)
    }

    /// The file that `slow_fsync.c` obeys.
    pub(super) fn slow_fsync_file(&self) -> String {
        self.path("slow-fsync")
    }

    /// Shrinks the node's disk to little more than the used space, and fills the rest.
    pub(super) fn fill_disk(&self) -> anyhow::Result<()> {
        let disk = rustix::fs::statvfs(self.path("disk"))?;
        self.resize_disk((((disk.f_blocks - disk.f_bfree) * disk.f_frsize) >> 20) + 32);
        let mut filler = fs::File::create(self.path("disk/filler"))?;
        while filler.write_all(&[0; 4096]).is_ok() {}
        Ok(())
    }

    pub(super) fn free_disk(&self) -> anyhow::Result<()> {
        self.resize_disk(DISK_MIB.into());
        Ok(fs::remove_file(self.path("disk/filler"))?)
    }

    pub(super) async fn resources(&self) -> anyhow::Result<Resources> {
        let process = ProcessUse::read(self.pid()?)?;
        Ok(Resources {
            memory_kib: process.memory_kib,
            descriptors: process.descriptors,
            applied_index: status(&self.host).await?.applied_index,
        })
    }

    pub(super) fn footprint(&self) -> anyhow::Result<Footprint> {
        Footprint::read(self.pid()?, self.path("disk/data").as_ref())
    }

    /// SQLite's verdict on `state.db`.
    pub(super) fn integrity(&self) -> anyhow::Result<String> {
        Ok(
            rusqlite::Connection::open(self.path("disk/data/state.db"))?.query_row(
                "PRAGMA integrity_check",
                [],
                |row| row.get(0),
            )?,
        )
    }

    fn pid(&self) -> anyhow::Result<u32> {
        let process = self.process.as_ref();
        Ok(process.context("the node does not run")?.pid())
    }

    fn resize_disk(&self, mebibytes: u64) {
        let _quiet = run(&[
            "mount",
            "-o",
            &format!("remount,size={mebibytes}m"),
            &self.path("disk"),
        ]);
    }

    async fn command(&self, arguments: &[&str]) -> anyhow::Result<()> {
        let argv = self.argv(arguments);
        let output = tokio::process::Command::new(&argv[0])
            .args(&argv[1..])
            .kill_on_drop(true)
            .output()
            .await?;
        ensure!(
            output.status.success(),
            "{}",
            String::from_utf8_lossy(&output.stderr).trim()
        );
        Ok(())
    }

    /// Each program here replaces itself with the next one, so the process id is the node's.
    fn argv(&self, arguments: &[&str]) -> Vec<String> {
        let namespace = [
            "unshare",
            "--mount",
            "sh",
            "-c",
            r#"mount --bind "$0" /etc/hosts && exec env "$@""#,
            &self.path("hosts"),
        ];
        let environment = [
            &format!("SLOW_FSYNC_FILE={}", self.slow_fsync_file()),
            &format!("FAKETIME_TIMESTAMP_FILE={}", self.path("clock")),
            "FAKETIME_CACHE_DURATION=1",
            "DONT_FAKE_MONOTONIC=1",
        ];
        let program = binary().display().to_string();
        let config = self.path("quorumsql.toml");
        [
            &namespace[..],
            &environment,
            &Vec::from_iter(self.environment.iter().map(String::as_str)),
            &[&program],
            arguments,
            &["--config", &config],
        ]
        .concat()
        .into_iter()
        .map(str::to_owned)
        .collect()
    }

    fn path(&self, name: &str) -> String {
        self.directory.join(name).display().to_string()
    }
}
