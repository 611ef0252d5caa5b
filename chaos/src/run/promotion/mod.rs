//! `quorumsql-chaos promotion` (chaos/README.md): random `faults` strike the servers, nodes and links
//! of a managed domain, the `site`, while clients keep a ledger of writes.
//!
//! The servers are set up as in `production`, with `reports` on the replicas and a slot's `consumer`.
//!
//! After each round, writes resume through every node, the writer has every write that was
//! acknowledged, and the consumer has the writer's rows.

mod consumer;
mod faults;
mod impatient;
mod production;
mod reports;
mod site;

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::ensure;
use clap::{Args, ValueEnum};
use quorumsql_harness::random::SeededRandom;
use quorumsql_harness::servers::Product;
use quorumsql_harness::wait::try_eventually;
use tokio::time::sleep;

use self::faults::Round;
use self::impatient::WRITE_LIMIT;
use self::site::{NODES, SERVERS, Site};
use super::control::{POLL, POLLING};
use crate::ledger::{self, Ledger};

/// The longest that a round waits for the replacement of a lost writer before it heals.
const REPLACEMENT_LIMIT: Duration = Duration::from_secs(60);

#[derive(Clone, Copy, ValueEnum)]
enum Servers {
    Postgresql,
    Mariadb,
    Mysql,
}

#[derive(Args)]
pub(crate) struct PromotionArgs {
    /// The kind of the primary and its two replicas.
    servers: Servers,
    /// Decides the faults, their victims and their timing. Default: taken from the clock.
    #[arg(long)]
    seed: Option<u64>,
    /// How often faults strike and are healed.
    #[arg(long, default_value_t = 20)]
    rounds: usize,
    /// A new or empty directory for the nodes' logs. Default: target/chaos/TIME.
    #[arg(long, value_name = "DIRECTORY")]
    report: Option<PathBuf>,
}

/// An error means that there is no verdict.
pub(crate) fn run(args: &PromotionArgs) -> anyhow::Result<ExitCode> {
    let (seed, directory) = super::prepare(args.seed, args.report.as_deref())?;
    let logs = directory.join("logs");
    println!("seed {seed}; the nodes log to {}", logs.display());
    super::run_until_signal(play(args, seed, &logs))
}

async fn play(args: &PromotionArgs, seed: u64, logs: &Path) -> anyhow::Result<ExitCode> {
    let product = match args.servers {
        Servers::Postgresql => Product::Postgres,
        Servers::Mariadb => Product::MariaDb,
        Servers::Mysql => Product::Mysql,
    };
    let mut site = Site::start(product, logs).await?;
    let (ledger, mut dice) = (site.start_ledger(), SeededRandom(seed));
    let mut changes = 0;
    site.start_consumer().await?;
    for number in 1..=args.rounds {
        let round = Round::draw(&mut dice, number);
        println!("== round {number}");
        match play_round(&mut site, &ledger, &round, number).await {
            Ok(has_changed) => changes += usize::from(has_changed),
            Err(error) => {
                println!("{}BROKEN: {error:#}", site.describe().await);
                return Ok(ExitCode::FAILURE);
            }
        }
    }
    let writes = ledger.writes();
    let acknowledged = writes.iter().filter(|write| write.is_acknowledged).count();
    let given_up = writes.iter().filter(|write| {
        let is_impatient = write.client > NODES + SERVERS;
        is_impatient && !write.is_acknowledged && write.answered - write.sent >= WRITE_LIMIT
    });
    println!("clients gave up {} slow writes", given_up.count());
    println!("an operator had to repair {} servers", site.repairs);
    println!(
        "the writer changed in {changes} of {} rounds, and has all {acknowledged} acknowledged writes",
        args.rounds
    );
    Ok(ExitCode::SUCCESS)
}

/// Returns whether another server is the writer afterwards.
async fn play_round(
    site: &mut Site,
    ledger: &Ledger,
    round: &Round,
    number: usize,
) -> anyhow::Result<bool> {
    wait_for_writes(site, ledger).await?;
    let before = site.wait_writer().await?;
    site.production.set_archive_delay(round.archive_delay);
    let reports = site.start_reports(before, number % SERVERS).await?;
    for (delay, fault) in &round.faults {
        sleep(*delay).await;
        println!("{}", fault.strike(site, before).await?);
    }
    let struck = Instant::now();
    while round.awaits_replacement && struck.elapsed() < REPLACEMENT_LIMIT {
        if site.writer().await.is_ok_and(|writer| writer != before) {
            println!("replaced after {:.1?}", struck.elapsed());
            break;
        }
        sleep(POLL).await;
    }
    sleep(round.length).await;

    let healed = Instant::now();
    site.heal().await?;
    wait_for_writes(site, ledger).await?;
    check_ledger(site, ledger).await?;
    drop(reports);
    site.repair().await?;
    let (whole, writer) = (healed.elapsed(), check_ledger(site, ledger).await?);
    site.check_consumer(writer).await?;
    println!(
        "whole again after {whole:.1?}; the writer is {}",
        site.address(writer)
    );
    Ok(writer != before)
}

async fn wait_for_writes(site: &mut Site, ledger: &Ledger) -> anyhow::Result<()> {
    let since = Instant::now();
    try_eventually("writes to resume", POLLING, async || {
        site.serve_starts();
        for node in 1..=NODES {
            ensure!(ledger.has_written(node, since), "none through node{node}");
        }
        Ok(())
    })
    .await
}

/// Returns the writer.
async fn check_ledger(site: &Site, ledger: &Ledger) -> anyhow::Result<usize> {
    loop {
        let writer = site.wait_writer().await?;
        let writes = ledger.writes();
        let lost = ledger::missing(&writes, &site.rows(writer));
        // A server that has lost the writer's role meanwhile lacks the successor's writes.
        if site.wait_writer().await? == writer {
            ensure!(
                lost.is_empty(),
                "{} lacks {} acknowledged writes, first {:?}",
                site.address(writer),
                lost.len(),
                lost[0]
            );
            return Ok(writer);
        }
    }
}
