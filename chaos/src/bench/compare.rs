//! The same load over several ways, interleaved, as medians over the passes.

use std::time::Instant;

use super::load::{Done, Load, Query};
use super::report::{figure, fine, median, spread};
use super::rig::{NODE, Protocol, Way};
use super::usage::Cpu;

/// How often each way has its turn; the order is reversed every other time.
pub(crate) const PASSES: usize = 3;

/// What one way did with one load in one pass.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Pass {
    done: Done,
    /// Of the process in between, microseconds a query; NaN without one.
    user: f64,
    system: f64,
}

impl Pass {
    pub(crate) fn new(done: Done, used: Cpu) -> Self {
        let micros = |seconds: f64| seconds / done.queries * 1e6;
        Self {
            done,
            user: micros(used.user),
            system: micros(used.system),
        }
    }

    fn cpu(&self) -> f64 {
        self.user + self.system
    }
}

/// Medians over the passes of one way.
#[derive(Clone, Debug)]
pub(crate) struct Cell {
    pub(crate) way: &'static str,
    pub(crate) per_second: f64,
    pub(crate) p50_ms: f64,
    pub(crate) p99_ms: f64,
    /// Processor time of the process in between: microseconds a query, which is seconds a million queries.
    pub(crate) user: f64,
    pub(crate) system: f64,
    pub(crate) cpu: f64,
    passes: Vec<Pass>,
}

impl Cell {
    pub(crate) fn new(way: &'static str, passes: &[Pass]) -> Self {
        let of = |field: fn(&Pass) -> f64| median(passes.iter().map(field));
        Self {
            way,
            per_second: of(|pass| pass.done.per_second),
            p50_ms: of(|pass| pass.done.p50_ms),
            p99_ms: of(|pass| pass.done.p99_ms),
            user: of(|pass| pass.user),
            system: of(|pass| pass.system),
            cpu: of(Pass::cpu),
            passes: passes.to_vec(),
        }
    }
}

/// One run over one way. Logins are no queries: what they cost is taken off, and pgbench, whose time begins with them, gets so much more of it.
pub(crate) fn pass(load: &Load, way: &Way) -> anyhow::Result<Pass> {
    if load.query == Query::Login {
        let (done, used) = measured(load, way)?;
        return Ok(Pass::new(done, used));
    }
    let begin = Instant::now();
    let (_, logins) = measured(
        &Load {
            seconds: 0,
            ..*load
        },
        way,
    )?;
    let more = if load.protocol == Protocol::Pgsql {
        begin.elapsed().as_secs_f64().round() as u64
    } else {
        0
    };
    let (done, used) = measured(
        &Load {
            seconds: load.seconds + more,
            ..*load
        },
        way,
    )?;
    Ok(Pass::new(done, used.since(logins)))
}

/// A run, and what the process in between has used for it; NaN without one.
fn measured(load: &Load, way: &Way) -> anyhow::Result<(Done, Cpu)> {
    let before = way.pid.map(Cpu::of).transpose()?;
    let done = load.run(way)?;
    let used = match (way.pid, before) {
        (Some(pid), Some(before)) => Cpu::of(pid)?.since(before),
        _ => Cpu {
            user: f64::NAN,
            system: f64::NAN,
        },
    };
    Ok((done, used))
}

/// Runs `load` over `ways` in turns.
pub(crate) fn interleaved(load: &Load, ways: &[&Way]) -> anyhow::Result<Vec<Cell>> {
    let mut passes: Vec<Vec<Pass>> = vec![Vec::new(); ways.len()];
    let warm_up = Load {
        seconds: 1,
        ..*load
    };
    for way in ways {
        warm_up.run(way)?;
    }
    for turn in 0..PASSES {
        let forwards = 0..ways.len();
        let order: Vec<usize> = if turn % 2 == 0 {
            forwards.collect()
        } else {
            forwards.rev().collect()
        };
        for position in order {
            passes[position].push(pass(load, ways[position])?);
        }
    }
    Ok(ways
        .iter()
        .zip(&passes)
        .map(|(way, passes)| Cell::new(way.name, passes))
        .collect())
}

/// The headings of what [`compared`] and [`row`] give.
pub(crate) const COMPARED: &[&str] = &["to", "CPU", "spread", "q/s", "p50", "p99"];
pub(crate) const ROW: &[&str] = &[
    "way", "q/s", "p50 ms", "p99 ms", "CPU", "spread", "user", "system",
];

/// The node's cell divided by each other one. The ratio of CPU is the median of the passes' ratios.
pub(crate) fn compared(cells: &[Cell]) -> Vec<Vec<String>> {
    let Some(node) = cells.iter().find(|cell| cell.way == NODE) else {
        return Vec::new();
    };
    let others = cells.iter().filter(|cell| cell.way != NODE);
    let ratios = others.map(|other| {
        let pairs = node.passes.iter().zip(&other.passes);
        let cpu: Vec<f64> = pairs.map(|(own, other)| own.cpu() / other.cpu()).collect();
        vec![
            other.way.to_owned(),
            fine(median(cpu.iter().copied())),
            spread(&cpu, fine),
            fine(node.per_second / other.per_second),
            fine(node.p50_ms / other.p50_ms),
            fine(node.p99_ms / other.p99_ms),
        ]
    });
    ratios.collect()
}

pub(crate) fn row(cell: &Cell) -> Vec<String> {
    let cpu: Vec<f64> = cell.passes.iter().map(Pass::cpu).collect();
    vec![
        cell.way.into(),
        format!("{:.0}", cell.per_second),
        fine(cell.p50_ms),
        fine(cell.p99_ms),
        figure(cell.cpu),
        spread(&cpu, figure),
        figure(cell.user),
        figure(cell.system),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bench::rig::DIRECT;

    fn pass_of(per_second: f64, user: f64) -> Pass {
        Pass {
            done: Done {
                queries: 10.0,
                per_second,
                p50_ms: 1.0,
                p99_ms: 4.0,
            },
            user,
            system: 2.0 * user,
        }
    }

    #[test]
    fn cells_are_medians_and_ratios_are_the_node_to_the_others() {
        let node = Cell::new(
            NODE,
            &[
                pass_of(50.0, 9.0),
                pass_of(100.0, 10.0),
                pass_of(400.0, 99.0),
            ],
        );
        assert_eq!((node.per_second, node.user, node.cpu), (100.0, 10.0, 30.0));
        let peer = Cell::new("HAProxy", &[pass_of(200.0, 20.0); 3]);
        let direct = Cell::new(
            DIRECT,
            &[Pass {
                user: f64::NAN,
                system: f64::NAN,
                ..pass_of(400.0, 0.0)
            }],
        );
        let rows = compared(&[direct, peer, node]);
        assert_eq!(
            rows,
            [
                vec!["direct", "", "", "0.25", "1.00", "1.00"],
                vec!["HAProxy", "0.50", "0.45–4.95", "0.50", "1.00", "1.00"]
            ]
        );
        assert!(compared(&[]).is_empty());
    }
}
