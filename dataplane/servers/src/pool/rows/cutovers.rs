//! The effects of cutovers on one protocol's sessions: held hostgroups, and types with new OIDs.
//! A switchover shares the first phase of a cutover's drain, which holds only new transactions.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use arc_swap::ArcSwap;
use quorumsql_config::{CutoverHold, HostgroupId, ReplicationPair, ServingSide};
use tokio::sync::Notify;

/// The cutover state of all domains. Times are by [`micros`](quorumsql_io::ticker::micros).
#[derive(Debug, Default)]
pub struct Cutovers {
    /// Sessions that began at this time or later have nothing to check.
    concerns_before: AtomicU64,
    version: AtomicU64,
    domains: ArcSwap<Vec<Domain>>,
    transaction_holds: ArcSwap<Vec<HostgroupId>>,
    changed: Notify,
}

#[derive(PartialEq, Eq, Debug)]
struct Domain {
    pair: ReplicationPair,
    hold: Option<CutoverHold>,
    type_changes: u64,
    /// When this process saw `type_changes` rise; 0 = never.
    types_changed: u64,
}

impl Cutovers {
    /// Whether a cutover may hold or end a session that began at `opened`. One atomic load.
    #[inline]
    pub fn may_concern(&self, opened: u64) -> bool {
        opened < self.concerns_before.load(Ordering::Acquire)
    }

    /// Whether any hostgroup is held in any way. One atomic load.
    #[inline]
    pub fn is_holding(&self) -> bool {
        self.concerns_before.load(Ordering::Acquire) == u64::MAX
    }

    /// Whether `hostgroup` is in the first phase of a drain.
    pub fn holds_transactions(&self, hostgroup: HostgroupId) -> bool {
        self.transaction_holds.load().contains(&hostgroup)
    }

    /// A counter that grows with each change.
    pub fn version(&self) -> u64 {
        self.version.load(Ordering::Acquire)
    }

    /// The hold on `hostgroup`, if there is one.
    pub fn hold(&self, hostgroup: HostgroupId) -> Option<CutoverHold> {
        let domains = self.domains.load();
        domains.iter().find(|it| it.pair.includes(hostgroup))?.hold
    }

    /// Whether the node must have no connection to `hostgroup`.
    pub fn is_closing(&self, hostgroup: HostgroupId) -> bool {
        self.hold(hostgroup) == Some(CutoverHold::Closing)
    }

    /// Whether the types behind `hostgroup` have got other OIDs since `opened`.
    pub fn has_other_types(&self, hostgroup: HostgroupId, opened: u64) -> bool {
        let domains = self.domains.load();
        domains
            .iter()
            .any(|it| it.pair.includes(hostgroup) && opened < it.types_changed)
    }

    /// When the types of any domain last got other OIDs; 0 = never.
    pub fn types_changed(&self) -> u64 {
        let domains = self.domains.load();
        domains.iter().map(|it| it.types_changed).max().unwrap_or(0)
    }

    /// Waits until `hostgroup` is not held.
    pub async fn released(&self, hostgroup: HostgroupId) {
        loop {
            let changed = self.changed.notified();
            if self.hold(hostgroup).is_none() {
                return;
            }
            changed.await;
        }
    }

    /// Adopts `sides` and `transaction_holds`. First calls `retire` for each domain whose
    /// connections the servers may end.
    pub(super) fn follow<'a>(
        &self,
        sides: impl Iterator<Item = &'a ServingSide>,
        transaction_holds: Vec<HostgroupId>,
        now: u64,
        retire: impl Fn(ReplicationPair),
    ) {
        let before = self.domains.load_full();
        let mut domains = Vec::new();
        let by_writer: HashMap<_, _> = before.iter().map(|it| (it.pair.writer, it)).collect();
        for side in sides {
            let known = by_writer.get(&side.pair.writer);
            let held = known.and_then(|known| known.hold);
            // A node that applies several entries at once may see the end of a hold, but no fence.
            if held != side.hold && (held.is_some() || side.hold == Some(CutoverHold::Closing)) {
                retire(side.pair);
            }
            domains.push(Domain {
                pair: side.pair,
                hold: side.hold,
                type_changes: side.type_changes,
                types_changed: match known {
                    Some(known) if side.type_changes > known.type_changes => now,
                    Some(known) => known.types_changed,
                    None => 0,
                },
            });
        }
        if domains == *before && transaction_holds == **self.transaction_holds.load() {
            return;
        }
        let is_holding =
            domains.iter().any(|it| it.hold.is_some()) || !transaction_holds.is_empty();
        self.domains.store(Arc::new(domains));
        self.transaction_holds.store(Arc::new(transaction_holds));
        let limit = if is_holding {
            u64::MAX
        } else {
            self.types_changed()
        };
        self.concerns_before.store(limit, Ordering::Release);
        self.version.fetch_add(1, Ordering::Release);
        self.changed.notify_waiters();
    }
}
