//! One worker's idle connections, listed by server and key, and the sweep that closes or pings
//! them. The sweep runs once a second, and at once after a configuration change.

pub(super) mod claims;
pub(super) mod loans;
pub(super) mod minimum;
pub(super) mod upkeep;

use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use quorumsql_config::intern::HashedMap;
use quorumsql_config::tls::ServerTls;
use quorumsql_config::{Protocol, Server};
use quorumsql_io::{TICK, driver};
use quorumsql_observe::stats::CloseReason;
use quorumsql_observe::stats::inventory::{ConnectionEnds, IdleRow};

use super::closing::rules::Facts;
use super::connection::ServerConnection;
use super::key::PoolKey;
use super::limits::wait::Connection;
use super::rows::row::ServerRow;
use super::snapshot::Snapshot;
use super::{ConnectionRequest, Dialect, Pool};

/// Lower bound of the ping timeout. With ProxySQL's default of 200 ms, a distant or busy server
/// would lose its connections.
const MIN_PING_TIMEOUT: Duration = Duration::from_secs(1);
/// Most connections of a list among which a better match is sought. Searching more would cost more
/// than the match saves.
const FEW: usize = 16;

/// The number of a list's items that are older than the youngest [`FEW`].
fn older<T>(items: &[T]) -> usize {
    items.len().saturating_sub(FEW)
}

/// Stacks of idle connections. Reusing the most recent keeps a few busy and lets the rest expire.
#[derive(Debug)]
pub(crate) struct IdleLists<T> {
    /// By a hash of server, TLS settings and key.
    lists: HashedMap<Vec<List<T>>>,
}

#[derive(Debug)]
struct List<T> {
    server: u64,
    tls: ServerTls,
    key: PoolKey,
    /// Oldest first.
    items: Vec<T>,
}

impl<T> Default for IdleLists<T> {
    fn default() -> Self {
        Self {
            lists: HashedMap::default(),
        }
    }
}

impl<T> IdleLists<T> {
    /// The list for a server, its TLS settings and a key, with the most recently used item last.
    pub(crate) fn list(&mut self, server: u64, tls: &ServerTls, key: &PoolKey) -> &mut Vec<T> {
        let lists = self
            .lists
            .entry(key.hash() ^ (server ^ tls.tag()).wrapping_mul(0x9E37_79B9_7F4A_7C15))
            .or_default();
        let known = lists
            .iter()
            .position(|list| list.server == server && list.tls == *tls && list.key == *key);
        let at = known.unwrap_or_else(|| {
            lists.push(List {
                server,
                tls: tls.clone(),
                key: key.clone(),
                items: Vec::new(),
            });
            lists.len() - 1
        });
        &mut lists[at].items
    }

    /// Removes the most recently used item of a list that `fits`.
    pub(crate) fn pop(
        &mut self,
        server: u64,
        tls: &ServerTls,
        key: &PoolKey,
        fits: impl Fn(&T) -> bool,
    ) -> Option<T> {
        let items = self.list(server, tls, key);
        let at = items.iter().rposition(fits)?;
        if at + 1 == items.len() {
            items.pop()
        } else {
            Some(items.remove(at))
        }
    }

    /// Removes the most recently used item of the longest list for `key`.
    pub(crate) fn pop_any(&mut self, key: &PoolKey) -> Option<T> {
        let lists = self.lists.values_mut().flatten();
        let lists = lists.filter(|list| list.key == *key);
        lists.max_by_key(|list| list.items.len())?.items.pop()
    }

    /// Removes the most recently used item of some list whose most recent item is `wanted`.
    fn pop_last(&mut self, wanted: impl Fn(&mut T) -> bool) -> Option<T> {
        let mut lists = self.lists.values_mut().flatten();
        lists.find_map(|list| list.items.pop_if(&wanted))
    }

    /// The few most recently used items of a list, oldest first.
    pub(crate) fn youngest(&mut self, server: u64, tls: &ServerTls, key: &PoolKey) -> &mut [T] {
        let items = self.list(server, tls, key);
        let older = older(items);
        &mut items[older..]
    }

    /// The items of all lists.
    pub(crate) fn iter_mut(&mut self) -> impl Iterator<Item = &mut T> {
        let lists = self.lists.values_mut().flatten();
        lists.flat_map(|list| &mut list.items)
    }

    /// Passes each item to `review`, the oldest of each list first, and keeps those that it returns.
    fn retain(&mut self, mut review: impl FnMut(T) -> Option<T>) {
        for list in self.lists.values_mut().flatten() {
            let items = std::mem::take(&mut list.items);
            list.items = items.into_iter().filter_map(&mut review).collect();
        }
    }

