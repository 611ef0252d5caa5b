//! What pipelining gains on a saturated server, and what it costs on a server with time to spare.
//!
//! One node takes turns with pipelining on and off, beside PgBouncer or HAProxy. Paced reads come at
//! random times, and their latency counts from the time at which they were due.

use std::io;
use std::time::Duration;

use anyhow::Context as _;
use clap::{Args, ValueEnum};
use quorumsql_harness::admin;

use super::compare;
use super::delay::{DelayRelay, Route};
use super::load::{Load, Query};
use super::pass::{self, Measure};
use super::ratio::show;
use super::report::{Table, figure, fine, median, thousands};
use super::rig::{Duty, Field, HAPROXY, ODYSSEY, Protocol, ROUTER, Rig, Role, Way};
use super::rounds::{Limits, Rounds};

const CLIENTS: usize = 64;
/// The delay in each direction of [`Cell::Network`].
const NETWORK_DELAY: Duration = Duration::from_micros(250);
const NODE_WITHOUT_PIPELINING: &str = "node, off";
const MEASURES: [Measure; 5] = [
    Measure::Throughput,
    Measure::ServerCpu,
    Measure::Cpu,
    Measure::P50,
    Measure::P99,
];

/// Options of the part `pipelining`.
#[derive(Args)]
pub(crate) struct PipeliningArgs {
    /// For the part pipelining: the cells [default: all].
    #[arg(long, value_delimiter = ',')]
    cells: Vec<Cell>,
    /// For the part pipelining: the time that the imitated server takes for a read, up to 50,000.
    #[arg(long, value_name = "MICROSECONDS", default_value_t = 200, value_parser = clap::value_parser!(u16).range(1..=50_000))]
    read_time: u16,
    /// For the part pipelining: the size of the node's and PgBouncer's pools [default: a connection for each client].
    #[arg(long, value_name = "CONNECTIONS", value_parser = clap::value_parser!(u32).range(1..=400))]
    pool: Option<u32>,
}

/// A load of point selects, and its server.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
enum Cell {
    /// As many selects as the server answers, as text.
    Text,
    /// As many selects as the server answers, prepared.
    Prepared,
    /// A tenth of the capacity, which is the node's throughput without pipelining.
    Tenth,
    /// Half of the capacity.
    Half,
    /// A quarter of the capacity, over a round trip of 0.5 ms.
    Network,
    /// A quarter of the capacity at most, on an imitated server with a core for each connection.
    Cores,
}

/// The rig of one protocol, and the tables that its cells fill.
struct Bench<'a> {
    args: &'a PipeliningArgs,
    field: Field,
    limits: Limits,
    rig: Rig,
    ratios: Table,
    medians: Table,
}

/// Prints a table of ratios and a table of medians.
pub(crate) fn run(
    protocol: Protocol,
    args: &PipeliningArgs,
    field: &Field,
    limits: Limits,
) -> anyhow::Result<()> {
    let mut bench = Bench::start(protocol, args, field, limits)?;
    let outcome = bench.measure_cells();
    // Print the rows before a failure too, since measuring took minutes.
    println!("{}{}", bench.ratios, bench.medians);
    outcome
}

impl PipeliningArgs {
    /// A rig with a limited pool has no HAProxy, so on MySQL the nodes get their limit afterwards.
    fn duty(&self, protocol: Protocol) -> Duty {
        Duty {
            connections: self.pool.filter(|_| protocol == Protocol::Pgsql),
            ..Duty::default()
        }
    }
}

impl<'a> Bench<'a> {
    fn start(
        protocol: Protocol,
        args: &'a PipeliningArgs,
        field: &Field,
        limits: Limits,
    ) -> anyhow::Result<Self> {
        let other_peers: &[&str] = protocol.pick(&[ROUTER], &[HAPROXY, ODYSSEY]);
        let field = field.clone().with_default_driver().without(other_peers);
        let rig = Rig::start(protocol, &field, args.duty(protocol))?;
        let title = format!(
            "### {}, pipelining, point selects of {CLIENTS} clients\n\n\
             The node's ratios with their 95 % intervals. Below 1 is better, but for q/s.",
            protocol.title()
        );
        let ratios = [&["Cell", "To", "Rounds"][..], &MEASURES.map(Measure::name)].concat();
        let medians = [
            "Cell",
            "Way",
            "q/s",
            "Server's CPU, µs",
            "CPU, µs",
            "p50, ms",
            "p99, ms",
            "Pipelined, %",
        ];
        Ok(Self {
            args,
            field,
            limits,
            rig,
            ratios: Table::new(title, &ratios),
            medians: Table::new("Medians. The costs are those of one read.", &medians),
        })
    }

