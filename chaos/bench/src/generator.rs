//! A running sysbench or pgbench, and its log of queries. The log lets the benchmark choose the
//! period that counts.

use std::fs::{self, File};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::thread;
use std::time::{Duration, Instant, UNIX_EPOCH};

use anyhow::{Context as _, bail, ensure};
use quorumsql_harness::own_file;
use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;

use super::report::percentile;

/// The longest wait for a generator to get under way, and for its end.
pub(crate) const PATIENCE: Duration = Duration::from_secs(60);
/// The start of the names of the log files, one for each of a generator's threads.
pub(crate) const LOG_PREFIX: &str = "log";

/// The time on the clock of the logs.
pub(crate) fn now() -> Duration {
    UNIX_EPOCH.elapsed().unwrap_or_default()
}

/// The results of the clients in a period.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(crate) struct Done {
    pub(crate) queries: f64,
    pub(crate) per_second: f64,
    pub(crate) p50_ms: f64,
    pub(crate) p99_ms: f64,
    pub(crate) p999_ms: f64,
}

impl Done {
    pub(crate) fn of(latencies_ms: &[f64], seconds: f64) -> Self {
        Self {
            queries: latencies_ms.len() as f64,
            per_second: latencies_ms.len() as f64 / seconds,
            p50_ms: percentile(latencies_ms.iter().copied(), 0.5),
            p99_ms: percentile(latencies_ms.iter().copied(), 0.99),
            p999_ms: percentile(latencies_ms.iter().copied(), 0.999),
        }
    }
}

/// The way to make a generator finish the running queries and flush the log.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Stop {
    /// The file that `logged.lua` looks for.
    File,
    /// The signal that pgbench uses internally for the end of the run.
    Alarm,
}

/// A generator at work; killed on drop.
pub(crate) struct Generator {
    child: Child,
    stop: Stop,
    directory: TempDir,
}

impl Generator {
    /// Starts a command that logs into `directory`.
    pub(crate) fn spawn(
        command: &mut Command,
        stop: Stop,
        directory: TempDir,
    ) -> anyhow::Result<Self> {
        let output = File::create(directory.path().join("output"))?;
        let child = command.stdout(output.try_clone()?).stderr(output).spawn();
        Ok(Self {
            child: child.with_context(|| format!("cannot start {command:?}"))?,
            stop,
            directory,
        })
    }

    /// Waits until a log file exists and has at least so many bytes.
    pub(crate) fn wait_for_log(&mut self, bytes: u64) -> anyhow::Result<()> {
        let is_long_enough = |file: &PathBuf| file.metadata().is_ok_and(|it| it.len() >= bytes);
        let deadline = Instant::now() + PATIENCE;
        while !log_files(self.directory.path())?.iter().any(is_long_enough) {
            if self.child.try_wait()?.is_some() {
                bail!("the clients failed: {}", self.output());
            }
            pause(deadline, "get under way")?;
        }
        Ok(())
    }

    /// Ends the run and reads the log.
    pub(crate) fn stop(mut self) -> anyhow::Result<Log> {
        match self.stop {
            Stop::File => fs::write(self.directory.path().join("stop"), "")?,
            Stop::Alarm => kill_process(Pid::from_child(&self.child), Signal::ALARM)?,
        }
        let deadline = Instant::now() + PATIENCE;
        while self.child.try_wait()?.is_none() {
            pause(deadline, "end")?;
        }
        let is_success = self.child.wait()?.success();
        ensure!(is_success, "the clients failed: {}", self.output());
        let mut queries = Vec::new();
        for file in log_files(self.directory.path())? {
            let text = own_file::read_to_string(file)?;
            queries.extend(text.lines().filter_map(parse_line));
        }
        Ok(Log(queries))
    }

    /// The end of the generator's output. Each of its clients may have printed the same error.
    fn output(&self) -> String {
        let text = own_file::read_to_string(self.directory.path().join("output"));
        let text = text.unwrap_or_default();
        let lines: Vec<_> = text.lines().collect();
        lines[lines.len().saturating_sub(20)..].join("\n")
    }
}

impl Drop for Generator {
    fn drop(&mut self) {
        let _may_have_ended = self.child.kill();
        let _status = self.child.wait();
    }
}

fn pause(deadline: Instant, awaited: &str) -> anyhow::Result<()> {
    ensure!(
        Instant::now() < deadline,
        "the clients did not {awaited} within {PATIENCE:?}"
    );
    thread::sleep(Duration::from_millis(10));
    Ok(())
}

fn log_files(directory: &Path) -> anyhow::Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        if entry.file_name().to_string_lossy().starts_with(LOG_PREFIX) {
            files.push(entry.path());
        }
    }
    Ok(files)
}

/// The queries of a run.
#[derive(Debug)]
pub(crate) struct Log(Vec<Logged>);

