//! Finds evidence against two premises of the proof: that only the ackers confirm commits, and that
//! all positions belong to one history. While there is a doubt, the domain is not protected.

mod confirmations;
pub(super) mod timelines;

use quorumsql_types::ServerAddress;

pub(super) use self::confirmations::Confirmations;
use super::situation::entry;
use super::{Cause, Entry, Memory, Promotion, Rehearsal, Situation, Step};
use crate::Reason;
use crate::decide::{Action, Alert, AlertKind};

/// A reason to distrust the proof. The texts stay the same while the cause lasts.
pub(super) struct Doubt {
    server: ServerAddress,
    problem: String,
    remedy: String,
}

/// The doubt of this round. From step `promote` on, and with `FORCE`, no proof is left to protect.
pub(super) fn find(situation: &Situation<'_>, memory: &mut Memory) -> Option<Doubt> {
    let state = situation.state;
    let promotion = situation.promotion();
    let is_past = promotion.step == Some(Step::Promote) && !promotion.protected;
    memory.is_in_doubt = false;
    if is_past || promotion.forced || !state.is_managed(situation.domain) {
        memory.confirmations = Confirmations::default();
        return None;
    }
    let writer = (promotion.old_writer.as_ref()).or_else(|| state.writers().next())?;
    let doubt = timelines::doubt(situation, writer);
    if timelines::needs_adoption(situation, writer) {
        // The positions so far belong to another history.
        memory.confirmations = Confirmations::default();
    }
    let doubt = doubt.or((memory.confirmations).check(situation, &memory.earlier, writer));
    // A new leader needs two rounds to find what its predecessor knew.
    memory.is_in_doubt = doubt.is_some() || !matches!(memory.earlier.get(writer), Some(Ok(_)));
    doubt
}

impl Doubt {
    /// The entry that ends the protection, unless the Raft log has it already.
    pub(super) fn entry(&self, situation: &Situation<'_>) -> Option<Entry> {
        let roles = Vec::from_iter(timelines::mark_of_rollback(situation));
        let promotion = Promotion {
            protected: false,
            ..situation.promotion().clone()
        };
        (situation.promotion().protected || !roles.is_empty()).then(|| Entry {
            roles,
            ..entry(
                Action::Unprotect,
                Reason::Upkeep,
                self.problem.clone(),
                promotion,
            )
        })
    }

    /// Replaces the general advice for an unprotected domain, which would not help.
    pub(super) fn explain(&self, alerts: &mut Vec<Alert>, rehearsal: Option<&mut Rehearsal>) {
        let Self {
            server,
            problem,
            remedy,
        } = self;
        alerts.retain(|alert| match alert.kind {
            AlertKind::NeedsRejoin => alert.server.as_ref() != Some(server),
            kind => kind != AlertKind::Unprotected,
        });
        alerts.push(Alert {
            kind: AlertKind::Unprotected,
            server: Some(server.clone()),
            text: format!("{problem}. A failover would be refused. To do: {remedy}"),
        });
        let problems = rehearsal.into_iter().flat_map(|one| &mut one.problems);
        for refusal in problems.filter(|one| one.cause == Cause::Choice) {
            refusal.problem.clone_from(problem);
            refusal.remedy.clone_from(remedy);
        }
    }
}
