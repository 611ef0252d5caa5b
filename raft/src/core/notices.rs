//! Tells the other members that stored code has changed. The notices are opaque to consensus.
//!
//! A client waits for its notice, so a member that does not answer delays it only briefly, and
//! delays no later notice until the member is heard again.

use std::collections::HashMap;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use futures::future::join_all;
use parking_lot::Mutex;
use quorumsql_proto::peer as pb;
use tokio::sync::Semaphore;
use tokio::time::timeout;

use super::Core;
use crate::status::MemberStatus;

/// The longest wait for a member's answer.
const WAIT: Duration = Duration::from_millis(500);
/// The time for which a notice is still offered to a slow member.
const DEADLINE: Duration = Duration::from_secs(5);
/// The most calls at a time that nobody waits for. Silent members get no further notices.
const MAX_UNAWAITED: usize = 256;

/// Takes another member's notice. The error says why the notice cannot be read.
pub type NoticeHandler = Box<dyn Fn(&str) -> Result<(), String> + Send + Sync>;

pub(crate) struct Notices {
    pub(crate) handler: OnceLock<NoticeHandler>,
    /// When each member has last let a notice wait in vain, unless it has answered one since.
    missed: Mutex<HashMap<u64, Instant>>,
    unawaited: Arc<Semaphore>,
}

impl Default for Notices {
    fn default() -> Self {
        Self {
            handler: OnceLock::new(),
            missed: Mutex::default(),
            unawaited: Arc::new(Semaphore::new(MAX_UNAWAITED)),
        }
    }
}

impl Notices {
    /// Whether nothing was heard of `member` since it has missed a notice.
    fn is_silent(&self, member: &MemberStatus) -> bool {
        let contact = (member.contact_ms).map_or(Duration::MAX, Duration::from_millis);
        let missed = self.missed.lock().get(&member.node_id).copied();
        missed.is_some_and(|missed| contact >= missed.elapsed())
    }
}

impl Core {
    /// Sends a notice to all other members. Failures are ignored: such a member polls its servers.
    pub(crate) async fn notify_others(self: Arc<Self>, json: String) {
        let members = self.status().expected_members();
        let others = members
            .into_iter()
            .filter(|member| member.node_id != self.identity.node_id);
        join_all(others.map(|member| self.notify(member, json.clone()))).await;
    }

    async fn notify(self: &Arc<Self>, member: MemberStatus, json: String) {
        let node_id = member.node_id;
        let is_silent = self.notices.is_silent(&member);
        let place = Arc::clone(&self.notices.unawaited).try_acquire_owned().ok();
        if is_silent && place.is_none() {
            return;
        }
        let Ok(mut client) = self.peers.internal(node_id, &member.raft_addr) else {
            return;
        };
        let core = Arc::clone(self);
        let call = quorumsql_tasks::spawn(async move {
            let limit = if place.is_some() { DEADLINE } else { WAIT };
            let answer = timeout(limit, client.notify(pb::NotifyRequest { json })).await;
            drop(place);
            let is_taken = matches!(answer, Ok(Ok(_)));
            if is_taken {
                core.notices.missed.lock().remove(&node_id);
            }
            is_taken
        });
        if is_silent {
            return;
        }
        let began = Instant::now();
        let is_taken = matches!(timeout(WAIT, call).await, Ok(Ok(true)));
        // A quick refusal, as from an earlier build, has delayed nobody.
        if !is_taken && began.elapsed() >= WAIT / 2 {
            self.notices.missed.lock().insert(node_id, Instant::now());
        }
    }
}
