//! Detects that this node's data directory went back in time, and decides when the loss is made good.

use std::io;

use quorumsql_proto::peer as pb;

use super::{Abstention, Participation};
use crate::log_store::KnownPosition;
use crate::type_config::{LogId, or_zero, term_of};

/// An append that this node has accepted.
#[derive(Clone, Copy)]
pub(super) struct Accepted {
    pub(super) leader_term: u64,
    pub(super) leader_commit: u64,
    /// The index that this member has acknowledged earlier, as far as the leader knows.
    pub(super) acknowledged: u64,
    /// This node's log equals the leader's up to here.
    pub(super) matched: LogId,
}

impl Accepted {
    /// Whether log and tables hold all that the cluster may rely on. The log need not reach `reverted_from`, because a
    /// new leader may have dropped uncommitted entries.
    fn completes_refill(self, reverted_from: u64, applied: u64) -> bool {
        // A new leader's commit index may be outdated, but its own entries follow all that was committed before.
        term_of(&self.matched) == self.leader_term
            && self.matched.index >= self.leader_commit.max(self.acknowledged)
            && applied >= reverted_from.min(self.leader_commit)
    }
}

impl Participation {
    /// Calls [`Self::verify_log`] with what voters have answered to a status report.
    pub(crate) async fn verify_log_by(&self, answers: &[pb::ReportAnswer]) -> io::Result<()> {
        let terms = answers
            .iter()
            .filter_map(|answer| Some(answer.reports.first()?.term));
        let indexes = answers.iter().map(|answer| answer.acknowledged_index);
        let known = KnownPosition {
            term: terms.max().unwrap_or(0),
            index: indexes.max().unwrap_or(0),
        };
        self.verify_log(known).await
    }

    /// Withholds this node's vote if its log ends before the position that a peer knows.
    pub(crate) async fn verify_log(&self, known: KnownPosition) -> io::Result<()> {
        match self.log.reverted_from() {
            Some(from) if known.term > from.term => {
                let raised = KnownPosition {
                    term: known.term,
                    ..from
                };
                return self.log.set_reverted_from(Some(raised)).await;
            }
            Some(_) => return Ok(()),
            None => {}
        }
        // After a crash during the installation of a snapshot, the tables or the snapshot are ahead of the log.
        let snapshot = self
            .snapshots
            .current()
            .and_then(|current| current.meta.last_log_id);
        let held = (or_zero(self.log.last()).index)
            .max(or_zero(snapshot).index)
            .max(self.applied_index());
        if held >= known.index {
            return Ok(());
        }
        tracing::error!(
            held,
            acknowledged = known.index,
            "the data directory went back in time: this node does not vote until the leader has refilled its log"
        );
        self.log.set_reverted_from(Some(known)).await
    }

    /// Fails for a leader that a forgotten vote may have deposed. With this node's answers, that leader could commit
    /// beside its successor.
    pub(super) fn check_leader(&self, term: u64) -> Result<(), Abstention> {
        match self.log.reverted_from() {
            Some(from) if term < from.term => Err(Abstention::Reverted(from.index)),
            Some(_) | None => Ok(()),
        }
    }

    /// Gives the vote back if `accepted` completes the refill.
    pub(super) async fn note_accepted(&self, accepted: Accepted) -> io::Result<()> {
        match self.log.reverted_from() {
            Some(from) if accepted.completes_refill(from.index, self.applied_index()) => {
                tracing::info!("the leader has refilled the log: this node takes part again");
                self.log.set_reverted_from(None).await
            }
            Some(_) | None => Ok(()),
        }
    }

    fn applied_index(&self) -> u64 {
        self.state.watch().borrow().index
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::type_config::log_id;

    #[test]
    fn a_refill_needs_the_leaders_term_and_all_that_was_committed_or_acknowledged() {
        for (matched, leader_commit, acknowledged, applied, expected) in [
            (log_id(3, 20), 20, 20, 20, true),
            (log_id(2, 20), 20, 0, 20, false),
            (log_id(3, 20), 21, 0, 20, false),
            (log_id(3, 19), 19, 20, 19, false),
            (log_id(3, 20), 20, 20, 19, false),
            // A new leader has dropped the entries from 16 on.
            (log_id(3, 16), 16, 0, 16, true),
            // Under load, apply never reaches the commit index.
            (log_id(3, 90), 89, 89, 70, true),
        ] {
            let accepted = Accepted {
                leader_term: 3,
                leader_commit,
                acknowledged,
                matched,
            };
            assert_eq!(
                accepted.completes_refill(20, applied),
                expected,
                "{matched}, commit {leader_commit}, applied {applied}"
            );
        }
    }
}
