//! `quorumsql-chaos lab` starts real databases on loopback, prints the addresses, and runs until
//! Ctrl-C. `quorumsql-chaos bench` measures. `quorumsql-chaos run` injects faults into a cluster
//! and checks invariants; `quorumsql-chaos promotion` does the same with the servers of a managed
//! domain, and `quorumsql-chaos cutover` during a major upgrade. `quorumsql-chaos witness` compares
//! the clients of the nodes with direct ones, and `quorumsql-chaos partitions` cuts whole hosts apart.

mod run;
mod site;

use std::process::ExitCode;
use std::time::Duration;

use clap::{Parser, Subcommand};
use quorumsql_harness::servers::{MariaDb, Mysql9, Postgres};

#[derive(Parser)]
#[command(
    name = "quorumsql-chaos",
    about = "labs, benchmarks and fault injection around quorumsql"
)]
struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Starts one MariaDB writer, two MariaDB readers and one PostgreSQL (with --mysql9 also MySQL 9) and waits for Ctrl-C.
    Lab {
        /// Also start MySQL 9: that of the prefix `QUORUMSQL_MYSQL9`, or else of the chroot.
        #[arg(long)]
        mysql9: bool,
    },
    /// Measures queries, memory and consensus beside HAProxy and PgBouncer, and prints ratios and figures.
    Bench(Box<quorumsql_bench::BenchArgs>),
    /// Holds clients for `bench idle-crowd`.
    #[command(hide = true)]
    Clients(quorumsql_bench::ClientsArgs),
    /// Injects faults into a cluster under load and writes a report. Exits with 1 if an invariant is broken. Needs root.
    Run(run::RunArgs),
    /// Mixes faults with a DBA's work in a managed domain. Exits with 1 if an invariant is broken. Needs root.
    Promotion(run::promotion::PromotionArgs),
    /// Injects faults into each step of a cutover between PostgreSQL 15 and 18. Exits with 1 if an invariant is broken. Needs root.
    Cutover(run::cutover::CutoverArgs),
    /// Checks that clients fare no worse than on a direct connection, at the shipped defaults. Exits with 1 if an invariant is broken. Needs root.
    Witness(run::witness::WitnessArgs),
    /// Cuts whole hosts apart, and checks strong reads against acknowledged writes. Exits with 1 if an invariant is broken. Needs root.
    Partitions(run::partitions::PartitionsArgs),
}

fn main() -> ExitCode {
    let outcome = match Arguments::parse().command {
        Command::Lab { mysql9 } => lab(mysql9).map(|()| ExitCode::SUCCESS),
        Command::Bench(args) => quorumsql_bench::run(&args).map(|()| ExitCode::SUCCESS),
        Command::Clients(args) => quorumsql_bench::hold_clients(args).map(|()| ExitCode::SUCCESS),
        Command::Run(args) => run::run(&args),
        Command::Promotion(args) => run::promotion::run(&args),
        Command::Cutover(args) => run::cutover::run(&args),
        Command::Witness(args) => run::witness::run(&args),
        Command::Partitions(args) => run::partitions::run(&args),
    };
    outcome.unwrap_or_else(|error| {
        eprintln!("error: {error:#}");
        ExitCode::from(2)
    })
}

fn lab(mysql9: bool) -> anyhow::Result<()> {
    let maria: Vec<MariaDb> = (1..=3)
        .map(|id| MariaDb::start(id, if id == 1 { &[] } else { &["--read-only=1"] }))
        .collect();
    let postgres = Postgres::start(&[]);
    let mysql = mysql9.then(|| Mysql9::start(9, &[]));
    println!(
        "MariaDB     {}",
        maria
            .iter()
            .map(MariaDb::address)
            .collect::<Vec<_>>()
            .join(",")
    );
    println!("PostgreSQL  {}", postgres.address());
    if let Some(server) = &mysql {
        println!("MySQL 9     {}", server.address());
    }
    println!("accounts demo/demo and monitor/monitor, database demo; Ctrl-C stops them");
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    runtime.block_on(tokio::signal::ctrl_c())?;
    runtime.shutdown_timeout(Duration::from_secs(1));
    Ok(())
}
