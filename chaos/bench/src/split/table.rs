//! The rows of the split's table.

use super::Details;
use crate::pass::Measure;
use crate::ratio::{Ratio, show};
use crate::report::{figure, fine, median, percentile, thousands};
use crate::rig::Role;
use crate::rounds::Entrant;

pub(super) const COLUMNS: [&str; 17] = [
    "Delay",
    "Clients",
    "Way",
    "CPU, µs",
    "CPU to peer",
    "Statements a second",
    "Throughput to peer",
    "Throughput to `eventual`",
    "System calls",
    "Read, ms",
    "Read to `eventual`",
    "Read's p99, ms",
    "Read's p99.9, ms",
    "Reads on the replica, %",
    "Writer's CPU, µs",
    "Added statements",
    "Added CPU, µs",
];

/// The cells from "Way" on. The peer is the first entrant and `eventual` the last, and `details`
/// has the turns of each entrant.
pub(super) fn rows(entrants: &[Entrant], details: &[Vec<Details>]) -> Vec<Vec<String>> {
    let ([peer, .., loosest], Some(eventual)) = (entrants, details.last()) else {
        return Vec::new();
    };
    let row = |(entrant, turns): (&Entrant, &Vec<Details>)| {
        let is_node = entrant.role != Role::Peer;
        let of_node = |cell: String| if is_node { cell } else { String::new() };
        let to_peer = |measure| of_node(show(entrant.ratio(peer, measure)));
        let to_eventual = Ratio::of(mean_reads(turns).zip(mean_reads(eventual)));
        let has_to_wait = is_node && !std::ptr::eq(turns, eventual);
        let reads_ms = || turns.iter().flat_map(|turn| turn.reads_ms.iter().copied());
        let total = |field: fn(&Details) -> f64| turns.iter().map(field).sum::<f64>();
        let writer_share = total(|turn| turn.on_writer.reads) / reads_ms().count() as f64;
        let statements: f64 = (entrant.passes.iter()).map(|pass| pass.done.queries).sum();
        vec![
            if is_node {
                format!("`{}`", entrant.name)
            } else {
                entrant.name.into()
            },
            figure(entrant.median(Measure::Cpu)),
            to_peer(Measure::Cpu),
            thousands(entrant.median(Measure::Throughput)),
            to_peer(Measure::Throughput),
            show((entrant.ratio(loosest, Measure::Throughput)).filter(|_| has_to_wait)),
            fine(entrant.median_of(|pass| pass.syscalls)),
            fine(median(mean_reads(turns))),
            show(to_eventual.filter(|_| has_to_wait)),
            fine(percentile(reads_ms(), 0.99)),
            fine(percentile(reads_ms(), 0.999)),
            of_node(format!(
                "{:.0}",
                100.0 * (1.0 - writer_share).clamp(0.0, 1.0)
            )),
            figure(entrant.median(Measure::ServerCpu)),
            of_node(fine(
                total(|turn| turn.on_writer.added).max(0.0) / statements,
            )),
            of_node(figure(
                total(|turn| turn.on_writer.added_micros) / statements,
            )),
        ]
    };
    entrants.iter().zip(details).map(row).collect()
}

/// The mean latency of each turn's reads. A median would hide the waits after each write.
fn mean_reads(turns: &[Details]) -> impl Iterator<Item = f64> {
    (turns.iter()).map(|turn| turn.reads_ms.iter().sum::<f64>() / turn.reads_ms.len() as f64)
}

#[cfg(test)]
mod tests {
    use super::super::writer::Counts;
    use super::*;
    use crate::rounds::tests::{LIMITS, simulate};

    #[test]
    fn a_level_is_compared_with_the_peer_and_its_reads_with_eventual() {
        let node = Role::Subject(None);
        let ways = [("peer", Role::Peer), ("strong", node), ("eventual", node)];
        let cpu = [20.0, 30.0, 18.0];
        let per_second = [2050.0, 1025.0, 820.0];
        let rounds = simulate(LIMITS, &ways, |way, _| (cpu[way], per_second[way]));
        // Each simulated turn has one statement.
        let details = [(1.0, 4.0, 0.0), (3.0, 1.0, 0.5), (2.0, 0.0, 0.0)];
        let details = details.map(|(read_ms, reads, added)| {
            Vec::from_iter((0..rounds.count).map(|_| Details {
                reads_ms: vec![read_ms; 4],
                on_writer: Counts {
                    reads,
                    added,
                    added_micros: 10.0 * added,
                },
            }))
        });
        let rows = rows(&rounds.entrants, &details);
        assert_eq!(
            Vec::from_iter(rows.iter().map(|cells| cells.join("|"))),
            [
                "peer|20.0||2,050||||1.00||1.00|1.00||||",
                "`strong`|30.0|1.50 (1.50–1.50)|1,025|0.50 (0.50–0.50)|1.25 (1.25–1.25)||3.00|1.50 (1.50–1.50)|3.00|3.00|75||0.50|5.0",
                "`eventual`|18.0|0.90 (0.90–0.90)|820|0.40 (0.40–0.40)|||2.00||2.00|2.00|100||0.00|0.0",
            ]
        );
    }
}
