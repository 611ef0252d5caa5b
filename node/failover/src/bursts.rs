//! Paces the probe bursts, in which the leader asks all nodes to probe a server at once.
//!
//! A request that comes too soon after the last burst is delayed and not dropped, because the
//! request may concern a newer change.

use std::collections::{HashMap, HashSet};
use std::time::{Duration, Instant};

use quorumsql_topology::ServerId;

/// The requested bursts and the recent bursts.
#[derive(Debug, Default)]
pub(super) struct Bursts {
    wanted: HashSet<ServerId>,
    /// The time until which each server gets no further burst.
    resting: HashMap<ServerId, Instant>,
}

impl Bursts {
    /// Requests a burst for `servers`. Returns whether any of the requests is new.
    pub(super) fn request(&mut self, servers: impl IntoIterator<Item = ServerId>) -> bool {
        let before = self.wanted.len();
        self.wanted.extend(servers);
        self.wanted.len() > before
    }

    /// Returns the servers to probe now, and the time at which the next delayed burst is due.
    pub(super) fn take_due(
        &mut self,
        burst_min: Duration,
        now: Instant,
    ) -> (Vec<ServerId>, Option<Instant>) {
        self.resting.retain(|_, until| *until > now);
        let due: Vec<ServerId> = self
            .wanted
            .extract_if(|server| !self.resting.contains_key(server))
            .collect();
        self.resting
            .extend(due.iter().map(|server| (server.clone(), now + burst_min)));
        (
            due,
            self.wanted
                .iter()
                .filter_map(|server| self.resting.get(server))
                .min()
                .copied(),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::message::ReportedServer;

    #[test]
    fn a_change_starts_a_burst_at_once_and_at_most_five_a_second() {
        let mut bursts = Bursts::default();
        let start = Instant::now();
        let burst_min = Duration::from_millis(200);
        let at = |ms| start + Duration::from_millis(ms);
        let [flapping, other] = [1, 2].map(|port| ReportedServer::Mysql("db".into(), port).id());
        let sent = (0..1000).filter(|ms| {
            bursts.request([flapping.clone()]);
            !bursts.take_due(burst_min, at(*ms)).0.is_empty()
        });
        assert_eq!(sent.collect::<Vec<_>>(), [0, 200, 400, 600, 800]);
        bursts.request([other.clone()]);
        assert_eq!(
            bursts.take_due(burst_min, at(999)),
            (vec![other], Some(at(1000)))
        );
        assert_eq!(
            bursts.take_due(burst_min, at(1000)),
            (vec![flapping], None),
            "the last request is not lost"
        );
    }
}
