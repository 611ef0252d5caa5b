//! Runs one load over several ways in turns, and prints the ratios and figures of a comparison.

use super::load::Load;
use super::pass::{self, Measure, Pass};
use super::report::{Table, figure, fine, spread};
use super::rig::{Role, Way};
use super::rounds::{End, Entrant, Limits, Rounds, TAIL_ALLOWANCE, Turn};

/// The number of runs in the parts on AI, which print medians.
pub(crate) const PASSES: usize = 3;

/// Starts a comparison of `ways`.
pub(crate) fn rounds(limits: Limits, ways: &[&Way]) -> Rounds {
    Rounds::new(limits, ways.iter().map(|way| (way.name, way.role)))
}

/// Compares `ways` under `load`, and prints the result.
pub(crate) fn run(title: &str, load: &Load, ways: &[&Way], limits: Limits) -> anyhow::Result<()> {
    let measure = |way: &Way, turn: Turn| pass::measure(load, way, turn.is_first);
    print(title, &take_turns(title, ways, limits, measure)?);
    Ok(())
}

/// Measures `ways` in turns until a limit is reached. A peer that fails is left out.
pub(crate) fn take_turns(
    title: &str,
    ways: &[&Way],
    limits: Limits,
    mut measure: impl FnMut(&Way, Turn) -> anyhow::Result<Pass>,
) -> anyhow::Result<Rounds> {
    let mut rounds = rounds(limits, ways);
    while let Some(turn) = rounds.next_turn() {
        let way = ways[turn.way];
        match measure(way, turn) {
            Ok(pass) => rounds.record(turn, pass),
            Err(error) if way.role == Role::Peer => {
                println!("{title}: {} is left out: {error:#}", way.name);
                rounds.withdraw(turn);
            }
            Err(error) => return Err(error.context(format!("{title}, {}", way.name))),
        }
    }
    Ok(rounds)
}

/// Prints a comparison that has ended.
pub(crate) fn print(title: &str, rounds: &Rounds) {
    println!(
        "\n### {title}\n\n{}\n{}{}",
        ending(rounds),
        ratios(rounds),
        figures(rounds)
    );
}

fn ending(rounds: &Rounds) -> String {
    let Limits {
        seconds,
        precision,
        budget,
        ..
    } = rounds.limits;
    let percent = precision * 100.0;
    let narrow = format!(
        "within {percent:.0} % ({:.0} % for p99)",
        percent * TAIL_ALLOWANCE
    );
    let reason = match rounds.end {
        Some(End::Narrow) => format!("The intervals are {narrow}"),
        Some(End::TimeLimit) => format!(
            "The time limit of {} s came before the intervals were {narrow}",
            budget.as_secs()
        ),
        Some(End::RoundLimit) | None => {
            format!("The limit of rounds came before the intervals were {narrow}")
        }
    };
    format!("{} rounds, {seconds} s a turn. {reason}.", rounds.count)
}

/// A column for each subject, and a row for each measure and other way.
fn ratios(rounds: &Rounds) -> Table {
    let is_subject = |entrant: &&Entrant| matches!(entrant.role, Role::Subject(_));
    let subjects: Vec<_> = rounds.entrants.iter().filter(is_subject).collect();
    let names = subjects.iter().map(|subject| subject.name);
    let mut table = Table::new(
        "Ratios with their 95 % intervals. Below 1 is better, but for q/s.",
        &Vec::from_iter(["ratio of", "to", "best peer"].into_iter().chain(names)),
    );
    for measure in Measure::ALL {
        let best = best_peer(rounds, measure).map(|peer| peer.name);
        for other in &rounds.entrants {
            let cell = |subject: &&Entrant| {
                (subject.ratio(other, measure))
                    .filter(|_| subject.role.is_compared_with(other.role))
                    .map_or_else(String::new, |ratio| ratio.to_string())
            };
            let cells: Vec<_> = subjects.iter().map(cell).collect();
            if cells.iter().all(String::is_empty) {
                continue;
            }
            let mark = if best == Some(other.name) { "yes" } else { "" };
            let labels = [measure.name(), other.name, mark].map(String::from);
            table.row(labels.into_iter().chain(cells).collect());
        }
    }
    table
}

