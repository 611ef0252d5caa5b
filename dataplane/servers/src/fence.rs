//! Fencing: the statements that a node refuses after losing contact with the cluster, which may
//! have promoted another writer in the meantime.
//!
//! The leader renews a node's route lease with its answer to each of the node's reports. Sessions
//! check the lease when they send a statement, and again before they pass a commit's success on to
//! the client.

use std::time::Duration;

use quorumsql_types::{HostgroupId, Protocol};
use quorumsql_wire::sql::{Effects, StatementClass, Transaction};
use rustix::time::{ClockId, clock_gettime};

/// A time on a monotonic clock that is the same for all processes of the machine. Unlike `Instant`,
/// the clock keeps running while the machine is suspended.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct BootTime(pub Duration);

impl BootTime {
    /// Reads the clock.
    #[must_use]
    pub fn now() -> Self {
        #[cfg(target_os = "linux")]
        let now = clock_gettime(ClockId::Boottime);
        #[cfg(not(target_os = "linux"))]
        let now = clock_gettime(ClockId::Monotonic);
        Self(
            Duration::from_secs(now.tv_sec.unsigned_abs())
                + Duration::from_nanos(now.tv_nsec.unsigned_abs()),
        )
    }

    /// The time since this moment.
    #[must_use]
    pub fn elapsed(self) -> Duration {
        Self::now().0.saturating_sub(self.0)
    }
}

/// The route lease of a failover domain whose minority policy is not `serve_last_known`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Fence {
    /// The domain's protocol.
    pub protocol: Protocol,
    /// The domain's writer hostgroup.
    pub writer: HostgroupId,
    /// All hostgroups of the domain. Writes are fenced in each, because the old writer may also be
    /// a reader.
    pub hostgroups: Vec<HostgroupId>,
    /// The statements that are refused once the lease has expired.
    pub scope: FenceScope,
    /// When this node sent the last renewal request that the leader granted; `None` before the
    /// first grant.
    pub renewed: Option<BootTime>,
    /// The length of the lease (`route_lease_ms`).
    pub lease: Duration,
}

/// The statements that a node refuses without a valid route lease.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FenceScope {
    /// `fence_writes`: every statement that is not known to be a read.
    Writes,
    /// `fence_all`: every statement.
    All,
}

impl Fence {
    /// The time left on the lease. Zero means that the domain is fenced.
    #[must_use]
    pub fn remaining(&self) -> Duration {
        self.renewed.map_or(Duration::ZERO, |renewed| {
            self.lease.saturating_sub(renewed.elapsed())
        })
    }

    /// Returns the error message if this fence blocks a statement to `hostgroup`.
    #[inline(never)]
    pub(crate) fn refusal(
        &self,
        protocol: Protocol,
        hostgroup: HostgroupId,
        may_write: bool,
    ) -> Option<String> {
        let applies = self.protocol == protocol
            && (may_write || self.scope == FenceScope::All)
            && self.hostgroups.contains(&hostgroup);
        (applies && self.remaining().is_zero()).then(|| {
            let (what, is) = if self.scope == FenceScope::All { ("traffic", "is") } else { ("writes", "are") };
            let time = self.renewed.map_or("since its start".into(), |renewed| format!("for {} ms", renewed.elapsed().as_millis()));
            format!("{what} to hostgroup {} {is} fenced on this node: no contact with the cluster {time}; without a quorum, SET LOCAL OVERRIDE can name a writer", hostgroup.0)
        })
    }
}

/// Effects by which a statement of any class may change data.
pub const UNSEEN_WRITES: Effects = Effects::CALLS_UNKNOWN
    .with(Effects::WRITES_IMPLICITLY)
    .with(Effects::NEXTVAL)
    .with(Effects::EXECUTE_TEXT)
    .with(Effects::AMBIGUOUS)
    .with(Effects::XA)
    .with(Effects::HIDDEN);

/// Whether fencing treats a statement as a write. Only statements known to change no data are
/// exempt, so `effects` must be those of a request that the catalog has judged.
///
/// `in_write_transaction` means that the open transaction has already run such a write. A `BEGIN`
/// without `READ ONLY` counts as one.
pub fn may_write(class: StatementClass, effects: Effects, in_write_transaction: bool) -> bool {
    let reads = class.is_plain_read() || class.is_neutral() || class == StatementClass::Set;
    !reads
        || effects.intersects(UNSEEN_WRITES)
        || in_write_transaction && class != StatementClass::Transaction(Transaction::Rollback)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn writes_need_a_lease_that_was_granted_and_has_not_ended() {
        let writer = HostgroupId(10);
        let refusal = |renewed, lease| {
            let fence = Fence {
                protocol: Protocol::Pgsql,
                writer,
                hostgroups: vec![writer],
                scope: FenceScope::Writes,
                renewed,
                lease,
            };
            fence.refusal(Protocol::Pgsql, writer, true)
        };
        let never_granted = refusal(None, Duration::MAX);
        assert!(never_granted.unwrap().contains("since its start"));
        assert_eq!(refusal(Some(BootTime::now()), Duration::MAX), None);
        assert!(refusal(Some(BootTime::now()), Duration::ZERO).is_some());
    }
}
