//! Pins: the reasons for which a session keeps its server connection between statements.
//!
//! [`mysql`] and [`pgsql`] derive a session's pins from its statements. This module counts each pin
//! with the statement that caused it, for the process list, `stats_*_pins` and the error of a full
//! pool.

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

/// The reason of a pin by a routine that a statement calls.
pub const ROUTINE: &str = "routine that may leave state";
/// The reason of a pin by code that runs implicitly, such as a trigger or view.
pub(crate) const STORED_CODE: &str = "stored code of the database";
/// The reason of a pin by the user's `sharing` attribute.
pub const USER: &str = "sharing attribute of the user";

/// The most pairs of reason and digest that are counted separately.
const MAX_CAUSES: usize = 2000;
/// The most causes that the error of a full pool names.
const MAX_NAMED_CAUSES: usize = 3;

type CauseKey = (Protocol, HostgroupId, &'static str, u64);

/// A row of `stats_*_pins`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PinRow {
    /// The hostgroup of the pinned connections.
    pub hostgroup: HostgroupId,
    /// Why the connections are pinned.
    pub reason: &'static str,
    /// The digest of the statement that caused the pin; 0 collects the statements beyond the
    /// table's limit.
    pub digest: u64,
    /// The statement's digest text.
    pub digest_text: String,
    /// The number of sessions that this cause pins now.
    pub sessions: u64,
    /// How often this cause has pinned a session.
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

/// The causes of one connection's pins. A cause's reference count gives the number of sessions that
/// it pins.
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

    /// The rows of `stats_*_pins`, beginning with the causes that pin the most sessions.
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

    /// Adds the hostgroup's main pin causes to the message of a pool timeout. The message names
    /// digests but no texts, because the statements belong to other clients.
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
        } in pinning.take(MAX_NAMED_CAUSES)
        {
            cause.push_str(&format!(
                "; {sessions} pinned by {reason}, digest 0x{digest:016X}"
            ));
        }
    }
}

impl PinTickets {
    /// Sets the reasons for which the connection is pinned. New reasons are attributed to the
    /// statement in `facts`.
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

    /// Drops all causes except those with these `reasons`.
    pub fn retain(&mut self, reasons: impl Iterator<Item = &'static str> + Clone) {
        self.0
            .retain(|cause| reasons.clone().any(|reason| reason == cause.reason));
    }

    /// Whether no cause is recorded.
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
