//! Pins: the reasons for which a session keeps its server connection between statements.
//!
//! [`Pin`] lists the reasons of both protocols. [`mysql`] and `pgsql` derive a session's pins from
//! its statements. This module counts each pin with the statement that caused it, for the process
//! list, `stats_*_pins` and the error of a full pool.

mod advice;
pub mod held;
pub mod mysql;
mod pgsql;
mod pin;

use std::cmp::Reverse;
use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};

use parking_lot::Mutex;
use quorumsql_config::origin::Origin;
use quorumsql_config::{HostgroupId, Protocol};
use quorumsql_observe::stats::recent::excerpt;
use quorumsql_wire::sql::StatementFacts;

use crate::pool::{AcquireError, PoolKey, Scope};
pub use pin::{Pin, PinSet};

/// The reason of a pin by a routine that a statement calls.
pub const ROUTINE: &str = "routine that may leave state";
/// The reason of a pin by code that runs implicitly, such as a trigger or view.
pub const STORED_CODE: &str = "stored code of the database";
/// The reason of a pin by a setting that dynamic SQL has changed, or may have.
pub const DYNAMIC_SQL: &str = "dynamic SQL";
/// The reason of a pin by the user's `sharing` attribute.
pub const USER: &str = "sharing attribute of the user";

/// The most pairs of reason and digest that are counted separately.
const MAX_CAUSES: usize = 2000;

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
    /// The stored object that caused the first of these pins, and what it does.
    pub object: Option<String>,
    /// How to avoid the pin, without a full stop.
    pub cure: &'static str,
}

/// The causes of all pins on a node.
#[derive(Default)]
pub struct PinCauses {
    causes: Mutex<HashMap<CauseKey, Arc<Cause>>>,
    /// The tickets of all sessions. Those that have ended are dropped when the list is full.
    tickets: Mutex<Vec<Weak<Ticket>>>,
}

struct Cause {
    reason: &'static str,
    digest: u64,
    digest_text: String,
    count: AtomicU64,
    object: OnceLock<String>,
}

/// One pin of one session. A cause's reference count gives the number of sessions that it pins.
pub struct Ticket {
    cause: Arc<Cause>,
    session: PinnedSession,
}

/// The causes of one connection's pins.
#[derive(Default)]
pub struct PinTickets(Vec<Arc<Ticket>>);

/// A session, and the hostgroup of the connection that it keeps.
pub struct PinnedSession {
    /// The session's protocol.
    pub protocol: Protocol,
    /// The hostgroup of the pinned connection.
    pub hostgroup: HostgroupId,
    /// The session's user and database.
    pub origin: Arc<Origin>,
    /// The connection's key, if limits of `pgsql_pools` can count it.
    pub key: Option<PoolKey>,
    /// The trigger, routine or other stored object that caused the pin, and what it does.
    pub object: Option<String>,
}

impl PinCauses {
    /// Counts a pin of `session` by the statement `facts`. The pin lasts as long as the ticket.
    pub fn issue(
        &self,
        session: PinnedSession,
        reason: &'static str,
        facts: &StatementFacts,
    ) -> Arc<Ticket> {
        let key = (session.protocol, session.hostgroup, reason, facts.digest);
        let cause = self.cause(key, facts);
        cause.count.fetch_add(1, Ordering::Relaxed);
        if let Some(object) = &session.object {
            cause.object.get_or_init(|| object.clone());
        }
        let ticket = Arc::new(Ticket { cause, session });
        let mut all = self.tickets.lock();
        if all.len() == all.capacity() {
            all.retain(|ticket| ticket.strong_count() > 0);
            let live = all.len();
            all.reserve(live);
        }
        all.push(Arc::downgrade(&ticket));
        ticket
    }

    fn cause(&self, mut key: CauseKey, facts: &StatementFacts) -> Arc<Cause> {
        let mut all = self.causes.lock();
        if all.len() >= MAX_CAUSES && !all.contains_key(&key) {
            key.3 = 0;
        }
        let (_, _, reason, digest) = key;
        let text = (digest != 0).then_some(&facts.digest_text);
        Arc::clone(all.entry(key).or_insert_with(|| {
            Arc::new(Cause {
                reason,
                digest,
                digest_text: text.map(|text| excerpt(text)).unwrap_or_default(),
                count: AtomicU64::new(0),
                object: OnceLock::new(),
            })
        }))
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
            object: cause.object.get().cloned(),
            cure: advice::cure(protocol, cause.reason),
        };
        let all = self.causes.lock();
        let of_protocol = all.iter().filter(|(key, _)| key.0 == protocol);
        let mut rows: Vec<_> = of_protocol.map(row).collect();
        drop(all);
        rows.sort_by_key(|row| (Reverse((row.sessions, row.count)), row.reason, row.digest));
        rows
    }

    /// The pins of the connections under `limit`, or else of those in `hostgroup`.
    fn tickets(
        &self,
        protocol: Protocol,
        hostgroup: HostgroupId,
        limit: Option<&Scope>,
    ) -> Vec<Arc<Ticket>> {
        let counts = |session: &PinnedSession| match limit {
            Some(scope) => (session.key.iter()).any(|key| scope.counts(key, session.hostgroup)),
            None => session.hostgroup == hostgroup,
        };
        let all = self.tickets.lock();
        (all.iter().filter_map(Weak::upgrade))
            .filter(|ticket| ticket.session.protocol == protocol && counts(&ticket.session))
            .collect()
    }

    /// Adds the main pin causes of the full hostgroup or limit to a pool timeout of `client`, and
    /// returns the cure for the most common one.
    pub fn explain(
        &self,
        protocol: Protocol,
        client: &Origin,
        error: &mut AcquireError,
    ) -> Option<String> {
        let AcquireError::Timeout {
            hostgroup,
            cause,
            limit,
            ..
        } = error
        else {
            return None;
        };
        let limit: Option<&Scope> = limit.as_deref();
        let tickets = self.tickets(protocol, *hostgroup, limit);
        let (causes, cure) = advice::advise(protocol, &tickets, client)?;
        *cause += &format!("; {causes}");
        Some(match limit {
            Some(scope) => format!("{cure}, or raise {} in pgsql_pools.", scope.column()),
            None => format!("{cure}, or raise max_connections."),
        })
    }
}

impl PinTickets {
    /// Keeps one ticket for each reason of `pins`. New reasons get theirs from `issue`.
    pub fn update(&mut self, pins: PinSet, issue: impl Fn(&'static str) -> Arc<Ticket>) {
        self.retain(pins);
        for reason in pins.names() {
            if self.causes().all(|(known, _)| known != reason) {
                self.0.push(issue(reason));
            }
        }
    }

    /// Drops all tickets except those of `pins`.
    #[inline]
    pub fn retain(&mut self, pins: PinSet) {
        self.0
            .retain(|ticket| pins.names().any(|reason| reason == ticket.cause.reason));
    }

    /// Each reason with its digest.
    pub fn causes(&self) -> impl Iterator<Item = (&'static str, u64)> {
        self.0
            .iter()
            .map(|ticket| (ticket.cause.reason, ticket.cause.digest))
    }
}
