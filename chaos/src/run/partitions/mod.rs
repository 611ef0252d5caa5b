//! `quorumsql-chaos partitions` cuts whole hosts apart, each with its node, its
//! server and its `clients`. A `round` plays one of the `faults`, and checks the invariants.
//!
//! - No `strong` read on any host lacks the last write that was acknowledged on any host.
//! - A host that reaches a majority and the primary, or its successor, serves again within 45 s.
//! - After the fault, the primary has every acknowledged write, also those of `marks`.
//! - Within two minutes, all clients are served, a failover would work, and no alert is left.
//!
//! With the `other_tool`, a write may be lost if it was acknowledged between a fault and its
//! promotion, or just before, but not afterwards.
//!
//! With `--lose-quorum`, the rounds are those of `quorum` instead, and no client may get an error.
//!
//! A round has one fault. The disks are in memory, so `power-off` loses no file's end, and all
//! hosts still reach PostgreSQL's archive.

mod clients;
mod faults;
mod marks;
mod other_tool;
mod quorum;
mod round;

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::Args;
use quorumsql_basics::random::SeededRandom;

use self::clients::Clients;
use self::faults::Fault;
use self::marks::Marks;
use self::other_tool::OtherTool;
use self::quorum::QuorumLoss;
use crate::site::{Product, Release, SERVERS, Sandbox, Site};

#[derive(Args)]
pub(crate) struct PartitionsArgs {
    /// The kind of the servers: postgresql or mariadb.
    servers: Product,
    /// With one replica, the third host has only a node.
    #[arg(long, default_value_t = 2, value_parser = clap::value_parser!(u8).range(1..=2))]
    replicas: u8,
    /// Lets another tool promote asynchronous replicas, which the nodes only follow. For postgresql, or with --lose-quorum.
    #[arg(long)]
    other_tool: bool,
    /// Only takes the quorum from the nodes, beside healthy servers. Any error is a violation.
    #[arg(long, conflicts_with = "faults")]
    lose_quorum: bool,
    /// The rounds. Default: each kind of fault once, aimed at the primary.
    #[arg(long, value_delimiter = ',', long_help = faults::help())]
    faults: Vec<Fault>,
    /// Plays random faults for so long instead.
    #[arg(long, conflicts_with = "faults")]
    minutes: Option<u32>,
    /// Decides the random faults, and the leader's place. Default: taken from the clock.
    #[arg(long)]
    seed: Option<u64>,
    /// How long a fault goes on after the majority's clients are served again.
    #[arg(long, default_value_t = 6)]
    seconds: u16,
    /// A new or empty directory for the hosts' logs. Default: target/chaos/TIME.
    #[arg(long, value_name = "DIRECTORY")]
    report: Option<PathBuf>,
}

enum Round {
    Fault(Fault),
    QuorumLoss(QuorumLoss),
}

/// A site with its clients.
struct Scenario {
    site: Site,
    clients: Clients,
    marks: Marks,
    /// `None` with automatic failover.
    other_tool: Option<OtherTool>,
}

/// An error means that there is no verdict.
pub(crate) fn run(args: &PartitionsArgs) -> anyhow::Result<ExitCode> {
    anyhow::ensure!(
        args.servers != Product::Mysql,
        "a former primary of MySQL needs a rebuild; choose postgresql or mariadb"
    );
    anyhow::ensure!(
        !args.other_tool || args.lose_quorum || args.servers == Product::Postgresql,
        "the other tool promotes only postgresql"
    );
    let release = Release::find(args.servers, None)?;
    Sandbox::enter(|sandbox| {
        let (seed, directory) = super::prepare(args.seed, args.report.as_deref())?;
        let logs = directory.join("logs");
        println!(
            "{release}: --replicas {} --seed {seed}; the hosts log to {}",
            args.replicas,
            logs.display()
        );
        super::run_until_signal(async {
            let began = Instant::now();
            let servers = &SERVERS[..=args.replicas.into()];
            let site = Site::start_with(sandbox, release, &logs, servers).await?;
            let mut scenario = Scenario::start(site, args.other_tool).await?;
            let length = Duration::from_secs(args.seconds.into());
            let mut violations = 0;
            for round in rounds(args, seed) {
                let at = began.elapsed().as_secs();
                let outcome = match round {
                    Round::Fault(fault) => {
                        println!("== {fault}, at {at} s");
                        scenario.play(fault, length).await
                    }
                    Round::QuorumLoss(loss) => {
                        println!("== {loss:?}, at {at} s");
                        scenario.lose_quorum(loss, length).await
                    }
                };
                match outcome {
                    Ok(count) => violations += count,
                    Err(error) => {
                        println!("{}BROKEN: {error:#}", scenario.site.describe().await);
                        return Ok(ExitCode::FAILURE);
                    }
                }
            }
            let marks = scenario.marks.count();
            anyhow::ensure!(marks > 0, "no mark was cleared");
            println!(
                "{violations} violations in {}, and {marks} deletes and repeated values",
                scenario.clients.summary()
            );
            Ok(ExitCode::from(u8::from(violations > 0)))
        })
    })
}

fn rounds(args: &PartitionsArgs, seed: u64) -> Box<dyn Iterator<Item = Round>> {
    let mut dice = SeededRandom(seed);
    let has_other_tool = args.other_tool;
    let Some(minutes) = args.minutes else {
        return if args.lose_quorum {
            let losses = QuorumLoss::each_chore(has_other_tool, &mut dice);
            Box::new(losses.into_iter().map(Round::QuorumLoss))
        } else if args.faults.is_empty() {
            Box::new(Fault::each_kind(dice).map(Round::Fault))
        } else {
            Box::new(args.faults.clone().into_iter().map(Round::Fault))
        };
    };
    let end = Instant::now() + Duration::from_secs(60) * minutes;
    let loses_quorum = args.lose_quorum;
    let random = move || {
        if loses_quorum {
            let losses = QuorumLoss::each_chore(has_other_tool, &mut dice);
            Round::QuorumLoss(dice.of(&losses))
        } else {
            Round::Fault(Fault::random(&mut dice))
        }
    };
    Box::new(std::iter::repeat_with(random).take_while(move |_| Instant::now() < end))
}

impl Scenario {
    async fn start(mut site: Site, has_other_tool: bool) -> anyhow::Result<Self> {
        if has_other_tool {
            site.only_follow(&["--split"]).await?;
        } else {
            site.hand_over_at_defaults(&["--split"]).await?;
        }
        // The only change of a default: so many failovers would count as flapping.
        site.cluster
            .execute("SET failover-openings_max = 1000; LOAD FAILOVER VARIABLES TO RUNTIME")
            .await?;
        let scenario = Self {
            marks: Marks::start(site.product()).await?,
            clients: Clients::start(site.product()),
            other_tool: has_other_tool.then(OtherTool::default),
            site,
        };
        scenario.await_health().await?;
        Ok(scenario)
    }
}
