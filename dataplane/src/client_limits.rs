//! Connection limits that span all workers. The counters are atomics that change when a session
//! starts or ends, not per query.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use parking_lot::Mutex;
use quorumsql_servers::gauge::Gauge;
use quorumsql_types::Protocol;

/// Users without clients are not swept out while fewer users than this are known.
const MIN_SWEPT_USERS: usize = 1024;

/// Counts clients per protocol and per user, over all workers.
#[derive(Debug, Default)]
pub struct ClientLimits {
    clients: [Arc<Gauge>; 2],
    /// The most clients since [`Self::take_peak`].
    peaks: [AtomicU32; 2],
    users: Mutex<Users>,
}

#[derive(Debug, Default)]
struct Users {
    gauges: HashMap<(Protocol, String), Arc<Gauge>>,
    /// The number of users that had clients at the last sweep. The next sweep comes at twice as
    /// many, so that many users do not make every login sweep.
    kept: usize,
}

/// One client's share of a connection limit. Dropping the permit frees it.
#[derive(Debug)]
#[must_use = "the place is given back when the permit is dropped"]
pub struct Permit(Arc<Gauge>);

impl ClientLimits {
    /// Takes a permit under the protocol's `max_connections`. On `None`, the client gets error 1040
    /// (MySQL) or 53300 (PostgreSQL) after it has authenticated.
    pub fn client(&self, protocol: Protocol, max: u32) -> Option<Permit> {
        let permit = Permit::take(&self.clients[protocol.index()], max)?;
        self.peaks[protocol.index()].fetch_max(self.clients(protocol), Ordering::Relaxed);
        Some(permit)
    }

    /// The most clients that were logged in at once since the last call.
    pub(crate) fn take_peak(&self, protocol: Protocol) -> u32 {
        let now = self.clients(protocol);
        now.max(self.peaks[protocol.index()].swap(now, Ordering::Relaxed))
    }

    /// Takes a permit under the user's `max_connections`. On `None`, the client gets error 1226
    /// (MySQL) or 53300 (PostgreSQL). Pass only authenticated users, so that unknown names are not
    /// stored.
    pub fn user(&self, protocol: Protocol, user: &str, max: u32) -> Option<Permit> {
        let Users { gauges, kept } = &mut *self.users.lock();
        if gauges.len() >= MIN_SWEPT_USERS.max(2 * *kept) {
            gauges.retain(|_, gauge| gauge.get() > 0);
            *kept = gauges.len();
        }
        Permit::take(gauges.entry((protocol, user.to_owned())).or_default(), max)
    }

    /// The number of clients that have logged in.
    pub(crate) fn clients(&self, protocol: Protocol) -> u32 {
        self.clients[protocol.index()].get()
    }

    /// The number of clients by user. A user without clients may be absent.
    pub(crate) fn by_user(&self, protocol: Protocol) -> HashMap<String, u32> {
        self.users
            .lock()
            .gauges
            .iter()
            .filter(|(key, _)| key.0 == protocol)
            .map(|((_, user), gauge)| (user.clone(), gauge.get()))
            .collect()
    }
}

impl Permit {
    fn take(gauge: &Arc<Gauge>, max: u32) -> Option<Self> {
        gauge.try_take(max).then(|| Self(Arc::clone(gauge)))
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.0.put_back();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn users_are_swept_only_when_their_number_has_doubled() {
        let limits = ClientLimits::default();
        let log_in = |user: usize| limits.user(Protocol::Mysql, &user.to_string(), 1);
        let _staying: Vec<_> = (0..MIN_SWEPT_USERS).map(log_in).collect();
        (MIN_SWEPT_USERS..2 * MIN_SWEPT_USERS).for_each(|user| drop(log_in(user)));
        assert_eq!(limits.by_user(Protocol::Mysql).len(), 2 * MIN_SWEPT_USERS);
        assert!(log_in(0).is_none());
        assert_eq!(limits.by_user(Protocol::Mysql).len(), MIN_SWEPT_USERS);
    }

    #[test]
    fn users_and_protocols_have_places_of_their_own() {
        let limits = ClientLimits::default();
        let first = limits.user(Protocol::Mysql, "a", 1);
        assert!(first.is_some());
        assert!(limits.user(Protocol::Mysql, "a", 1).is_none());
        assert!(limits.user(Protocol::Pgsql, "a", 1).is_some());
        assert!(limits.user(Protocol::Mysql, "b", 1).is_some());
        drop(first);
        assert!(limits.user(Protocol::Mysql, "a", 1).is_some());
        assert!(limits.client(Protocol::Mysql, 0).is_none());
        assert!(limits.client(Protocol::Mysql, 1).is_some());
    }
}
