//! What a node refuses when it has lost contact with the cluster, which may have chosen another writer.

use std::time::Duration;

use quorumsql_types::{HostgroupId, Protocol};
use quorumsql_wire::sql::{Effects, StatementClass, Transaction};
use rustix::time::{ClockId, clock_gettime};

/// A moment on a monotonic clock that, unlike `Instant`, keeps running while the machine is suspended, and is the same
/// for all its processes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct BootTime(pub Duration);

impl BootTime {
    /// The present moment.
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

/// The route lease of a domain whose minority policy is not `serve_last_known`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Fence {
    /// The domain's protocol.
    pub protocol: Protocol,
    /// Its writer hostgroup.
    pub writer: HostgroupId,
    /// All its hostgroups. Writes are fenced in each: the old writer may be a reader too.
    pub hostgroups: Vec<HostgroupId>,
    /// What is refused without a lease.
    pub scope: FenceScope,
    /// When the last request that the leader granted was sent; `None` = none has been granted.
    pub renewed: Option<BootTime>,
    /// `route_lease_ms`.
    pub lease: Duration,
}

/// What is refused without a lease.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FenceScope {
    /// `fence_writes`: everything that is not known to be a read.
    Writes,
    /// `fence_all`.
    All,
}

impl Fence {
    /// What is left of the lease; zero = the domain is fenced.
    #[must_use]
    pub fn remaining(&self) -> Duration {
        self.renewed.map_or(Duration::ZERO, |renewed| {
            self.lease.saturating_sub(renewed.elapsed())
        })
    }

    /// The error text for a statement that must not be sent to `hostgroup` now.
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
    .with(Effects::NEXTVAL)
    .with(Effects::EXECUTE_TEXT)
    .with(Effects::AMBIGUOUS)
    .with(Effects::XA)
    .with(Effects::HIDDEN);

/// Whether a statement is a write to a fence: all but what is known to change no data. `in_write_transaction` = the open transaction
/// has had such a statement, which a BEGIN that is not READ ONLY is, too.
pub fn may_write(class: StatementClass, effects: Effects, in_write_transaction: bool) -> bool {
    let reads = class.is_plain_read() || class.is_neutral() || class == StatementClass::Set;
    !reads
        || effects.intersects(UNSEEN_WRITES)
        || in_write_transaction && class != StatementClass::Transaction(Transaction::Rollback)
}