    /// Removes all `unwanted` items, the oldest of each list first, and drops empty lists.
    pub(crate) fn take_all(&mut self, mut unwanted: impl FnMut(&mut T) -> bool) -> Vec<T> {
        let mut taken = Vec::new();
        self.lists.retain(|_, lists| {
            for list in lists.iter_mut() {
                taken.extend(list.items.extract_if(.., &mut unwanted));
            }
            lists.retain(|list| !list.items.is_empty());
            !lists.is_empty()
        });
        taken
    }
}

/// The maintenance of a [`Pool`], with the dialect erased.
pub(crate) trait Sweep {
    /// Runs the periodic maintenance. `has_client` tells whether the worker has a session with a
    /// given key.
    fn sweep(self: Rc<Self>, config: &Snapshot, has_client: &dyn Fn(&PoolKey) -> bool);
    /// Gives idle connections to sessions that wait for their servers. Cheap; called every tick.
    fn serve_waiters(&self);
    /// Closes idle connections to a PostgreSQL database.
    fn vacate(&self, database: &str);
    /// Closes at most `most` idle connections, and returns how many.
    fn close_idle(&self, most: u64) -> u64;
}

impl<D: Dialect> Sweep for Pool<D> {
    /// Applies the rules of `closing` to all connections that no statement uses. Then serves waiters,
    /// fills `min_pool_size`, starts renewals and sends pings.
    fn sweep(self: Rc<Self>, config: &Snapshot, has_client: &dyn Fn(&PoolKey) -> bool) {
        let variables = config.variables(D::PROTOCOL);
        self.max_age.set(ticks(variables.connection_max_age));
        let candidates = self.worker.candidates();
        for candidate in candidates.all(D::PROTOCOL) {
            // End expired shunning here, so that statistics show it even without traffic.
            candidate.try_recover(variables);
        }
        let server_of = |connection: &ServerConnection<D>| {
            (candidates.of_row(&connection.slot)).map(|candidate| &*candidate.server)
        };
        // Closing a reserved connection costs its session its state, so age and limits do not count.
        let cutovers = self.worker.rows.cutovers(D::PROTOCOL);
        self.review_reserved(|own| Facts {
            is_server_offline: !own.slot.keeps_connections(),
            is_reconfigured: server_of(own).is_some_and(|server| !own.is_made_for(server)),
            is_retired: cutovers.is_closing(own.slot.hostgroup()),
            ..Facts::default()
        });
        // A connection whose row has gone may be able to follow its server to another row.
        for idle in self.take_all_idle(|idle| !idle.slot.is_online()) {
            self.keep_or_close(idle);
        }
        self.trust_logins_for_refused();
        // A connection that fits a waiter must not be closed to make room for that waiter.
        self.offer_idle();
        self.reset_for_refused();
        self.reset_abandoned();
        // Each close changes the counts, so a connection is closed before the next one is judged.
        self.idle.borrow_mut().retain(|mut idle| {
            let row = Arc::clone(&idle.slot);
            let server = server_of(&idle);
            let facts = self.facts_of_idle(&mut idle, server, config, has_client);
            let kept = self.apply_rules(idle, &facts);
            if kept.is_none() {
                self.worker.row_cells(&row).free.sub(1);
            }
            kept
        });
        self.serve_waiters();
        self.fill_minimums(has_client);
        self.start_renewals();
        self.yield_claimed_databases(has_client);
        self.worker.rows.ledger(D::PROTOCOL).advance(Instant::now());
        self.ping(
            ticks(variables.ping_interval_server),
            variables.ping_timeout_server.max(MIN_PING_TIMEOUT),
        );
    }

    fn vacate(&self, database: &str) {
        self.close_idle_if(CloseReason::DatabaseNeeded, |idle| {
            D::PROTOCOL == Protocol::Pgsql && idle.key.parts().database == database
        });
    }

    fn close_idle(&self, most: u64) -> u64 {
        let mut seen = 0;
        self.close_idle_if(CloseReason::NoDescriptors, |_| {
            seen += 1;
            seen <= most
        });
        seen.min(most)
    }

    fn serve_waiters(&self) {
        self.review_reserved(|_| Facts::default());
        self.offer_idle();
    }
}

