//! How far the other members have said that their logs go. A member that went back in time cannot know that itself.

use std::collections::BTreeMap;

use openraft::raft::{AppendEntriesRequest, AppendResult};
use parking_lot::Mutex;

use crate::type_config::{TypeConfig, or_zero};

/// The acknowledgements since this process started, by node id.
#[derive(Default)]
pub(crate) struct Acknowledged(Mutex<BTreeMap<u64, Indexes>>);

#[derive(Default)]
struct Indexes {
    /// The last committed entry that the member has held. No leader removes such an entry.
    committed: u64,
    /// The term in which this node led, and the last entry that the member has stored in that term. A later leader may
    /// remove that entry.
    matched: (u64, u64),
}

impl Acknowledged {
    /// Records a member's answer to this leader.
    pub(crate) fn note_append(
        &self,
        id: u64,
        request: &AppendEntriesRequest<TypeConfig>,
        answer: &AppendResult<TypeConfig>,
    ) {
        let Ok(Some(matched)) = answer else { return };
        let committed = matched.index.min(or_zero(request.leader_commit).index);
        let mut members = self.0.lock();
        let known = members.entry(id).or_default();
        known.committed = known.committed.max(committed);
        known.matched = known
            .matched
            .max((request.vote.leader_id.term, matched.index));
    }

    /// Records the applied index of a status report. Applied entries are committed, and durable on the member (R2).
    pub(crate) fn note_applied(&self, id: u64, index: u64) {
        let mut members = self.0.lock();
        let known = members.entry(id).or_default();
        known.committed = known.committed.max(index);
    }

    /// The index that the member's log must reach under any leader.
    pub(crate) fn committed(&self, id: u64) -> u64 {
        self.0.lock().get(&id).map_or(0, |known| known.committed)
    }

    /// The index that the member's log must reach while the member knows no term after `term`.
    pub(super) fn in_term(&self, id: u64, term: u64) -> u64 {
        self.0
            .lock()
            .get(&id)
            .map_or(0, |known| match known.matched {
                (led, index) if led == term => index.max(known.committed),
                _ => known.committed,
            })
    }

    /// Forgets the nodes that have left.
    pub(crate) fn retain(&self, is_kept: impl Fn(u64) -> bool) {
        self.0.lock().retain(|id, _| is_kept(*id));
    }
}
