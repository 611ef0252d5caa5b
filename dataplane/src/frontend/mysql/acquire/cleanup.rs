//! Gives back a connection that needs commands first. A connection that does not answer is closed.

use quorumsql_config::Protocol;
use quorumsql_servers::backend::STOP_LIMIT;
use quorumsql_servers::backend::mysql::call::BrokenBackend;
use quorumsql_servers::backend::mysql::{Leftovers, Mysql};
use quorumsql_servers::pins::mysql::{InsertId, SelectCount};
use quorumsql_servers::pool::{Dialect as _, PooledConnection, Residue};
use quorumsql_wire::mysql::command::byte;
use quorumsql_wire::mysql::scanner::ResponseKind;

use super::connection::{HeldServer, forget_connection, number};
use crate::frontend::mysql::answer::warnings::Warnings;
use crate::frontend::mysql::state::SessionState;
use crate::frontend::mysql::{MysqlCore, RESET_LIMIT};
use crate::worker::WorkerContext;
use crate::worker::session::{SessionEntry, Signal};

/// The parts of a session that change when its connection is cleaned for other clients.
pub(crate) struct Cleanup<'a> {
    pub(crate) core: &'a mut MysqlCore,
    pub(crate) entry: &'a SessionEntry,
    pub(crate) state: &'a mut SessionState,
    pub(crate) held: &'a mut HeldServer,
}