impl<D: Dialect> Pool<D> {
    /// Closes the idle connection that a new one for `request` replaces, if the dialect names one.
    /// Clients that fit no used connection would otherwise leave an idle one each.
    pub(crate) fn close_replaced(
        &self,
        row: &ServerRow,
        server: &Server,
        request: &ConnectionRequest<'_, D>,
    ) {
        let replaced = self.take_idle_by(|lists| {
            let list = lists.list(row.server_id(), &server.tls, request.key);
            let (places, misfits): (Vec<usize>, Vec<&D::Backend>) = (older(list)..list.len())
                .map(|at| (at, &list[at].backend))
                .filter(|(_, backend)| !D::fits(backend, request.login))
                .unzip();
            let at = match D::named_server(request.login) {
                // One connection stays, for the sessions that ask for its machine.
                Some(_) => (misfits.len() > 1).then_some(0)?,
                None => D::replaced(&misfits, request.login)?,
            };
            Some(list.remove(places[at]))
        });
        if let Some(replaced) = replaced {
            replaced.close(CloseReason::Replaced);
        }
    }

    /// Lets the login of an idle connection count as recent, if the server refuses a newer one and its
    /// accounts are not known to have changed.
    fn trust_logins_for_refused(&self) {
        let dialer = &self.worker.dialer;
        let oldest = dialer.oldest_login(D::PROTOCOL).load(Ordering::Relaxed);
        self.take_all_idle(|idle| {
            if idle.refused_queue().is_some()
                && let Some(login) = D::login_generation(&mut idle.backend)
                && *login >= oldest
            {
                *login = dialer.generation();
            }
            false
        });
    }

    /// Resets the idle connections that are too old for their sessions, if the server refuses the
    /// logins that would replace them.
    fn reset_for_refused(self: &Rc<Self>) {
        let newest = self.worker.dialer.generation();
        let outdated = self.take_all_idle(|idle| {
            idle.refused_queue().is_some()
                && D::born_if_resettable(&mut idle.backend).is_some_and(|born| *born < newest)
        });
        for idle in outdated {
            self.on_loan(idle).reset_or_close();
        }
    }

    /// Lets `remove` take one connection from the lists, and stops counting it as idle.
    pub(super) fn take_idle_by(
        &self,
        remove: impl FnOnce(&mut IdleLists<Connection<D>>) -> Option<Connection<D>>,
    ) -> Option<Connection<D>> {
        let idle = remove(&mut self.idle.borrow_mut())?;
        self.worker.row_cells(&idle.slot).free.sub(1);
        Some(idle)
    }

    /// Calls `look` with the backend, the key and the statistics row of each idle connection.
    pub fn each_idle(&self, mut look: impl FnMut(&D::Backend, &PoolKey, IdleRow)) {
        let ticker = self.worker.ticker();
        for idle in self.idle.borrow_mut().iter_mut() {
            let link = D::link(&mut idle.backend);
            let (user, schema) = idle.key.account();
            let row = IdleRow {
                descriptor: link.descriptor(),
                hostgroup: idle.slot.hostgroup(),
                ends: ConnectionEnds {
                    address: idle.slot.address().clone(),
                    local: *link.local_addr(),
                    id: None,
                },
                user,
                schema,
                init_connect: idle
                    .setup
                    .as_ref()
                    .map(|setup| setup.statements.clone())
                    .filter(|text| !text.is_empty()),
                time_zone: None,
                sql_mode: None,
                autocommit: true,
                statements: 0,
                idle: ticker.since(idle.last_used),
                age: ticker.since(idle.born),
            };
            look(&idle.backend, &idle.key, row);
        }
    }

    /// The idle connections that `free_connections_pct` allows on all workers.
    pub(crate) fn idle_limit(row: &ServerRow, config: &Snapshot) -> u64 {
        u64::from(row.slots.max()) * Self::idle_percent(row, config) / 100
    }

    pub(super) fn idle_percent(row: &ServerRow, config: &Snapshot) -> u64 {
        let side = config.side(D::PROTOCOL);
        let own = side.hostgroups.of(row.hostgroup()).free_connections_pct;
        own.unwrap_or(side.variables.free_connections_pct).into()
    }

    /// Closes all `unwanted` idle connections.
    pub(super) fn close_idle_if(
        &self,
        reason: CloseReason,
        unwanted: impl FnMut(&mut ServerConnection<D>) -> bool,
    ) {
        for idle in self.take_all_idle(unwanted) {
            idle.close(reason);
        }
    }

