//! Remembers the alerts that have stopped writes. A stall, a fence or the restart of a primary can
//! begin and end without a decision, and so leaves nothing in `failover_decisions`.

use std::collections::VecDeque;

use quorumsql_proto::admin::Problem;
use serde::Serialize;

use super::outage::stops_writes;

/// The most ended stops that a node keeps; the oldest are dropped.
const MAX_STOPS: usize = 200;

/// A time in which an alert of this node said that writes were stopped.
#[derive(Clone, Debug, Serialize)]
pub struct WriteStop {
    protocol: String,
    /// `None` for an alert that stands for many hostgroups.
    hostgroup: Option<u32>,
    summary: String,
    stopped_ms: u64,
    resumed_ms: u64,
}

/// The stops of writes since the node's start.
#[derive(Default)]
pub(super) struct WriteStops {
    /// Each lasting alert, as it was first reported.
    lasting: Vec<Problem>,
    /// The oldest first.
    ended: VecDeque<WriteStop>,
}

impl WriteStops {
    /// Takes all problems of one check.
    pub(super) fn update<'a>(&mut self, problems: impl Iterator<Item = &'a Problem>, now_ms: u64) {
        let mut earlier = std::mem::take(&mut self.lasting);
        for problem in problems.filter(|problem| stops_writes(problem)) {
            let known = earlier.iter().position(|first| {
                first.kind == problem.kind
                    && first.subject == problem.subject
                    && first.name == problem.name
            });
            let first = known.map_or_else(|| problem.clone(), |at| earlier.swap_remove(at));
            self.lasting.push(first);
        }
        for problem in earlier {
            if self.ended.len() == MAX_STOPS {
                self.ended.pop_front();
            }
            self.ended.push_back(WriteStop {
                protocol: problem.protocol,
                hostgroup: problem.hostgroup,
                summary: problem.summary,
                stopped_ms: problem.since_ms,
                resumed_ms: now_ms,
            });
        }
    }

    pub(super) fn ended(&self) -> Vec<WriteStop> {
        self.ended.iter().cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stop_is_listed_once_from_its_begin_to_its_end() {
        let mut stops = WriteStops::default();
        // Each second: writes are (s)talled, a pool is (f)ull, or all is well.
        for (second, sign) in (0..).zip(".ss.ff.s.s".chars()) {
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
        }
        let times = |stop: &WriteStop| (stop.stopped_ms, stop.resumed_ms);
        assert_eq!(
            Vec::from_iter(stops.ended.iter().map(times)),
            [(1, 3), (7, 8)]
        );
    }
}
