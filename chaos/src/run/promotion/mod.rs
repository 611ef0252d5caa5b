//! `quorumsql-chaos promotion`: a list of `actions` is played on a
//! [site](crate::site) while clients keep a ledger of writes.
//!
//! An action is one of a DBA's `procedures`, or a round of `faults` beside `reports`. The `checks`
//! follow each action, and the operator does only what the printed `remedies` say.
//!
//! After each action:
//!
//! - Writes resume through every node, and the writer has every acknowledged write.
//! - The consumer of the logical slot has exactly the writer's rows.
//! - Both replicas are synchronous again, a failover would work, and no alert is left.
//! - For 6 s, the domain's history gets no entry and no statement changes a server.
//!
//! At the end, the first backup and the archive must restore to the whole ledger. To add an action,
//! write its commands as a function in `site/scripts`, and name it in `actions`.
//!
//! Not tested: loss of power, since the disks are in memory; systemd, for which a script stands in;
//! and TLS of clients and agents. The monitor's timeouts are 1.5 s.

mod actions;
mod checks;
mod consumer;
mod faults;
mod impatient;
mod procedures;
mod rebuilds;
mod remedies;
mod repairs;
mod reports;

use std::ops::Range;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::Args;
use quorumsql_basics::random::SeededRandom;
use quorumsql_harness::ledger::{Ledger, Pace};

use self::actions::Action;
use self::consumer::Consumer;
use self::impatient::{HURRIED, ImpatientClient, WRITE_LIMIT};
use crate::site::{NODES, Product, Release, SERVERS, Sandbox, Site};

#[derive(Args)]
pub(crate) struct PromotionArgs {
    /// The kind of the primary and its two replicas.
    servers: Product,
    /// PostgreSQL 15 to 19, MariaDB 10.11 or 11.8, MySQL 8.0, 8.4, 9 or 9.7. Default: Debian's, or MySQL 8.4.
    #[arg(long)]
    version: Option<String>,
    /// Decides the actions, their victims and their timing. Default: taken from the clock.
    #[arg(long)]
    seed: Option<u64>,
    /// How often a DBA's procedure is followed by faults.
    #[arg(long, default_value_t = 20)]
    rounds: usize,
    /// Plays these actions instead of the seed's.
    #[arg(long, value_delimiter = ',', conflicts_with = "rounds")]
    actions: Vec<Action>,
    /// A new or empty directory for the hosts' logs. Default: target/chaos/TIME.
    #[arg(long, value_name = "DIRECTORY")]
    report: Option<PathBuf>,
}

/// An error means that there is no verdict.
pub(crate) fn run(args: &PromotionArgs) -> anyhow::Result<ExitCode> {
    let release = Release::find(args.servers, args.version.as_deref())?;
    Sandbox::enter(|sandbox| {
        let (seed, directory) = super::prepare(args.seed, args.report.as_deref())?;
        let logs = directory.join("logs");
        let actions = match &args.actions[..] {
            [] => Action::draw(seed, args.rounds),
            given => given.to_vec(),
        };
        let names: Vec<_> = actions.iter().map(Action::to_string).collect();
        println!("{release}: --seed {seed} --actions {}", names.join(","));
        println!("the hosts log to {}", logs.display());
        super::run_until_signal(async {
            let mut scenario = Scenario::new(Site::start(sandbox, release, &logs).await?, seed);
            if let Err(error) = scenario.play(&actions).await {
                println!("{}BROKEN: {error:#}", scenario.site.describe().await);
                return Ok(ExitCode::FAILURE);
            }
            Ok(ExitCode::SUCCESS)
        })
    })
}

/// A site with its clients.
struct Scenario {
    site: Site,
    dice: SeededRandom,
    ledger: Ledger,
    /// The periods whose writes a point-in-time restore has discarded on purpose.
    discarded: Vec<Range<Instant>>,
    consumer: Option<Consumer>,
    /// How many servers were rebuilt because the product said so.
    rebuilds: usize,
}

impl Scenario {
    fn new(site: Site, seed: u64) -> Self {
        Self {
            site,
            dice: SeededRandom(!seed),
            ledger: Ledger::default(),
            discarded: Vec::new(),
            consumer: None,
            rebuilds: 0,
        }
    }

    async fn play(&mut self, actions: &[Action]) -> anyhow::Result<()> {
        let began = Instant::now();
        let mut writer = SERVERS[0];
        let mut changes = 0;
        println!("== handover");
        self.site.hand_over().await?;
        self.wait_until_whole(false).await?;
        self.start_clients().await?;
        self.start_consumer(writer).await?;
        self.wait_for_writes().await?;
        for &action in actions {
            println!("== {action}, at {} s", began.elapsed().as_secs());
            self.perform(action, writer).await?;
            // The next action is to meet the archive's backlog.
            if action != Action::BulkLoad {
                let next = self.check_healed(action == Action::Faults).await?;
                changes += usize::from(next != writer);
                writer = next;
            }
        }
        println!("== restore, at {} s", began.elapsed().as_secs());
        self.check_restore(writer).await?;
        self.print_summary(changes);
        Ok(())
    }

    /// Starts a client on each node, then one on each server that bypasses the nodes, and then an
    /// impatient one on each node.
    async fn start_clients(&mut self) -> anyhow::Result<()> {
        let product = self.site.product();
        let protocol = product.protocol();
        let module = product.module();
        let port = product.node_port();
        let rule = format!(
            "REPLACE INTO {module}_query_rules (rule_id, active, match_pattern, timeout) \
             VALUES (1, 1, '{HURRIED}', {}); LOAD {module} QUERY RULES TO RUNTIME",
            WRITE_LIMIT.as_millis()
        );
        self.site.cluster.execute(&rule).await?;
        // Each write that is given up keeps a server connection until a replica answers.
        let pace = Pace {
            after_success: Duration::from_millis(150),
            after_error: Duration::from_secs(1),
        };
        let ledger = &mut self.ledger;
        for node in NODES {
            ledger.add_client(protocol, node.to_string(), port, pace);
        }
        for server in SERVERS {
            ledger.add_client(protocol, server.to_string(), product.server_port(), pace);
        }
        for node in NODES {
            ledger.add_writer(ImpatientClient::new(protocol, node.to_string(), port), pace);
        }
        Ok(())
    }

    fn print_summary(&self, changes: usize) {
        let writes = self.ledger.writes();
        let acknowledged = writes.iter().filter(|write| write.is_acknowledged).count();
        let given_up = writes.iter().filter(|write| {
            let is_impatient = write.client > NODES.len() + SERVERS.len();
            is_impatient && !write.is_acknowledged && write.answered - write.sent >= WRITE_LIMIT
        });
        println!("clients gave up {} slow writes", given_up.count());
        println!("an operator had to rebuild {} servers", self.rebuilds);
        println!(
            "the primary changed in {changes} actions; none of {acknowledged} acknowledged writes is lost"
        );
    }
}
