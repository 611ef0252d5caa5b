//! The results of mirrored copies by digest: `stats_*_mirror`.

use std::collections::BTreeMap;

use quorumsql_config::HostgroupId;
use quorumsql_config::origin::Origin;
use quorumsql_wire::sql::StatementFacts;

use super::{Answer, CopyError};
use crate::stats::ProtocolCells;
use crate::stats::budget::Budget;
use crate::stats::recent::{RecentRows, excerpt, unix_seconds};

/// The minimum number of seconds between a worker's warnings about skipped or failed copies.
const LOG_INTERVAL: u64 = 60;

/// The key of a row of `stats_*_mirror`.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct MirrorKey {
    /// The hostgroup that the copies went to.
    pub hostgroup: HostgroupId,
    /// The schema; for PostgreSQL, the database.
    pub schema: Box<str>,
    /// The session's user.
    pub user: Box<str>,
    /// The digest of the original statement.
    pub digest: u64,
}

/// The counters of a row of `stats_*_mirror`.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct MirrorRow {
    /// The digest text of the original statement.
    pub text: String,
    /// Copies that got a response.
    pub answered: u64,
    /// Copies whose response was an error.
    pub errors: u64,
    /// Copies that failed without a response.
    pub failed: u64,
    /// Responses that were compared with the original's.
    pub compared: u64,
    /// Mismatches by their first difference: the error code, the row counts, or the row contents.
    pub mismatches: [u64; 3],
    /// The total microseconds of the originals and of the copies, for answered copies only.
    pub sum_time: [u64; 2],
    /// The longest duration of an original and of a copy, in microseconds.
    pub max_time: [u64; 2],
    /// The Unix time and description of the last mismatch, error or failure.
    pub last_problem: Option<(u64, String)>,
}

/// The mirror results of one worker and protocol.
#[derive(Debug)]
pub struct Report {
    /// The results by key.
    pub rows: RecentRows<MirrorKey, MirrorRow>,
    /// The Unix time of the last warning about a skipped or failed copy.
    last_logged: u64,
}

/// The first difference between two responses. The discriminants index [`MirrorRow::mismatches`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Difference {
    Error = 0,
    Rows = 1,
    Checksum = 2,
}

/// Compares two responses. Errors are compared by code only, because messages differ between server
/// versions.
fn difference(original: &Answer, copy: &Answer) -> Option<Difference> {
    match (&original.error, &copy.error) {
        (Some((one, _)), Some((other, _))) if one == other => None,
        (None, None) if original.rows != copy.rows => Some(Difference::Rows),
        (None, None) => (original.checksum != copy.checksum).then_some(Difference::Checksum),
        _ => Some(Difference::Error),
    }
}

fn describe(answer: &Answer) -> String {
    let Answer { rows, checksum, .. } = answer;
    match (&answer.error, checksum) {
        (Some((code, message)), _) => format!("error {code}: {message}"),
        (None, Some(sum)) if rows.sent > 0 => format!("{} rows, checksum {sum:016X}", rows.sent),
        (None, _) => format!("{} rows, {} affected", rows.sent, rows.affected),
    }
}

impl MirrorRow {
    /// Returns whether the two answers differ.
    fn add_answers(&mut self, original: &Answer, copy: &Answer) -> bool {
        self.answered += 1;
        self.errors += u64::from(copy.error.is_some());
        for (at, micros) in [original.micros, copy.micros].into_iter().enumerate() {
            self.sum_time[at] += micros;
            self.max_time[at] = self.max_time[at].max(micros);
        }
        let is_compared = original.checksum.is_some();
        self.compared += u64::from(is_compared);
        let difference = difference(original, copy).filter(|_| is_compared);
        if let Some(difference) = difference {
            self.mismatches[difference as usize] += 1;
        }
        if difference.is_some() || copy.error.is_some() && original.error.is_none() {
            let text = format!("original: {}; copy: {}", describe(original), describe(copy));
            self.last_problem = Some((unix_seconds(), text));
        }
        difference.is_some()
    }
}

impl Report {
    /// Creates one worker's table. The workers share the node's row limit through `budget`.
    pub fn new(budget: Budget) -> Self {
        Self {
            rows: RecentRows::new(budget),
            last_logged: 0,
        }
    }

    /// Counts the `outcome` of a copy for `hostgroup`, and compares it with the `original` answer.
    pub fn add(
        &mut self,
        stats: &ProtocolCells,
        (origin, hostgroup): (&Origin, HostgroupId),
        facts: &StatementFacts,
        original: &Answer,
        outcome: &Result<Answer, CopyError>,
    ) {
        let key = MirrorKey {
            hostgroup,
            schema: origin.schema.clone(),
            user: origin.user.clone(),
            digest: facts.digest,
        };
        let row = self.rows.row(key, || MirrorRow {
            text: excerpt(&facts.digest_text),
            ..MirrorRow::default()
        });
        let (verb, cause) = match outcome {
            Ok(copy) => {
                let differs = row.add_answers(original, copy);
                stats.mirror_mismatches.add(differs.into());
                return stats.mirror_answered.add(1);
            }
            Err(CopyError::Skipped(cause)) => {
                stats.mirror_skipped.add(1);
                ("was skipped", cause)
            }
            Err(CopyError::Failed(cause)) => {
                stats.mirror_failed.add(1);
                row.failed += 1;
                ("failed", cause)
            }
        };
        let now = unix_seconds();
        row.last_problem = Some((now, excerpt(cause.as_bytes())));
        if now.abs_diff(self.last_logged) >= LOG_INTERVAL {
            self.last_logged = now;
            tracing::warn!(
                "a copy for mirror hostgroup {} {verb}: {cause}",
                hostgroup.0
            );
        }
    }
}

/// Merges the rows of several workers by key.
pub fn merge(rows: Vec<(MirrorKey, MirrorRow)>) -> BTreeMap<MirrorKey, MirrorRow> {
    let mut sums = BTreeMap::<_, MirrorRow>::new();
    for (key, row) in rows {
        let sum = sums.entry(key).or_default();
        sum.text = row.text;
        sum.answered += row.answered;
        sum.errors += row.errors;
        sum.failed += row.failed;
        sum.compared += row.compared;
        for (sum, count) in sum.mismatches.iter_mut().zip(row.mismatches) {
            *sum += count;
        }
        for at in 0..2 {
            sum.sum_time[at] += row.sum_time[at];
            sum.max_time[at] = sum.max_time[at].max(row.max_time[at]);
        }
        sum.last_problem = sum.last_problem.take().max(row.last_problem);
    }
    sums
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::stats::digests::RowCounts;

    #[test]
    fn the_first_difference_counts() {
        let rows = |sent, checksum| Answer {
            rows: RowCounts { sent, affected: 0 },
            checksum: Some(checksum),
            ..Answer::default()
        };
        let error = |code: &str, message: &str| Answer {
            error: Some((code.into(), message.into())),
            ..rows(0, 0)
        };
        for (original, copy, expected) in [
            (rows(1, 7), rows(1, 7), None),
            (rows(1, 7), rows(1, 8), Some(Difference::Checksum)),
            (rows(1, 7), rows(2, 8), Some(Difference::Rows)),
            (rows(0, 0), error("1", "a"), Some(Difference::Error)),
            (error("1", "a"), rows(0, 0), Some(Difference::Error)),
            (error("1", "a"), error("2", "a"), Some(Difference::Error)),
            (error("1", "a"), error("1", "b"), None),
        ] {
            assert_eq!(difference(&original, &copy), expected);
        }
    }
}