impl Cleanup<'_> {
    /// Cleans a connection that no pin keeps, and returns it to the pool.
    pub(crate) async fn give_back(mut self, mut server: PooledConnection<Mysql>) {
        if self.take_traces(&mut server).await {
            self.core.release(server);
        } else {
            // The request that waits for this connection's return may count as a write already.
            self.state.affinity.writes = forget_connection(self.core, self.state).writes;
        }
    }

    /// Ends the soft pins and gives the held connection back. No hard pin may be left.
    pub(crate) async fn give_back_held(self) {
        if let Some(held) = self.held.take() {
            self.state.affinity.pins.expire();
            self.give_back(held).await;
        }
    }

    /// Ends the session on the server, for COM_RESET_CONNECTION and COM_CHANGE_USER. Their OK tells
    /// the client that its transaction and locks are gone. A server frees the locks of a closed
    /// connection only after a delay, so even a connection that will be closed is reset first.
    pub(crate) async fn end_server_session(mut self) {
        let may_have_locks = self.state.affinity.pins.is_hard() || self.entry.is_fast_forward();
        let will_be_closed = |held: &mut PooledConnection<Mysql>| {
            may_have_locks && !(held.is_current() && held.may_be_reset_for_others())
        };
        if let Some(mut held) = self.held.take_if(will_be_closed) {
            let reset = Box::pin(held.call(ResponseKind::Simple, &[byte::RESET_CONNECTION]));
            if let Ok(Ok(_)) = self.core.ctx.ticker().guard(RESET_LIMIT, reset).await {
                held.link.send_bytes(Mysql::quit_message());
            }
        }
        self.give_up_connection().await;
        // From here on, the session counts as another client.
        let owner = std::mem::take(&mut self.core.owner);
        for connection in self.core.account.pool.take_marked_by(&owner) {
            Box::pin(connection.recycle()).await;
        }
    }

    /// Cleans the session's connection and returns it to the pool, or closes it.
    pub(crate) async fn give_up_connection(&mut self) {
        self.core.parking.close_all();
        let mut hold = std::mem::take(&mut self.core.hold);
        let Some(mut held) = self.held.take().filter(|held| held.is_current()) else {
            return;
        };
        let affinity = std::mem::take(&mut self.state.affinity);
        self.state.warnings = Warnings::default();
        // The reset rolls a transaction back before the client is answered. Closing the connection
        // as well makes sure of that.
        let has_state = held.state.traces == Leftovers::OfSession || held.state.residue.exists();
        let is_clean = if affinity.pins.is_hard() || has_state {
            reset(&self.core.ctx, &mut held).await && !affinity.pins.in_transaction()
        } else {
            held.state.traces == Leftovers::Nothing || self.take_traces(&mut held).await
        };
        if is_clean {
            hold.release(held, false);
        } else if self.entry.is_fast_forward() {
            held.link.send_bytes(Mysql::quit_message());
        }
    }

    /// Removes the state that other clients must not find on a connection. `LAST_INSERT_ID()` and
    /// `FOUND_ROWS()` move to the session. A lock cannot move, so a session that loses one ends.
    async fn take_traces(&mut self, server: &mut PooledConnection<Mysql>) -> bool {
        // MariaDB forgets warnings and errors only for a statement that names a table.
        const OF_STATEMENT: &str =
            "SELECT LAST_INSERT_ID(), LAST_INSERT_ID(0) FROM (SELECT 1) AS t LIMIT 1";
        const OF_SESSION: &str = "SELECT LAST_INSERT_ID(), RELEASE_ALL_LOCKS() LIMIT 1";
        // A query of its own, because the next one must clear the warning that MySQL gives for it.
        const COUNT: &str = "SELECT FOUND_ROWS() LIMIT 1";
        let asks_count = std::mem::take(&mut self.state.affinity.count) == SelectCount::Unreported;
        // A connection that is reserved for its session is reset only after that session.
        let mut needs_reset = server.state.traces == Leftovers::OfSession && !server.is_reserved();
        // A late verdict may yet show state that the session must keep, so the reset waits for that.
        if needs_reset && self.core.hold.return_after_verdict() {
            server.state.residue = Residue::of(&self.core.owner);
            needs_reset = false;
        }
        let last = if needs_reset {
            OF_SESSION
        } else {
            OF_STATEMENT
        };
        let queries: &[_] = if asks_count { &[COUNT, last] } else { &[last] };
        let taken = Box::pin(async {
            self.state.warnings.save(server).await?;
            let mut rows = server.select_rows(queries).await?;
            let mut row = rows.pop().unwrap_or_default();
            // MariaDB before 10.5.2 cannot say whether there are locks.
            if needs_reset && row.is_empty() {
                row = server.select_row(OF_STATEMENT).await?;
            }
            Ok::<_, BrokenBackend>((rows.concat().pop().flatten(), row))
        });
        let Ok(Ok((count, row))) = self.core.ctx.ticker().guard(RESET_LIMIT, taken).await else {
            return false;
        };
        self.state
            .counts
            .take_found_rows(count.as_deref().and_then(number));
        let [Some(id), locks] = &row[..] else {
            return false;
        };
        self.state.insert_id.take_from(server, number(id));
        self.state.affinity.insert_id = InsertId::Unchanged;
        if needs_reset && locks.as_deref().and_then(number) != Some(0) {
            tracing::warn!(
                client = %self.entry.view.client.get(),
                "session ends: a statement has taken a lock unnoticed, which was lost with the server connection; a rule with multiplex=0 for the \
                 statement keeps the connection"
            );
            self.entry.signal(Signal::Kill);
        }
        server.state.traces = Leftovers::Nothing;
        server.state.has_insert_id = false;
        !needs_reset || reset(&self.core.ctx, server).await
    }
}

/// Waits until each KILL QUERY for this connection has run, so that none hits a later statement.
pub(super) async fn outlives_kills(
    ctx: &WorkerContext,
    server: &mut PooledConnection<Mysql>,
) -> bool {
    while let Some(over) = server.state.kills.last_mut() {
        if !matches!(ctx.ticker().guard(STOP_LIMIT, over).await, Ok(Ok(()))) {
            return false;
        }
        server.state.kills.pop();
    }
    // A KILL that came after its statement hits this ping.
    let ping = Box::pin(server.call(ResponseKind::Simple, &[byte::PING]));
    matches!(ctx.ticker().guard(RESET_LIMIT, ping).await, Ok(Ok(_)))
}

/// Removes all session state from a connection. Returns `false` if the connection is unusable.
pub(super) async fn reset(ctx: &WorkerContext, server: &mut PooledConnection<Mysql>) -> bool {
    ctx.stats(Protocol::Mysql).resets.add(1);
    let reset = Box::pin(Mysql::reset(server));
    matches!(ctx.ticker().guard(RESET_LIMIT, reset).await, Ok(true))
}
