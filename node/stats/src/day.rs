//! The traffic of the last day, from each member's `stats_history`, for the console's graphs.

use std::collections::BTreeMap;

use quorumsql_config::Protocol;
use quorumsql_observe::stats::Peaks;
use rusqlite::Connection;
use serde::{Deserialize, Serialize};

use super::members::StatsRequest;
use super::peaks::Period;
use super::sampler::now;
use super::spelling::spell;
use super::{PROTOCOLS, Statistics};

/// The seconds that a point covers, which is also the longest interval between samples.
const STEP: i64 = 300;
/// The points of a day.
const POINTS: i64 = 288;
/// The figures of `stats_*_global` that [`Sample::set`] takes.
const FIGURES: &str = "'ProxySQL_Uptime', 'Questions', 'Slow_queries', 'Server_Connections_aborted', \
    'Backend_query_forwarded', 'Backend_query_time_nsec', 'Client_Connections_connected', 'Server_Connections_connected', \
    'Client_Connections_waiting'";

/// Five minutes of the cluster's traffic.
#[derive(Debug, Serialize)]
pub struct DayPoint {
    /// The end of the five minutes, in milliseconds since 1970.
    pub time_ms: u64,
    /// The MySQL side.
    pub mysql: DayFigures,
    /// The PostgreSQL side.
    pub pgsql: DayFigures,
}

/// The traffic of one protocol. Rates are means, and counts are the sum of each member's peak.
#[derive(Debug, Serialize)]
pub struct DayFigures {
    /// Statements of clients.
    pub queries_per_s: f64,
    /// Statements that took longer than `*-long_query_time`.
    pub slow_queries_per_s: f64,
    /// Failed logins to servers.
    pub connect_errors_per_s: f64,
    /// The mean time of a statement on its server, if `*-stats_time_backend_query` is on.
    pub mean_us: Option<u64>,
    /// Connected clients.
    pub clients: u64,
    /// Connections to servers, busy or idle.
    pub connections: u64,
    /// Busy connections to servers.
    pub connections_used: u64,
    /// Clients that wait for a connection to a server.
    pub waiting: u64,
    /// Statements that have failed.
    pub errors_per_s: f64,
    /// The highest 99th percentile of any member in any ten seconds.
    pub p99_us: Option<u64>,
}

/// One member's share of a point.
#[derive(Clone, Copy, Default, Debug, Serialize, Deserialize)]
pub(super) struct Totals {
    /// Statements, slow statements, failed logins, forwarded statements, and their nanoseconds.
    counters: [f64; 5],
    /// Clients, server connections, busy server connections, and waiting clients.
    gauges: [u64; 4],
    /// Absent from a node of level 11, as is `p99_us`.
    #[serde(default)]
    errors: u64,
    #[serde(default)]
    p99_us: Option<u64>,
}

impl Totals {
    fn add(&mut self, other: &Self) {
        for (sum, count) in self.counters.iter_mut().zip(other.counters) {
            *sum += count;
        }
        for (sum, count) in self.gauges.iter_mut().zip(other.gauges) {
            *sum += count;
        }
        self.errors += other.errors;
        self.p99_us = self.p99_us.into_iter().chain(other.p99_us).max();
    }

    fn add_period(&mut self, period: Period) {
        let peaks = period.peaks;
        // Every connection in use is a connection.
        let used = peaks.connections_used;
        self.raise([peaks.clients, used, used, peaks.waiting]);
        self.errors += period.errors;
        self.p99_us = self.p99_us.into_iter().chain(period.p99_us).max();
    }

    fn raise(&mut self, gauges: [u64; 4]) {
        for (peak, count) in self.gauges.iter_mut().zip(gauges) {
            *peak = count.max(*peak);
        }
    }

    fn figures(self) -> DayFigures {
        let [queries, slow, connect_errors, forwarded, nanos] = self.counters;
        let [clients, connections, connections_used, waiting] = self.gauges;
        let rate = |count: f64| (count / STEP as f64 * 100.0).round() / 100.0;
        let is_timed = forwarded > 0.0 && nanos > 0.0;
        DayFigures {
            queries_per_s: rate(queries),
            slow_queries_per_s: rate(slow),
            connect_errors_per_s: rate(connect_errors),
            mean_us: is_timed.then(|| (nanos / forwarded / 1000.0) as u64),
            clients,
            connections,
            connections_used,
            waiting,
            // Not rounded: a single error is a three-hundredth.
            errors_per_s: self.errors as f64 / STEP as f64,
            p99_us: self.p99_us,
        }
    }
}

/// One member's points of one protocol, by their age in steps.
pub(super) type Steps = BTreeMap<i64, Totals>;

