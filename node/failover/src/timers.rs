//! Ends the states that expire: a freeze, a downtime, and the period in which failovers are
//! counted.
//!
//! The Raft log measures no time, so the leader ends each state with an entry. A new leader starts
//! the full duration again.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use quorumsql_config::ServerAddress;
use quorumsql_store::failover::{DomainRecord, Pause};

use super::entry::DomainChange;

/// When the leader first saw each timer of one domain.
#[derive(Debug, Default)]
pub(super) struct Timers(HashMap<Timer, Instant>);

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
enum Timer {
    /// A freeze or a downtime, identified by the log index at which it began.
    Pause(u64),
    Window,
}

impl Timers {
    /// Updates the timers from `record`, and returns the change that ends one expired state.
    pub(super) fn expired(
        &mut self,
        record: &DomainRecord,
        window: Duration,
        now: Instant,
    ) -> Option<DomainChange> {
        let timed = |pause: &Pause, end| {
            Some((
                Timer::Pause(pause.started_index),
                Duration::from_secs(pause.duration_s?.into()),
                end,
            ))
        };
        let mut running: Vec<_> = record
            .freeze
            .iter()
            .filter_map(|freeze| timed(freeze, DomainChange::Unfreeze))
            .collect();
        for ((host, port), downtime) in &record.downtimes {
            running.extend(timed(
                downtime,
                DomainChange::EndDowntime(ServerAddress {
                    host: host.as_str().into(),
                    port: *port,
                }),
            ));
        }
        running.extend((record.openings_in_window > 0).then_some((
            Timer::Window,
            window,
            DomainChange::EndWindow,
        )));
        self.0 = running
            .iter()
            .map(|(timer, ..)| (*timer, self.0.get(timer).copied().unwrap_or(now)))
            .collect();
        running
            .into_iter()
            .find(|(timer, duration, _)| now.duration_since(self.0[timer]) >= *duration)
            .map(|(.., end)| end)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_timer_runs_from_when_the_holder_saw_it_and_a_repeated_freeze_starts_again() {
        let (mut timers, start) = (Timers::default(), Instant::now());
        let mut at = |s, record: &DomainRecord| {
            timers.expired(
                record,
                Duration::from_secs(300),
                start + Duration::from_secs(s),
            )
        };
        let pause = |started_index, duration_s| Pause {
            author: String::new(),
            reason: String::new(),
            duration_s,
            started_index,
        };
        let mut record = DomainRecord {
            freeze: Some(pause(7, Some(10))),
            openings_in_window: 1,
            ..DomainRecord::default()
        };
        record
            .downtimes
            .insert(("db".into(), 1), pause(8, Some(60)));
        assert!(at(0, &record).is_none());
        record.freeze = Some(pause(9, Some(10)));
        assert!(at(9, &record).is_none() && at(18, &record).is_none());
        assert!(matches!(at(19, &record), Some(DomainChange::Unfreeze)));
        record.freeze = Some(pause(10, None));
        assert!(
            matches!(at(60, &record), Some(DomainChange::EndDowntime(server)) if server.port == 1)
        );
        record.downtimes.clear();
        assert!(at(299, &record).is_none());
        assert!(matches!(at(300, &record), Some(DomainChange::EndWindow)));
    }
}
