//! `SHOW STATS`, `STATS_TOTALS`, `STATS_AVERAGES` and `TOTALS`: four views of the members' traffic.

use std::array;
use std::collections::BTreeMap;

use super::local::DatabaseStats;
use super::{Cell, Row, row};

/// The counters, as `SHOW TOTALS` names them, in the order of `SHOW STATS_TOTALS`.
const NAMES: [&str; COUNTERS] = [
    "xact_count",
    "query_count",
    "client_bytes",
    "server_bytes",
    "xact_time",
    "query_time",
    "wait_time",
    "server_assignment_count",
    "ps_client_parse_count",
    "ps_server_parse_count",
    "ps_bind_count",
];
const COUNTERS: usize = 11;
/// The number of counters that PgBouncer 1.18 has.
const EARLY: usize = 7;
const TRANSACTIONS: usize = 0;
const QUERIES: usize = 1;
const TRANSACTION_TIME: usize = 4;
const QUERY_TIME: usize = 5;
const WAIT_TIME: usize = 6;
const ASSIGNMENTS: usize = 7;

#[derive(Default)]
struct Sum {
    total: [u64; COUNTERS],
    recent: [u64; COUNTERS],
    /// Rates are added, because each member's periods begin at another time.
    per_second: [f64; COUNTERS],
}

impl Sum {
    fn add(&mut self, part: &DatabaseStats) {
        let totals = part.total.iter().chain(&part.later_total);
        let recents = part.recent.iter().chain(&part.later_recent);
        for (at, (total, recent)) in totals.zip(recents).enumerate() {
            self.total[at] += total;
            self.recent[at] += recent;
            self.per_second[at] += *recent as f64 / part.period.as_secs_f64().max(1.0);
        }
    }

    /// Counts per second, and times per transaction, query or assignment.
    fn averages(&self) -> [u64; COUNTERS] {
        array::from_fn(|at| {
            let count = match at {
                TRANSACTION_TIME => TRANSACTIONS,
                QUERY_TIME => QUERIES,
                WAIT_TIME => ASSIGNMENTS,
                _ => return self.per_second[at] as u64,
            };
            self.recent[at].checked_div(self.recent[count]).unwrap_or(0)
        })
    }
}

/// A row for each database: the name, and the `numbers` of the summed counters.
fn by_database(parts: &[DatabaseStats], numbers: impl Fn(&Sum) -> Vec<u64>) -> Vec<Row> {
    let mut sums = BTreeMap::<&str, Sum>::new();
    for part in parts {
        sums.entry(&part.database).or_default().add(part);
    }
    let row = |(database, sum): (&str, Sum)| {
        let mut row = row![database];
        row.extend(numbers(&sum).into_iter().map(Cell::value));
        row
    };
    sums.into_iter().map(row).collect()
}

pub(super) fn stats(parts: &[DatabaseStats]) -> Vec<Row> {
    by_database(parts, |sum| {
        let averages = sum.averages();
        let (totals, later_totals) = sum.total.split_at(EARLY);
        let (averages, later_averages) = averages.split_at(EARLY);
        let requests = &[sum.total[QUERIES]];
        [totals, averages, requests, later_totals, later_averages].concat()
    })
}

pub(super) fn stats_totals(parts: &[DatabaseStats]) -> Vec<Row> {
    by_database(parts, |sum| sum.total.into())
}

pub(super) fn stats_averages(parts: &[DatabaseStats]) -> Vec<Row> {
    by_database(parts, |sum| sum.averages().into())
}

pub(super) fn totals(parts: &[DatabaseStats]) -> Vec<Row> {
    let mut sum = Sum::default();
    parts.iter().for_each(|part| sum.add(part));
    let mut rows = Vec::new();
    for counters in [0..EARLY, EARLY..COUNTERS] {
        for (prefix, numbers) in [("total", sum.total), ("avg", sum.averages())] {
            let row = |at: usize| row![&*format!("{prefix}_{}", NAMES[at]), numbers[at]];
            rows.extend(counters.clone().map(row));
        }
    }
    rows
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn rates_add_up_and_times_are_averaged_over_all_members() {
        let part = |recent, later_recent, seconds| DatabaseStats {
            database: "shop".into(),
            total: [1, 2, 3, 4, 5, 6, 7],
            later_total: [8, 9, 10, 11],
            recent,
            later_recent,
            period: Duration::from_secs(seconds),
        };
        let parts = [
            part([60, 120, 600, 0, 900, 0, 0], [30, 60, 120, 180], 60),
            part([240, 480, 0, 1200, 0, 1200, 1500], [120, 0, 0, 0], 120),
        ];
        assert_eq!(
            stats(&parts),
            [row![
                "shop", 2, 4, 6, 8, 10, 12, 14, 3, 6, 10, 10, 3, 2, 10, 4, 16, 18, 20, 22, 1, 1, 2,
                3
            ]]
        );
        assert_eq!(
            stats_averages(&parts),
            [row!["shop", 3, 6, 10, 10, 3, 2, 10, 1, 1, 2, 3]]
        );
        assert!(totals(&parts).contains(&row!["avg_wait_time", 10]));
    }
}
