//! The cost of the statements that applications send: processor time beside the peers, and
//! instructions, which other programs on the machine hardly change.

pub(crate) mod catalog;
mod instructions;
mod sender;

use std::thread;
use std::time::Duration;

use anyhow::Context as _;
use clap::{Args, ValueEnum};
use quorumsql_harness::cluster::binary;

pub(crate) use self::catalog::Shape;
use self::instructions::{CountedNode, Counter};
pub(crate) use self::sender::Sender;
use super::compare;
use super::pass::{Measure, Pass, Reading, lead_in};
use super::ratio::show;
use super::report::{Table, figure, fine, thousands};
use super::rig::{Duty, Field, Protocol, Rig, Role, Way};
use super::rounds::{Entrant, Limits, Rounds};

/// The number of clients, unless `--clients` names others.
pub(crate) const CLIENTS: [u16; 1] = [8];
/// The last column is left out if there is no other build or variant.
const COLUMNS: [&str; 9] = [
    "Shape",
    "Way",
    "Rounds",
    "CPU, µs",
    "Cheapest peer",
    "Peer's CPU, µs",
    "CPU to peer",
    "Throughput to peer",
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
    if args.cost != Some(Cost::Time)
        && let Some(counter) = Counter::find()
    {
        rig.stop_proxies();
        print_instructions(&rig, &shapes, field, counter)?;
    }
    Ok(())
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
    let done = generator.stop()?.overlapping(before.time..after.time)?;
    Ok(Pass::between(&before, &after, done))
}

fn time_row(shape: Shape, node: &Entrant, rounds: &Rounds) -> Vec<String> {
    let peer = compare::best_peer(rounds, Measure::Cpu);
    let to_peer = |measure| show(peer.and_then(|peer| node.ratio(peer, measure)));
    let subject = rounds
        .active()
        .find(|way| way.role.is_compared_with(node.role));
    vec![
        shape.name(),
        node.name.into(),
        rounds.count.to_string(),
        figure(node.median(Measure::Cpu)),
        peer.map_or("", |peer| peer.name).into(),
        figure(peer.map_or(f64::NAN, |peer| peer.median(Measure::Cpu))),
        to_peer(Measure::Cpu),
        to_peer(Measure::Throughput),
        show(subject.and_then(|subject| subject.ratio(node, Measure::Cpu))),
    ]
}

fn print_instructions(
    rig: &Rig,
    shapes: &[Shape],
    field: &Field,
    counter: Counter,
) -> anyhow::Result<()> {
    let count = |binary| -> anyhow::Result<Vec<f64>> {
        let node = CountedNode::start(binary, rig.protocol, &rig.ways[0], counter)?;
        let measure = |shape: &Shape| node.measure(*shape).with_context(|| shape.name());
        shapes.iter().map(measure).collect()
    };
    let own_binary = binary();
    let own = count(&own_binary)?;
    let before = field.against.as_deref().map(count).transpose()?;
    let title = format!(
        "### {} shapes, instructions for a request, counted by {}",
        rig.protocol.title(),
        counter.name()
    );
    let columns = ["Shape", "Instructions", "Before", "Ratio"];
    let mut table = Table::new(title, &columns[..if before.is_some() { 4 } else { 2 }]);
    for (place, shape) in shapes.iter().enumerate() {
        let mut cells = vec![shape.name(), thousands(own[place])];
        if let Some(before) = &before {
            cells.extend([thousands(before[place]), fine(own[place] / before[place])]);
        }
        table.row(cells);
    }
    println!("{table}");
    Ok(())
}
