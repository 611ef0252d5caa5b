//! Finds the session that most likely blocks the others. A node does not see a server's locks, so
//! it takes the oldest transaction, lock or running statement.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use futures::future::join_all;
use quorumsql_config::Protocol;
use quorumsql_observe::stats::inventory::SessionRow;
use quorumsql_topology::decide::AlertKind;
use serde::{Deserialize, Serialize};

use super::finding::prefix;
use crate::members::StatsRequest;
use crate::{PROTOCOLS, Statistics};

/// The oldest holder of a connection in one hostgroup.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Blocker {
    /// `mysql` or `pgsql`.
    pub(super) protocol: String,
    pub(super) hostgroup: u32,
    pub(super) busy_ms: u64,
    /// The result of [`describe`].
    pub(super) text: String,
}

/// The sentences that name a session in an alert.
pub(super) fn describe(session: &SessionRow) -> String {
    let user = session.origin.as_deref().map_or("", |origin| &origin.user);
    let state = match (session.command == "Sleep", session.summary.in_transaction) {
        (true, true) => "is idle in a transaction",
        (true, false) => "is idle",
        (false, _) => "runs a statement",
    };
    format!(
        "The oldest holder is session {} of user {user} from {}. It has held its connection for \
         {} s, and {state}.",
        session.id,
        session.client,
        session.held.as_secs()
    )
}

impl Statistics {
    /// This node's sessions that hold a server connection, the likeliest blocker first.
    pub(super) async fn holders(&self, protocol: Protocol) -> Vec<SessionRow> {
        let mut sessions = self.dataplane.active_sessions(protocol, 0).await;
        sessions.retain(|session| session.server.is_some());
        sessions.sort_by_key(|session| Reverse((session.busy_time(), session.held)));
        sessions
    }

    /// This node's likeliest blocker in each hostgroup.
    pub(crate) async fn own_blockers(&self) -> Vec<Blocker> {
        let mut blockers = Vec::new();
        for protocol in PROTOCOLS {
            let mut hostgroups = BTreeSet::new();
            for session in self.holders(protocol).await {
                if let Some((hostgroup, busy)) = session.summary.hostgroup.zip(session.busy_time())
                    && hostgroups.insert(hostgroup)
                {
                    blockers.push(Blocker {
                        protocol: prefix(protocol).into(),
                        hostgroup: hostgroup.0,
                        busy_ms: busy.as_millis() as u64,
                        text: describe(&session),
                    });
                }
            }
        }
        blockers
    }

    /// Asks all members for the blocker of each primary that answers no writes, and logs it
    /// once. Only the leader reports such a stall, but the session may be on any node.
    pub(super) async fn find_blockers(&self) {
        let own = self
            .problems
            .own()
            .into_iter()
            .map(|reported| reported.problem);
        let stalls = Vec::from_iter(own.filter(|own| own.name == AlertKind::Stalled.as_str()));
        let mut candidates = Vec::new();
        if !stalls.is_empty() {
            let members = self.consensus.status().expected_members().into_iter();
            let calls =
                members.map(|member| self.ask::<Vec<Blocker>>(member, StatsRequest::Blockers));
            let answers = join_all(calls).await.into_iter().flatten();
            candidates.extend(answers.flat_map(|(_, blockers, _)| blockers));
        }
        let mut blockers = self.problems.blockers.lock();
        let earlier = std::mem::take(&mut *blockers);
        for stall in stalls {
            let in_hostgroup = candidates.iter().filter(|blocker| {
                blocker.protocol == stall.protocol && Some(blocker.hostgroup) == stall.hostgroup
            });
            let Some(oldest) = in_hostgroup.max_by_key(|blocker| blocker.busy_ms) else {
                continue;
            };
            let is_logged = earlier.iter().any(|logged| {
                logged.protocol == oldest.protocol && logged.hostgroup == oldest.hostgroup
            });
            if !is_logged {
                tracing::warn!(
                    subject = stall.subject,
                    cause = oldest.text,
                    "writes are stalled"
                );
            }
            blockers.push(oldest.clone());
        }
    }
}
