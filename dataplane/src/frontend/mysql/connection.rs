//! How a session keeps its server connection between statements, and gives it back clean.
//!
//! The server's status flags and the session's `ConnectionAffinity` decide whether it is kept.

use quorumsql_config::Protocol;
use quorumsql_io::TICK;
use quorumsql_servers::backend::STOP_LIMIT;
use quorumsql_servers::backend::mysql::{Leftovers, Mysql};
use quorumsql_servers::pool::{Dialect as _, PooledConnection};
use quorumsql_wire::mysql::command::byte;
use quorumsql_wire::mysql::scanner::ResponseKind;

use super::{MysqlSession, RESET_LIMIT, Task};
use crate::frontend::drive::Next;
use crate::worker::WorkerContext;
use crate::worker::session::Signal;

impl MysqlSession {
    /// Keeps the connection while there is a reason, else gives it back.
    pub(super) fn keep_or_release(&mut self, server: PooledConnection<Mysql>) -> Next {
        if !server.state.kills.is_empty() {
            return self.begin(Task::GiveBack(server));
        }
        if !self.state.affinity.tickets.is_empty() {
            let reasons = self.state.affinity.reasons();
            self.state.affinity.tickets.retain(reasons.iter().copied());
        }
        if !self.state.affinity.any() {
            return self.release(server);
        }
        let hold = self
            .ctx
            .config()
            .variables(Protocol::Mysql)
            .auto_increment_delay_multiplex_timeout;
        let ticks = u64::try_from(hold.as_millis().div_ceil(TICK.as_millis())).unwrap_or(u64::MAX);
        self.kept_until = if ticks == 0 {
            u64::MAX
        } else {
            self.ctx.ticker().now().saturating_add(ticks)
        };
        self.held = Some(server);
        Next::Wait
    }

    /// Gives a connection back that nothing holds any more.
    pub(super) fn release(&mut self, server: PooledConnection<Mysql>) -> Next {
        if server.state.traces != Leftovers::Nothing {
            return self.begin(Task::GiveBack(server));
        }
        self.release_or_hold(server);
        Next::Wait
    }

    /// The same where something must be done before. A connection that does not answer is closed.
    pub(super) async fn give_back(&mut self, mut server: PooledConnection<Mysql>) -> Next {
        if !server.state.kills.is_empty() {
            let affinity = &self.state.affinity;
            if !((affinity.any() || affinity.has_unreported_insert_id)
                && outlives_kills(&self.ctx, &mut server).await)
            {
                // It is closed: the KILL would hit the next statement.
                return self.lose_held();
            }
            return self.keep_or_release(server);
        }
        if self.take_traces(&mut server).await {
            self.release_or_hold(server);
        } else if self.state.affinity.has_unreported_insert_id {
            return Next::End;
        }
        Next::Wait
    }

    /// Takes off a connection what others must not find. Its `LAST_INSERT_ID()` goes with the session, a lock cannot: who loses one must
    /// not believe that it has it.
    async fn take_traces(&mut self, server: &mut PooledConnection<Mysql>) -> bool {
        // MariaDB forgets warnings and errors only for a statement that names a table.
        const OF_STATEMENT: &str =
            "SELECT LAST_INSERT_ID(), LAST_INSERT_ID(0) FROM (SELECT 1) AS t LIMIT 1";
        const OF_SESSION: &str = "SELECT LAST_INSERT_ID(), RELEASE_ALL_LOCKS() LIMIT 1";
        // A connection that is reserved for its session is reset only after that session.
        let needs_reset = server.state.traces == Leftovers::OfSession && !server.is_reserved();
        let taken = Box::pin(async {
            let row = if needs_reset {
                server.select_row(OF_SESSION).await?
            } else {
                Vec::new()
            };
            // MariaDB before 10.5.2 cannot say whether there are locks.
            if row.is_empty() {
                server.select_row(OF_STATEMENT).await
            } else {
                Ok(row)
            }
        });
        let Ok(Ok(row)) = self.ctx.ticker().guard(RESET_LIMIT, taken).await else {
            return false;
        };
        let [Some(id), locks] = &row[..] else {
            return false;
        };
        // It was 0 before the session had the connection.
        self.state.last_insert_id = id
            .parse()
            .ok()
            .filter(|id| *id != 0)
            .unwrap_or(self.state.last_insert_id);
        (
            self.state.affinity.reported_insert_id,
            self.state.affinity.has_unreported_insert_id,
        ) = (0, false);
        if needs_reset && locks.as_deref() != Some("0") {
            tracing::warn!(
                client = %self.link.peer_addr(),
                "session ends: a statement has taken a lock unnoticed, which was lost with the server connection; a rule with multiplex=0 for the \
                 statement keeps the connection"
            );
            self.session.signal(Signal::Kill);
        }
        (server.state.traces, server.state.has_insert_id) = (Leftovers::Nothing, false);
        !needs_reset || reset(&self.ctx, server).await
    }

