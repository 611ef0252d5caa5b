//! Keeps the following side of a cutover out of the checks. That side has its own primary and
//! refuses clients on purpose; `FAILOVER PREPARE … TO` checks it.

use crate::Checker;
use crate::checks::findings::{Check, Finding, Findings};
use crate::facts::group::Group;

impl Checker {
    /// Removes the following sides from `groups`, and reports those that have stopped following.
    pub(crate) async fn omit_following_sides(&self, groups: &mut [Group], findings: &mut Findings) {
        let effective = self.surveyor.runtime.effective();
        for domain in effective.committed.domains.iter() {
            let is_own = |group: &&mut Group| {
                group.protocol == domain.id.protocol
                    && group.hostgroups.contains(&domain.id.writer.0)
            };
            let Some(group) = groups.iter_mut().find(is_own) else {
                continue;
            };
            let side = self.operator.following_side(domain).await;
            group
                .servers
                .retain(|server| !side.servers.contains(&server.to_string()));
            if let Some(fault) = side.fault {
                findings.add(Finding::warning(Check::Replication, fault).of(group.protocol));
            }
        }
    }
}
