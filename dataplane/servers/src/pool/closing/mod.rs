//! When a server connection closes. [`rules`] decides; this file collects the facts for it.
//!
//! | The rules are applied when a connection | with these facts |
//! |---|---|
//! | is taken from the idle lists | socket, retirement and refused logins |
//! | is released, pinged, passed to a waiter or moved to another worker | [`Pool::facts`] |
//! | has been opened | those, and what may have changed during the login |
//! | is idle, once a second | all |
//! | is reserved for a session, once a second | the server's status and settings |
//!
//! The rules ask whether a connection is still good. A good connection also closes on demand:
//!
//! | Reason | Demanded by |
//! |---|---|
//! | `SlotNeeded` | the queue at a limit, for a waiter with another key (`limits::queue`) |
//! | `Replaced` | a session that cannot use the connection (`acquire_instead`, `close_replaced`) |
//! | `DatabaseNeeded` | `DROP DATABASE` and its like (`vacate`, `idle::claims`) |
//! | `NoDescriptors` | a login that got no file descriptor (`idle::upkeep`) |
//! | `StoredCode` | a hold that cannot clean the connection (`connection::withheld`) |
//!
//! A session closes its connection by dropping it, and [`ServerConnection::reason_for_drop`] then
//! finds the reason. Every path ends in the ledger's `Registration`, which counts and logs the close.

pub(super) mod rules;

use std::time::Duration;

use quorumsql_config::Server;
use quorumsql_io::IdleCheck;
use quorumsql_observe::stats::CloseReason;

use super::connection::ServerConnection;
use super::limits::wait::Connection;
use super::snapshot::Snapshot;
use super::{Dialect, Pool, PoolKey};
use rules::{Decision, Expired, Facts, Idle, decide};

/// How long a pool that has been full keeps its idle connections. If it shrank between two bursts,
/// the first clients of the second would wait for logins, and all others would queue behind them.
const FULL_POOL_TIME: Duration = Duration::from_secs(60);

impl<D: Dialect> Pool<D> {
    /// Gives a clean connection to a waiter or to the idle lists, unless the rules close it.
    #[inline]
    pub(super) fn keep_or_close(&self, mut connection: Connection<D>) {
        if decide(&self.facts(&connection)) == Decision::Keep {
            return self.give_back(connection);
        }
        self.follow_writer(&mut connection);
        if let Some(kept) = self.review(connection) {
            self.give_back(kept);
        }
    }

    /// Applies the rules to a clean connection. Returns the connection if it stays.
    #[cold]
    pub(super) fn review(&self, mut connection: Connection<D>) -> Option<Connection<D>> {
        let mut facts = self.facts(&connection);
        facts.is_lost = !connection.is_alive();
        self.apply_rules(connection, &facts)
    }

    /// Decides about a connection, and carries the decision out. Returns the connection if it stays.
    pub(super) fn apply_rules(
        &self,
        connection: Connection<D>,
        facts: &Facts,
    ) -> Option<Connection<D>> {
        match decide(facts) {
            Decision::Keep => {}
            Decision::Renew => self.request_renewal(&connection),
            Decision::Close(reason) => {
                if reason == CloseReason::ServerFull {
                    (connection.slot.server).note_freed_place(self.worker.ticker().now());
                }
                connection.close(reason);
                return None;
            }
        }
        Some(connection)
    }

    /// The facts that are cheap enough for each release: a few loads, and no lock unless the
    /// connection is old.
    #[inline(always)]
    pub(super) fn facts(&self, connection: &ServerConnection<D>) -> Facts {
        let row = &connection.slot;
        let is_too_old = connection.is_too_old(self.worker.ticker().now(), self.max_age.get());
        Facts {
            is_server_offline: !row.keeps_connections(),
            is_reconfigured: connection.has_stale_address(),
            is_retired: self.is_retired_at_gate(connection),
            is_login_refused: row.refuses(&connection.key),
            is_over_limit: row.slots.held() > row.slots.ceiling()
                || row.of_row.is_exempt()
                || self.limits().is_exceeded(&row.permits),
            password: (connection.password.as_ref()).map(|password| password.status()),
            expired: is_too_old.then(|| self.expired(connection)),
            ..Facts::default()
        }
    }