/// The best of the peers that have run to the end.
pub(crate) fn best_peer(rounds: &Rounds, measure: Measure) -> Option<&Entrant> {
    let peers = rounds.active().filter(|way| way.role == Role::Peer);
    peers.max_by(|one, other| one.lead(other, measure).total_cmp(&1.0))
}

fn figures(rounds: &Rounds) -> Table {
    let columns = [
        "way",
        "rounds",
        "q/s",
        "p50 ms",
        "p99 ms",
        "p99.9 ms",
        "CPU µs",
        "least–most",
        "kernel %",
        "switches",
        "system calls",
        "server CPU µs",
    ];
    let mut table = Table::new("Medians. The costs are those of one query.", &columns);
    for entrant in rounds.entrants.iter().filter(|it| !it.passes.is_empty()) {
        let of = |field: fn(&Pass) -> f64| entrant.median_of(field);
        let cpu = Vec::from_iter(entrant.passes.iter().map(|pass| pass.get(Measure::Cpu)));
        table.row(vec![
            entrant.name.into(),
            entrant.passes.len().to_string(),
            figure(of(|pass| pass.done.per_second)),
            fine(of(|pass| pass.done.p50_ms)),
            fine(of(|pass| pass.done.p99_ms)),
            fine(of(|pass| pass.done.p999_ms)),
            figure(of(|pass| pass.get(Measure::Cpu))),
            spread(&cpu, figure),
            figure(100.0 * kernel_share(&entrant.passes)),
            fine(of(|pass| pass.switches)),
            fine(of(|pass| pass.syscalls)),
            figure(of(|pass| pass.server)),
        ]);
    }
    table
}

/// Over all passes, because the kernel samples this share in ticks, and one pass has few of them.
fn kernel_share(passes: &[Pass]) -> f64 {
    let system: f64 = passes.iter().map(|pass| pass.system).sum();
    let total: f64 = passes.iter().map(|pass| pass.get(Measure::Cpu)).sum();
    (system / total).clamp(0.0, 1.0)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rig::Driver;
    use crate::rounds::tests::{LIMITS, simulate};

    #[test]
    fn drivers_stand_side_by_side_and_meet_only_their_own_baseline() {
        let ways = [
            ("cheap", Role::Peer),
            ("fast", Role::Peer),
            ("before", Role::Baseline(Some(Driver::Epoll))),
            ("io_uring", Role::Subject(Some(Driver::IoUring))),
            ("epoll", Role::Subject(Some(Driver::Epoll))),
        ];
        let cpu = [10.0, 20.0, 24.0, 8.0, 12.0];
        let per_second = [1.0, 2.0, 1.0, 2.0, 1.0];
        let rounds = simulate(LIMITS, &ways, |way, _| (cpu[way], per_second[way]));
        let table = ratios(&rounds).to_string();
        for row in [
            "| ratio of | to     | best peer | io_uring         | epoll            |",
            "| CPU      | cheap  | yes       | 0.80 (0.80–0.80) | 1.20 (1.20–1.20) |",
            "| CPU      | fast   |           | 0.40 (0.40–0.40) | 0.60 (0.60–0.60) |",
            "| CPU      | before |           |                  | 0.50 (0.50–0.50) |",
            "| q/s      | fast   | yes       | 1.00 (1.00–1.00) | 0.50 (0.50–0.50) |",
        ] {
            assert!(table.contains(row), "{row} is not in {table}");
        }
        assert!(!table.contains("server CPU"), "{table}");
        assert_eq!(
            ending(&rounds),
            "5 rounds, 1 s a turn. The intervals are within 5 % (15 % for p99)."
        );
    }
}
