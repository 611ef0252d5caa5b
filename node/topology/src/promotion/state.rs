//! The state in the Raft log about a managed domain's protection and promotion.

use std::collections::BTreeSet;

use quorumsql_types::ServerAddress;

use crate::{Assignment, Position, Reason, words};

/// The role of the old writer of a switchover, from step `revoke` on.
pub const SWITCHED_OVER: Assignment = Assignment::latched(Reason::Switchover);

/// The executor's columns of `failover_state`. The default is an unprotected domain.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Promotion {
    /// Every acknowledged write is on a synchronous replica, and the writer acknowledges only such
    /// writes.
    pub protected: bool,
    /// The synchronous replicas: every replica that may confirm commits.
    pub ackers: BTreeSet<ServerAddress>,
    /// The current step; `None` if no promotion is under way.
    pub step: Option<Step>,
    /// The writer that the promotion replaces.
    pub old_writer: Option<ServerAddress>,
    /// The next writer, once an operator or the executor has chosen it.
    pub target: Option<ServerAddress>,
    /// The position that the next writer must have. This is the watermark, and from step `promote`
    /// on a synchronous replica's position when the target was chosen or the promotion abandoned.
    pub position: Option<Position>,
    /// An operator began the promotion, so it continues in a frozen domain.
    pub by_operator: bool,
    /// The operator accepts the loss of acknowledged writes.
    pub forced: bool,
}

words! {
    /// The steps of a promotion.
    Step {
        /// A switchover waits for the work on the old writer.
        Drain = "drain",
        /// The synchronous replicas are cut off from the old writer, and apply their backlog.
        Revoke = "revoke",
        /// The target becomes the primary, and gets its synchronous replicas.
        Promote = "promote",
    }
}

impl Promotion {
    /// Whether the old writer is being opened again.
    pub fn goes_back(&self) -> bool {
        self.step == Some(Step::Promote) && self.target == self.old_writer
    }
}
