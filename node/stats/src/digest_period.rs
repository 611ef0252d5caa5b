//! The period that the console's totals of statements cover.
//!
//! Saving digests to `stats.db` empties them in memory, at an interval that each protocol has for
//! itself. With the saved digests added, both protocols count from the node's start.

use quorumsql_config::Protocol;

use crate::Statistics;
use crate::sampler::{MAX_DIGESTS, now};
use crate::spelling::spell;
use crate::views::Row;

/// The columns that identify a digest, as the console names them.
pub const KEY: [&str; 5] = [
    "hostgroup",
    "schema",
    "username",
    "client_address",
    "digest",
];
/// The columns that add up.
pub const SUMS: [&str; 3] = ["count_star", "sum_time", "sum_rows_sent"];
/// The columns of which the highest value counts.
pub const MAXIMA: [&str; 2] = ["max_time", "p99_time"];

impl Statistics {
    /// Notes that a protocol's digests were emptied without being saved, which begins a new period.
    pub fn note_digest_reset(&self, protocol: Protocol) {
        self.digests_since.lock()[protocol.index()] = now();
    }

    /// The begin of the period in Unix seconds, and the `limit` digests with the most time among
    /// those that were saved since. Blocks.
    pub fn saved_digests(
        &self,
        protocol: Protocol,
        limit: usize,
    ) -> rusqlite::Result<(i64, Vec<Row>)> {
        let begin = self.digests_since.lock()[protocol.index()];
        if !self.history.path().exists() {
            return Ok((begin, Vec::new()));
        }
        let table = spell("history_{mysql|pgsql}_query_digest", protocol);
        self.history.read(|file| {
            // A full table has lost its oldest rows, and perhaps a part of the oldest save.
            let sql = format!(
                "SELECT max(?1, ifnull((SELECT dump_time FROM {table} \
                 WHERE rowid = (SELECT max(rowid) FROM {table}) - {MAX_DIGESTS} + 1), 0))"
            );
            let begin: i64 = file.query_row(&sql, [begin], |row| row.get(0))?;
            let mut statement = file.prepare(&format!(
                "SELECT json_object('hostgroup', hostgroup, 'schema', schemaname, 'username', username, \
                    'client_address', client_address, 'digest', digest, 'digest_text', max(digest_text), \
                    'count_star', sum(count_star), 'sum_time', sum(sum_time), 'sum_rows_sent', sum(sum_rows_sent), \
                    'max_time', max(max_time), 'p99_time', max(p99_time)) \
                 FROM {table} WHERE dump_time > ?1 \
                 GROUP BY hostgroup, schemaname, username, client_address, digest \
                 ORDER BY sum(sum_time) DESC LIMIT {limit}"
            ))?;
            let rows = statement.query_map([begin], |row| {
                Ok(serde_json::from_str(&row.get::<_, String>(0)?).unwrap_or_default())
            })?;
            Ok((begin, rows.collect::<rusqlite::Result<_>>()?))
        })
    }
}
