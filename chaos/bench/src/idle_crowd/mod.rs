//! A crowd of clients of both protocols, of which one in a hundred is active, through a LOAD, a
//! promotion and two restarts. Unlike the other parts, this one judges: no idle client of another
//! node may be dropped, and health checks, Raft, `ctl` and the console must keep answering.

pub(crate) mod clients;
mod connection;
mod probes;
mod site;
mod tally;

use std::time::{Duration, Instant, UNIX_EPOCH};

use anyhow::{anyhow, ensure};
use clap::Args;
use quorumsql_harness::cluster::gone;
use quorumsql_harness::process::Signal;
use quorumsql_harness::wait::wait_for;
use tokio::time::{sleep, timeout_at};

use self::clients::{ClientProcess, ClientsArgs, Order};
use self::probes::{Probe, Probes};
use self::site::Site;
use self::tally::{Count, Tally};
use super::BOTH;
use super::report::{Table, figure, fine, percentile};
use super::rig::Protocol;

/// A time limit that only a hang exceeds.
const HANG: Duration = Duration::from_secs(180);
/// The pause between two looks at a condition.
const POLL: Duration = Duration::from_millis(100);
/// The most clients of one process.
const PROCESS_CLIENTS: usize = 15_000;

/// The size of the part `idle-crowd`.
#[derive(Args)]
pub(crate) struct CrowdArgs {
    /// For the part idle-crowd: clients of both protocols on each node.
    #[arg(long, default_value_t = 18_000, value_parser = clap::value_parser!(u32).range(2..=1_000_000))]
    node_clients: u32,
    /// For the part idle-crowd: 3 or 5 nodes.
    #[arg(long, default_value_t = 5, value_parser = node_count)]
    nodes: usize,
    /// For the part idle-crowd: the time that a node has for an answer, and a server for a health check. With more, nodes are asked less often.
    #[arg(long, value_name = "SECONDS", default_value_t = 5, value_parser = clap::value_parser!(u64).range(1..=600))]
    patience: u64,
}

fn node_count(text: &str) -> Result<usize, &'static str> {
    let count = text.parse().ok().filter(|count| [3, 5].contains(count));
    count.ok_or("expected 3 or 5")
}

/// The connections that a phase may disturb.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Disturbs {
    Nothing,
    Servers,
    Node(usize),
}

/// The state at the beginning of a phase.
struct Start {
    time: Instant,
    unix_time: Duration,
    cpu: Vec<(u32, f64)>,
    term: u64,
    writers: Option<String>,
}

struct Run {
    /// Dropped before the nodes, which then have nobody to drain.
    processes: Vec<ClientProcess>,
    probes: Probes,
    site: Site,
    /// The clients of each protocol on each node.
    share: usize,
    /// The events of this phase, by protocol.
    tallies: [Tally; 2],
    /// The clients at the beginning of this phase.
    clients_before: usize,
    /// The nodes' KiB without clients.
    memory_at_rest: f64,
    start: Start,
    of_clients: Table,
    of_nodes: Table,
    of_memory: Table,
    broken: Vec<String>,
}

/// Prints the tables, also after a failure. A phase without an event lasts five times `seconds`.
///
/// # Errors
/// When a condition does not hold.
pub(crate) async fn run(args: &CrowdArgs, seconds: f64) -> anyhow::Result<()> {
    let mut run = Run::new(args).await?;
    let outcome = run.phases(Duration::from_secs_f64(5.0 * seconds)).await;
    println!("{}{}{}", run.of_clients, run.of_nodes, run.of_memory);
    run.broken
        .extend(outcome.err().map(|error| format!("{error:#}")));
    ensure!(run.broken.is_empty(), "\n{}", run.broken.join("\n"));
    println!("All conditions hold.\n");
    Ok(())
}

/// Repeats `attempt` until it succeeds, or `limit` has passed. An attempt that has failed slowly may
/// still occupy the node, so the next one waits as long.
async fn retry<T, F: Future<Output = anyhow::Result<T>>>(
    limit: Duration,
    attempt: impl Fn() -> F,
) -> anyhow::Result<T> {
    let end = Instant::now() + limit;
    let mut last = anyhow!("no answer");
    while Instant::now() < end {
        let began = Instant::now();
        match timeout_at(end.into(), attempt()).await {
            Ok(Ok(value)) => return Ok(value),
            Ok(Err(error)) => last = error,
            Err(_) => break,
        }
        sleep(began.elapsed().max(POLL)).await;
    }
    Err(last.context(format!("after {} s", limit.as_secs())))
}

impl Start {
    async fn now(site: &Site) -> anyhow::Result<Self> {
        Ok(Self {
            term: site.leader().await?.1,
            writers: site.writers().await?,
            cpu: site.cpu()?,
            time: Instant::now(),
            unix_time: UNIX_EPOCH.elapsed()?,
        })
    }
}

