//! What transactions cost PostgreSQL and its clients, behind a node and behind other poolers.
//!
//! A *cell* is one work, in one form of statements, over one network, with one number of clients.
//! pgbench sends all cells, because a client in Python would take the processor from the server.

mod orm;
mod script;
mod tpcc;

use std::thread;
use std::time::Duration;

use clap::{Args, ValueEnum};

use self::script::{Form, Script};
use crate::delay::DelayRelay;
use crate::pass::{Measure, Pass, Reading, lead_in};
use crate::ratio::show;
use crate::report::{Table, figure, fine, thousands};
use crate::rig::{Duty, Field, ODYSSEY, PGBOUNCER, Protocol, Rig, Role, Way};
use crate::rounds::{Limits, Rounds};
use crate::{compare, load};

/// The number of clients, unless `--clients` names others. More clients would saturate two cores,
/// and the network would not show in their latency.
pub(crate) const CLIENTS: [u16; 1] = [4];
const POOLING: Duty = Duty {
    tls: None,
    connections: Some(20),
    has_rsa_key: false,
};
/// A run of autovacuum would be charged to whichever way has its turn.
const STOP_AUTOVACUUM: &str = "ALTER SYSTEM SET autovacuum = off; SELECT pg_reload_conf()";
const CELL_COLUMNS: [&str; 4] = ["Work", "Statements", "Network", "Clients"];
const MEASURES: [Measure; 5] = [
    Measure::ServerCpu,
    Measure::Throughput,
    Measure::P50,
    Measure::P99,
    Measure::Cpu,
];

/// Options of the part `transactions`.
#[derive(Args)]
pub(crate) struct TransactionArgs {
    /// For the part transactions: the works.
    #[arg(long, value_delimiter = ',', default_value = "tpc-c,orm")]
    works: Vec<Work>,
    /// For the part transactions: the forms of the statements.
    #[arg(long, value_delimiter = ',', default_value = "text,unnamed")]
    forms: Vec<Form>,
    /// For the part transactions: the round trips between the proxies and the server, up to 20,000 each.
    #[arg(long, value_name = "MICROSECONDS", value_delimiter = ',', default_values_t = [0, 500], value_parser = clap::value_parser!(u16).range(..=20_000))]
    round_trips: Vec<u16>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
enum Work {
    /// The five transactions of TPC-C.
    TpcC,
    /// Django's requests with ATOMIC_REQUESTS, some with savepoints.
    Orm,
}

impl Work {
    fn name(self) -> &'static str {
        match self {
            Self::TpcC => "TPC-C",
            Self::Orm => "Django",
        }
    }

    /// Fills the tables, and returns the script. `None` if the work's programs are not installed.
    fn prepare(self, direct: &Way) -> anyhow::Result<Option<Script>> {
        match self {
            Self::TpcC => tpcc::prepare(direct).map(Some),
            Self::Orm => orm::prepare(direct),
        }
    }
}

struct Cell<'a> {
    work: Work,
    script: &'a Script,
    form: Form,
    round_trip: Duration,
    clients: usize,
}

impl Cell<'_> {
    /// Runs one turn. A turn may hold few transactions, so those at its ends count in part.
    fn run(&self, way: &Way, seconds: f64) -> anyhow::Result<Pass> {
        let generator = self.script.start(way, self.form, self.clients, seconds)?;
        thread::sleep(lead_in(self.clients, false));
        let before = Reading::of(way)?;
        thread::sleep(Duration::from_secs_f64(seconds));
        let after = Reading::of(way)?;
        let done = generator.stop()?.overlapping(before.time..after.time)?;
        Ok(Pass::between(&before, &after, done))
    }

    /// The values of [`CELL_COLUMNS`].
    fn labels(&self) -> [String; 4] {
        let network = match self.round_trip {
            Duration::ZERO => "none".into(),
            time => format!("{} ms", time.as_micros() as f64 / 1000.0),
        };
        [
            self.work.name().into(),
            self.form.name().into(),
            network,
            self.clients.to_string(),
        ]
    }
}

/// The rig, and the tables that the cells fill.
struct Bench {
    rig: Rig,
    /// The way to the server that passes no relay.
    direct: Way,
    field: Field,
    limits: Limits,
    ratios: Table,
    medians: Table,
}

/// Prints a table of ratios and a table of medians. Fails if TPC-C's tables become inconsistent.
pub(crate) fn run(
    args: &TransactionArgs,
    field: &Field,
    clients: &[u16],
    limits: Limits,
) -> anyhow::Result<()> {
    let mut bench = Bench::start(field, limits)?;
    let outcome = bench.measure_cells(args, clients);
    // Print the rows before a failure too, since measuring took minutes.
    println!("{}{}", bench.ratios, bench.medians);
    outcome
}

