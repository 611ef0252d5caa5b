//! The figures of a run.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use crate::run::history::{AdminAnswer, Episode, History, timestamp};
use crate::run::invariants::{InvariantVerdict, features, levels};

pub(super) struct ReportTable {
    pub(super) title: &'static str,
    pub(super) header: Vec<String>,
    pub(super) rows: Vec<Vec<String>>,
}

fn table<const N: usize>(
    title: &'static str,
    header: [&str; N],
    rows: impl IntoIterator<Item = [String; N]>,
) -> ReportTable {
    ReportTable {
        title,
        header: header.map(str::to_owned).into(),
        rows: rows.into_iter().map(Vec::from).collect(),
    }
}

pub(super) fn run(history: &History, command: &str) -> ReportTable {
    let [mut acknowledged, mut refused, mut unknown, mut reads] = [0; 4];
    for operation in &history.admin {
        match operation.answer {
            AdminAnswer::Acknowledged { .. } => acknowledged += 1,
            AdminAnswer::Refused { .. } => refused += 1,
            AdminAnswer::Unknown { .. } => unknown += 1,
            AdminAnswer::Read(_) => reads += 1,
        }
    }
    let failed = history
        .traffic
        .iter()
        .filter(|transaction| transaction.result.is_err())
        .count();
    let rows = [
        ("command", command.to_owned()),
        ("version and commit", history.build.clone()),
        ("length", timestamp(history.length)),
        ("faults", history.faults.len().to_string()),
        (
            "client transactions",
            format!("{} done, {failed} failed", history.traffic.len() - failed),
        ),
        (
            "admin writes",
            format!(
                "{acknowledged} acknowledged, {refused} refused (some on purpose), {unknown} unknown"
            ),
        ),
        ("linearizable reads", reads.to_string()),
        ("loads", history.loads.to_string()),
        ("members joined", history.joins.to_string()),
    ];
    table(
        "Run",
        ["what", "value"],
        rows.map(|(name, value)| [name.to_owned(), value]),
    )
}

pub(super) fn invariants(verdicts: &[InvariantVerdict]) -> ReportTable {
    let row = |InvariantVerdict {
                   invariant,
                   outcome: Ok(text) | Err(text),
               }: &InvariantVerdict| [(*invariant).to_owned(), text.clone()];
    table(
        "Invariants",
        ["invariant", "verdict"],
        verdicts.iter().map(row),
    )
}

pub(super) fn scenarios(history: &History) -> ReportTable {
    let mut by_name = BTreeMap::<&str, Vec<&Episode>>::new();
    for episode in &history.episodes {
        by_name.entry(&episode.scenario).or_default().push(episode);
    }
    let row = |(name, episodes): (&str, Vec<&Episode>)| {
        let traffic = || {
            episodes
                .iter()
                .flat_map(|episode| history.traffic_in(&episode.time))
        };
        [
            name.to_owned(),
            episodes.len().to_string(),
            episodes
                .iter()
                .map(|episode| episode.elections)
                .sum::<u64>()
                .to_string(),
            format!(
                "{:.1} s",
                episodes
                    .iter()
                    .map(|episode| write_gap(history, episode))
                    .max()
                    .unwrap_or_default()
                    .as_secs_f64()
            ),
            traffic().count().to_string(),
            traffic()
                .filter(|transaction| transaction.result.is_err())
                .count()
                .to_string(),
        ]
    };
    let header = [
        "scenario",
        "runs",
        "elections",
        "longest gap in admin writes",
        "client transactions",
        "client errors",
    ];
    table("Scenarios", header, by_name.into_iter().map(row))
}

/// The longest time in which no node acknowledged an admin write.
fn write_gap(history: &History, episode: &Episode) -> Duration {
    let times = history
        .admin_in(&episode.time)
        .iter()
        .filter(|write| write.is_acknowledged())
        .map(|write| write.returned);
    times
        .scan(episode.time.start, |last, at| {
            Some(at - std::mem::replace(last, at))
        })
        .max()
        .unwrap_or_default()
}

pub(super) fn resources(history: &History) -> ReportTable {
    let rows = history
        .resources
        .iter()
        .enumerate()
        .map(|(index, (before, after))| {
            [
                (index + 1).to_string(),
                format!("{} to {}", before.memory_kib >> 10, after.memory_kib >> 10),
                format!("{} to {}", before.descriptors, after.descriptors),
                format!("{} to {}", before.applied_index, after.applied_index),
            ]
        });
    table(
        "Before and after the faults",
        ["node", "memory, MiB", "descriptors", "applied index"],
        rows,
    )
}

pub(super) fn levels(history: &History) -> ReportTable {
    let rows = levels::series(history).into_iter().map(|series| {
        let [first, second, last] = series.levels.map(|level| level.to_string());
        let limit = series.limit.map_or("restarted".into(), |it| it.to_string());
        [
            series.node.to_string(),
            series.name.into(),
            first,
            second,
            last,
            limit,
        ]
    });
    let header = ["node", "resource", "first", "second", "last", "limit"];
    table("Levels in each third of the run", header, rows)
}

pub(super) fn features(history: &History) -> ReportTable {
    let rows = features::uses(history).into_iter().map(|(name, counts)| {
        let [first, second, last] = counts.map(|count| count.to_string());
        [name.into(), first, second, last]
    });
    let header = ["feature", "first", "second", "last"];
    table("Uses in each third of the run", header, rows)
}

pub(super) fn errors(history: &History) -> ReportTable {
    let mut counts = BTreeMap::<&String, usize>::new();
    for error in history
        .traffic
        .iter()
        .filter_map(|transaction| transaction.result.as_ref().err())
    {
        *counts.entry(error).or_default() += 1;
    }
    let mut counts = Vec::from_iter(counts);
    counts.sort_by_key(|(_, count)| Reverse(*count));
    let rows = counts
        .into_iter()
        .take(15)
        .map(|(error, count)| [count.to_string(), error.clone()]);
    table("Most frequent client errors", ["count", "error"], rows)
}
