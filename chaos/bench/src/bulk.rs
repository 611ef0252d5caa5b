//! The latency of point selects that share a worker with a restore or an export.
//!
//! The selects come at a fixed rate. Clients that wait for each answer would send nothing during a
//! stall, and their p99 would hide the stall.

use std::thread;
use std::time::Duration;

use super::generator::now;
use super::pass::{Measure, Pass};
use super::ratio::show;
use super::report::{Table, fine, median};
use super::rig::{Duty, Field, Protocol, Rig, Way};
use super::rounds::Limits;
use super::shapes::catalog::{self, sink_lines, sink_values};
use super::shapes::{Sender, Shape, fill_pools};
use super::{compare, load};

const CLIENTS: usize = 4;
const RATE: usize = 1000;
/// The rows that make an `INSERT` of 13 MB.
const RESTORED_ROWS: usize = 400_000;
/// The time before and after the work in which the selects catch up with their schedule.
const MARGIN: Duration = Duration::from_millis(50);
const COLUMNS: [&str; 8] = [
    "Beside",
    "Way",
    "Rounds",
    "p50, ms",
    "p99, ms",
    "p99 to best peer",
    "Slowest, ms",
    "One run, s",
];

/// The figures of a turn besides the [`Pass`].
#[derive(Clone, Copy)]
struct Details {
    slowest_ms: f64,
    /// The duration of one restore or export.
    run_seconds: f64,
}

/// The name and the script of each kind of work. The first restore has the form of the server's dumps.
fn scripts(protocol: Protocol) -> [(&'static str, Option<String>); 4] {
    let insert = |rows| format!("INSERT INTO sink VALUES {};\n", sink_values(rows));
    let select = "SELECT item.* FROM item, item copies WHERE copies.id <= 25";
    let (dump_name, dump, export) = match protocol {
        Protocol::Mysql => (
            "restore, INSERTs of 1 MB",
            insert(RESTORED_ROWS / 12).repeat(12),
            select.into(),
        ),
        Protocol::Pgsql => (
            "restore, COPY",
            format!("COPY sink FROM STDIN;\n{}\\.\n", sink_lines(RESTORED_ROWS)),
            format!("COPY ({select}) TO STDOUT"),
        ),
    };
    [
        ("nothing", None),
        (dump_name, Some(dump)),
        ("restore, INSERT of 13 MB", Some(insert(RESTORED_ROWS))),
        ("export", Some(export)),
    ]
}

/// Prints one table, with a row for each kind of work and way.
pub(crate) fn run(protocol: Protocol, field: &Field, limits: Limits) -> anyhow::Result<()> {
    let rig = Rig::start(protocol, &field.clone().with_one_worker(), Duty::default())?;
    catalog::prepare(protocol, &rig.ways[0])?;
    fill_pools(&rig, CLIENTS + 1);
    let title = format!(
        "### {}, {RATE} point selects a second beside bulk work, on one worker",
        protocol.title()
    );
    let mut table = Table::new(title, &COLUMNS);
    let outcome = (scripts(protocol).iter())
        .try_for_each(|(name, script)| add_rows(&mut table, &rig, name, script.as_deref(), limits));
    println!("{table}");
    outcome
}

fn add_rows(
    table: &mut Table,
    rig: &Rig,
    name: &str,
    script: Option<&str>,
    limits: Limits,
) -> anyhow::Result<()> {
    let ways = Vec::from_iter(rig.proxies().map(|(way, _)| way));
    let mut details = vec![Vec::new(); ways.len()];
    let rounds = compare::take_turns(name, &ways, limits, |way, turn| {
        let (pass, more) = measure(rig.protocol, way, script, limits.seconds)?;
        details[turn.way].push(more);
        catalog::empty_sink(rig.protocol, &rig.ways[0])?;
        Ok(pass)
    })?;
    let best = compare::best_peer(&rounds, Measure::P99);
    for (way, turns) in rounds.entrants.iter().zip(details) {
        let peer = best.filter(|_| way.role.is_node());
        table.row(vec![
            name.into(),
            way.name.into(),
            way.passes.len().to_string(),
            fine(median(way.passes.iter().map(|pass| pass.done.p50_ms))),
            fine(way.median(Measure::P99)),
            show(peer.and_then(|peer| way.ratio(peer, Measure::P99))),
            fine(median(turns.iter().map(|turn| turn.slowest_ms))),
            fine(median(turns.iter().map(|turn| turn.run_seconds))),
        ]);
    }
    Ok(())
}

/// Repeats the whole script until `seconds` have passed.
fn measure(
    protocol: Protocol,
    way: &Way,
    script: Option<&str>,
    seconds: f64,
) -> anyhow::Result<(Pass, Details)> {
    let selects = Sender {
        protocol,
        shape: Shape::Point,
        clients: CLIENTS,
        rate: Some(RATE),
    };
    let generator = selects.start(way)?;
    thread::sleep(MARGIN);
    let start = now();
    let length = Duration::from_secs_f64(seconds);
    let mut runs = Vec::new();
    while now() < start + length {
        let begun = now();
        if let Some(script) = script {
            load::run_script(protocol, way, script)?;
            runs.push(now().saturating_sub(begun).as_secs_f64());
        } else {
            thread::sleep(length);
        }
    }
    let period = start..now();
    thread::sleep(MARGIN);
    let log = generator.stop()?;
    let details = Details {
        slowest_ms: log.slowest_ms(&period),
        run_seconds: median(runs),
    };
    Ok((Pass::unmetered(log.overlapping(period)?), details))
}
