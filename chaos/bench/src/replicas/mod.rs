//! The throughput that replicas add when the servers are the bottleneck, and the stale reads that
//! it costs. Each server has the same capped share of a core, as if it had a small machine to itself.

mod cgroup;
mod probe;
mod site;

use std::thread;
use std::time::Duration;

use anyhow::Context as _;
use clap::{Args, ValueEnum};
use tokio::runtime::Runtime;

use self::probe::{Probe, Staleness};
use self::site::Site;
use super::generator::now;
use super::load::{Load, Query};
use super::pass::{Measure, Pass, lead_in};
use super::ratio::show;
use super::report::{Table, figure, fine, median, thousands};
use super::rig::{Field, PGPOOL, Protocol, Role, Way};
use super::rounds::{Entrant, Limits, Rounds};
use super::split::LEVELS;
use super::usage::family_seconds;

/// The number of clients, unless `--clients` names others.
pub(crate) const CLIENTS: [u16; 1] = [32];
const COLUMNS: [&str; 13] = [
    "Replicas",
    "Way",
    "Statements a second",
    "To the first row",
    "To Pgpool-II",
    "CPU, µs",
    "CPU to Pgpool-II",
    "p99, ms",
    "p99.9, ms",
    "Servers' CPU, % of a core",
    "Probes",
    "Stale, same session",
    "Stale, other session",
];

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Reads {
    /// Point selects.
    Points,
    /// Sums of 1,000 rows.
    Sums,
}

/// Options of the part `replicas`.
#[derive(Args, Debug)]
pub(crate) struct ReplicaArgs {
    /// For the part replicas: each server's share of a core, from 10 to 800.
    #[arg(long, value_name = "PERCENT", default_value_t = 20, value_parser = clap::value_parser!(u16).range(10..=800))]
    server_cpu: u16,
    /// For the part replicas: the kinds of reads, each with a table.
    #[arg(long, value_delimiter = ',', default_value = "points,sums")]
    reads: Vec<Reads>,
    /// For the part replicas: the numbers of replicas, each with a table.
    #[arg(long, value_delimiter = ',', default_value = "1,2", value_parser = clap::value_parser!(u8).range(1..=2))]
    replicas: Vec<u8>,
    /// For the part replicas: the primary shares the reads behind the node, as it does behind Pgpool-II.
    #[arg(long)]
    primary_reads: bool,
}

/// Prints a table for each number of replicas, kind of reads and number of clients.
pub(crate) fn run(
    runtime: &Runtime,
    protocol: Protocol,
    args: &ReplicaArgs,
    field: &Field,
    clients: &[u16],
    limits: Limits,
) -> anyhow::Result<()> {
    let has_peer = protocol == Protocol::Pgsql && field.has("pgpool", PGPOOL);
    let most_clients = clients.iter().max().filter(|_| has_peer);
    let peer_clients = most_clients.map(|&most| usize::from(most) + probe::SESSIONS);
    let load = |reads, clients: u16| Load {
        protocol,
        query: match reads {
            Reads::Points => Query::Mix,
            Reads::Sums => Query::SumMix,
        },
        prepared: false,
        clients: clients.into(),
        seconds: limits.seconds,
    };
    let alone = Site::start(protocol, 0, None)?;
    for &replicas in &args.replicas {
        let site = Site::start(protocol, replicas.into(), peer_clients)?;
        if args.primary_reads {
            site.node.let_primary_read()?;
        }
        for &reads in &args.reads {
            for &clients in clients {
                let load = load(reads, clients);
                compare(runtime, [&alone, &site], &load, args.server_cpu, limits)?;
            }
        }
    }
    Ok(())
}

fn compare(
    runtime: &Runtime,
    sites: [&Site; 2],
    load: &Load,
    percent: u16,
    limits: Limits,
) -> anyhow::Result<()> {
    sites.iter().try_for_each(|site| site.fill_pools(load))?;
    let mut cases = Vec::from_iter(sites.into_iter().flat_map(Case::all_of));
    let mut rounds = Rounds::new(limits, cases.iter().map(|case| (case.name(), case.role())));
    while let Some(turn) = rounds.next_turn() {
        let case = &mut cases[turn.way];
        let title = format!("{}, {} replicas", case.name(), case.site.replicas);
        rounds.record(turn, case.measure(runtime, load, percent).context(title)?);
    }
    let title = format!(
        "### {}, {percent} % of a core for each server, {}, {} clients, {} rounds of {} s",
        load.protocol.title(),
        load.kind(),
        load.clients,
        rounds.count,
        load.seconds
    );
    let mut table = Table::new(title, &COLUMNS);
    for (case, entrant) in cases.iter().zip(&rounds.entrants) {
        table.row(case.row(entrant, &rounds.entrants));
    }
    println!("{table}");
    Ok(())
}

