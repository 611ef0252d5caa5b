//! Memory, descriptors and data directories are hardly larger in the last third of a run than before.
//!
//! The level of a third is its 90th percentile. That is near the top of the Raft log's cycle of
//! growth and compaction, and ignores short peaks, such as a snapshot in transit.

use std::time::Duration;

use anyhow::ensure;

use crate::run::footprint::Footprint;
use crate::run::history::{History, Sample};

/// Two thirds of a shorter run may not cover a cycle of the Raft log.
pub(in crate::run) const SHORTEST_RUN: Duration = Duration::from_secs(30 * 60);
/// Pools and allocators vary by this much.
const SPARE_PERCENT: u64 = 10;
/// For histories whose caps are hours or days away, such as the statistics and the MCP audit.
const SPARE_KIB: u64 = 4 << 10;
const SPARE_DESCRIPTORS: u64 = 4;
/// An admin writer's row stays, with its version, in `state.db` and in two snapshots.
const KIB_PER_ROW: u64 = 1;

/// One figure of one node.
pub(in crate::run) struct Series {
    pub(in crate::run) node: usize,
    pub(in crate::run) name: &'static str,
    pub(in crate::run) levels: [u64; 3],
    /// The highest allowed level of the last third. `None` if restarts would hide a leak.
    pub(in crate::run) limit: Option<u64>,
}

pub(super) fn check(history: &History) -> anyhow::Result<usize> {
    let mut judged = 0;
    for Series {
        node,
        name,
        levels,
        limit,
    } in series(history)
    {
        let Some(limit) = limit else {
            ensure!(node != 1, "node 1, {name}: a restart has hidden any leak");
            continue;
        };
        ensure!(
            levels[2] <= limit,
            "node {node}, {name}: {levels:?} ends above {limit}"
        );
        judged += 1;
    }
    Ok(judged)
}

pub(in crate::run) fn series(history: &History) -> Vec<Series> {
    let thirds = history.thirds();
    let Some(first) = thirds[2].first() else {
        return Vec::new();
    };
    let writes = history.admin_in(&(first.at..Duration::MAX)).iter();
    let rows = writes.filter(|write| write.is_acknowledged()).count() as u64;
    (1..=first.footprints.len())
        .flat_map(|node| of_node(thirds, node, rows))
        .collect()
}

/// `rows` is the number of rows that the admin writers have added in the last third.
fn of_node(thirds: [&[Sample]; 3], node: usize, rows: u64) -> [Series; 5] {
    let thirds =
        thirds.map(|samples| Vec::from_iter(samples.iter().map(|it| it.footprints[node - 1])));
    let later = thirds[1..].concat();
    let lasts = |pid: fn(&Footprint) -> u32| later.iter().all(|it| pid(it) == pid(&later[0]));
    let node_lasts = lasts(|it| it.node.pid);
    let worker_lasts = lasts(|it| it.worker.pid);
    let series = |name, is_judged: bool, spare: u64, value: fn(&Footprint) -> u64| {
        let levels = thirds
            .each_ref()
            .map(|third| level(third.iter().map(value).collect()));
        let limit = levels[0].max(levels[1]) * (100 + SPARE_PERCENT) / 100 + spare;
        Series {
            node,
            name,
            levels,
            limit: is_judged.then_some(limit),
        }
    };
    [
        series("memory, KiB", node_lasts, SPARE_KIB, |it| {
            it.node.memory_kib
        }),
        series("descriptors", node_lasts, SPARE_DESCRIPTORS, |it| {
            it.node.descriptors as u64
        }),
        series("ai-worker's memory, KiB", worker_lasts, SPARE_KIB, |it| {
            it.worker.memory_kib
        }),
        series(
            "ai-worker's descriptors",
            worker_lasts,
            SPARE_DESCRIPTORS,
            |it| it.worker.descriptors as u64,
        ),
        series(
            "data directory, KiB",
            true,
            SPARE_KIB + KIB_PER_ROW * rows,
            |it| it.data_kib,
        ),
    ]
}

fn level(mut values: Vec<u64>) -> u64 {
    values.sort_unstable();
    values.get(values.len() * 9 / 10).copied().unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Sets the figures of two nodes at a minute of the run.
    type Course = fn(&mut [Footprint], u64);

    fn hour(course: Course) -> anyhow::Result<usize> {
        let sample = |minute| {
            let mut footprints = vec![Footprint::default(); 2];
            course(&mut footprints, minute);
            Sample {
                footprints,
                ..Sample::default()
            }
        };
        check(&History {
            samples: (0..60).map(sample).collect(),
            ..History::default()
        })
    }

    #[test]
    fn caps_compaction_and_short_peaks_are_level() {
        let courses: [Course; _] = [
            |nodes, minute| nodes[0].node.memory_kib = 5_000 * minute.min(30),
            |nodes, minute| nodes[0].data_kib = 50_000 + 2_000 * (minute % 25),
            |nodes, minute| nodes[0].data_kib = if minute == 59 { 900_000 } else { 50_000 },
        ];
        for course in courses {
            assert_eq!(hour(course).unwrap(), 10);
        }
    }

    #[test]
    fn steady_growth_is_found() {
        let cases: [(Course, &str); _] = [
            (
                |nodes, minute| nodes[0].node.memory_kib = 100_000 + 1_000 * minute,
                "1, memory",
            ),
            (
                |nodes, minute| nodes[0].node.descriptors = 100 + minute as usize,
                "1, descriptors",
            ),
            (
                |nodes, minute| nodes[0].worker.memory_kib = 500 * minute,
                "worker's memory",
            ),
            (
                |nodes, minute| nodes[0].worker.descriptors = minute as usize,
                "worker's descriptors",
            ),
            (
                |nodes, minute| nodes[1].data_kib = 1_000 * minute + 2_000 * (minute % 10),
                "2, data",
            ),
        ];
        for (course, expected) in cases {
            let found = hour(course).unwrap_err().to_string();
            assert!(found.contains(expected), "{found}");
        }
    }

    #[test]
    fn a_restarted_process_proves_nothing() {
        assert_eq!(
            hour(|nodes, minute| nodes[0].node.pid = (minute > 1).into()).unwrap(),
            10
        );
        assert_eq!(
            hour(|nodes, minute| nodes[1].node.pid = (minute > 30).into()).unwrap(),
            8
        );
        assert!(hour(|nodes, minute| nodes[0].worker.pid = (minute > 30).into()).is_err());
    }
}
