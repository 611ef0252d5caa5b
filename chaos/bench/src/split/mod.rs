//! The read/write split as `ctl setup --split` ships it, beside the cheapest peer on the primary.
//! `site` starts what takes part, `writer` reads the primary's own counters, and `table` prints.

pub(super) mod node;
mod site;
mod table;
mod writer;

use std::iter::once;
use std::path::Path;
use std::thread;
use std::time::Duration;

use anyhow::Context as _;
use tokio::runtime::Runtime;

use self::site::{Pair, Site};
use self::writer::{Counts, Writer};
use super::load::{Load, Query, READ_SCRIPT};
use super::pass::{Pass, Reading, lead_in, syscalls_each};
use super::perf;
use super::report::Table;
use super::rig::{Protocol, Role, Way};
use super::rounds::{Limits, Rounds};

/// The numbers of clients, unless `--clients` names others.
pub(crate) const CLIENTS: [u16; 3] = [1, 16, 64];
/// The values of `read_consistency`. The last level is the baseline for reads.
pub(super) const LEVELS: [&str; 3] = ["strong", "session", "eventual"];

/// The measurements of a turn besides the [`Pass`].
struct Details {
    /// The latencies of the reads, in milliseconds.
    reads_ms: Vec<f64>,
    on_writer: Counts,
}

/// Prints one table, with a row for each delay, number of clients and way.
pub(crate) fn run(
    runtime: &Runtime,
    protocol: Protocol,
    delays: &[u16],
    clients: &[u16],
    against: Option<&Path>,
    limits: Limits,
) -> anyhow::Result<()> {
    let pair = Pair::start(protocol)?;
    let title = format!("### {}, read/write split", protocol.title());
    let mut bench = Bench {
        writer: Writer::connect(runtime, protocol, pair.ports[0])?,
        table: Table::new(title, &table::COLUMNS),
        notes: Vec::new(),
        limits,
    };
    let loads = Vec::from_iter(clients.iter().map(|&clients| Load {
        protocol,
        query: Query::Mix,
        prepared: false,
        clients: clients.into(),
        seconds: limits.seconds,
    }));
    let outcome = delays.iter().try_for_each(|&micros| {
        let delay = Duration::from_micros(micros.into());
        bench.measure_site(&Site::start(runtime, &pair, delay, against)?, &loads)
    });
    // Print the rows before a failure too, since measuring took minutes.
    println!("{}\n{}\n", bench.table, bench.notes.join(" "));
    outcome
}

struct Bench<'a> {
    writer: Writer<'a>,
    table: Table,
    /// Sentences for below the table.
    notes: Vec<String>,
    limits: Limits,
}

impl Bench<'_> {
    fn measure_site(&mut self, site: &Site, loads: &[Load]) -> anyhow::Result<()> {
        // Fill the pools. With `session`, reads go to both servers.
        if let Some(largest) = loads.iter().max_by_key(|load| load.clients) {
            site.process.set_level("session")?;
            largest.run(&site.node)?;
            largest.run(&site.peer)?;
        }
        let mut counts = Vec::new();
        for load in loads {
            let compared = self.compare(site, load);
            let title = || format!("{} clients, delay {}", load.clients, site.delay_name());
            counts.push(compared.with_context(title)?.to_string());
        }
        let delay = site.delay_name();
        let counts = counts.join(", ");
        self.notes.push(format!(
            "Delay {delay}: {counts} rounds of {} s a turn.",
            self.limits.seconds
        ));
        self.notes.extend(site.describe_delay());
        Ok(())
    }

    /// Adds the rows of one load, and returns the number of rounds.
    fn compare(&mut self, site: &Site, load: &Load) -> anyhow::Result<usize> {
        let levels = LEVELS.map(|level| (level, Role::Subject(None)));
        let ways = once((site.peer.name, Role::Peer)).chain(levels);
        let mut rounds = Rounds::new(self.limits, ways);
        let mut details = Vec::from_iter(rounds.entrants.iter().map(|_| Vec::new()));
        while let Some(turn) = rounds.next_turn() {
            let entrant = &rounds.entrants[turn.way];
            let way = if entrant.role == Role::Peer {
                &site.peer
            } else {
                site.process.set_level(entrant.name)?;
                &site.node
            };
            let (pass, more) = (self.measure(load, way, turn.is_first)).context(entrant.name)?;
            rounds.record(turn, pass);
            details[turn.way].push(more);
        }
        let labels = [site.delay_name(), load.clients.to_string()];
        for cells in table::rows(&rounds.entrants, &details) {
            self.table.row([&labels[..], &cells].concat());
        }
        Ok(rounds.count)
    }

    fn measure(
        &mut self,
        load: &Load,
        way: &Way,
        is_first: bool,
    ) -> anyhow::Result<(Pass, Details)> {
        let generator = load.start(way)?;
        thread::sleep(lead_in(load.clients, false));
        let counted = self.writer.read()?;
        let before = Reading::of(way)?;
        thread::sleep(Duration::from_secs_f64(load.seconds));
        let on_writer = self.writer.read()?.since(&counted);
        let after = Reading::of(way)?;
        let count = way.pid.filter(|_| is_first).and_then(perf::syscalls);
        let log = generator.stop()?;
        let period = before.time..after.time;
        let details = Details {
            reads_ms: log.latencies_ms(READ_SCRIPT, &period),
            on_writer,
        };
        let pass = Pass {
            syscalls: syscalls_each(count, &log),
            ..Pass::between(&before, &after, log.ended_in(period)?)
        };
        Ok((pass, details))
    }
}