impl Run {
    async fn new(args: &CrowdArgs) -> anyhow::Result<Self> {
        let patience = Duration::from_secs(args.patience);
        let site = Site::start(args.nodes, patience).await?;
        let hosts = site.nodes.clone().map(|node| site.demo.host(node));
        let share = args.node_clients as usize / BOTH.len();
        let title = format!(
            "### {} clients on {} nodes",
            share * BOTH.len() * args.nodes,
            args.nodes
        );
        let of_clients = [
            "Phase",
            "Seconds",
            "Clients",
            "Idle clients of other nodes dropped",
            "Failed logins",
            "Statements",
            "Errors",
            "p99, ms",
            "Nodes' CPU, % of a core",
            "KiB for each client",
        ];
        let of_nodes = [
            &["Phase"][..],
            &Probe::ALL.map(Probe::name),
            &["Failed checks of servers", "Elections"],
        ];
        Ok(Self {
            processes: Vec::new(),
            probes: Probes::start(hosts, patience),
            share,
            tallies: Default::default(),
            clients_before: 0,
            memory_at_rest: f64::NAN,
            start: Start::now(&site).await?,
            site,
            of_clients: Table::new(title, &of_clients),
            of_nodes: Table::new("The slowest answer of any node, ms", &of_nodes.concat()),
            of_memory: Table::new("Memory of an idle client", &["Clients", "KiB"]),
            broken: Vec::new(),
        })
    }

    async fn phases(&mut self, dwell: Duration) -> anyhow::Result<()> {
        sleep(dwell).await;
        self.end_phase("No clients", Disturbs::Nothing).await?;
        self.memory_at_rest = self.site.memory()?;
        for &protocol in BOTH {
            self.log_in(protocol).await?;
        }
        sleep(dwell).await;
        self.end_phase("All idle", Disturbs::Nothing).await?;

        self.order(Order::Work).await?;
        sleep(dwell).await;
        self.await_writes().await?;
        (self.end_phase("One in 100 active", Disturbs::Nothing)).await?;

        self.site.load().await?;
        self.await_writes().await?;
        self.end_phase("Eight `LOAD`s", Disturbs::Nothing).await?;

        self.site.kill_primaries().await?;
        self.await_writes().await?;
        (self.end_phase("Both primaries killed", Disturbs::Servers)).await?;

        self.restart_follower().await?;
        self.stop_and_start_leader().await?;

        let all = self.clients();
        self.order(Order::RollCall).await?;
        (self.drive_until("the roll call", |run| run.sum(Count::Called) == all)).await?;
        (self.end_phase("A query of every client", Disturbs::Nothing)).await?;

        let name = format!("Process lists, {} rows", self.site.listed_sessions().await?);
        self.end_phase(&name, Disturbs::Nothing).await
    }

    async fn log_in(&mut self, protocol: Protocol) -> anyhow::Result<()> {
        let nodes = *self.site.nodes.end();
        let count = self.share * nodes;
        let memory = self.site.memory()?;
        for first in (0..count).step_by(PROCESS_CLIENTS) {
            self.processes.push(ClientProcess::start(&ClientsArgs {
                protocol,
                net: self.site.demo.net.clone(),
                nodes,
                first,
                count: PROCESS_CLIENTS.min(count - first),
                // A second in a crowd of 90,000. The few active clients of a small one hurry.
                pause_ms: (count as u64 / 45).clamp(100, 1_000),
            })?);
        }
        let all = self.clients_before + count;
        self.drive_until("all logins", |run| run.clients() == all)
            .await?;
        let name = format!("{} clients log in", protocol.title());
        self.end_phase(&name, Disturbs::Nothing).await?;
        let each = (self.site.memory()? - memory) / count as f64;
        self.of_memory
            .row(vec![protocol.title().into(), fine(each)]);
        Ok(())
    }

    /// The clients come back to the new process as the old one closes their sessions.
    async fn restart_follower(&mut self) -> anyhow::Result<()> {
        let node = self.site.leader().await?.0 % self.site.nodes.end() + 1;
        let old = self.site.demo.pid(node);
        self.probes.excuse(node);
        self.site.demo.signal(node, Signal::USR2);
        self.site.await_successor(node, old).await?;
        self.probes.await_return(node, HANG).await?;
        wait_for("the old process to end", HANG, || gone(old));
        self.await_storm(node).await?;
        (self.end_phase("A follower restarts in place", Disturbs::Node(node))).await
    }

    /// The clients come back all at once when the node is ready.
    async fn stop_and_start_leader(&mut self) -> anyhow::Result<()> {
        let node = self.site.leader().await?.0;
        let old = self.site.demo.pid(node);
        self.order(Order::Avoid(Some(node))).await?;
        self.probes.excuse(node);
        self.site.demo.signal(node, Signal::TERM);
        wait_for("the leader to end", HANG, || gone(old));
        self.site.demo.restart(node);
        self.probes.await_return(node, HANG).await?;
        self.await_drops(node).await?;
        (self.end_phase("The leader stops and starts", Disturbs::Node(node))).await?;

        let all = self.clients() + self.share * BOTH.len();
        self.order(Order::Avoid(None)).await?;
        self.drive_until("the storm", |run| run.clients() >= all)
            .await?;
        (self.end_phase("Its clients log in at once", Disturbs::Nothing)).await
    }

