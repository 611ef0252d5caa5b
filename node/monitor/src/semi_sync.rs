//! Determines which part of a MariaDB writer's position has been acknowledged to clients.
//!
//! MariaDB's position includes commits that still wait for a semi-synchronous replica. If the
//! writer dies then, the replica lacks those commits, and yet no acknowledged write is lost. MySQL
//! with `AFTER_SYNC` adds a commit to `gtid_executed` only after the wait.

use quorumsql_topology::status::{Columns as _, TextRow};
use quorumsql_topology::{MysqlFacts, Position};

/// Must run after the position is read, so that a waiting commit in the position is seen as
/// waiting.
pub(super) const STATEMENT: &str = "SHOW GLOBAL STATUS LIKE 'Rpl_semi_sync_master_%'";

/// The state kept of a writer between probes.
#[derive(Default)]
pub(super) struct SemiSync {
    acknowledged: Option<Position>,
    /// The position and the count of acknowledged commits at the last probe.
    previous: Option<(Option<Position>, u64)>,
}

impl SemiSync {
    /// Whether the status must be read to tell which part of `facts` is acknowledged.
    pub(super) fn is_in_doubt(&self, facts: &MysqlFacts) -> bool {
        self.acknowledged != facts.position
    }

    /// Completes `facts` by the answer to [`STATEMENT`].
    pub(super) fn on_status(&mut self, facts: &mut MysqlFacts, status: TextRow<'_>) {
        let number = |name| status.number::<u64>(name).unwrap_or(0);
        let count = number("Rpl_semi_sync_master_yes_tx");
        let previous = self.previous.replace((facts.position.clone(), count));
        if number("Rpl_semi_sync_master_wait_sessions") == 0 {
            return self.acknowledged.clone_from(&facts.position);
        }
        // Under load some commit always waits. Commits are acknowledged in order, so a higher count
        // covers the previous position.
        if let Some((position, _)) = previous.filter(|(_, before)| count > *before) {
            self.acknowledged = position;
        }
        (facts.commits_wait, facts.acknowledged) = (true, self.acknowledged.clone());
    }

    /// Completes `facts` when [`STATEMENT`] got no answer, as when the writer dies during a probe.
    /// Commits that were seen waiting still count as waiting. A position that was never checked
    /// counts as fully acknowledged.
    pub(super) fn on_silence(&self, facts: &mut MysqlFacts) {
        if (self.previous.as_ref()).is_some_and(|(position, _)| *position == facts.position) {
            (facts.commits_wait, facts.acknowledged) = (true, self.acknowledged.clone());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::row::{first_row, scripted};
    use super::*;

    #[test]
    fn a_position_is_acknowledged_when_no_commit_waits_or_later_ones_were() {
        let mut semi_sync = SemiSync::default();
        let position = |sequence: u64| Position::GtidList(format!("0-1-{sequence}"));
        for (at, waiting, count, expected) in [
            (5, 1, 4, None),
            (5, 0, 5, Some(5)),
            (20, 3, 17, Some(5)),
            (40, 2, 38, Some(20)),
            (41, 3, 38, Some(20)),
        ] {
            let mut facts = MysqlFacts {
                position: Some(position(at)),
                ..MysqlFacts::default()
            };
            let status = scripted(&format!(
                "Rpl_semi_sync_master_wait_sessions={waiting} Rpl_semi_sync_master_yes_tx={count}"
            ));
            semi_sync.on_status(&mut facts, first_row(&status).unwrap());
            assert_eq!(
                (facts.commits_wait, &semi_sync.acknowledged),
                (waiting > 0, &expected.map(position))
            );
        }
    }

    #[test]
    fn a_writer_that_dies_during_a_probe_acknowledges_no_waiting_commit() {
        let mut semi_sync = SemiSync::default();
        let at = |sequence: u64| MysqlFacts {
            position: Some(Position::GtidList(format!("0-1-{sequence}"))),
            ..MysqlFacts::default()
        };
        for (sequence, waiting) in [(14, 0), (16, 1)] {
            let status = scripted(&format!(
                "Rpl_semi_sync_master_wait_sessions={waiting} Rpl_semi_sync_master_yes_tx=14"
            ));
            semi_sync.on_status(&mut at(sequence), first_row(&status).unwrap());
        }
        let mut same = at(16);
        let mut later = at(17);
        semi_sync.on_silence(&mut same);
        semi_sync.on_silence(&mut later);
        assert!(same.commits_wait);
        assert_eq!(same.acknowledged, at(14).position);
        assert_eq!(later, at(17));
    }
}