    fn measure_cells(&mut self) -> anyhow::Result<()> {
        self.fill_pools()?;
        let capacity = self.load(false).run(self.node()?)?.per_second;
        for cell in Cell::value_variants() {
            if !self.args.cells.is_empty() && !self.args.cells.contains(cell) {
                continue;
            }
            let protocol = self.rig.protocol;
            let (name, rate) = match cell {
                Cell::Text => ("saturated, text".into(), None),
                Cell::Prepared => ("saturated, prepared".into(), None),
                Cell::Tenth => ("a tenth of the capacity".into(), Some(capacity / 10.0)),
                Cell::Half => ("half of the capacity".into(), Some(capacity / 2.0)),
                Cell::Network => {
                    self.put_relay(|routes| DelayRelay::start(routes, NETWORK_DELAY))?;
                    ("0.5 ms of network".into(), Some(capacity / 4.0))
                }
                Cell::Cores => {
                    let time = Duration::from_micros(self.args.read_time.into());
                    self.put_relay(|routes| DelayRelay::imitate_server(routes, protocol, time))?;
                    // A client has one read at a time, and must not fall behind its schedule.
                    let half_busy = CLIENTS as f64 / 2.0 / time.as_secs_f64();
                    let name = format!("{CLIENTS} cores, {time:?} a read");
                    (name, Some(half_busy.min(capacity / 4.0)))
                }
            };
            self.compare(&name, &self.load(*cell == Cell::Prepared), rate)?;
        }
        Ok(())
    }

    fn load(&self, prepared: bool) -> Load {
        Load {
            protocol: self.rig.protocol,
            query: Query::PointSelect,
            prepared,
            clients: CLIENTS,
            seconds: self.limits.seconds,
        }
    }

    /// This build's node.
    fn node(&self) -> anyhow::Result<&Way> {
        self.rig.nodes().next().context("no node takes part")
    }

    /// Opens the connections that the clients need, and leaves pipelining off.
    fn fill_pools(&self) -> anyhow::Result<()> {
        if let (Protocol::Mysql, Some(pool)) = (self.rig.protocol, self.args.pool) {
            let limit = format!(
                "UPDATE mysql_servers SET max_connections = {pool}; LOAD MYSQL SERVERS TO RUNTIME"
            );
            for node in self.rig.nodes() {
                admin::run_blocking(&node.host, &limit)?;
            }
        }
        self.set_pipelining(false)?;
        let load = self.load(false);
        (self.rig.proxies()).try_for_each(|(way, _)| load.run(way).map(drop))
    }

    /// Calls [`Rig::put_relay`], and fills the pools of the new proxies.
    fn put_relay(
        &mut self,
        start: impl FnOnce(Vec<Route>) -> io::Result<DelayRelay>,
    ) -> anyhow::Result<()> {
        let duty = self.args.duty(self.rig.protocol);
        self.rig.put_relay(&self.field, duty, start)?;
        self.fill_pools()
    }

    fn set_pipelining(&self, is_on: bool) -> anyhow::Result<()> {
        let prefix = self.rig.protocol.name();
        let sql =
            format!("SET {prefix}-pipeline_reads = {is_on}; LOAD {prefix} VARIABLES TO RUNTIME");
        admin::run_blocking(&self.node()?.host, &sql).context(sql)?;
        Ok(())
    }

    /// The node's pipelined statements so far, and all of its statements.
    fn counts(&self) -> anyhow::Result<[f64; 2]> {
        let prefix = self.rig.protocol.name();
        let sql =
            format!("SELECT sum(pipelined), sum(count_star) FROM stats_{prefix}_query_digest");
        let row = admin::run_blocking(&self.node()?.host, &sql)
            .context(sql)?
            .concat();
        Ok([row[0].parse()?, row[1].parse()?])
    }

    /// Adds the rows of one cell. `rate` is the reads of all clients in a second.
    fn compare(&mut self, cell: &str, load: &Load, rate: Option<f64>) -> anyhow::Result<()> {
        let without = Way {
            name: NODE_WITHOUT_PIPELINING,
            role: Role::Baseline(None),
            ..self.node()?.clone()
        };
        let proxies = self.rig.proxies().map(|(way, _)| way);
        let ways = proxies.filter(|way| way.prepared || !load.prepared);
        let ways = Vec::from_iter(ways.chain([&without]));
        let mut shares = vec![Vec::new(); ways.len()];
        let rounds = compare::take_turns(cell, &ways, self.limits, |way, turn| {
            let measure = || pass::time(load.start_at(way, rate)?, load, way, false);
            if way.pid != without.pid {
                return measure();
            }
            self.set_pipelining(way.name != NODE_WITHOUT_PIPELINING)?;
            let [pipelined_before, all_before] = self.counts()?;
            let pass = measure()?;
            let [pipelined, all] = self.counts()?;
            shares[turn.way].push(100.0 * (pipelined - pipelined_before) / (all - all_before));
            Ok(pass)
        })?;
        self.add_rows(cell, &rounds, shares);
        Ok(())
    }

    fn add_rows(&mut self, cell: &str, rounds: &Rounds, shares: Vec<Vec<f64>>) {
        let node = rounds.active().find(|way| way.role == Role::Subject(None));
        for (way, shares) in rounds.entrants.iter().zip(shares) {
            if let Some(node) = node.filter(|node| node.role.is_compared_with(way.role)) {
                let labels = [cell.into(), way.name.into(), way.passes.len().to_string()];
                let ratios = MEASURES.map(|measure| show(node.ratio(way, measure)));
                self.ratios.row([&labels[..], &ratios].concat());
            }
            self.medians.row(vec![
                cell.into(),
                way.name.into(),
                thousands(way.median(Measure::Throughput)),
                figure(way.median(Measure::ServerCpu)),
                figure(way.median(Measure::Cpu)),
                fine(way.median(Measure::P50)),
                fine(way.median(Measure::P99)),
                figure(median(shares)),
            ]);
        }
    }
}
