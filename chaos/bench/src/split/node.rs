//! A node that `ctl setup` configures, as a user would.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{anyhow, ensure};
use quorumsql_harness::ports::Ports;
use quorumsql_harness::process::{Process, try_output};
use tempfile::TempDir;

use crate::rig::Protocol;

const LISTENERS: [(&str, u16); 9] = [
    ("mysql", 6033),
    ("pgsql", 6133),
    ("admin_mysql", 6032),
    ("admin_pgsql", 6132),
    ("grpc", 6034),
    ("peer", 6035),
    ("http", 6070),
    ("mcp", 6071),
    ("web", 6080),
];

/// A new cluster of one node, as `quorumsql init` makes it. The demo has servers and rules already.
pub(crate) struct Node {
    protocol: Protocol,
    pub(crate) process: Process,
    program: PathBuf,
    config: PathBuf,
    _directory: TempDir,
}

impl Node {
    pub(crate) fn start(program: &Path, host: &str, protocol: Protocol) -> anyhow::Result<Self> {
        let directory = TempDir::with_prefix("quorumsql-split-")?;
        let [config, data, log] =
            ["quorumsql.toml", "data", "log"].map(|name| directory.path().join(name));
        let listen = LISTENERS.map(|(key, port)| format!("{key} = \"{host}:{port}\"\n"));
        let text = format!(
            "[node]\nname = \"bench\"\ndata_dir = \"{}\"\n[drain]\ninitial_wait = \"0s\"\n[listen]\n{}",
            data.display(),
            listen.concat()
        );
        fs::write(&config, text)?;
        output(
            Command::new(program)
                .args(["init", "--config"])
                .arg(&config),
        )?;
        let [command, file] = [program, &config].map(|path| path.display().to_string());
        let argv = [command, "run".into(), "--config".into(), file];
        let mut process = Process::start("quorumsql run", None, &argv, &log);
        Ports::of(&config, &[]).wait_open(&mut process, &[]);
        let mut node = Self {
            protocol,
            process,
            program: program.into(),
            config,
            _directory: directory,
        };
        let mut status = node.ctl_command(&["status"]);
        node.process.wait_ready(Duration::from_secs(60), || {
            try_output(&mut status).is_ok_and(|text| text.contains("1 of 1 voters reachable"))
        });
        Ok(node)
    }

    /// Adds the servers at `ports` of `host`, with a split if there is a replica.
    pub(crate) fn set_up(&self, host: &str, ports: &[u16]) -> anyhow::Result<()> {
        let database = match self.protocol {
            Protocol::Mysql => "sbtest",
            Protocol::Pgsql => "demo",
        };
        let prefix = self.protocol.name();
        let servers = Vec::from_iter(ports.iter().map(|port| format!("{host}:{port}"))).join(",");
        let line = format!("setup --{prefix} {servers} --user demo --database {database}");
        if ports.len() == 1 {
            return self.ctl(&Vec::from_iter(line.split(' '))).map(drop);
        }
        let printed = self.ctl(&Vec::from_iter(line.split(' ').chain(["--split"])))?;
        let is_split = printed.contains("was answered by the replica");
        ensure!(is_split, "no read has reached the replica:\n{printed}");
        Ok(())
    }

    /// Changes the user's only attribute, `read_consistency`. `ctl setup` does not offer
    /// `eventual`.
    pub(crate) fn set_level(&self, level: &str) -> anyhow::Result<()> {
        let prefix = self.protocol.name();
        let sql = format!(
            "UPDATE {prefix}_users SET attributes = '{{\"read_consistency\": \"{level}\"}}'; \
             LOAD {prefix} USERS TO RUNTIME"
        );
        self.ctl(&["sql", "-e", &sql]).map(drop)
    }

    /// Puts the primary among the readers, which `ctl setup` does not.
    pub(crate) fn let_primary_read(&self) -> anyhow::Result<()> {
        let prefix = self.protocol.name();
        let sql = format!(
            "SET {prefix}-monitor_writer_is_also_reader = true; LOAD {prefix} VARIABLES TO RUNTIME"
        );
        self.ctl(&["sql", "-e", &sql]).map(drop)
    }

    fn ctl(&self, words: &[&str]) -> anyhow::Result<String> {
        output(&mut self.ctl_command(words))
    }

    fn ctl_command(&self, words: &[&str]) -> Command {
        let mut command = Command::new(&self.program);
        command.args(["ctl", "--config"]).arg(&self.config);
        command.args(words).envs([
            ("QUORUMSQL_APP_PASSWORD", "demo"),
            ("QUORUMSQL_MONITOR_PASSWORD", "monitor"),
        ]);
        command
    }
}

/// Runs a command. An error has stdout and stderr, since setup prints findings on stdout.
fn output(command: &mut Command) -> anyhow::Result<String> {
    let output = command.output()?;
    let [stdout, stderr] = [&output.stdout, &output.stderr].map(|it| String::from_utf8_lossy(it));
    if !output.status.success() {
        return Err(anyhow!("{command:?} failed: {stdout}{stderr}"));
    }
    Ok(stdout.into_owned())
}