/// A node's figures at one time. The counters count from the start of the process.
#[derive(Clone, Copy, Default)]
struct Sample {
    uptime: i64,
    totals: Totals,
}

impl Sample {
    fn set(&mut self, figure: &str, value: u64) {
        let Totals {
            counters, gauges, ..
        } = &mut self.totals;
        match figure {
            "ProxySQL_Uptime" => self.uptime = value.cast_signed(),
            "Questions" => counters[0] = value as f64,
            "Slow_queries" => counters[1] = value as f64,
            "Server_Connections_aborted" => counters[2] = value as f64,
            "Backend_query_forwarded" => counters[3] = value as f64,
            "Backend_query_time_nsec" => counters[4] = value as f64,
            "Client_Connections_connected" => gauges[0] = value,
            "Server_Connections_connected" => gauges[1] = value,
            "ConnUsed" => gauges[2] = value,
            "Client_Connections_waiting" => gauges[3] = value,
            _ => {}
        }
    }
}

impl Statistics {
    /// The last day of the whole cluster, oldest point first. A point is absent if no member has
    /// history for it. Adds a warning for each member that gives no answer. Blocks.
    pub fn day(&self, warnings: &mut Vec<String>) -> Vec<DayPoint> {
        let now = now();
        let mut cluster = BTreeMap::<i64, [Totals; 2]>::new();
        for (_, protocols, _) in self.ask_all::<[Steps; 2]>(StatsRequest::Day, warnings) {
            for (index, steps) in protocols.iter().enumerate() {
                for (age, totals) in steps.range(0..POINTS) {
                    cluster.entry(*age).or_default()[index].add(totals);
                }
            }
        }
        let point = |(age, [mysql, pgsql]): (i64, [Totals; 2])| DayPoint {
            time_ms: (now - age * STEP).unsigned_abs() * 1000,
            mysql: mysql.figures(),
            pgsql: pgsql.figures(),
        };
        cluster.into_iter().rev().map(point).collect()
    }

    /// This node's share of [`Self::day`]. Blocks, which the callers of `answer` allow.
    pub(super) async fn own_day(&self) -> rusqlite::Result<[Steps; 2]> {
        let now = now();
        let mut day: [Steps; 2] = Default::default();
        for protocol in PROTOCOLS {
            let mut samples = self.history.read(|file| stored(file, protocol, now))?;
            // An idle node stores no samples, so the present figures close the day.
            let present = samples.entry(now).or_default();
            for figure in self.global(protocol).await.iter().chain([&self.uptime()]) {
                present.set(&figure.name, figure.value);
            }
            let pools = self.dataplane.traffic().pool;
            let pools = pools.iter().filter(|row| row.protocol == protocol);
            present.set("ConnUsed", pools.map(|row| row.used).sum());
            let mut steps = steps(&samples, now);
            let periods = self.history.read(|file| periods(file, protocol, now))?;
            for (age, period) in periods
                .into_iter()
                .chain([(0, self.present_period(protocol))])
            {
                steps.entry(age).or_default().add_period(period);
            }
            day[protocol.index()] = steps;
        }
        Ok(day)
    }
}

/// The samples of the day before `now` and the last earlier sample, by their time.
fn stored(
    file: &Connection,
    protocol: Protocol,
    now: i64,
) -> rusqlite::Result<BTreeMap<i64, Sample>> {
    let values = spell("history_{mysql|pgsql}_status_variables", protocol);
    let pools = spell("history_stats_{mysql|pgsql}_connection_pool", protocol);
    // The pools have their own interval, so a sample takes the pools' latest rows.
    let sql = format!(
        "WITH sample AS MATERIALIZED (
            SELECT timestamp, variable_name, CAST(variable_value AS INT) FROM {values} NATURAL JOIN {values}_lookup
            WHERE variable_name IN ({FIGURES}) AND timestamp BETWEEN ifnull((SELECT max(timestamp) FROM {values} WHERE timestamp <= ?1), ?1) AND ?2
        )
        SELECT * FROM sample UNION ALL
        SELECT timestamp, 'ConnUsed', (
            SELECT ifnull(sum(ConnUsed), 0) FROM {pools} WHERE timestamp = (
                SELECT max(timestamp) FROM {pools} WHERE timestamp BETWEEN sample.timestamp - {STEP} AND sample.timestamp
            )
        ) FROM sample WHERE variable_name = 'ProxySQL_Uptime'"
    );
    let mut samples = BTreeMap::<i64, Sample>::new();
    let mut statement = file.prepare(&sql)?;
    let mut rows = statement.query([now - POINTS * STEP, now])?;
    while let Some(row) = rows.next()? {
        let figure: String = row.get(1)?;
        let value: i64 = row.get(2)?;
        (samples.entry(row.get(0)?).or_default()).set(&figure, value.unsigned_abs());
    }
    Ok(samples)
}

