//! The same load over several ways, interleaved, as medians over the passes.

use std::time::Instant;

use super::load::{Done, Load, Query};
use super::report::{Table, figure, fine, median, percentile};
use super::rig::{BEFORE, DIRECT, NODE, Protocol, Rig, Way};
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
            cpu: of(|pass| pass.user + pass.system),
            passes: passes.to_vec(),
        }
    }
}

/// One run over one way. Logins are no queries: what they cost is taken off, and pgbench, whose time begins with them, gets so much more of it.
pub(crate) fn pass(load: &Load, way: &Way) -> anyhow::Result<Pass> {
    let begin = Instant::now();
    let (_, logins) = measured(
        &Load {
            seconds: 0,
            ..*load
        },
        way,
    )?;
    let more = if load.protocol == Protocol::Pgsql {
        begin.elapsed().as_secs() + 1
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
    let micros = |seconds: f64| seconds / done.queries * 1e6;
    let used = used.since(logins);
    Ok(Pass {
        done,
        user: micros(used.user),
        system: micros(used.system),
    })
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

/// Point selects at each number of clients, text and prepared: the ratios of the node to the others, then the figures.
pub(crate) fn point_selects(rig: &Rig, clients: &[usize], seconds: u64) -> anyhow::Result<()> {
    let name = rig.protocol.name();
    let mut ratios = Table::new(
        format!(
            "### {name} point selects: the node in relation to the others (CPU a query and p99: below 1 is better; q/s: above 1)"
        ),
        &[&["statements", "clients"], COMPARED].concat(),
    );
    let mut figures = Table::new(
        format!(
            "### {name} point selects: figures (CPU: seconds of the process in between for a million queries)"
        ),
        &[&["statements", "clients"], ROW].concat(),
    );
    let mut changes = Table::new(
        format!(
            "### {name} point selects: the node in relation to the other build, as the median of the passes and their extremes"
        ),
        &[
            "statements",
            "clients",
            "user before",
            "user",
            "ratio of user",
            "of CPU",
            "of q/s",
            "of p99",
        ],
    );
    let outcome = [Query::PointSelect, Query::Call, Query::Constant]
        .into_iter()
        .filter(|query| *query == Query::PointSelect || rig.protocol == Protocol::Pgsql)
        .try_for_each(|query| {
            measure(
                rig,
                query,
                clients,
                seconds,
                [&mut ratios, &mut figures, &mut changes],
            )
        });
    println!("{ratios}{figures}");
    if rig.nodes().count() > 1 {
        println!("{changes}");
    }
    outcome
}

fn measure(
    rig: &Rig,
    query: Query,
    clients: &[usize],
    seconds: u64,
    [ratios, figures, changes]: [&mut Table; 3],
) -> anyhow::Result<()> {
    for prepared in [false, true] {
        // A call is compared with the server's own.
        let is_wanted = |way: &&Way| match query {
            Query::PointSelect | Query::FewRows => way.prepared || !prepared,
            Query::Call => [DIRECT, BEFORE, NODE].contains(&way.name),
            Query::Constant => [DIRECT, NODE].contains(&way.name),
        };
        let ways: Vec<&Way> = rig.ways.iter().filter(is_wanted).collect();
        for &clients in clients {
            let load = Load {
                protocol: rig.protocol,
                query,
                prepared,
                clients,
                seconds,
            };
            eprintln!(
                "{}, {}, {clients} clients",
                rig.protocol.name(),
                load.kind()
            );
            let cells = interleaved(&load, &ways)?;
            let about = || vec![load.kind().to_owned(), clients.to_string()];
            for row in compared(&cells) {
                ratios.row([about(), row].concat());
            }
            for cell in &cells {
                figures.row([about(), row(cell)].concat());
            }
            changed(&cells)
                .into_iter()
                .for_each(|cells| changes.row([about(), cells].concat()));
        }
    }
    Ok(())
}

/// The headings of what [`compared`] and [`row`] give.
pub(crate) const COMPARED: &[&str] = &["to", "CPU", "q/s", "p50", "p99"];
pub(crate) const ROW: &[&str] = &["way", "q/s", "p50 ms", "p99 ms", "CPU", "user", "system"];

/// The node's cell divided by each other one.
pub(crate) fn compared(cells: &[Cell]) -> Vec<Vec<String>> {
    let Some(node) = cells.iter().find(|cell| cell.way == NODE) else {
        return Vec::new();
    };
    let others = cells.iter().filter(|cell| cell.way != NODE);
    let ratios = others.map(|other| {
        let cpu = if other.way == DIRECT {
            f64::NAN
        } else {
            node.cpu / other.cpu
        };
        let of = [
            cpu,
            node.per_second / other.per_second,
            node.p50_ms / other.p50_ms,
            node.p99_ms / other.p99_ms,
        ];
        [vec![other.way.to_owned()], of.map(fine).to_vec()].concat()
    });
    ratios.collect()
}

/// The node's passes divided by those of the other build.
fn changed(cells: &[Cell]) -> Option<Vec<String>> {
    let of = |name| cells.iter().find(|cell| cell.way == name);
    let (before, now) = (of(BEFORE)?, of(NODE)?);
    let ratio = |field: fn(&Pass) -> f64| {
        let of_passes = || {
            before
                .passes
                .iter()
                .zip(&now.passes)
                .map(|(before, now)| field(now) / field(before))
        };
        format!(
            "{:.2} ({:.2}–{:.2})",
            median(of_passes()),
            percentile(of_passes(), 0.0),
            percentile(of_passes(), 1.0)
        )
    };
    let ratios = [
        ratio(|pass| pass.user),
        ratio(|pass| pass.user + pass.system),
        ratio(|pass| pass.done.per_second),
        ratio(|pass| pass.done.p99_ms),
    ];
    Some([vec![figure(before.user), figure(now.user)], ratios.to_vec()].concat())
}

pub(crate) fn row(cell: &Cell) -> Vec<String> {
    let Cell {
        way,
        per_second,
        p50_ms,
        p99_ms,
        user,
        system,
        cpu,
        ..
    } = *cell;
    vec![
        way.into(),
        format!("{per_second:.0}"),
        fine(p50_ms),
        fine(p99_ms),
        figure(cpu),
        figure(user),
        figure(system),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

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
        let peer = Cell::new("HAProxy", &[pass_of(200.0, 20.0)]);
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
                vec!["direct", "", "0.25", "1.00", "1.00"],
                vec!["HAProxy", "0.50", "0.50", "1.00", "1.00"]
            ]
        );
        assert!(compared(&[]).is_empty());
        let build = |way, user: [f64; 3]| Cell::new(way, &user.map(|user| pass_of(100.0, user)));
        let row = changed(&[
            build(BEFORE, [10.0, 20.0, 30.0]),
            build(NODE, [5.0, 16.0, 30.0]),
        ]);
        assert_eq!(row.unwrap()[..3], ["20.0", "16.0", "0.80 (0.50–1.00)"]);
    }
}
