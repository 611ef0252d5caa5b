//! The part of upkeep that runs in step `promote`. These rules keep the conditions that
//! `succession` relies on.

use quorumsql_types::ServerAddress;

use super::Upkeep;
use crate::promotion::Work;

impl Upkeep<'_> {
    /// The next work towards a protected target.
    pub(in crate::promotion) fn work_before_opening(&self) -> Option<Work> {
        (self.attach_ackers())
            .or_else(|| self.require())
            .or_else(|| self.protect())
            .filter(|_| self.own.is_prepared())
    }

    /// Whether the target can become protected only through work that could lose its commits.
    pub(in crate::promotion) fn must_open_first(&self) -> bool {
        let situation = self.situation;
        let ackers = &self.promotion.ackers;
        let would_forget = |acker: &ServerAddress| {
            let both = situation
                .answer(acker)
                .zip(self.promotion.position.as_ref());
            both.is_some_and(|(replica, position)| {
                replica.link_to(self.writer).is_some()
                    && self.enlistment(replica).is_some()
                    && !(replica.remembers && position.contains(&replica.received))
            })
        };
        (ackers.iter()).all(|acker| situation.objection(acker).is_some())
            || !situation.is_pgsql() && ackers.iter().any(would_forget)
            || self.free_commits().is_some()
    }
}
