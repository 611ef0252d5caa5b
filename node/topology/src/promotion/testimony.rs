//! The servers' own proof that a writer is still the writer, for a node that hears no leader.
//!
//! **A member serves a `strong` read only while no other writer has been opened without `FORCE`.**
//!
//! 1. A node serves such a read while it has a route lease, or for [`TESTIMONY_TIME`] after the
//!    servers have said one of two things.
//! 2. Either a replica that can confirm the writer's commits still follows the writer. That replica
//!    is an acker, and step `promote` begins only when no acker follows the old writer. The node's
//!    own list of ackers may be outdated, so the servers also say which replicas can confirm.
//! 3. Or the writer waits for no replica. The domain is then unprotected, and nothing is promoted.
//!    A MySQL or MariaDB server also stops waiting by a restart, which proves nothing.
//! 4. So all testimony for the old writer is older than step `promote`. The new writer is opened
//!    when every member has applied the close, or when the leases and that testimony have ended.

use std::time::{Duration, Instant};

use quorumsql_types::ServerAddress;

use crate::{Domain, DomainState};

/// How long the servers' answers count, from before they were asked. A promotion waits this long for
/// a silent node. No variable sets the time, because such a node would miss the change.
pub const TESTIMONY_TIME: Duration = Duration::from_millis(1500);

/// Allows for a node whose clock runs slower than the leader's.
const CLOCK_MARGIN: Duration = Duration::from_millis(75);

/// The semi-sync timeout that the executor sets, in milliseconds: 49 days, the most that every
/// platform takes. A server without this value has restarted since.
pub const SEMI_SYNC_TIMEOUT: &str = "4294967295";

/// A server's own statement about synchronous replication.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Testimony {
    /// The server is a primary whose commits wait for no replica.
    WaitsForNone {
        /// MySQL and MariaDB: a restart may have ended the waiting.
        has_restarted: bool,
    },
    /// MySQL and MariaDB: the server is a primary that waits for any semi-synchronous replica.
    WaitsForAny,
    /// PostgreSQL: the server is a primary with this `synchronous_standby_names`.
    WaitsForNames(String),
    /// The server receives from this source; MySQL and MariaDB as a semi-synchronous replica.
    Follows(ServerAddress),
}

/// The latest time at which the servers have proven that the writer of `state` was still the writer.
///
/// `testimony` gives a server's last statement, and a time before the server was asked.
/// `standby_name` gives the name that the executor uses for a standby.
pub fn writer_proven_at<Time: Ord>(
    domain: &Domain,
    state: &DomainState,
    testimony: impl Fn(&ServerAddress) -> Option<(Testimony, Time)>,
    standby_name: impl Fn(&ServerAddress) -> String,
) -> Option<Time> {
    let writer = state.writers().next()?;
    let (statement, writer_asked) = testimony(writer)?;
    let mut replicas = Vec::from_iter(domain.members.iter().map(|member| &member.address));
    match statement {
        Testimony::Follows(_) => return None,
        Testimony::WaitsForNone { has_restarted } => {
            let may_be_replaced = has_restarted && state.promotion.protected;
            return (!may_be_replaced).then_some(writer_asked);
        }
        Testimony::WaitsForAny => {}
        Testimony::WaitsForNames(names) => {
            replicas.retain(|replica| names.contains(&standby_name(replica)));
        }
    }
    let follows = |replica| match testimony(replica)? {
        (Testimony::Follows(source), asked) if source == *writer => Some(asked),
        _ => None,
    };
    let replica_asked = replicas.into_iter().filter_map(follows).max()?;
    Some(replica_asked.min(writer_asked))
}

/// The time by which the leader knows that all testimony from before `promoting_since` has ended.
pub(super) fn end(promoting_since: Instant) -> Instant {
    promoting_since + TESTIMONY_TIME + CLOCK_MARGIN
}
