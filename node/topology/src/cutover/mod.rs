//! Moves a PostgreSQL domain to servers that follow it by logical replication. A *side* is the
//! members with one system identifier. A side is *closed* while the connection limits of its
//! databases are 0.
//!
//! ```text
//! attach ─► drain ─► fence ─► catch_up ─► turn ═► open ─► tidy      ═► is the deciding entry
//!    └────────┴────────┴─────────┴─────────┴────► undo ────┘
//! ```
//!
//! **At most one side admits clients' writes, and that side has every acknowledged write.**
//!
//! 1. The target is closed at the start, and every round checks that. The executor opens only the
//!    writer of the side that the Raft log names (`ending`). So before the deciding entry only the
//!    source takes writes, and `undo` needs nothing from the target.
//! 2. `fence` closes the source, and then proves that no client is left. That also stops direct
//!    clients and a node that is cut off; the nodes' hold only spares their clients the errors.
//!    The limit is on disk and the standbys have replayed it, so a restart or a promotion keeps it.
//! 3. `catch_up` commits a mark after that proof, and so after every acknowledged write. Logical
//!    replication keeps the order of commits, so a target that has flushed the mark has them all.
//! 4. In `turn` the target's standbys get those writes. In a protected domain the deciding entry
//!    lists every standby that can confirm, so the argument of `promotion` holds from then on.
//! 5. Each stage begins with an entry that needs the proof of the stage before. The proofs hold for
//!    two processes, so a restart of either primary or a change of the writer leads to `undo`.
//! 6. An entry is refused unless the state is the one that its round has seen. So either the
//!    deciding entry or `undo` is committed, and never both.
//! 7. A leader ends its predecessors' sessions on a server before it inspects that server. So no
//!    late statement opens a side after `fence`, or closes the writer after `open` or `undo`.
//!
//! The argument assumes that the copy was whole, which only `COMPARE` checks, and that no
//! superuser writes. It does not cover a promotion by others of a standby that was down or exempt.
//!
//! The hold ends after a bounded time. The record stays until the writer has its limits, and in a
//! protected domain until a failover would keep them.

mod cause;
mod ending;
mod follower;
mod memory;
mod protection;
mod request;
mod situation;
mod state;
mod steps;
mod work;

pub use self::follower::{Follower, other_primaries};
pub use self::memory::Memory;
pub use self::request::{Finding, Request, intercept, obstacles, request};
pub use self::situation::{Inspection, Inspections, Situation, inspected};
pub use self::{cause::*, state::*, work::*};

/// Runs one round of the rules, and returns the executor's next work and the alerts.
pub fn next(situation: &Situation<'_>, memory: &mut Memory) -> Next {
    let state = situation.base.state;
    memory.begin(state.cutover.as_ref(), situation.base.now);
    let Some(record) = &state.cutover else {
        return Next::default();
    };
    let work = if record.is_undecided() {
        steps::advance(situation, memory, record)
            .unwrap_or_else(|failure| Some(ending::undo(state, record, failure).into()))
    } else {
        ending::advance(situation, memory, record)
    };
    let alerts = Vec::from_iter(ending::alert(situation, memory, record));
    Next { work, alerts }
}
