//! Remembers the alerts that have stopped writes. A stall, a fence or the restart of a primary can
//! begin and end without a decision, and so leaves nothing in `failover_decisions`.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use quorumsql_proto::admin::Problem;
use quorumsql_tasks::{next_beat, spawn_blocking};
use rusqlite::Connection;
use serde::Serialize;

use super::outage::stops_writes;
use crate::Statistics;
use crate::history::HistoryFile;
use crate::tables::IntoValue as _;

/// The most ended stops that a node keeps in memory; the oldest are dropped.
const MAX_STOPS: usize = 200;
const TABLE: &str = "history_write_stops";
const SAVE_INTERVAL: Duration = Duration::from_secs(1);

/// A time in which an alert of this node said that writes were stopped.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub struct WriteStop {
    protocol: String,
    /// `None` for an alert that stands for many hostgroups.
    hostgroup: Option<u32>,
    summary: String,
    stopped_ms: u64,
    /// For a stop that lasts, the time of the last check.
    resumed_ms: u64,
    /// The alert was about this node alone, so other nodes may have taken writes.
    is_local: bool,
}

/// This node's stops of writes.
#[derive(Default)]
pub(super) struct WriteStops {
    /// Each lasting alert, as it was first reported.
    lasting: Vec<(Problem, WriteStop)>,
    /// The oldest first.
    ended: VecDeque<WriteStop>,
    /// The number of the newest in `ended` that `stats.db` lacks.
    unsaved: usize,
}

impl WriteStops {
    /// Takes all problems of one check.
    pub(super) fn update<'a>(&mut self, problems: impl Iterator<Item = &'a Problem>, now_ms: u64) {
        let mut earlier = std::mem::take(&mut self.lasting);
        for (_, stop) in &mut earlier {
            stop.resumed_ms = now_ms;
        }
        for problem in problems.filter(|problem| stops_writes(problem)) {
            let known = earlier.iter().position(|(first, _)| {
                first.kind == problem.kind
                    && first.subject == problem.subject
                    && first.name == problem.name
            });
            let begin = || {
                let stop = WriteStop {
                    protocol: problem.protocol.clone(),
                    hostgroup: problem.hostgroup,
                    summary: problem.summary.clone(),
                    stopped_ms: problem.since_ms,
                    resumed_ms: now_ms,
                    is_local: !problem.nodes.is_empty(),
                };
                (problem.clone(), stop)
            };
            self.lasting
                .push(known.map_or_else(begin, |at| earlier.swap_remove(at)));
        }
        for (_, stop) in earlier {
            if self.ended.len() == MAX_STOPS {
                self.ended.pop_front();
            }
            self.ended.push_back(stop);
            self.unsaved += 1;
        }
    }

    pub(super) fn ended(&self) -> Vec<WriteStop> {
        self.ended.iter().cloned().collect()
    }

    /// The stops to write. A lasting stop is among them, so that it survives the end of the process.
    fn take_unsaved(&mut self) -> Vec<WriteStop> {
        let ended = self
            .ended
            .iter()
            .rev()
            .take(std::mem::take(&mut self.unsaved));
        let lasting = self.lasting.iter().map(|(_, stop)| stop);
        ended.chain(lasting).cloned().collect()
    }

    /// Adds the stops of earlier processes, of which `stored` has the newest first.
    fn restore(&mut self, stored: Vec<WriteStop>) {
        for stop in stored {
            if self.ended.len() < MAX_STOPS && !self.ended.contains(&stop) {
                self.ended.push_front(stop);
            }
        }
    }
}

/// Reads the stops from `stats.db`, and then saves the new ones until the future is dropped. A file
/// that fails costs only the memory of stops across a restart; the sampler logs the fault.
pub(super) async fn keep(statistics: &Arc<Statistics>) {
    let stops = &statistics.problems.stops;
    let of = Arc::clone(statistics);
    let read = move || (of.history.path().exists()).then(|| of.history.read(stored));
    if let Ok(Some(Ok(stored))) = spawn_blocking(read).await {
        stops.lock().restore(stored);
    }
    loop {
        next_beat(SAVE_INTERVAL).await;
        let unsaved = stops.lock().take_unsaved();
        if !unsaved.is_empty() {
            let of = Arc::clone(statistics);
            let _ = spawn_blocking(move || save(&of.history, &unsaved)).await;
        }
    }
}

fn save(history: &HistoryFile, stops: &[WriteStop]) -> rusqlite::Result<()> {
    let row = |stop: &WriteStop| {
        vec![
            stop.protocol.as_str().value(),
            stop.hostgroup.value(),
            stop.summary.as_str().value(),
            stop.stopped_ms.value(),
            stop.resumed_ms.value(),
            stop.is_local.value(),
        ]
    };
    let rows = Vec::from_iter(stops.iter().map(row));
    history.write(crate::sampler::now(), |batch| batch.samples(TABLE, &rows))
}

fn stored(file: &Connection) -> rusqlite::Result<Vec<WriteStop>> {
    let sql = format!("SELECT * FROM {TABLE} ORDER BY resumed_ms DESC LIMIT {MAX_STOPS}");
    let mut statement = file.prepare(&sql)?;
    let stops = statement.query_map([], |row| {
        Ok(WriteStop {
            protocol: row.get("protocol")?,
            hostgroup: row.get("hostgroup")?,
            summary: row.get("summary")?,
            stopped_ms: row.get::<_, i64>("stopped_ms")?.unsigned_abs(),
            resumed_ms: row.get::<_, i64>("resumed_ms")?.unsigned_abs(),
            is_local: row.get("is_local")?,
        })
    })?;
    stops.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stop_is_listed_once_from_its_begin_to_its_end() {
        let mut stops = WriteStops::default();
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("stats.db");
        let history = HistoryFile::new(path, crate::tables::history_tables());
        // Each second: writes are (s)talled, a pool is (f)ull, or all is well.
        for (second, sign) in (0..).zip(".ss.ff.s.ss".chars()) {
            let problem = Problem {
                kind: if sign == 's' {
                    "writes_stalled"
                } else {
                    "pool_full"
                }
                .into(),
                severity: "critical".into(),
                since_ms: second,
                ..Problem::default()
            };
            stops.update((sign != '.').then_some(&problem).into_iter(), second);
            save(&history, &stops.take_unsaved()).unwrap();
        }
        let times = |stop: &WriteStop| (stop.stopped_ms, stop.resumed_ms);
        assert_eq!(
            Vec::from_iter(stops.ended.iter().map(times)),
            [(1, 3), (7, 8)]
        );
        // The next process also has the stop that lasted when this one ended.
        let mut next = WriteStops::default();
        next.restore(history.read(stored).unwrap());
        assert_eq!(
            Vec::from_iter(next.ended.iter().map(times)),
            [(1, 3), (7, 8), (9, 10)]
        );
    }
}
