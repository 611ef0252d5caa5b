//! `quorumsql-chaos cutover`: a [site](crate::site) goes from PostgreSQL 15 to 18
//! and back, again and again, while clients keep a ledger of writes.
//!
//! A `trial` is a cutover with a fault, which strikes while a `brake` keeps the cutover in one step.
//! The `checks` follow each trial.
//!
//! - The source is never open once the target has been.
//! - Both sides get every acknowledged write, and no number of a sequence is drawn twice.
//! - The command's answer is true, or says that the outcome is unknown.
//! - Clients of untouched nodes get no error, unless the writer was killed.
//! - One side ends protected and the other closed, and no unused slot is left.
//!
//! A trial has one fault. The timeouts of the executor and the drain are 15 s, and the monitor's 20
//! s.

mod brake;
mod checks;
mod trial;

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::Args;
use quorumsql_harness::client::Client;
use quorumsql_harness::client::Protocol;
use quorumsql_harness::ledger::{Ledger, Pace};

use self::trial::Trial;
use crate::site::{Host, NEW_SERVERS, NODES, Release, SERVERS, Sandbox, Site};

/// A step must outlast an election, and a busy machine must cause no failover and no client error.
const TIMEOUTS: &str = "SET failover-executor_timeout_ms = 15000; LOAD FAILOVER VARIABLES TO RUNTIME; \
    UPDATE failover_domains SET drain_ms = 15000; LOAD FAILOVER TO RUNTIME; \
    SET pgsql-monitor_connect_timeout = 20000; SET pgsql-monitor_ping_timeout = 20000; \
    SET pgsql-monitor_read_only_timeout = 20000; SET pgsql-connect_timeout_server = 20000; \
    SET pgsql-connect_timeout_server_max = 60000; LOAD PGSQL VARIABLES TO RUNTIME";

const PACE: Pace = Pace {
    after_success: Duration::from_millis(100),
    after_error: Duration::from_millis(400),
};

#[derive(Args)]
pub(crate) struct CutoverArgs {
    /// Default: each fault in each step. Steps: drain, fence, catch-up, turn, open, undo. Faults:
    /// none, kill-leader, pause-leader, cut-leader, cut-node, kill-source, kill-target.
    #[arg(value_name = "STEP:FAULT")]
    trials: Vec<Trial>,
    /// A new or empty directory for the hosts' logs. Default: target/chaos/TIME.
    #[arg(long, value_name = "DIRECTORY")]
    report: Option<PathBuf>,
}

/// An error means that there is no verdict.
pub(crate) fn run(args: &CutoverArgs) -> anyhow::Result<ExitCode> {
    let [old, new] = Release::find_upgrade()?;
    let trials = match &args.trials[..] {
        [] => Trial::all(),
        given => given.to_vec(),
    };
    Sandbox::enter(|sandbox| {
        let (_, directory) = super::prepare(None, args.report.as_deref())?;
        let logs = directory.join("logs");
        println!("{old} and {new}; the hosts log to {}", logs.display());
        super::run_until_signal(async {
            let mut scenario = Scenario {
                site: Site::start(sandbox, old, &logs).await?,
                ledger: Ledger::default(),
            };
            if let Err(error) = scenario.play(&new, &trials).await {
                println!("{}BROKEN: {error:#}", scenario.site.describe().await);
                return Ok(ExitCode::FAILURE);
            }
            Ok(ExitCode::SUCCESS)
        })
    })
}

/// The primaries of the side that serves, and of the side that follows.
#[derive(Clone, Copy)]
struct Primaries {
    source: Host,
    target: Host,
}

/// A site with its clients: first one on each node, and then a direct one on each server.
struct Scenario {
    site: Site,
    ledger: Ledger,
}

impl Scenario {
    async fn play(&mut self, new: &Release, trials: &[Trial]) -> anyhow::Result<()> {
        let began = Instant::now();
        let mut primaries = self.set_up(new).await?;
        for &trial in trials {
            println!("== {trial}, at {} s", began.elapsed().as_secs());
            primaries = self.play_trial(trial, primaries).await?;
        }
        println!("== restore, at {} s", began.elapsed().as_secs());
        self.check_restore(primaries).await?;
        let writes = self.ledger.writes();
        let count = writes.iter().filter(|write| write.is_acknowledged).count();
        println!("none of {count} acknowledged writes is lost");
        Ok(())
    }

    /// The copy is taken while clients write.
    async fn set_up(&mut self, new: &Release) -> anyhow::Result<Primaries> {
        self.site.hand_over().await?;
        self.site.cluster.execute(TIMEOUTS).await?;
        let product = self.site.product();
        self.add_clients(&NODES, product.node_port());
        self.site.add_new_side(new).await?;
        self.add_clients(&[SERVERS, NEW_SERVERS].concat(), product.server_port());
        let primaries = Primaries {
            source: self.site.wait_writer().await?,
            target: NEW_SERVERS[0],
        };
        self.check_healed(primaries).await?;
        Ok(primaries)
    }

    fn add_clients(&mut self, hosts: &[Host], port: u16) {
        for host in hosts {
            let ledger = &mut self.ledger;
            ledger.add_client(Protocol::Pgsql, host.to_string(), port, PACE);
        }
    }
}

/// All servers of the side to which `server` belongs.
fn side_of(server: Host) -> [Host; 3] {
    if SERVERS.contains(&server) {
        SERVERS
    } else {
        NEW_SERVERS
    }
}

async fn superuser(server: Host, database: &str) -> anyhow::Result<Client> {
    Ok(Client::pgsql((server.0, 5432), ("postgres", ""), database).await?)
}

/// All values of the answer, separated by commas.
async fn values(session: &mut Client, sql: &str) -> anyhow::Result<String> {
    Ok(session.query(sql).await?.concat().join(","))
}