/// A row of the table, with the figures that a [`Pass`] lacks.
struct Case<'a> {
    site: &'a Site,
    way: &'a Way,
    /// The node's `read_consistency`; `None` for the peer, and without replicas.
    level: Option<&'static str>,
    staleness: Staleness,
    /// For each server, the percent of a core in each turn.
    server_shares: Vec<Vec<f64>>,
}

impl<'a> Case<'a> {
    fn all_of(site: &'a Site) -> Vec<Self> {
        let case = |way, level| Self {
            site,
            way,
            level,
            staleness: Staleness::default(),
            server_shares: vec![Vec::new(); site.replicas + 1],
        };
        let mut cases = match site.replicas {
            0 => vec![case(&site.node_way, None)],
            _ => LEVELS.map(|level| case(&site.node_way, Some(level))).into(),
        };
        cases.extend(site.peer_way.as_ref().map(|way| case(way, None)));
        cases
    }

    fn name(&self) -> &'static str {
        self.level.unwrap_or(self.way.name)
    }

    fn role(&self) -> Role {
        match (self.level, self.site.replicas) {
            (Some(_), _) => Role::Subject(None),
            (None, 0) => Role::Baseline(None),
            (None, _) => Role::Peer,
        }
    }

    /// The caps are lifted between turns, so that no turn pays for logins or inherits a lag.
    fn measure(&mut self, runtime: &Runtime, load: &Load, percent: u16) -> anyhow::Result<Pass> {
        let site = self.site;
        if let Some(level) = self.level {
            site.node.set_level(level)?;
        }
        let mut probe = runtime.block_on(Probe::connect(load.protocol, self.way))?;
        let generator = load.start(self.way)?;
        site.cap(Some(percent))?;
        thread::sleep(lead_in(load.clients, false));
        // Pgpool-II has a process for each client.
        let proxy_seconds = || self.way.pid.map_or(Ok(f64::NAN), family_seconds);
        let probes = self.staleness.writes;
        let used = proxy_seconds()?;
        let before = site.server_seconds()?;
        let start = now();
        runtime.block_on(probe.run(Duration::from_secs_f64(load.seconds), &mut self.staleness))?;
        let after = site.server_seconds()?;
        let end = now();
        let used = proxy_seconds()? - used;
        site.cap(None)?;
        let done = generator.stop()?.ended_in(start..end)?;
        site.catch_up();
        for (server, shares) in self.server_shares.iter_mut().enumerate() {
            shares.push(100.0 * (after[server] - before[server]) / (end - start).as_secs_f64());
        }
        let probed = f64::from((self.staleness.writes - probes) * probe::STATEMENTS);
        Ok(Pass {
            user: used * 1e6 / (done.queries + probed),
            system: 0.0,
            ..Pass::unmetered(done)
        })
    }

    fn row(&self, entrant: &Entrant, all: &[Entrant]) -> Vec<String> {
        let share = |turns: &Vec<f64>| format!("{:.0}", median(turns.iter().copied()));
        let to = |role, measure| {
            let other = all
                .iter()
                .find(|it| it.role == role && role != entrant.role);
            show(other.and_then(|other| entrant.ratio(other, measure)))
        };
        vec![
            self.site.replicas.to_string(),
            self.name().into(),
            thousands(entrant.median(Measure::Throughput)),
            to(Role::Baseline(None), Measure::Throughput),
            to(Role::Peer, Measure::Throughput),
            figure(entrant.median(Measure::Cpu)),
            to(Role::Peer, Measure::Cpu),
            fine(entrant.median(Measure::P99)),
            fine(entrant.median_of(|pass| pass.done.p999_ms)),
            Vec::from_iter(self.server_shares.iter().map(share)).join(", "),
            self.staleness.writes.to_string(),
            self.staleness.in_same_session.to_string(),
            self.staleness.in_other_session.to_string(),
        ]
    }
}