/// The rows of `history_*_peaks` in the day before `now`, joined by their age in steps.
fn periods(
    file: &Connection,
    protocol: Protocol,
    now: i64,
) -> rusqlite::Result<Vec<(i64, Period)>> {
    let table = spell("history_{mysql|pgsql}_peaks", protocol);
    let mut statement = file.prepare(&format!(
        "SELECT (?1 - timestamp) / {STEP} AS age, max(clients), max(connections_used), max(waiting), sum(errors), max(p99_us)
        FROM {table} WHERE timestamp > ?1 - {POINTS} * {STEP} AND timestamp <= ?1 GROUP BY age"
    ))?;
    let periods = statement.query_map([now], |row| {
        let count = |at| row.get(at).map(i64::unsigned_abs);
        let period = Period {
            peaks: Peaks {
                clients: count(1)?,
                connections_used: count(2)?,
                waiting: count(3)?,
            },
            errors: count(4)?,
            p99_us: row.get::<_, Option<i64>>(5)?.map(i64::unsigned_abs),
        };
        Ok((row.get(0)?, period))
    })?;
    periods.collect()
}

/// Divides samples among the steps before `now`. Between two samples of one process that are far
/// apart, the node was idle. Before the start of a process, nothing is known.
fn steps(samples: &BTreeMap<i64, Sample>, now: i64) -> Steps {
    let age = |time: i64| (now - time) / STEP;
    let mut steps = Steps::new();
    let mut previous: Option<(i64, Totals)> = None;
    for (&time, sample) in samples {
        steps
            .entry(age(time))
            .or_default()
            .raise(sample.totals.gauges);
        let started = time - sample.uptime;
        let (since, before) = match previous.replace((time, sample.totals)) {
            Some((since, before)) if since >= started => (since, before),
            // Every process stores an early sample, unless sampling is off.
            _ if sample.uptime > 2 * STEP => continue,
            _ => (started, Totals::default()),
        };
        let busy_since = since.max(time - STEP).min(time - 1);
        for step in age(time)..=age(since + 1).min(POINTS) {
            let totals = steps.entry(step).or_default();
            totals.raise(before.gauges);
            let end = now - step * STEP;
            let seconds = (end.min(time) - (end - STEP).max(busy_since)).max(0);
            let share = seconds as f64 / (time - busy_since) as f64;
            for (index, sum) in totals.counters.iter_mut().enumerate() {
                *sum += share * (sample.totals.counters[index] - before.counters[index]).max(0.0);
            }
        }
    }
    steps.retain(|step, _| *step < POINTS);
    steps
}

#[cfg(test)]
mod tests {
    use rusqlite::types::Value;

    use super::*;
    use crate::history::HistoryFile;

    #[test]
    fn idle_time_keeps_the_gauges_and_a_restart_leaves_a_gap() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("stats.db");
        let history = HistoryFile::new(path, crate::tables::history_tables());
        let table = "history_pgsql_status_variables";
        let start = 1_000_000;
        for (time, uptime, queries, clients, used) in [
            (300, 300, 600, 4, 1),
            // Idle until 900.
            (1200, 1200, 900, 9, 7),
            // Stopped until 1800.
            (2100, 300, 1500, 2, 0),
        ] {
            let figures = [
                ("ProxySQL_Uptime", uptime),
                ("Questions", queries),
                ("Client_Connections_connected", clients),
            ];
            let written = history.write(start + time, |batch| {
                let rows = figures.map(|(name, value)| {
                    vec![
                        batch.variable_id(table, name).unwrap(),
                        Value::Integer(value),
                    ]
                });
                batch.samples(table, &rows)?;
                let pools = [10, 20].map(|hostgroup| {
                    let mut row = vec![Value::Integer(used); 13];
                    row[0] = Value::Integer(hostgroup);
                    row
                });
                batch.samples("history_stats_pgsql_connection_pool", &pools)
            });
            written.unwrap();
        }
        let now = start + 2100;
        let samples = history.read(|file| stored(file, Protocol::Pgsql, now));
        let points = steps(&samples.unwrap(), now)
            .into_iter()
            .map(|(age, totals)| {
                let point = totals.figures();
                (
                    age,
                    point.queries_per_s,
                    point.clients,
                    point.connections_used,
                )
            });
        assert_eq!(
            points.rev().collect::<Vec<_>>(),
            [
                (6, 2.0, 4, 2),
                (5, 0.0, 4, 2),
                (4, 0.0, 4, 2),
                (3, 1.0, 9, 14),
                (0, 5.0, 2, 0)
            ]
        );
    }
}