    /// Waits until the clients of `node` have noticed that the node has ended.
    async fn await_drops(&mut self, node: usize) -> anyhow::Result<()> {
        let has_left = |run: &Self| {
            let dropped = |tally: &Tally| {
                tally.of(node, Count::IdleDropped) + tally.of(node, Count::ActiveDropped)
            };
            run.tallies.iter().all(|tally| dropped(tally) >= run.share)
        };
        self.drive_until("the end of a node's clients", has_left)
            .await
    }

    async fn await_storm(&mut self, node: usize) -> anyhow::Result<()> {
        self.await_drops(node).await?;
        let is_over = |run: &Self| run.clients() == run.clients_before;
        self.drive_until("the storm", is_over).await
    }

    /// Waits for a new write of each protocol through each node.
    async fn await_writes(&mut self) -> anyhow::Result<()> {
        let writes = |run: &Self| -> Vec<usize> {
            let of_node = |node| run.tallies.iter().map(move |it| it.of(node, Count::Writes));
            run.site.nodes.clone().flat_map(of_node).collect()
        };
        self.order(Order::Continue).await?;
        let before = writes(self);
        let has_written = |run: &Self| writes(run).iter().zip(&before).all(|(now, old)| now > old);
        self.drive_until("writes through every node", has_written)
            .await
    }

    async fn order(&mut self, order: Order) -> anyhow::Result<()> {
        for process in &mut self.processes {
            self.tallies[process.protocol as usize].absorb(process.order(order).await?);
        }
        Ok(())
    }

    async fn drive_until(
        &mut self,
        what: &str,
        holds: impl Fn(&Self) -> bool,
    ) -> anyhow::Result<()> {
        let began = Instant::now();
        loop {
            self.order(Order::Continue).await?;
            if holds(self) {
                return Ok(());
            }
            ensure!(
                began.elapsed() < HANG,
                "waited in vain for {what}, with {} clients; last errors: {:?}",
                self.clients(),
                self.tallies.each_ref().map(|tally| &tally.last_error)
            );
            sleep(POLL).await;
        }
    }

    fn sum(&self, count: Count) -> usize {
        self.tallies.iter().map(|tally| tally.sum(count)).sum()
    }

    /// The clients that are logged in.
    fn clients(&self) -> usize {
        let dropped: usize = self.tallies.iter().map(Tally::dropped).sum();
        self.clients_before + self.sum(Count::Logins) - dropped
    }

    /// Adds the phase to the tables, checks the phase's conditions, and begins the next phase.
    async fn end_phase(&mut self, name: &str, disturbs: Disturbs) -> anyhow::Result<()> {
        let seconds = self.start.time.elapsed().as_secs_f64();
        let cpu = self.site.cpu()?;
        // All processor time of a new process belongs to this phase.
        let used = |(now, before): (&(u32, f64), &(u32, f64))| {
            now.1 - if now.0 == before.0 { before.1 } else { 0.0 }
        };
        let cpu: f64 = cpu.iter().zip(&self.start.cpu).map(used).sum();
        let failed_checks = self.site.failed_checks(self.start.unix_time).await?;
        let answers = self.probes.take().await;
        self.order(Order::Continue).await?;
        self.clients_before = self.clients();
        let [mut tally, other] = std::mem::take(&mut self.tallies);
        tally.absorb(other);
        let start = std::mem::replace(&mut self.start, Start::now(&self.site).await?);

        let others = (self.site.nodes.clone()).filter(|node| disturbs != Disturbs::Node(*node));
        let dropped: usize = others.map(|node| tally.of(node, Count::IdleDropped)).sum();
        let grown = self.site.memory()? - self.memory_at_rest;
        self.of_clients.row(vec![
            name.into(),
            figure(seconds),
            self.clients_before.to_string(),
            dropped.to_string(),
            tally.sum(Count::FailedLogins).to_string(),
            tally.millis.len().to_string(),
            tally.sum(Count::Errors).to_string(),
            figure(percentile(tally.millis.iter().copied(), 0.99)),
            figure(cpu / seconds * 100.0),
            fine(grown / self.clients_before as f64),
        ]);
        let mut row = vec![name.to_owned()];
        row.extend(answers.longest.map(|time| time.as_millis().to_string()));
        let elections = self.start.term.saturating_sub(start.term);
        row.extend([failed_checks.to_string(), elections.to_string()]);
        self.of_nodes.row(row);
        let error = tally
            .last_error
            .map(|error| format!("; last error: {error}"));
        eprintln!("{name}: {seconds:.1} s{}", error.unwrap_or_default());

        let mut broken = answers.missing;
        if dropped > 0 {
            broken.push(format!("{dropped} idle clients were dropped"));
        }
        if disturbs != Disturbs::Servers && failed_checks > 0 {
            broken.push(format!("{failed_checks} health checks of servers failed"));
        }
        if disturbs != Disturbs::Servers && self.start.writers != start.writers {
            broken.push("a writer has changed".into());
        }
        (self.broken).extend(broken.iter().map(|what| format!("{name}: {what}")));
        Ok(())
    }
}
