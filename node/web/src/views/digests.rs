//! The digests that this node has saved in `stats.db`, for the last day and for the totals.

use std::cmp::Reverse;
use std::collections::HashMap;

use quorumsql_config::Protocol;
use quorumsql_stats::Statistics;
use quorumsql_stats::digest_period::{KEY, MAXIMA, SUMS};
use quorumsql_stats::spelling::spell;
use quorumsql_stats::views::Row;
use rusqlite::{Connection, OpenFlags};

/// Digests count for the hour in which they were saved.
const QUERY: &str = "SELECT digest, max(text), sum(calls), sum(time) AS total, \
    json_group_array(json_array(hour * 3600000, time)) \
    FROM (SELECT digest, dump_time / 3600 AS hour, max(digest_text) AS text, \
        sum(count_star) AS calls, sum(sum_time) AS time \
        FROM history_{mysql|pgsql}_query_digest WHERE dump_time > unixepoch() - 86400 \
        GROUP BY digest, hour) \
    GROUP BY digest ORDER BY total DESC";

/// The `limit` statements with the most time. `hours` has pairs of an hour's start, in Unix
/// milliseconds, and the statement's time in that hour.
pub(super) fn of_last_day(
    statistics: &Statistics,
    protocol: Protocol,
    limit: usize,
) -> rusqlite::Result<Vec<Row>> {
    let path = statistics.history.created()?;
    let file = Connection::open_with_flags(path, OpenFlags::SQLITE_OPEN_READ_ONLY)?;
    let mut statement = file.prepare(&spell(QUERY, protocol))?;
    let rows = statement.query_map([], |row| {
        let hours: String = row.get(4)?;
        Ok(Row::from_iter([
            ("digest".into(), row.get::<_, String>(0)?.into()),
            ("digest_text".into(), row.get::<_, String>(1)?.into()),
            ("count_star".into(), row.get::<_, i64>(2)?.into()),
            ("sum_time".into(), row.get::<_, i64>(3)?.into()),
            (
                "hours".into(),
                serde_json::from_str(&hours).unwrap_or_default(),
            ),
        ]))
    })?;
    rows.take(limit).collect()
}

/// Adds the saved digests of the period to the `live` ones, and keeps the `limit` with the most
/// time. `since_ms` is the begin of the period.
pub(super) fn with_saved(
    statistics: &Statistics,
    protocol: Protocol,
    live: Vec<Row>,
    limit: usize,
) -> Vec<Row> {
    let number = |row: &Row, column: &str| row.get(column).and_then(|value| value.as_u64());
    let key = |row: &Row| KEY.map(|column| row.get(column).cloned());
    // Without `stats.db` the live digests still count, but their period is unknown.
    let (since, saved) = statistics.saved_digests(protocol, 10 * limit).ok().unzip();
    let saved = saved.into_iter().flatten().map(|row| (key(&row), row));
    let mut saved: HashMap<_, _> = saved.collect();
    let mut rows = live;
    for row in &mut rows {
        // Saved digests lack the counts of reuse and pipelining, whose shares need the live calls.
        row.insert("live_calls".into(), number(row, "count_star").into());
        let Some(earlier) = saved.remove(&key(row)) else {
            continue;
        };
        for column in SUMS.into_iter().chain(MAXIMA) {
            let values = [&*row, &earlier].map(|row| number(row, column).unwrap_or(0));
            let [now, before] = values;
            let joined = if SUMS.contains(&column) {
                now.saturating_add(before)
            } else {
                now.max(before)
            };
            row.insert(column.into(), joined.into());
        }
    }
    rows.extend(saved.into_values());
    rows.sort_by_cached_key(|row| Reverse(number(row, "sum_time")));
    rows.truncate(limit);
    for row in &mut rows {
        row.insert("since_ms".into(), since.map(|since| since * 1000).into());
    }
    rows
}
