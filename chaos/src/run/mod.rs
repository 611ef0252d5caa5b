//! `quorumsql-chaos run`: `scenario` turns a seed into steps, and `driver` plays
//! the steps against a `cluster` while `workloads` record a `history`. `invariants` check the
//! history, and `report` shows the result.
//!
//! Elections and gaps between writes are reported, but not judged. So that leaks show, only
//! `kill-all` restarts node 1, and that scenario runs first.
//!
//! Not tested here: loss of power, since the disks are in memory (see `raft/src/tests/crash`), and
//! failing databases (see `promotion`). Timeouts towards the databases are raised to a minute, and
//! clock jumps leave the monotonic clock alone.

mod cluster;
mod control;
pub(crate) mod cutover;
mod driver;
mod fault;
mod features;
mod fill;
mod footprint;
mod history;
mod invariants;
mod links;
mod node;
pub(crate) mod partitions;
pub(crate) mod promotion;
mod recorder;
mod report;
mod scenario;
pub(crate) mod witness;
mod workloads;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{Duration, UNIX_EPOCH};

use anyhow::{bail, ensure};
use clap::Args;
use quorumsql_harness::own_file;
use tokio::signal::unix::{SignalKind, signal};

use self::cluster::Cluster;
use self::driver::ScriptDriver;
use self::history::{History, Scope};
use self::report::Report;
use self::scenario::{Scenario, Schedule};

#[derive(Args)]
pub(crate) struct RunArgs {
    /// What to run; without any, all.
    #[arg(value_name = "SCENARIO")]
    scenarios: Vec<Scenario>,
    /// Runs all scenarios but this one.
    #[arg(
        long,
        value_name = "SCENARIO",
        conflicts_with = "scenarios",
        hide_possible_values = true
    )]
    without: Option<Scenario>,
    /// Decides order, victims, leaders, strength and length of the faults. Default: taken from the clock.
    #[arg(long)]
    seed: Option<u64>,
    /// After a short round of the scenarios, goes on with random longer ones until this time has passed.
    #[arg(long, default_value_t = 0)]
    minutes: u32,
    /// 3 or 5; one more keeps joining and leaving.
    #[arg(long, default_value_t = 3)]
    nodes: usize,
    /// Average pause of each client between two operations; up to 8 times longer while the machine is overloaded.
    #[arg(long, default_value_t = 150)]
    pause_ms: u64,
    /// Also uses replicas, rules, TLS, logs, MCP and the other features. From 30 minutes on, resources must level off.
    #[arg(long)]
    all_features: bool,
    /// A new or empty directory for report.md, report.html and the nodes' logs. Default: target/chaos/TIME.
    #[arg(long, value_name = "DIRECTORY")]
    report: Option<PathBuf>,
}

/// An error means that there is no verdict.
pub(crate) fn run(args: &RunArgs) -> anyhow::Result<ExitCode> {
    ensure!([3, 5].contains(&args.nodes), "--nodes must be 3 or 5");
    let (seed, directory) = prepare(args.seed, args.report.as_deref())?;
    let logs = directory.join("logs");
    let command = args.command(seed);
    println!("seed {seed}: {command}");

    let mut history = run_until_signal(record(args, seed, &logs))?;
    for file in fs::read_dir(&logs)? {
        let path = file?.path();
        history.read_log(
            &path.file_stem().unwrap_or_default().to_string_lossy(),
            &String::from_utf8_lossy(&own_file::read(&path)?),
        );
    }

    let verdicts = invariants::check(&history);
    let report = Report::new(&history, &verdicts, seed, &command);
    fs::write(directory.join("report.md"), report.markdown())?;
    fs::write(directory.join("report.html"), report.html())?;
    println!(
        "{}\nreport: {}\n{}",
        report.summary(),
        directory.join("report.html").display(),
        report.title
    );
    Ok(if verdicts.iter().all(|verdict| verdict.outcome.is_ok()) {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    })
}

/// Builds the node, and returns the seed and the directory of the report, with an empty `logs` in it.
fn prepare(seed: Option<u64>, report: Option<&Path>) -> anyhow::Result<(u64, PathBuf)> {
    ensure!(
        rustix::process::geteuid().is_root(),
        "run as root: each node gets a mount namespace and a tmpfs"
    );
    quorumsql_harness::cluster::build_binary()?;
    let now = UNIX_EPOCH.elapsed()?.as_secs();
    let directory = report.map_or_else(|| format!("target/chaos/{now}").into(), Path::to_owned);
    fs::create_dir_all(&directory)?;
    ensure!(
        fs::read_dir(&directory)?.next().is_none(),
        "{} is not empty",
        directory.display()
    );
    fs::create_dir(directory.join("logs"))?;
    Ok((seed.unwrap_or(now), directory))
}

/// Catches SIGINT and SIGTERM, so that the nodes' disks are unmounted.
fn run_until_signal<T>(work: impl Future<Output = anyhow::Result<T>>) -> anyhow::Result<T> {
    tokio::runtime::Builder::new_multi_thread()
        .worker_threads(1)
        .enable_all()
        .build()?
        .block_on(async {
            let mut interrupt = signal(SignalKind::interrupt())?;
            let mut terminate = signal(SignalKind::terminate())?;
            tokio::select! {
                outcome = work => outcome,
                _ = interrupt.recv() => bail!("interrupted"),
                _ = terminate.recv() => bail!("terminated"),
            }
        })
}

async fn record(args: &RunArgs, seed: u64, logs: &Path) -> anyhow::Result<History> {
    let clocks_jump = args.scenarios.is_empty() || args.scenarios.contains(&Scenario::ClockJump);
    let cluster = Cluster::start(args.nodes, logs, clocks_jump, args.all_features).await?;
    for node in &cluster.nodes {
        println!("{} is at {}", node.name, node.host);
    }
    let length = Duration::from_secs(60) * args.minutes;
    let scope = match args.all_features {
        false => Scope::Consensus,
        true if length < invariants::levels::SHORTEST_RUN => Scope::Features,
        true => Scope::Soak,
    };
    let schedule = Schedule::new(seed, args.nodes, &args.scenarios).without(args.without);
    let driver = ScriptDriver::start(cluster, seed, Duration::from_millis(args.pause_ms));
    let history = driver.run(schedule, length, scope).await;
    Ok(History { scope, ..history })
}

impl RunArgs {
    /// The command that repeats this run, with the settings of Raft that the nodes inherit.
    fn command(&self, seed: u64) -> String {
        let Self {
            minutes,
            nodes,
            pause_ms,
            ..
        } = self;
        let settings = std::env::vars().filter(|(name, _)| name.starts_with("QUORUMSQL_RAFT__"));
        let mut words: Vec<String> = settings
            .map(|(name, value)| format!("{name}={value}"))
            .collect();
        words.push("quorumsql-chaos run".into());
        words.extend(self.scenarios.iter().map(Scenario::to_string));
        words.extend(self.without.map(|scenario| format!("--without {scenario}")));
        words.extend(self.all_features.then(|| "--all-features".into()));
        format!(
            "{} --seed {seed} --minutes {minutes} --nodes {nodes} --pause-ms {pause_ms}",
            words.join(" ")
        )
    }
}
