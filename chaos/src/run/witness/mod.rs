//! `quorumsql-chaos witness` asks whether an application would have been better off
//! without the nodes. Its `clients` do the same work through each node and directly on the primary,
//! during the `faults` of an ordinary year. The `verdict` compares them.
//!
//! - No harm: a client of a running node gets no error, and waits less than 20 s, while its witness
//!   works. The writer does not move.
//! - Healing: within two minutes of a fault's end, writes, changes and a failover work.
//! - Truth: the status names a problem within 10 s of a client's error, and none after healing.
//! - The next primary has every acknowledged write.
//!
//! All variables keep their defaults, except that the guard against flapping is off. Each node has
//! one worker, and two faults of the same node, replica or account are never combined.

mod accounts;
mod clients;
mod faults;
mod injection;
mod neighbours;
mod round;
mod verdict;

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::Args;
use quorumsql_basics::random::SeededRandom;

use self::clients::Clients;
use self::faults::Faults;
use crate::site::{Product, Release, SERVERS, Sandbox, Site};

#[derive(Args)]
pub(crate) struct WitnessArgs {
    /// The kind of the primary and its two replicas: postgresql or mariadb.
    servers: Product,
    /// The rounds, each a fault or two joined by `+`. Default: each fault alone.
    #[arg(long, value_delimiter = ',', long_help = faults::help())]
    faults: Vec<Faults>,
    /// Plays random pairs of faults for so long instead.
    #[arg(long, conflicts_with = "faults")]
    minutes: Option<u32>,
    /// Decides the pairs. Default: taken from the clock.
    #[arg(long)]
    seed: Option<u64>,
    /// The length of a fault. The default outlasts the nodes' timeouts.
    #[arg(long, default_value_t = 45)]
    seconds: u16,
    /// The number of schemas, each with a table and a trigger.
    #[arg(long, default_value_t = 300, value_parser = clap::value_parser!(u16).range(2..))]
    tenants: u16,
    /// A new or empty directory for the hosts' logs. Default: target/chaos/TIME.
    #[arg(long, value_name = "DIRECTORY")]
    report: Option<PathBuf>,
}

/// A site with its clients.
struct Scenario {
    site: Site,
    clients: Clients,
    tenants: u16,
}

/// An error means that there is no verdict.
pub(crate) fn run(args: &WitnessArgs) -> anyhow::Result<ExitCode> {
    anyhow::ensure!(
        args.servers != Product::Mysql,
        "the faults are written for postgresql and mariadb"
    );
    let release = Release::find(args.servers, None)?;
    Sandbox::enter(|sandbox| {
        let (seed, directory) = super::prepare(args.seed, args.report.as_deref())?;
        let logs = directory.join("logs");
        println!(
            "{release}: --seed {seed}; the hosts log to {}",
            logs.display()
        );
        super::run_until_signal(async {
            let mut scenario =
                Scenario::start(Site::start(sandbox, release, &logs).await?, args.tenants).await?;
            let mut broken = 0;
            for faults in rounds(args, seed) {
                println!("== {faults}");
                match scenario
                    .play(&faults, Duration::from_secs(args.seconds.into()))
                    .await
                {
                    Ok(count) => broken += count,
                    Err(error) => {
                        println!("{}BROKEN: {error:#}", scenario.site.describe().await);
                        return Ok(ExitCode::FAILURE);
                    }
                }
            }
            println!(
                "{broken} violations; none of {} acknowledged writes is lost",
                scenario.clients.acknowledged().len()
            );
            Ok(ExitCode::from(u8::from(broken > 0)))
        })
    })
}

fn rounds(args: &WitnessArgs, seed: u64) -> Box<dyn Iterator<Item = Faults>> {
    match args.minutes {
        Some(minutes) => {
            let mut dice = SeededRandom(seed);
            let end = Instant::now() + Duration::from_secs(60) * minutes;
            Box::new(std::iter::from_fn(move || {
                (Instant::now() < end).then(|| Faults::pair(&mut dice))
            }))
        }
        None if args.faults.is_empty() => Box::new(Faults::each_alone()),
        None => Box::new(args.faults.clone().into_iter()),
    }
}

impl Scenario {
    async fn start(mut site: Site, tenants: u16) -> anyhow::Result<Self> {
        SERVERS[0]
            .call(&["create_tenants", &tenants.to_string()])
            .await?;
        injection::add_hosts(&site).await?;
        site.hand_over_at_defaults(&["--split"]).await?;
        // The only change of a default: each round ends with a crash, which would count as flapping.
        site.cluster
            .execute("SET failover-openings_max = 1000; LOAD FAILOVER VARIABLES TO RUNTIME")
            .await?;
        let scenario = Self {
            clients: Clients::start(site.product(), tenants),
            site,
            tenants,
        };
        scenario.await_health().await?;
        Ok(scenario)
    }
}
