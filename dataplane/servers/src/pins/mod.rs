//! Why sessions are pinned, and by which statements: for the process list, `stats_*_pins` and the
//! error of a full pool.

pub mod mysql;
pub mod pgsql;

use std::collections::HashMap;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use quorumsql_config::{HostgroupId, Protocol};
use quorumsql_observe::stats::ProtocolCells;
use quorumsql_observe::stats::inventory::shown;
use quorumsql_wire::sql::StatementFacts;

use crate::pool::AcquireError;

pub const ROUTINE: &str = "routine that may leave state";
pub(crate) const STORED_CODE: &str = "stored code of the database";
pub const USER: &str = "sharing attribute of the user";

/// Pairs of reason and digest that are counted apart.
const MAX_CAUSES: usize = 2000;
/// Those that an error names.
const NAMED: usize = 3;

type CauseKey = (Protocol, HostgroupId, &'static str, u64);

/// A row of `stats_*_pins`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PinRow {
    /// The hostgroup of the connections.
    pub hostgroup: HostgroupId,
    /// Why they are kept.
    pub reason: &'static str,
    /// The statement that caused it; 0 = one of too many to tell apart.
    pub digest: u64,
    /// Its digest text.
    pub digest_text: String,
    /// Sessions that it pins now.
    pub sessions: u64,
    /// How often it has pinned one.
    pub count: u64,
}

/// The causes of all pins on a node.
#[derive(Default)]
pub struct PinCauses(Mutex<HashMap<CauseKey, Arc<Cause>>>);

#[derive(Debug)]
struct Cause {
    reason: &'static str,
    digest: u64,
    digest_text: String,
    count: AtomicU64,
}

/// The causes of one connection's pins. A cause pins as many sessions as refer to it.
#[derive(Clone, Default)]
pub struct PinTickets(Vec<Arc<Cause>>);

impl PinCauses {
    fn add(&self, mut key: CauseKey, facts: &StatementFacts) -> Arc<Cause> {
        let mut all = self.0.lock();
        if all.len() >= MAX_CAUSES && !all.contains_key(&key) {
            key.3 = 0;
        }
        let (_, _, reason, digest) = key;
        let cause = all.entry(key).or_insert_with(|| {
            let digest_text = if digest == 0 {
                String::new()
            } else {
                shown(&facts.digest_text)
            };
            Arc::new(Cause {
                reason,
                digest,
                digest_text,
                count: AtomicU64::new(0),
            })
        });
        cause.count.fetch_add(1, Ordering::Relaxed);
        Arc::clone(cause)
    }

    /// Those that pin most sessions come first.
    pub fn rows(&self, protocol: Protocol) -> Vec<PinRow> {
        let row = |(key, cause): (&CauseKey, &Arc<Cause>)| PinRow {
            hostgroup: key.1,
            reason: cause.reason,
            digest: cause.digest,
            digest_text: cause.digest_text.clone(),
            sessions: Arc::strong_count(cause) as u64 - 1,
            count: cause.count.load(Ordering::Relaxed),
        };
        let mut rows: Vec<_> = self
            .0
            .lock()
            .iter()
            .filter(|(key, _)| key.0 == protocol)
            .map(row)
            .collect();
        rows.sort_by_key(|row| {
            (
                std::cmp::Reverse((row.sessions, row.count)),
                row.reason,
                row.digest,
            )
        });
        rows
    }

    /// Adds to the cause of a wait in vain what pins the hostgroup's connections. It names digests
    /// but not their texts, which are other clients'.
    pub fn explain(&self, protocol: Protocol, error: &mut AcquireError) {
        let AcquireError::Timeout {
            hostgroup, cause, ..
        } = error
        else {
            return;
        };
        let rows = self.rows(protocol);
        let pinning = rows
            .iter()
            .filter(|row| row.hostgroup == *hostgroup && row.sessions > 0);
        for PinRow {
            sessions,
            reason,
            digest,
            ..
        } in pinning.take(NAMED)
        {
            cause.push_str(&format!(
                "; {sessions} pinned by {reason}, digest 0x{digest:016X}"
            ));
        }
    }
}

impl PinTickets {
    /// The connection is now pinned for these `reasons`; the new ones are due to the text of `facts`.
    #[cold]
    pub fn update(
        &mut self,
        (causes, stats): (&PinCauses, &ProtocolCells),
        (protocol, hostgroup): (Protocol, HostgroupId),
        reasons: impl Iterator<Item = &'static str> + Clone,
        facts: &StatementFacts,
    ) {
        self.retain(reasons.clone());
        for reason in reasons {
            if self.0.iter().all(|cause| cause.reason != reason) {
                stats.pins.add(1);
                self.0
                    .push(causes.add((protocol, hostgroup, reason, facts.digest), facts));
            }
        }
    }

    /// Forgets all but these.
    pub fn retain(&mut self, reasons: impl Iterator<Item = &'static str> + Clone) {
        self.0
            .retain(|cause| reasons.clone().any(|reason| reason == cause.reason));
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Each reason with its digest.
    pub fn causes(&self) -> impl Iterator<Item = (&'static str, u64)> {
        self.0.iter().map(|cause| (cause.reason, cause.digest))
    }
}

impl PartialEq for PinTickets {
    fn eq(&self, other: &Self) -> bool {
        self.causes().eq(other.causes())
    }
}

impl Eq for PinTickets {}

impl fmt::Debug for PinTickets {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.causes()).finish()
    }
}
