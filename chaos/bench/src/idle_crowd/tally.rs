//! Counts and latencies of clients in a stretch of time.

use std::fmt::Display;

use serde_json::json;

/// The most nodes that a demo has.
const NODES: usize = 5;
const COUNTS: usize = Count::Called as usize + 1;

#[derive(Clone, Copy)]
pub(super) enum Count {
    Logins,
    FailedLogins,
    IdleDropped,
    ActiveDropped,
    Reads,
    Writes,
    /// Failed statements of active clients, and failed first queries.
    Errors,
    /// Clients that have answered a roll call.
    Called,
}

#[derive(Default)]
pub(super) struct Tally {
    counts: [[usize; COUNTS]; NODES],
    /// The duration of each statement of an active client.
    pub(super) millis: Vec<f64>,
    /// Why a login or a statement has failed last.
    pub(super) last_error: Option<String>,
}

impl Tally {
    pub(super) fn add(&mut self, node: usize, count: Count) {
        self.counts[node - 1][count as usize] += 1;
    }

    pub(super) fn fail(&mut self, node: usize, count: Count, error: &impl Display) {
        self.add(node, count);
        self.last_error = Some(format!("node{node}: {error}"));
    }

    pub(super) fn of(&self, node: usize, count: Count) -> usize {
        self.counts[node - 1][count as usize]
    }

    pub(super) fn sum(&self, count: Count) -> usize {
        (1..=NODES).map(|node| self.of(node, count)).sum()
    }

    /// The clients whose connection has ended.
    pub(super) fn dropped(&self) -> usize {
        self.sum(Count::IdleDropped) + self.sum(Count::ActiveDropped)
    }

    pub(super) fn absorb(&mut self, later: Self) {
        let sums = self.counts.as_flattened_mut().iter_mut();
        sums.zip(later.counts.as_flattened())
            .for_each(|(sum, count)| *sum += count);
        self.millis.extend(later.millis);
        self.last_error = later.last_error.or(self.last_error.take());
    }

    /// Encodes the tally as one line of text.
    pub(super) fn encode(&self) -> String {
        json!([self.counts, self.millis, self.last_error]).to_string()
    }

    pub(super) fn decode(line: &str) -> serde_json::Result<Self> {
        let (counts, millis, last_error) = serde_json::from_str(line)?;
        Ok(Self {
            counts,
            millis,
            last_error,
        })
    }
}
