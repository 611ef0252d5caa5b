//! Positions in PostgreSQL's WAL, timeline histories, and the names of WAL files.

use std::collections::BTreeMap;
use std::fmt;
use std::path::{Path, PathBuf};
use std::str::FromStr;

use anyhow::Context as _;
use quorumsql_topology::{Position, parse_lsn};
use serde::{Deserialize, Serialize};

/// A position in the WAL.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub(super) struct Lsn(pub(super) u64);

impl Lsn {
    pub(super) const FIRST: Self = Self(0);

    /// The first position of a segment.
    pub(super) fn start_of(segment: u64, segment_size: u64) -> Self {
        Self(segment * segment_size)
    }

    /// The number of the segment with this position.
    pub(super) fn segment(self, segment_size: u64) -> u64 {
        self.0 / segment_size
    }
}

impl FromStr for Lsn {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> anyhow::Result<Self> {
        parse_lsn(text)
            .map(Self)
            .with_context(|| format!("{text:?} is not a WAL position"))
    }
}

impl fmt::Display for Lsn {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        Position::Lsn(self.0).fmt(f)
    }
}

/// A server's timelines, oldest first, each with the position at which the server left it.
pub(super) struct History(Vec<(u32, Lsn)>);

impl History {
    /// The path of a timeline's history file in a data directory. Timeline 1 has none.
    pub(super) fn path(timeline: u32) -> Option<String> {
        (timeline > 1).then(|| format!("pg_wal/{timeline:08X}.history"))
    }

    /// Parses the history file of `timeline`.
    pub(super) fn parse(timeline: u32, text: &str) -> Self {
        let entry = |line: &str| {
            let mut fields = line.split_whitespace();
            Some((fields.next()?.parse().ok()?, fields.next()?.parse().ok()?))
        };
        let current = (timeline, Lsn(u64::MAX));
        Self(text.lines().filter_map(entry).chain([current]).collect())
    }
}

/// The position at which `source` has left the last timeline of `own`; `None` if it was never there.
pub(super) fn fork(own: &History, source: &History) -> Option<Lsn> {
    let ((timeline, _), earlier) = own.0.split_last()?;
    let (left, position) = source.0.strip_prefix(earlier)?.first()?;
    (left == timeline).then_some(*position)
}

/// The name of a WAL segment.
pub(super) struct Segment {
    pub(super) timeline: u32,
    pub(super) number: u64,
}

impl Segment {
    pub(super) fn of(name: &Path, segment_size: u64) -> Option<Self> {
        let name = name.to_str().filter(|name| name.len() == 24)?;
        let field = |range| u32::from_str_radix(name.get(range)?, 16).ok();
        Some(Self {
            timeline: field(0..8)?,
            number: (u64::from(field(8..16)?) << 32) / segment_size + u64::from(field(16..24)?),
        })
    }
}

/// Whether `name` is a file of a kind that PostgreSQL archives.
pub(super) fn is_archivable(name: &Path) -> bool {
    name.to_string_lossy().split('.').all(|part| {
        ["history", "partial", "backup"].contains(&part)
            || part.bytes().all(|it| it.is_ascii_hexdigit())
    })
}

/// Whether the WAL file `name` may hold part of a record that starts between `from` and `to`.
pub(super) fn is_segment_between(name: &Path, segment_size: u64, from: Lsn, to: Lsn) -> bool {
    // The last record may continue in the next segment.
    let numbers = from.segment(segment_size)..=to.segment(segment_size) + 1;
    Segment::of(name, segment_size).is_some_and(|it| numbers.contains(&it.number))
}

/// Picks one file for each segment, in order. A timeline's first file begins with a copy of the
/// same segment of the previous timeline, so the later timeline's file holds the whole segment.
pub(super) fn of_last_timelines(mut names: Vec<PathBuf>) -> Vec<PathBuf> {
    names.sort();
    let mut by_segment = BTreeMap::new();
    for name in names {
        let segment: String = name.to_string_lossy().chars().skip(8).collect();
        by_segment.insert(segment, name);
    }
    by_segment.into_values().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_ancestor_of_the_source_has_a_fork() {
        let source = History::parse(4, "1\t0/3000A28\tno recovery target\n\n3\t1/50\treason\n");
        for (timeline, history, expected) in [
            (1, "", "0/3000A28"),
            (3, "1\t0/3000A28\tx", "1/50"),
            (2, "1\t0/3000A28\tx", ""),
            (2, "1\t0/2000000\tx", ""),
            (3, "1\t0/4000000\tx", ""),
        ] {
            let found = fork(&History::parse(timeline, history), &source);
            let found = found.map(|it| it.to_string()).unwrap_or_default();
            assert_eq!(found, expected, "{timeline} {history}");
        }
    }

    #[test]
    fn a_segment_is_taken_from_its_last_timeline() {
        let name = |(timeline, segment): (u32, u64)| {
            PathBuf::from(format!("{timeline:08X}{segment:016X}"))
        };
        let names = [(3, 6), (3, 5), (1, 5), (1, 4)];
        let chosen = of_last_timelines(names.map(name).into());
        assert_eq!(chosen, [(1, 4), (3, 5), (3, 6)].map(name));
    }

    #[test]
    fn segments_are_chosen_by_the_position_in_their_names() {
        let [from, to] = ["0/FF000028", "1/10"].map(|text| text.parse().unwrap());
        let is_chosen = |name| is_segment_between(Path::new(name), 16 << 20, from, to);
        assert!(is_chosen("0000000100000000000000FF"));
        assert!(is_chosen("000000010000000100000001"));
        assert!(!is_chosen("0000000100000000000000FE"));
        assert!(!is_chosen("000000010000000100000002"));
        assert!(!is_chosen("0000000100000000000000FF.partial"));
        assert!(!is_chosen("00000002.history"));
    }
}