    /// For COM_RESET_CONNECTION and COM_CHANGE_USER, whose OK tells the client that its transaction and
    /// locks are gone. A server frees those of a closed connection some time later, so a connection
    /// that will be closed is reset first, too.
    pub(super) async fn end_server_session(&mut self) {
        let may_have_locks = self.state.affinity.hard() || self.is_fast_forward();
        let will_be_closed = |held: &mut PooledConnection<Mysql>| {
            may_have_locks && !(held.is_current() && held.may_be_reset_for_others())
        };
        if let Some(mut held) = self.held.take_if(will_be_closed) {
            let reset = Box::pin(held.call(ResponseKind::Simple, &[byte::RESET_CONNECTION]));
            if let Ok(Ok(_)) = self.ctx.ticker().guard(RESET_LIMIT, reset).await {
                held.link.send_bytes(Mysql::quit_message());
            }
        }
        self.give_up_connection().await;
    }

    /// The session's connection goes back clean, or is closed.
    pub(super) async fn give_up_connection(&mut self) {
        self.sharing.close_parked();
        let mut hold = std::mem::take(&mut self.hold);
        let Some(mut held) = self.held.take().filter(|held| held.is_current()) else {
            return;
        };
        let affinity = std::mem::take(&mut self.state.affinity);
        // A transaction has been rolled back when the client is answered; closing its connection makes it sure.
        let is_clean = if affinity.hard() || held.state.traces == Leftovers::OfSession {
            reset(&self.ctx, &mut held).await && !affinity.transaction
        } else {
            held.state.traces == Leftovers::Nothing || self.take_traces(&mut held).await
        };
        if is_clean {
            let born = held.state.born;
            hold.release(held, born, |_| false);
        } else if self.is_fast_forward() {
            held.link.send_bytes(Mysql::quit_message());
        }
    }
}

/// Waits until the KILL QUERYs for a statement of this connection are over, so that they hit nothing else.
async fn outlives_kills(ctx: &WorkerContext, server: &mut PooledConnection<Mysql>) -> bool {
    for over in std::mem::take(&mut server.state.kills) {
        if !matches!(ctx.ticker().guard(STOP_LIMIT, over).await, Ok(Ok(()))) {
            return false;
        }
    }
    // If one came behind its statement, this is what it hits.
    let ping = Box::pin(server.call(ResponseKind::Simple, &[byte::PING]));
    matches!(ctx.ticker().guard(RESET_LIMIT, ping).await, Ok(Ok(_)))
}

/// Takes all session state off a connection; `false` = it is of no use any more.
pub(super) async fn reset(ctx: &WorkerContext, server: &mut PooledConnection<Mysql>) -> bool {
    ctx.stats(Protocol::Mysql).resets.add(1);
    matches!(
        ctx.ticker()
            .guard(RESET_LIMIT, Box::pin(server.reset()))
            .await,
        Ok(Ok(true))
    )
}
