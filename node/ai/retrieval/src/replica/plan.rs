//! Decides how a store reaches its feed's head, and how many batches a feed keeps. Pure.

use quorumsql_proto::feed::Batch;

use crate::store::Position;

/// All feeds together may have 8,192 batches and 4 GiB. The sources share half of that.
const SHARED_BATCHES: usize = 4096;
const SHARED_BYTES: u64 = 2 << 30;
/// The batch at which the leader's store stands must stay listed while the next is appended.
const MIN_KEPT: usize = 2;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Step {
    /// Apply the listed batches from this position on.
    Apply(usize),
    /// Begin with an empty store.
    Restart,
    /// The feed no longer has the batches that the store lacks: copy a peer's store.
    Copy,
}

/// Decides the next step. A store continues only from a batch that is listed with the same index
/// and hash. Batch numbers would not suffice, because they restart after a feed was cut completely.
pub(super) fn step(position: &Position, batches: &[Batch]) -> Step {
    let is_applied = |it: &Batch| it.index == position.index && it.sha256 == position.sha256;
    match (batches.iter().position(is_applied), batches.first()) {
        (Some(at), _) => Step::Apply(at + 1),
        (None, Some(first)) if first.number > 1 => Step::Copy,
        (None, _) if position.number == 0 => Step::Apply(0),
        (None, _) => Step::Restart,
    }
}

/// How many batches a feed keeps when one of `size` bytes follows `batches`: `wanted`, or as many
/// as fit its share among `sources`.
pub(super) fn keep(batches: &[Batch], size: u64, wanted: u32, sources: usize) -> u32 {
    let sources = sources.max(1);
    let mut room = (SHARED_BYTES / sources as u64).saturating_sub(size);
    let too_large = batches.iter().rev().position(|batch| {
        let left = room.checked_sub(batch.size);
        room = left.unwrap_or_default();
        left.is_none()
    });
    let fitting = too_large.map_or(usize::MAX, |older| older + 1);
    let count = fitting.min(wanted as usize).min(SHARED_BATCHES / sources);
    count.max(MIN_KEPT) as u32
}

#[cfg(test)]
mod tests {
    use super::*;

    fn feed(numbers: std::ops::Range<u64>, first_index: u64) -> Vec<Batch> {
        let batch = |(number, index)| Batch {
            number,
            index,
            size: 8 << 20,
            ..Batch::default()
        };
        numbers.zip(first_index..).map(batch).collect()
    }

    #[test]
    fn a_store_goes_on_only_from_a_listed_batch() {
        let at = |number, index| Position {
            number,
            index,
            ..Position::default()
        };
        let of_another_cluster = Position {
            sha256: vec![1],
            ..at(2, 11)
        };
        for (position, batches, expected) in [
            (at(0, 0), feed(0..0, 0), Step::Apply(0)),
            (at(0, 0), feed(1..4, 10), Step::Apply(0)),
            (at(2, 11), feed(1..4, 10), Step::Apply(2)),
            (at(2, 11), feed(2..4, 11), Step::Apply(1)),
            (at(2, 11), feed(0..0, 0), Step::Restart),
            (at(2, 11), feed(1..4, 20), Step::Restart),
            (of_another_cluster, feed(1..4, 10), Step::Restart),
            (at(0, 0), feed(2..4, 11), Step::Copy),
            (at(2, 11), feed(3..5, 20), Step::Copy),
        ] {
            assert_eq!(step(&position, &batches), expected, "{position:?}");
        }
    }

    #[test]
    fn many_sources_keep_fewer_batches_each() {
        let kept = |batches, sources| keep(&feed(1..batches, 1), 8 << 20, 100, sources);
        assert_eq!([1, 8, 128].map(|n| kept(100, n)), [100, 32, 2]);
        assert_eq!(kept(2, 64), 64);
    }
}