    /// Removes all `unwanted` connections, and stops counting them as idle.
    pub(super) fn take_all_idle(
        &self,
        mut unwanted: impl FnMut(&mut ServerConnection<D>) -> bool,
    ) -> Vec<Connection<D>> {
        self.idle.borrow_mut().take_all(|idle| {
            let unwanted = unwanted(idle);
            if unwanted {
                self.worker.row_cells(&idle.slot).free.sub(1);
            }
            unwanted
        })
    }

    /// Pings the connections that have been silent for `interval` ticks or that need it, each in its
    /// own task. A connection counts as used during its ping, and is closed unless it answers.
    fn ping(self: Rc<Self>, interval: u64, timeout: Duration) {
        let now = self.worker.ticker().now();
        let is_due = |idle: &mut ServerConnection<D>| {
            now - idle.last_heard >= interval || D::needs_ping(&mut idle.backend)
        };
        for silent in self.take_all_idle(is_due) {
            let pool = Rc::clone(&self);
            let ping = self.on_loan(silent).ping_or_close(timeout);
            driver::spawn(async move {
                if let Some(idle) = ping.await.and_then(|mut answered| answered.take()) {
                    pool.keep_or_close(idle);
                }
            });
        }
    }
}

impl<D: Dialect> Drop for Pool<D> {
    fn drop(&mut self) {
        // Take the connections off the counters of the server rows, which outlive this pool.
        self.close_idle_if(CloseReason::Retired, |_| true);
        self.review_reserved(|_| Facts {
            is_retired: true,
            ..Facts::default()
        });
    }
}

/// Converts a time limit to ticks. Zero means no limit.
pub(crate) fn ticks(duration: Duration) -> u64 {
    if duration.is_zero() {
        u64::MAX
    } else {
        u64::try_from(duration.as_millis() / TICK.as_millis()).unwrap_or(u64::MAX)
    }
}

#[cfg(test)]
mod tests {
    use quorumsql_config::TlsMode;
    use quorumsql_config::tls::Connector;

    use super::*;
    use crate::pool::key::KeyParts;

    fn key(user: &str) -> PoolKey {
        PoolKey::new(KeyParts {
            user: user.into(),
            ..KeyParts::default()
        })
    }

    fn of(idle: &mut IdleLists<i32>, user: &str, numbers: impl IntoIterator<Item = i32>) {
        idle.list(1, &ServerTls::DISABLE, &key(user))
            .extend(numbers);
    }

    #[test]
    fn the_youngest_of_the_right_list_comes_first() {
        let mut idle = IdleLists::default();
        of(&mut idle, "a", [1, 2]);
        of(&mut idle, "b", [3]);
        idle.list(2, &ServerTls::DISABLE, &key("a")).push(4);
        let [tls, other_tls] =
            [(); 2].map(|()| ServerTls::new(Connector::broken(TlsMode::Require, String::new())));
        idle.list(1, &tls, &key("a")).push(5);
        for (server, tls, expected) in [
            (1, &ServerTls::DISABLE, Some(2)),
            (1, &ServerTls::DISABLE, Some(1)),
            (1, &ServerTls::DISABLE, None),
            (2, &ServerTls::DISABLE, Some(4)),
            (1, &other_tls, None),
        ] {
            assert_eq!(idle.pop(server, tls, &key("a"), |_| true), expected);
        }
        assert_eq!(idle.take_all(|_| true).len(), 2);
    }

    #[test]
    fn one_that_does_not_fit_is_left() {
        let mut idle = IdleLists::default();
        of(&mut idle, "a", 0..4);
        let taken: Vec<_> = (0..3)
            .map(|_| idle.pop(1, &ServerTls::DISABLE, &key("a"), |number| number % 2 == 0))
            .collect();
        assert_eq!(taken, [Some(2), Some(0), None]);
    }

    #[test]
    fn a_choice_is_among_the_youngest_few() {
        let mut idle = IdleLists::default();
        of(&mut idle, "a", 0..20);
        let mut found = |user| idle.youngest(1, &ServerTls::DISABLE, &key(user)).to_vec();
        assert_eq!(found("a"), (4..20).collect::<Vec<_>>());
        assert_eq!(found("b"), Vec::<i32>::new());
    }

    #[test]
    fn taking_out_goes_from_the_oldest_and_drops_empty_lists() {
        let mut idle = IdleLists::default();
        of(&mut idle, "a", 0..6);
        assert!(idle.iter_mut().map(|number| *number).eq(0..6));
        assert_eq!(idle.take_all(|number| *number < 4), [0, 1, 2, 3]);
        assert_eq!(idle.take_all(|_| true), [4, 5]);
        assert!(idle.lists.is_empty());
    }
}
