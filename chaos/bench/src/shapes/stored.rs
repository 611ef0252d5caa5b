//! The stored counts of instructions, which a release must not exceed. Their file has a line such
//! as `pgsql point 11500` for each shape.

use std::collections::BTreeMap;
use std::fmt;

use anyhow::Context as _;

use super::Shape;
use crate::rig::Protocol;

const HEADER: &str = "# Instructions for a request in the release build, counted by valgrind.\n\
    # `./deploy/test instructions` checks them, and with `--store` writes this file.";

/// The factor by which a count may exceed the stored one. The room is for another toolchain or
/// C library: runs of one program differ far less.
const ALLOWANCE: f64 = 1.05;

/// The counts, by protocol and shape.
#[derive(PartialEq, Debug, Default)]
pub(super) struct StoredCounts(BTreeMap<String, f64>);

impl StoredCounts {
    pub(super) fn parse(text: &str) -> anyhow::Result<Self> {
        let entry = |line: &str| {
            let (key, count) = line.rsplit_once(' ')?;
            Some((key.to_owned(), f64::from(count.parse::<u32>().ok()?)))
        };
        let lines = text.lines().map(str::trim);
        let counts = (lines.filter(|line| !line.is_empty() && !line.starts_with('#')))
            .map(|line| entry(line).with_context(|| format!("`{line}` does not end in a count")));
        counts.collect::<Result<_, _>>().map(Self)
    }

    pub(super) fn get(&self, protocol: Protocol, shape: Shape) -> Option<f64> {
        self.0.get(&key(protocol, shape)).copied()
    }

    pub(super) fn set(&mut self, protocol: Protocol, shape: Shape, count: f64) {
        self.0.insert(key(protocol, shape), count.round());
    }

    /// Whether `count` is within the allowance of the stored count, or below. A shape that has no
    /// stored count never is.
    pub(super) fn admits(&self, protocol: Protocol, shape: Shape, count: f64) -> bool {
        (self.get(protocol, shape)).is_some_and(|stored| count <= stored * ALLOWANCE)
    }
}

fn key(protocol: Protocol, shape: Shape) -> String {
    format!("{} {}", protocol.name(), shape.name())
}

impl fmt::Display for StoredCounts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{HEADER}")?;
        (self.0.iter()).try_for_each(|(key, count)| writeln!(f, "{key} {count}"))
    }
}

#[cfg(test)]
mod tests {
    use clap::ValueEnum as _;

    use super::*;

    #[test]
    fn only_noise_above_a_stored_count_is_admitted() {
        let stored = StoredCounts::parse("# note\r\n\r\npgsql point 1000\r\n").unwrap();
        let admits = |protocol, count| stored.admits(protocol, Shape::Point, count);
        assert!(admits(Protocol::Pgsql, 500.0) && admits(Protocol::Pgsql, 1040.0));
        assert!(!admits(Protocol::Pgsql, 1060.0) && !admits(Protocol::Pgsql, f64::NAN));
        assert!(!admits(Protocol::Mysql, 1.0));
        assert_eq!(StoredCounts::parse(&stored.to_string()).unwrap(), stored);
        assert!(StoredCounts::parse("pgsql point 1,000").is_err());
    }

    #[test]
    fn every_shape_has_a_stored_count() {
        let stored = StoredCounts::parse(include_str!("../../instructions.txt")).unwrap();
        for protocol in Protocol::BOTH {
            for &shape in Shape::value_variants() {
                let is_stored = stored.get(protocol, shape).is_some();
                assert_eq!(
                    is_stored,
                    shape.exists_in(protocol),
                    "{protocol:?} {shape:?}"
                );
            }
        }
    }
}
