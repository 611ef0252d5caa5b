//! The server connection that a session keeps between its commands. The session's pins decide
//! whether it is kept.

use quorumsql_config::HostgroupId;
use quorumsql_io::{TICK, Ticker};
use quorumsql_servers::backend::mysql::Mysql;
use quorumsql_servers::pins::mysql::ConnectionAffinity;
use quorumsql_servers::pins::{Pin, PinSet};
use quorumsql_servers::pool::PooledConnection;

use crate::frontend::mysql::MysqlCore;
use crate::frontend::mysql::state::SessionState;
use crate::worker::WorkerContext;

/// The connection that a session keeps between commands, if any. `SessionState::affinity` has the
/// reasons.
#[derive(Default)]
pub(crate) struct HeldServer {
    connection: Option<PooledConnection<Mysql>>,
    /// The tick at which the connection returns to the pool, if only soft pins keep it.
    kept_until: u64,
}

impl HeldServer {
    #[inline]
    pub(crate) fn get(&self) -> Option<&PooledConnection<Mysql>> {
        self.connection.as_ref()
    }

    pub(crate) fn get_mut(&mut self) -> Option<&mut PooledConnection<Mysql>> {
        self.connection.as_mut()
    }

    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.connection.is_none()
    }

    #[inline]
    pub(crate) fn hostgroup(&self) -> Option<HostgroupId> {
        self.get().map(PooledConnection::hostgroup)
    }

    #[inline]
    pub(crate) fn take(&mut self) -> Option<PooledConnection<Mysql>> {
        self.connection.take()
    }

    pub(crate) fn take_if(
        &mut self,
        is_wanted: impl FnOnce(&mut PooledConnection<Mysql>) -> bool,
    ) -> Option<PooledConnection<Mysql>> {
        self.connection.take_if(is_wanted)
    }

    /// Holds `server` without renewing the time of the soft pins.
    #[inline]
    pub(crate) fn put(&mut self, server: PooledConnection<Mysql>) {
        debug_assert!(
            server.state.kills.is_empty(),
            "a KILL QUERY on its way would hit the next statement"
        );
        self.connection = Some(server);
    }

    /// Holds `server` after a command, which renews the time of the soft pins.
    #[inline]
    pub(super) fn keep(&mut self, server: PooledConnection<Mysql>, ctx: &WorkerContext) {
        let limit = (ctx.config().mysql.variables).auto_increment_delay_multiplex_timeout;
        self.kept_until = match u64::try_from(limit.as_millis().div_ceil(TICK.as_millis())) {
            Ok(0) | Err(_) => u64::MAX,
            Ok(ticks) => ctx.ticker().now().saturating_add(ticks),
        };
        self.put(server);
    }

    /// Holds `server` for a check that is due at once.
    pub(crate) fn keep_for_check(&mut self, server: PooledConnection<Mysql>) {
        self.kept_until = 0;
        self.put(server);
    }

    /// Whether the time of the soft pins is over.
    pub(super) fn is_overdue(&self, ticker: &Ticker) -> bool {
        ticker.now() >= self.kept_until
    }

    /// Takes the connection from an idle session whose soft `pins` must end now: their time is
    /// over, another client waits, or the connection must go.
    pub(super) fn take_if_due(
        &mut self,
        pins: PinSet,
        ticker: &Ticker,
    ) -> Option<PooledConnection<Mysql>> {
        let is_overdue = self.is_overdue(ticker);
        // Only this connection can answer for SQL_CALC_FOUND_ROWS.
        let may_yield = !pins.has(Pin::FoundRows);
        self.take_if(|held| is_overdue || may_yield && (held.is_wanted() || !held.is_current()))
    }
}

/// Notes that the session's connection is gone, and returns what the session knew about it.
#[cold]
pub(crate) fn forget_connection(
    core: &mut MysqlCore,
    state: &mut SessionState,
) -> ConnectionAffinity {
    core.note_no_connection();
    state.take_affinity()
}

/// A number in a text row. With a `character_set_results` such as utf16, zeros pad its digits.
pub(crate) fn number(text: &str) -> Option<u64> {
    text.replace('\0', "").parse().ok()
}
