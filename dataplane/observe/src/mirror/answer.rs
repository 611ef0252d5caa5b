//! Summaries of responses, for comparing a mirrored copy with its original. Rows are hashed and
//! never stored.

use std::fmt;

use quorumsql_io::ticker::micros;
use xxhash_rust::xxh3::Xxh3Default;

use crate::stats::digests::RowCounts;
use crate::stats::recent::excerpt;

/// The summary of a complete response.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Answer {
    /// The error code (MySQL's number or PostgreSQL's SQLSTATE) and the message.
    pub error: Option<(String, String)>,
    /// The rows affected and returned.
    pub rows: RowCounts,
    /// A checksum of the rows that ignores their order; `None` if the response is not compared.
    pub checksum: Option<u64>,
    pub(crate) micros: u64,
}

/// Builds an [`Answer`] while a response is arriving.
#[derive(Debug)]
pub struct Tally {
    started: u64,
    error: Option<(String, String)>,
    /// The rows affected and returned so far.
    pub rows: RowCounts,
    checksum: Option<Box<Checksum>>,
}

/// The sum of the hashes of rows.
#[derive(Default)]
struct Checksum {
    sum: u64,
    /// The hash of the current row, if `is_in_row`.
    row: Xxh3Default,
    is_in_row: bool,
}

impl Tally {
    /// Starts a summary and its clock. Rows are hashed only if `compares` is set.
    pub fn new(compares: bool) -> Self {
        Self {
            started: micros(),
            error: None,
            rows: RowCounts::default(),
            checksum: compares.then(Box::default),
        }
    }

    /// Restarts the clock. Called when the statement is sent.
    pub fn start_clock(&mut self) {
        self.started = micros();
    }

    /// Whether rows are hashed for a comparison.
    pub fn compares(&self) -> bool {
        self.checksum.is_some()
    }

    /// Cancels the comparison, for a response that has only some of the rows, such as a cursor's.
    pub fn forgo_comparison(&mut self) {
        self.checksum = None;
    }

    /// Records the response's error.
    pub fn note_error(&mut self, code: &dyn fmt::Display, message: &str) {
        self.error = Some((code.to_string(), excerpt(message.as_bytes())));
    }

    /// Starts the next protocol message of the response, and completes the hash of the previous
    /// row.
    pub fn begin_message(&mut self, is_row: bool) {
        let Some(checksum) = &mut self.checksum else {
            return;
        };
        if std::mem::replace(&mut checksum.is_in_row, is_row) {
            checksum.sum = checksum.sum.wrapping_add(checksum.row.digest());
            checksum.row.reset();
        }
    }

    /// Adds bytes of the current message's body. Only rows are hashed.
    pub fn add_bytes(&mut self, bytes: &[u8]) {
        if let Some(checksum) = self.checksum.as_mut().filter(|sum| sum.is_in_row) {
            checksum.row.update(bytes);
        }
    }

    /// Stops the clock and returns the summary.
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
