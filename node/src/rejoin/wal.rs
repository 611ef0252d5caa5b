//! Positions in PostgreSQL's WAL, timeline histories, and the names of WAL files.

use std::collections::BTreeMap;
use std::fmt;
use std::path::PathBuf;
use std::str::FromStr;

use anyhow::Context as _;
use serde::{Deserialize, Serialize};

/// A position in the WAL.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub(super) struct Lsn(u64);

impl FromStr for Lsn {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> anyhow::Result<Self> {
        let half = |hex| u32::from_str_radix(hex, 16).ok().map(u64::from);
        text.split_once('/')
            .and_then(|(high, low)| Some(Self(half(high)? << 32 | half(low)?)))
            .with_context(|| format!("{text:?} is not a WAL position"))
    }
}

impl fmt::Display for Lsn {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:X}/{:X}", self.0 >> 32, self.0 & 0xffff_ffff)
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

/// The position from which two servers have different WAL.
pub(super) fn fork(one: &History, other: &History) -> Option<Lsn> {
    let mut fork = None;
    let pairs = one.0.iter().zip(&other.0);
    for ((_, end), (_, other_end)) in pairs.take_while(|(one, other)| one.0 == other.0) {
        fork = Some(*end.min(other_end));
        if end != other_end {
            break;
        }
    }
    fork
}

/// Whether the WAL file `name` may hold part of a record that starts between `from` and `to`.
pub(super) fn is_segment_between(name: &str, segment_size: u64, from: Lsn, to: Lsn) -> bool {
    let field = |range| u64::from_str_radix(name.get(range)?, 16).ok();
    let (Some(high), Some(low), 24) = (field(8..16), field(16..24), name.len()) else {
        return false;
    };
    let segment = (high << 32) / segment_size + low;
    // The last record may continue in the next segment.
    (from.0 / segment_size..=to.0 / segment_size + 1).contains(&segment)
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
    fn servers_fork_where_the_first_of_them_left_their_last_common_timeline() {
        let source = History::parse(4, "1\t0/3000A28\tno recovery target\n\n3\t1/50\treason\n");
        for (timeline, history, expected) in [
            (1, "", "0/3000A28"),
            (3, "1\t0/3000A28\tx", "1/50"),
            (2, "1\t0/3000A28\tx", "0/3000A28"),
            (2, "1\t0/2000000\tx", "0/2000000"),
            (3, "1\t0/4000000\tx", "0/3000A28"),
        ] {
            let found = fork(&History::parse(timeline, history), &source);
            assert_eq!(found.unwrap().to_string(), expected, "{timeline} {history}");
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
        let is_chosen = |name| is_segment_between(name, 16 << 20, from, to);
        assert!(is_chosen("0000000100000000000000FF"));
        assert!(is_chosen("000000010000000100000001"));
        assert!(!is_chosen("0000000100000000000000FE"));
        assert!(!is_chosen("000000010000000100000002"));
        assert!(!is_chosen("0000000100000000000000FF.partial"));
        assert!(!is_chosen("00000002.history"));
    }
}
