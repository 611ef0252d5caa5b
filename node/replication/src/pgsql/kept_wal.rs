//! Reads which WAL a primary still has, and where its timelines have forked.

use std::collections::BTreeMap;

use quorumsql_topology::parse_lsn;
use quorumsql_topology::promotion::KeptWal;

use crate::connection::{Connection, Row};
use crate::error::ExecutorError;

/// The most bytes of a timeline's history file that are read. A promotion adds one line.
const MAX_HISTORY_BYTES: u32 = 256 << 10;

/// `None` if the executor's account may not read the server's files.
pub(super) async fn read(
    connection: &mut Connection,
    timeline: u32,
) -> Result<Option<KeptWal>, ExecutorError> {
    let sql = format!(
        "SELECT ({}) AS oldest, \
         encode(pg_read_binary_file('pg_wal/{timeline:08X}.history', 0, {MAX_HISTORY_BYTES}, true), 'escape') AS history",
        KeptWal::OLDEST_SQL
    );
    let rows = connection.rows_if_allowed(&sql).await?;
    Ok(rows.first().and_then(|row| parse(row, timeline)))
}

fn parse(row: &Row, timeline: u32) -> Option<KeptWal> {
    // Only timeline 1 has no history file.
    let history = row.get("history").or((timeline == 1).then_some(""))?;
    Some(KeptWal {
        oldest: row.number("oldest").ok()?,
        forks: forks(history),
    })
}

/// Parses the lines "timeline, LSN, reason" of a history file (`readTimeLineHistory` in
/// `timeline.c`).
fn forks(history: &str) -> BTreeMap<u32, u64> {
    let fork = |line: &str| {
        let mut fields = line.split_whitespace();
        let timeline = fields.next()?.parse().ok()?;
        Some((timeline, parse_lsn(fields.next()?)?))
    };
    history.lines().filter_map(fork).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_history_is_not_taken_for_an_empty_one() {
        let files = [("oldest", "4462739456")];
        let history = (
            "history",
            "1\t0/3000A28\tno recovery target\n\n3\t1/50\tx\n",
        );
        let kept = parse(&Row::from_iter([files[0], history]), 4).unwrap();
        assert_eq!(kept.oldest, 0x1_0A00_0000);
        assert_eq!(kept.forks, [(1, 0x300_0A28), (3, 0x1_0000_0050)].into());
        assert!(parse(&Row::from_iter(files), 1).is_some());
        assert_eq!(parse(&Row::from_iter(files), 2), None);
    }
}
