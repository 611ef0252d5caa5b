//! The cost of the statements that applications send: processor time beside the peers, and
//! instructions, which other programs on the machine do not change.

pub(crate) mod catalog;
mod counter;
mod counts;
mod instructions;
mod lockstep;
mod sender;
mod stored;
mod worker;

use std::path::PathBuf;
use std::thread;
use std::time::Duration;

use clap::{Args, ValueEnum};

pub(crate) use self::catalog::Shape;
use self::counter::Source;
pub(crate) use self::sender::Sender;
use super::compare;
use super::pass::{Measure, Pass, Reading, lead_in, syscalls_each};
use super::perf;
use super::ratio::show;
use super::report::{Table, figure, fine};
use super::rig::{Duty, Field, Protocol, Rig, Role, Way};
use super::rounds::{Entrant, Limits, Rounds};

/// The number of clients, unless `--clients` names others.
pub(crate) const CLIENTS: [u16; 1] = [8];
/// The last column is left out if there is no other build or variant.
const COLUMNS: [&str; 16] = [
    "Shape",
    "Way",
    "Rounds",
    "CPU, µs",
    "Cheapest peer",
    "Peer's CPU, µs",
    "CPU to peer",
    "Throughput to peer",
    "p99, ms",
    "p99.9, ms",
    "System calls",
    "Peer's p99",
    "Peer's p99.9",
    "Peer's system calls",
    "p99 to peer",
    "Node's CPU to this way",
];

#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
enum Cost {
    Time,
    Instructions,
}

/// Options of the part `shapes`.
#[derive(Args, Debug)]
pub(crate) struct ShapeArgs {
    /// For the part shapes: only these shapes.
    #[arg(long, value_delimiter = ',')]
    shapes: Vec<Shape>,
    /// For the part shapes: only the table of this cost.
    #[arg(long)]
    cost: Option<Cost>,
    /// For the part shapes: fail if valgrind counts more instructions than this file has.
    #[arg(long, value_name = "FILE")]
    stored: Option<PathBuf>,
    /// Write the counts to the file of --stored instead.
    #[arg(long, requires = "stored")]
    store: bool,
}

/// Prints a table of times for each number of clients, and a table of instructions.
pub(crate) fn run(
    protocol: Protocol,
    args: &ShapeArgs,
    field: &Field,
    clients: &[u16],
    limits: Limits,
) -> anyhow::Result<()> {
    let mut shapes = Shape::value_variants().to_vec();
    shapes.retain(|shape| args.shapes.is_empty() || args.shapes.contains(shape));
    shapes.retain(|shape| shape.exists_in(protocol));
    if shapes.is_empty() {
        return Ok(());
    }
    let mut rig = Rig::start(protocol, field, Duty::default())?;
    catalog::prepare(protocol, &rig.ways[0])?;
    if args.cost != Some(Cost::Instructions) {
        for &clients in clients {
            print_times(&rig, &shapes, clients.into(), limits)?;
        }
    }
    let source = match (&args.stored, args.cost) {
        // Counts from different sources cannot be compared.
        (Some(_), _) => Some(Source::Valgrind),
        (None, Some(Cost::Time)) => None,
        (None, _) => Source::find(),
    };
    rig.stop_proxies();
    source.map_or(Ok(()), |source| {
        counts::run(&rig, &shapes, (args, field), source)
    })
}

fn print_times(rig: &Rig, shapes: &[Shape], clients: usize, limits: Limits) -> anyhow::Result<()> {
    let protocol = rig.protocol;
    let ways = Vec::from_iter(rig.proxies().map(|(way, _)| way));
    let has_baseline = ways.iter().any(|way| matches!(way.role, Role::Baseline(_)));
    let title = format!(
        "### {} shapes, {clients} clients, {} s a turn",
        protocol.title(),
        limits.seconds
    );
    let mut table = Table::new(
        title,
        &COLUMNS[..COLUMNS.len() - usize::from(!has_baseline)],
    );
    fill_pools(rig, clients);
    let outcome = shapes.iter().try_for_each(|&shape| {
        let sender = Sender {
            protocol,
            shape,
            clients,
            rate: None,
        };
        let rounds = compare::take_turns(&shape.name(), &ways, limits, |way, turn| {
            let pass = measure(&sender, way, limits.seconds, turn.is_first)?;
            if shape.fills_sink() {
                catalog::empty_sink(protocol, &rig.ways[0])?;
            }
            Ok(pass)
        })?;
        for node in rounds.active().filter(|way| way.role.is_node()) {
            table.row(time_row(shape, node, &rounds));
        }
        Ok(())
    });
    // Print the rows before a failure too, since measuring took minutes.
    println!("{table}");
    outcome
}

/// Makes each proxy open its server connections, which takes longer than a short turn.
pub(crate) fn fill_pools(rig: &Rig, clients: usize) {
    let sender = Sender {
        protocol: rig.protocol,
        shape: Shape::Point,
        clients,
        rate: None,
    };
    for (way, _) in rig.proxies() {
        let _fails_again_in_its_turn = sender.send(way, 400);
    }
}

fn measure(sender: &Sender, way: &Way, seconds: f64, is_first: bool) -> anyhow::Result<Pass> {
    let length = Duration::from_secs_f64(seconds);
    let generator = sender.start(way)?;
    thread::sleep(lead_in(sender.clients, is_first).min(length / 2));
    let before = Reading::of(way)?;
    thread::sleep(length);
    let after = Reading::of(way)?;
    let count = way.pid.filter(|_| is_first).and_then(perf::syscalls);
    let log = generator.stop()?;
    Ok(Pass {
        syscalls: syscalls_each(count, &log),
        ..Pass::between(&before, &after, log.overlapping(before.time..after.time)?)
    })
}

fn time_row(shape: Shape, node: &Entrant, rounds: &Rounds) -> Vec<String> {
    let peer = compare::best_peer(rounds, Measure::Cpu);
    let to_peer = |measure| show(peer.and_then(|peer| node.ratio(peer, measure)));
    let subject = rounds
        .active()
        .find(|way| way.role.is_compared_with(node.role));
    let details = |way: Option<&Entrant>| {
        let of = |field| fine(way.map_or(f64::NAN, |way| way.median_of(field)));
        let fields: [fn(&Pass) -> f64; 3] = [
            |pass| pass.done.p99_ms,
            |pass| pass.done.p999_ms,
            |pass| pass.syscalls,
        ];
        fields.map(of)
    };
    let mut row = vec![
        shape.name(),
        node.name.into(),
        rounds.count.to_string(),
        figure(node.median(Measure::Cpu)),
        peer.map_or("", |peer| peer.name).into(),
        figure(peer.map_or(f64::NAN, |peer| peer.median(Measure::Cpu))),
        to_peer(Measure::Cpu),
        to_peer(Measure::Throughput),
    ];
    row.extend([Some(node), peer].into_iter().flat_map(details));
    row.push(to_peer(Measure::P99));
    row.push(show(
        subject.and_then(|subject| subject.ratio(node, Measure::Cpu)),
    ));
    row
}
