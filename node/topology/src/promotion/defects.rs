//! Keeps a replica from being promoted if its log is complete but its tables may be wrong: a
//! setting lets the replica drop changes, or the replica sorts text in another order than its indexes.
//!
//! Such a replica still follows the writer, and confirms commits while `min_copies` needs it, so a
//! defect stops no write. `FORCE` promotes the replica anyway. A replica with another order also
//! serves no reads, because a search in an index can miss rows there.

use super::rehearsal::{Cause, Effect, Problem};
use super::situation::entry;
use super::{Entry, Inspection, Lack, LackKind, Situation};
use crate::decide::Action;
use crate::{Assignment, Reason, Role};

/// The role of a replica that sorts text in another order than its indexes.
pub const MISORDERED: Assignment = Assignment::new(Role::Excluded, Reason::Collation);

/// The comparison of a PostgreSQL server's collations with those that its indexes were built with.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Collations {
    /// Whether the server's promotion would change the order of text.
    pub order: SortOrder,
    /// The mismatch to report. A writer can have one too.
    pub mismatch: Option<Lack>,
}

/// How a server sorts text, compared with the writer. The best case comes first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub enum SortOrder {
    /// Every used collation has the writer's version, or the recorded one.
    #[default]
    Same,
    /// The server has other libraries, and some database cannot be read.
    Unverified,
    /// The comparison is under way.
    Pending,
    /// A used collation has neither the writer's version nor the recorded one.
    Differs,
}

impl Inspection {
    /// A setting with which the server can drop an acknowledged write.
    pub(super) fn lossy_setting(&self) -> Option<&Lack> {
        self.lacks.iter().find(|lack| lack.kind == LackKind::Lossy)
    }

    /// Whether the question for a lossy setting is still open.
    pub(super) fn has_unanswered_check(&self) -> bool {
        self.lacks
            .iter()
            .any(|lack| lack.kind == LackKind::Unanswered)
    }

    /// The evidence that this replica's promotion could lose or damage data.
    pub(super) fn defect(&self) -> Option<&Lack> {
        let Collations { order, mismatch } = &self.fitness.collations;
        let misorder = mismatch.as_ref().filter(|_| *order == SortOrder::Differs);
        self.lossy_setting().or(misorder)
    }

    /// Whether the replica's checks have ended, and have found no defect.
    pub(super) fn has_passed_checks(&self) -> bool {
        self.defect().is_none() && self.fitness.collations.order != SortOrder::Pending
    }
}

/// The entry that takes a replica with another order out of the readers, or brings back one that has
/// been repaired. A comparison without a result changes nothing.
pub(super) fn place_readers(situation: &Situation<'_>) -> Option<Entry> {
    let state = situation.state;
    let is_settled = state.is_managed(situation.domain) && state.promotion.step.is_none();
    if !is_settled || !situation.is_automatic() {
        return None;
    }
    situation.answers().find_map(|(server, own)| {
        let before = *state.roles.get(server)?;
        let (role, change) = match own.fitness.collations.order {
            SortOrder::Differs if before.role == Role::Reader => (
                MISORDERED,
                format!("serves no reads: {}", Reason::Collation.explanation()),
            ),
            SortOrder::Same if before == MISORDERED && !own.is_writable => (
                Assignment::new(Role::Reader, Reason::FollowDatabase),
                "sorts text as the primary does, and serves reads again".into(),
            ),
            _ => return None,
        };
        let summary = format!("{server} {change}");
        let promotion = state.promotion.clone();
        Some(Entry {
            roles: vec![(server.clone(), role)],
            ..entry(Action::Place, Reason::Collation, summary, promotion)
        })
    })
}

/// The rehearsal's problems for collations. The rehearsed choice reports a refusal separately.
pub(super) fn problems(situation: &Situation<'_>) -> Vec<Problem> {
    let problem = |(server, own): (_, &Inspection)| {
        let Lack {
            problem, remedy, ..
        } = own.fitness.collations.mismatch.as_ref()?;
        Some(Problem::new(
            server,
            Cause::Collation,
            Effect::Degraded,
            problem,
            remedy.to_string(),
        ))
    };
    situation.answers().filter_map(problem).collect()
}
