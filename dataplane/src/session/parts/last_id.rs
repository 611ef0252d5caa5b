//! Learns which writes a client follows with a question: `lastval()` or `currval()` on PostgreSQL, as
//! PDO's `lastInsertId()` does, and `ROW_COUNT()` within a longer statement on MySQL.
//!
//! Only the write's own connection has the answer, and the row is committed by then. A short session
//! cannot learn that from an error, so the worker learns it for each user and digest.

use std::num::NonZeroU32;
use std::time::Duration;

use quorumsql_config::intern::HashedMap;

/// How long the connection of a new write waits for the question.
pub(crate) const QUESTION_WAIT: Duration = Duration::from_millis(50);
/// The runs without a question after which a write's connection waits no more.
const MAX_UNASKED: u8 = 100;
/// The most writes that a worker remembers. Beyond that, it forgets those that nobody has asked about.
const MAX_WRITES: usize = 16_384;

/// A user's write, by the hashes of the pool key and the digest. A collision costs only a wait.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct WriteId(NonZeroU32);

/// Whether a write's client will ask for its number.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Question {
    /// The write has had too few runs to tell.
    Possible,
    /// A client has asked before.
    Likely,
    Unlikely,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Record {
    Unasked { runs: u8 },
    Asked,
}

/// The writes of one worker's sessions that do not return the numbers that they take.
#[derive(Default)]
pub(crate) struct Writes(HashedMap<Record>);

impl WriteId {
    pub(crate) fn of(key: u64, digest: u64) -> Self {
        Self(NonZeroU32::new((key ^ digest) as u32).unwrap_or(NonZeroU32::MIN))
    }

    /// The map takes its keys for hashes, and needs their high bits too.
    fn hash(self) -> u64 {
        u64::from(self.0.get()).wrapping_mul(0x9E37_79B9_7F4A_7C15)
    }
}

impl Writes {
    /// Counts a run of a write.
    pub(crate) fn note_run(&mut self, write: WriteId) -> Question {
        match self.record(write) {
            Record::Asked => Question::Likely,
            Record::Unasked { runs: MAX_UNASKED } => Question::Unlikely,
            Record::Unasked { runs } => {
                *runs += 1;
                Question::Possible
            }
        }
    }

    /// Records that a session has asked for a last value after this write.
    pub(crate) fn note_question(&mut self, write: WriteId) {
        *self.record(write) = Record::Asked;
    }

    fn record(&mut self, write: WriteId) -> &mut Record {
        if self.0.len() >= MAX_WRITES {
            self.0.retain(|_, record| *record == Record::Asked);
            if self.0.len() >= MAX_WRITES / 2 {
                self.0.clear();
            }
        }
        (self.0.entry(write.hash())).or_insert(Record::Unasked { runs: 0 })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_write_waits_for_its_question_only_until_it_has_shown_that_none_comes() {
        let mut writes = Writes::default();
        let write = WriteId::of(1, 2);
        let waits = (0..1000).filter(|_| writes.note_run(write) == Question::Possible);
        assert_eq!(waits.count(), 100);
        writes.note_question(write);
        for digest in 10..3 * MAX_WRITES as u64 {
            writes.note_run(WriteId::of(0, digest));
            assert!(writes.0.len() <= MAX_WRITES);
        }
        assert_eq!(writes.note_run(write), Question::Likely);
    }
}
