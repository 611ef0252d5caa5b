//! What is kept of an answer in order to compare it: never its rows.

use std::fmt;

use quorumsql_io::ticker::micros;
use xxhash_rust::xxh3::Xxh3Default;

use crate::stats::digests::RowCounts;
use crate::stats::recent::excerpt;

/// The summary of a whole answer.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Answer {
    /// MySQL's number or PostgreSQL's SQLSTATE, and the message.
    pub error: Option<(String, String)>,
    pub rows: RowCounts,
    /// Of its rows, in whatever order they came. `None` = it is not to be compared.
    pub checksum: Option<u64>,
    pub(crate) micros: u64,
}

/// The summary of an answer that is still coming.
#[derive(Debug)]
pub struct Tally {
    started: u64,
    error: Option<(String, String)>,
    pub rows: RowCounts,
    checksum: Option<Box<Checksum>>,
}

/// The sum of the hashes of rows.
#[derive(Default)]
struct Checksum {
    sum: u64,
    /// Of the row that has begun, if `is_in_row`.
    row: Xxh3Default,
    is_in_row: bool,
}

impl Tally {
    pub fn new(compares: bool) -> Self {
        Self {
            started: micros(),
            error: None,
            rows: RowCounts::default(),
            checksum: compares.then(Box::default),
        }
    }

    /// The statement is sent now.
    pub fn start_clock(&mut self) {
        self.started = micros();
    }

    pub fn compares(&self) -> bool {
        self.checksum.is_some()
    }

    /// The answer has only a part of the rows, as that of a cursor.
    pub fn forgo_comparison(&mut self) {
        self.checksum = None;
    }

    pub fn note_error(&mut self, code: &dyn fmt::Display, message: &str) {
        self.error = Some((code.to_string(), excerpt(message.as_bytes())));
    }

    /// A message of the answer begins.
    pub fn begin_message(&mut self, is_row: bool) {
        let Some(checksum) = &mut self.checksum else {
            return;
        };
        if std::mem::replace(&mut checksum.is_in_row, is_row) {
            checksum.sum = checksum.sum.wrapping_add(checksum.row.digest());
            checksum.row.reset();
        }
    }

    /// More of that message's body.
    pub fn add_bytes(&mut self, bytes: &[u8]) {
        if let Some(checksum) = self.checksum.as_mut().filter(|sum| sum.is_in_row) {
            checksum.row.update(bytes);
        }
    }

    pub fn finish(mut self) -> Answer {
        self.begin_message(false);
        Answer {
            error: self.error,
            rows: self.rows,
            checksum: self.checksum.map(|checksum| checksum.sum),
            micros: micros().saturating_sub(self.started),
        }
    }
}

impl fmt::Debug for Checksum {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.sum.fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn checksum(rows: &[&[&str]]) -> Option<u64> {
        let mut tally = Tally::new(true);
        for parts in rows {
            tally.begin_message(true);
            parts
                .iter()
                .for_each(|part| tally.add_bytes(part.as_bytes()));
        }
        tally.finish().checksum
    }

    #[test]
    fn rows_count_but_neither_their_order_nor_their_pieces() {
        let sum = checksum(&[&["ab"], &["c"]]);
        assert_eq!(sum, checksum(&[&["c"], &["a", "b"]]));
        assert_ne!(sum, checksum(&[&["a"], &["bc"]]));
        assert_ne!(checksum(&[&["a"], &["a"]]), checksum(&[&["b"], &["b"]]));
    }
}