    #[cold]
    fn expired(&self, connection: &ServerConnection<D>) -> Expired {
        let usage = connection.slot.server.usage(connection.key.hash());
        Expired {
            has_later_login: connection.is_too_old(usage.last_login, self.max_age.get()),
            is_last: usage.connections <= 1,
            unused_for: self.worker.ticker().since(connection.last_used),
        }
    }

    /// Applies the rules to a connection that was opened to `server` for no particular request.
    /// Returns the connection if it stays.
    pub(super) fn review_opened(
        &self,
        mut opened: Connection<D>,
        server: &Server,
    ) -> Option<Connection<D>> {
        let mut facts = self.facts(&opened);
        // A connection that was opened as a dedicated one is never clean.
        facts.unclean = opened.judge().err();
        facts.is_retired |= self.is_paused(&opened.key, server.hostgroup);
        if self.has_unchecked_address(server) {
            self.worker.rows.suspect(&opened.slot);
            facts.is_reconfigured = true;
        }
        self.apply_rules(opened, &facts)
    }

    /// All facts about an idle connection. `server` is `None` if its row has left the placement.
    pub(super) fn facts_of_idle(
        &self,
        idle: &mut ServerConnection<D>,
        server: Option<&Server>,
        config: &Snapshot,
        has_client: &dyn Fn(&PoolKey) -> bool,
    ) -> Facts {
        let minimum = server.map_or(0, |server| server.attributes.min_pool_size);
        let is_in_demand = minimum > 0 && self.is_in_demand(idle);
        // Only a client's login shows what to fill a minimum with, so a connection from before the
        // minimum must make way for one.
        let predates_minimum = minimum > 0 && !idle.has_minimum && !is_in_demand;

        let ticker = self.worker.ticker();
        let mut facts = self.facts(idle);
        facts.is_lost = !idle.is_alive();
        facts.is_reconfigured |= predates_minimum || server.is_some_and(|to| !idle.is_made_for(to));
        facts.idle = Some(Idle {
            unused_for: ticker.since(idle.last_used),
            is_within_minimum: is_in_demand
                && idle.slot.slots.connections(idle.key.hash()) <= minimum.into(),
            is_surplus: self.is_surplus(idle, config),
            full_server: (idle.slot.server).fullness(
                &idle.key,
                idle.refusals_before,
                ticker.now(),
                has_client,
            ),
        });
        facts
    }

    fn is_surplus(&self, idle: &ServerConnection<D>, config: &Snapshot) -> bool {
        let row = &idle.slot;
        let is_in_reserve = row.limits().any(|limit| limit.held() > limit.max());
        // Each worker has an equal share of `free_connections_pct`, and may use what others leave.
        let limit = Self::idle_limit(row, config);
        let share = limit.div_ceil(row.cells.len() as u64).max(1);
        let is_beyond_share =
            self.worker.row_cells(row).free.get() > share && row.idle_connections() > limit;
        let awaits_burst = || {
            let mut waits = row.limits().filter_map(|limit| limit.last_wait());
            Self::idle_percent(row, config) > 0
                && waits.any(|tick| self.worker.ticker().since(tick) < FULL_POOL_TIME)
        };
        is_in_reserve || is_beyond_share && !awaits_burst()
    }

    /// Whether the pools were emptied after the connection's login.
    #[inline]
    pub(super) fn is_retired_at_gate(&self, connection: &ServerConnection<D>) -> bool {
        let gate = self.worker.rows.gate(D::PROTOCOL);
        connection.epoch.get() != gate.epoch()
            && gate.has_retired(
                &connection.epoch,
                connection.key.client().1,
                connection.slot.hostgroup(),
            )
    }
}

impl<D: Dialect> ServerConnection<D> {
    /// The likeliest reason why a session has dropped the connection instead of releasing it.
    #[cold]
    pub(super) fn reason_for_drop(&mut self) -> CloseReason {
        let is_closed = matches!(D::link(&mut self.backend).check_idle(), IdleCheck::Closed);
        match self.judge() {
            _ if is_closed => CloseReason::Lost,
            _ if !self.slot.keeps_connections() => CloseReason::ServerOffline,
            Err(reason) => reason,
            Ok(()) if self.is_withheld => CloseReason::StoredCode,
            // The protocol shows nothing wrong, so the session knew of state that it could not remove.
            Ok(()) => CloseReason::SessionState,
        }
    }
}