/// The times at which a query was sent and answered.
#[derive(Debug)]
struct Logged {
    start: Duration,
    end: Duration,
    /// The query's kind in a load that has several.
    script: u8,
}

impl Logged {
    /// The share of the query's time that lies in `period`.
    fn share_in(&self, period: &Range<Duration>) -> f64 {
        let start = self.start.max(period.start);
        let end = self.end.min(period.end);
        if start >= end {
            return 0.0;
        }
        (end - start).div_duration_f64(self.end - self.start)
    }

    fn latency_ms(&self) -> f64 {
        (self.end - self.start).as_secs_f64() * 1000.0
    }
}

impl Log {
    /// The queries that were answered in `period`. Fails if there is none.
    pub(crate) fn ended_in(&self, period: Range<Duration>) -> anyhow::Result<Done> {
        let length = period.end.saturating_sub(period.start);
        self.summarize(length, |query| period.contains(&query.end))
    }

    /// The queries that were under way in `period`. A query at either end counts by its share of
    /// time in the period, which matters if the period holds only a few.
    pub(crate) fn overlapping(&self, period: Range<Duration>) -> anyhow::Result<Done> {
        let length = period.end.saturating_sub(period.start);
        let mut done = self.summarize(length, |query| query.share_in(&period) > 0.0)?;
        done.queries = self.0.iter().map(|query| query.share_in(&period)).sum();
        done.per_second = done.queries / length.as_secs_f64();
        Ok(done)
    }

    /// The highest latency of the queries that were under way in `period`.
    pub(crate) fn slowest_ms(&self, period: &Range<Duration>) -> f64 {
        let queries = self.0.iter().filter(|query| query.share_in(period) > 0.0);
        percentile(queries.map(Logged::latency_ms), 1.0)
    }

    /// The latencies of one script's queries that were answered in `period`.
    pub(crate) fn latencies_ms(&self, script: u8, period: &Range<Duration>) -> Vec<f64> {
        let counts = |query: &&Logged| query.script == script && period.contains(&query.end);
        Vec::from_iter(self.0.iter().filter(counts).map(Logged::latency_ms))
    }

    /// The queries that were sent within `length` of the first, however late their answers came.
    pub(crate) fn first(&self, length: Duration) -> anyhow::Result<Done> {
        let start = self.0.iter().map(|query| query.start).min();
        let end = start.unwrap_or_default() + length;
        self.summarize(length, |query| query.start < end)
    }

    fn summarize(
        &self,
        length: Duration,
        counts: impl Fn(&Logged) -> bool,
    ) -> anyhow::Result<Done> {
        let latencies: Vec<f64> = (self.0.iter().filter(|query| counts(query)))
            .map(Logged::latency_ms)
            .collect();
        ensure!(!latencies.is_empty(), "no answer came in {length:.2?}");
        Ok(Done::of(&latencies, length.as_secs_f64()))
    }
}

/// Parses `client number latency_µs script end_s end_µs`. A failed query has a word as its latency.
fn parse_line(line: &str) -> Option<Logged> {
    let mut fields = line.split(' ');
    let latency = Duration::from_micros(fields.nth(2)?.parse().ok()?);
    let script = fields.next()?.parse().ok()?;
    let seconds = Duration::from_secs(fields.next()?.parse().ok()?);
    let end = seconds + Duration::from_micros(fields.next()?.parse().ok()?);
    let start = end.checked_sub(latency)?;
    Some(Logged { start, end, script })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn log() -> Log {
        let lines = [
            "0 1 500000 0 100 500000",
            "0 2 250000 0 101 0",
            "1 1 failed 0 101 1",
            "0 3 125000 1 101 500000",
            "2 1 4000000 0 104 0",
            "0 4 12",
        ];
        Log(lines.into_iter().filter_map(parse_line).collect())
    }

    #[test]
    fn a_period_has_the_queries_that_ended_in_it() {
        let period = |start, end| Duration::from_secs(start)..Duration::from_secs(end);
        let expected = Done {
            queries: 2.0,
            per_second: 1.0,
            p50_ms: 125.0,
            p99_ms: 250.0,
            p999_ms: 250.0,
        };
        assert_eq!(log().ended_in(period(101, 103)).unwrap(), expected);
        assert_eq!(log().latencies_ms(0, &period(101, 103)), [250.0]);
        assert!(log().ended_in(period(102, 104)).is_err());
    }

    #[test]
    fn a_query_that_outlasts_a_period_counts_in_part() {
        let period = Duration::from_secs(101)..Duration::from_secs(103);
        assert_eq!(log().slowest_ms(&period), 4000.0);
        assert_eq!(log().overlapping(period).unwrap().queries, 1.5);
    }

    #[test]
    fn the_first_queries_include_those_that_were_answered_late() {
        let done = log().first(Duration::from_secs(1)).unwrap();
        assert_eq!((done.queries, done.p99_ms), (3.0, 4000.0));
    }
}