impl Bench {
    fn start(field: &Field, limits: Limits) -> anyhow::Result<Self> {
        let field = field.clone().with_default_driver().without(&[ODYSSEY]);
        let rig = Rig::start(Protocol::Pgsql, &field, POOLING)?;
        let direct = rig.ways[0].clone();
        load::run_script(Protocol::Pgsql, &direct, STOP_AUTOVACUUM)?;
        let title = format!(
            "### PostgreSQL, transactions, {} s a turn\n\n\
             Ratios with their 95 % intervals. Below 1 is better, but for q/s. \
             The ratio of the mean latencies is the inverse of that of q/s.",
            limits.seconds
        );
        let measures = MEASURES.map(Measure::name);
        let ratios = [&CELL_COLUMNS[..], &["Way", "To", "Rounds"], &measures].concat();
        let figures = [
            "Way",
            "Server's CPU, µs",
            "q/s",
            "Mean, ms",
            "p50, ms",
            "p99, ms",
            "CPU, µs",
        ];
        Ok(Self {
            rig,
            direct,
            field,
            limits,
            ratios: Table::new(title, &ratios),
            medians: Table::new(
                "Medians. The figures are those of one transaction.",
                &[&CELL_COLUMNS[..], &figures].concat(),
            ),
        })
    }

    fn measure_cells(&mut self, args: &TransactionArgs, clients: &[u16]) -> anyhow::Result<()> {
        let mut scripts = Vec::new();
        for &work in Work::value_variants() {
            if args.works.contains(&work) {
                scripts.extend(work.prepare(&self.direct)?.map(|script| (work, script)));
            }
        }
        // A relay stays, so the cells without a network come first.
        let mut round_trips = args.round_trips.clone();
        round_trips.sort_unstable();
        for micros in round_trips {
            let round_trip = Duration::from_micros(micros.into());
            if !round_trip.is_zero() {
                let start = |routes| DelayRelay::start(routes, round_trip / 2);
                self.rig.put_relay(&self.field, POOLING, start)?;
            }
            for (work, script) in &scripts {
                for &form in &args.forms {
                    for &clients in clients {
                        self.measure(&Cell {
                            work: *work,
                            script,
                            form,
                            round_trip,
                            clients: clients.into(),
                        })?;
                    }
                }
            }
        }
        Ok(())
    }

    fn measure(&mut self, cell: &Cell) -> anyhow::Result<()> {
        load::run_script(Protocol::Pgsql, &self.direct, "VACUUM ANALYZE")?;
        let mut ways = Vec::from_iter(self.rig.proxies().map(|(way, _)| way.clone()));
        // As a peer, PgBouncer would drop out once a better pooler takes part.
        if let Some(way) = ways.iter_mut().find(|way| way.name == PGBOUNCER) {
            way.role = Role::Baseline(None);
        }
        let title = cell.labels().join(", ");
        let run = |way: &Way| cell.run(way, self.limits.seconds);
        let rounds =
            compare::take_turns(&title, &Vec::from_iter(&ways), self.limits, |way, turn| {
                if turn.is_first {
                    // This run opens the pool, and lets the way make the plans that it keeps.
                    run(way)?;
                }
                run(way)
            })?;
        self.add_rows(cell, &rounds);
        match cell.work {
            Work::TpcC => tpcc::check(&self.direct),
            Work::Orm => Ok(()),
        }
    }

    /// Compares the node with each other way, and each way with PgBouncer.
    fn add_rows(&mut self, cell: &Cell, rounds: &Rounds) {
        let labels = cell.labels();
        let ways = Vec::from_iter(rounds.entrants.iter().filter(|way| !way.passes.is_empty()));
        for way in &ways {
            for other in ways.iter().filter(|other| other.name != way.name) {
                if other.name == PGBOUNCER || way.role.is_compared_with(other.role) {
                    let pairs = way.passes.len().min(other.passes.len());
                    let names = [way.name.into(), other.name.into(), pairs.to_string()];
                    let ratios = MEASURES.map(|measure| show(way.ratio(other, measure)));
                    self.ratios.row([&labels[..], &names, &ratios].concat());
                }
            }
            let rate = way.median(Measure::Throughput);
            let figures = [
                way.name.into(),
                thousands(way.median(Measure::ServerCpu)),
                thousands(rate),
                // Each client begins a transaction as soon as its last one has ended.
                fine(cell.clients as f64 * 1000.0 / rate),
                fine(way.median(Measure::P50)),
                fine(way.median(Measure::P99)),
                figure(way.median(Measure::Cpu)),
            ];
            self.medians.row([&labels[..], &figures].concat());
        }
    }
}
