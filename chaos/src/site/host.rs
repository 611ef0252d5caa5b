//! A host with its own name, address and files, and the network between the hosts.

use std::path::Path;
use std::process::Stdio;
use std::{fmt, fs};

use anyhow::{Context as _, ensure};
use quorumsql_harness::cluster::binary;
use quorumsql_harness::own_file;
use quorumsql_harness::process::Process;
use tokio::process::Command;
use tokio::time::timeout;

use super::{PATIENCE, Sandbox};

const ON: &str = "/run/site/scripts/on";
const NETWORK: &str = "/run/site/scripts/network";

/// A host by its name, which all hosts and clients resolve.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct Host(pub(crate) &'static str);

impl Host {
    /// Runs a function of the host's scripts, or a program, and returns its output.
    pub(crate) async fn run(self, words: &[&str]) -> anyhow::Result<String> {
        let printed = output(Command::new(ON).arg(self.0).args(words)).await;
        printed.with_context(|| format!("`{}` on {self}", words.join(" ")))
    }

    /// Like [`Self::run`], without the output.
    pub(crate) async fn call(self, words: &[&str]) -> anyhow::Result<()> {
        self.run(words).await.map(drop)
    }

    /// Runs statements as the server's superuser in the database `demo`.
    pub(crate) async fn query(self, sql: &str) -> anyhow::Result<String> {
        self.run(&["query", sql]).await
    }

    /// Starts a function that does not return. The log's name is the host's, with `suffix`.
    pub(crate) fn spawn(self, function: &str, suffix: &str) -> Process {
        let log = format!("/run/site/logs/{self}{suffix}.log");
        let argv = [ON, self.0, function].map(str::to_owned);
        Process::start(self.0, None, &argv, log.as_ref())
    }

    /// The last lines that the host's rejoin service has logged.
    pub(crate) fn service_log(self, count: usize) -> String {
        let log = own_file::read_to_string(format!("/run/site/logs/{self}-service.log"));
        let log = log.unwrap_or_default();
        let lines: Vec<_> = log.lines().collect();
        lines[lines.len().saturating_sub(count)..].join("\n")
    }

    /// Writes a file below the host's `/run/host`.
    pub(crate) fn write(self, name: &str, text: &str) -> anyhow::Result<()> {
        Ok(fs::write(format!("/run/site/{self}/{name}"), text)?)
    }
}

impl fmt::Display for Host {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.0)
    }
}

/// The router. This process runs there, so no cut affects its connections.
pub(crate) struct Network(Sandbox);

impl Network {
    pub(super) async fn create(sandbox: Sandbox, logs: &Path) -> anyhow::Result<Self> {
        let script = concat!(env!("CARGO_MANIFEST_DIR"), "/src/site/scripts/network");
        output(Command::new(script).arg("create").arg(logs).arg(binary())).await?;
        Ok(Self(sandbox))
    }

    /// `profile` is the shell code that defines the host's functions.
    pub(crate) async fn add(&self, host: Host, profile: &str) -> anyhow::Result<()> {
        output(Command::new(NETWORK).args(["add_host", host.0])).await?;
        host.write("profile", profile)
    }

    /// Silently drops all packets between the two sides.
    pub(crate) async fn cut(&self, one: &[Host], other: &[Host]) -> anyhow::Result<()> {
        let sides = [one, other].map(list);
        output(Command::new(NETWORK).arg("cut").args(sides))
            .await
            .map(drop)
    }

    /// Silently drops all packets in one direction.
    pub(crate) async fn cut_one_way(&self, from: &[Host], to: &[Host]) -> anyhow::Result<()> {
        let sides = [from, to].map(list);
        output(Command::new(NETWORK).arg("cut_one_way").args(sides))
            .await
            .map(drop)
    }

    /// Lets a few megabytes pass in one direction, and drops all further packets.
    pub(crate) async fn cut_soon(&self, from: Host, to: Host) -> anyhow::Result<()> {
        output(Command::new(NETWORK).args(["cut_soon", from.0, to.0]))
            .await
            .map(drop)
    }

    pub(crate) async fn heal(&self) -> anyhow::Result<()> {
        output(Command::new(NETWORK).arg("heal")).await.map(drop)
    }
}

/// The names, separated by commas.
pub(super) fn list(hosts: &[Host]) -> String {
    let names: Vec<_> = hosts.iter().map(|host| host.0).collect();
    names.join(",")
}

async fn output(command: &mut Command) -> anyhow::Result<String> {
    let running = command.stdin(Stdio::null()).kill_on_drop(true).output();
    // The restore of a long run replays every binary log.
    let output = timeout(PATIENCE * 10, running)
        .await
        .context("it does not end")??;
    let text = |bytes| String::from_utf8_lossy(bytes).trim().to_owned();
    ensure!(
        output.status.success(),
        "{}: {}",
        output.status,
        text(&output.stderr)
    );
    Ok(text(&output.stdout))
}
