//! Decides when a replica with a defect confirms commits, and when defects end the protection.

use quorumsql_types::ServerAddress;

use super::Upkeep;
use crate::promotion::Inspection;

impl Upkeep<'_> {
    /// Whether `server` has a defect, and the other synchronous replicas suffice for a failover.
    /// While listed, the server may alone receive the last commit, which would refuse the failover.
    pub(super) fn is_defective_spare(&self, server: &ServerAddress) -> bool {
        let situation = self.situation;
        let substitutes = self.well().filter(|(other, replica)| {
            replica.defect().is_none() && situation.objection(other).is_none()
        });
        situation
            .answer(server)
            .and_then(Inspection::defect)
            .is_some()
            && substitutes.count() >= usize::from(situation.domain.policy.min_copies)
    }

    /// Why no replica is sure to hold the acknowledged writes intact. A promotion first opens its
    /// target, which would otherwise wait for a protection that cannot come.
    pub(super) fn defect_of_domain(&self) -> Option<String> {
        if self.promotion.step.is_some() {
            return None;
        }
        if let Some(lack) = self.own.lossy_setting() {
            return Some(format!("{}: {}", self.writer, lack.problem));
        }
        let defect = |acker| self.situation.answer(acker)?.defect();
        let ackers = &self.promotion.ackers;
        let first = ackers.first()?;
        let problem = &defect(first)?.problem;
        let have_all = ackers.iter().all(|acker| defect(acker).is_some());
        have_all.then(|| format!("no synchronous replica could be promoted; {first}: {problem}"))
    }

    /// Whether the protection must wait for the writer's checks, or for the first replica's.
    pub(super) fn awaits_checks(&self) -> bool {
        self.promotion.step.is_none()
            && (self.own.has_unanswered_check()
                || !self.well().any(|(_, replica)| replica.has_passed_checks()))
    }
}
