//! The ping before a request to a silent writer. `session::parts::ping` has the rule.

use std::pin::pin;

use quorumsql_errors::NodeError;
use quorumsql_io::ticker::micros;
use quorumsql_servers::backend::mysql::Mysql;
use quorumsql_servers::pins::Pin;
use quorumsql_servers::pool::{Dialect as _, PooledConnection};
use quorumsql_wire::sql::Effects;

use crate::frontend::mysql::MysqlCore;
use crate::frontend::mysql::client::ClientSide;
use crate::frontend::mysql::obstacle::{LossCause, Obstacle};
use crate::frontend::mysql::request::Request;
use crate::frontend::mysql::state::SessionState;
use crate::session::parts::{is_silent_writer, note_answer};
use crate::worker::session::{Interruption, Signal};

/// Whether `request` must wait for the answer to a ping.
#[inline]
pub(super) fn is_needed(
    state: &SessionState,
    server: &PooledConnection<Mysql>,
    request: &Request,
) -> bool {
    !request.is_harmless(state.settings.autocommit)
        && request.command.runs()
        // A deferred BEGIN does the work of a ping: it goes alone, and can run again.
        && !state.transaction.is_deferred()
        && !needs_this_connection(state, server, request)
        && is_silent_writer(&request.config.mysql, server)
}

/// Whether the session has a transaction or state on its connection, or `request` may read what
/// the previous statement has left there. COM_PING would set `ROW_COUNT()` to 0.
fn needs_this_connection(
    state: &SessionState,
    server: &PooledConnection<Mysql>,
    request: &Request,
) -> bool {
    const READS_PREVIOUS: Effects = Effects::FOUND_ROWS.with(Effects::SHOW_WARNINGS);
    const UNSEEN_CODE: Effects = Effects::EXECUTE_TEXT.with(Effects::AMBIGUOUS);
    // A routine that reads the previous statement's counts pins its session.
    let routine_may_read_counts = request.traits.is_opaque()
        && (request.verdict.pin.is_some() || request.verdict.may_pin)
        && (request.on_held || server.is_reserved() || state.counts.has_own_count(server));
    let pins = state.affinity.pins;
    pins.is_hard()
        || pins.has(Pin::RoutineCounts) && request.traits.effects.intersects(UNSEEN_CODE)
        || routine_may_read_counts
        || request.needs_row_count()
        || request.traits.effects.intersects(READS_PREVIOUS)
}

/// Pings `server`. Succeeds if `request` can then be sent there.
pub(super) async fn send_before(
    client: &mut ClientSide,
    core: &MysqlCore,
    server: &mut PooledConnection<Mysql>,
    request: &Request,
) -> Result<(), Obstacle> {
    let mut is_killed = false;
    match await_ping(client, core, server, request, &mut is_killed).await {
        Err(LossCause::Server(_)) if is_killed => Err(Obstacle::Lost(LossCause::Stopped)),
        Err(cause) => Err(Obstacle::Lost(cause)),
        Ok(()) if is_killed => Err(Obstacle::refused(NodeError::Canceled)),
        Ok(()) if core.must_move_after_ping(server) => Err(Obstacle::MustMove),
        Ok(()) => Ok(()),
    }
}

/// Sends a ping and waits for its answer. In session mode a KILL QUERY only sets `is_killed`:
/// stopping would close the connection, which may have state that no pin shows.
async fn await_ping(
    client: &mut ClientSide,
    core: &MysqlCore,
    server: &mut PooledConnection<Mysql>,
    request: &Request,
    is_killed: &mut bool,
) -> Result<(), LossCause> {
    core.stats().pinged.add(1);
    client.entry.view.awaits_ping.set(true);
    let is_reserved = server.is_reserved();
    let answer = {
        let mut ping = pin!(Mysql::ping(server));
        let watched = pin!(async {
            loop {
                match client.watch(ping.as_mut()).await {
                    Err(Interruption::Signal(Signal::KillQuery)) if is_reserved => {
                        *is_killed = true
                    }
                    watched => break watched,
                }
            }
        });
        let ticker = core.ctx.ticker();
        ticker.guard(request.time_limit(), watched).await
    };
    client.entry.view.awaits_ping.set(false);
    match answer {
        Ok(Ok(Ok(()))) => {
            note_answer(server, micros());
            Ok(())
        }
        Ok(Ok(Err(error))) => Err(LossCause::Server(error.to_string())),
        Ok(Err(interruption)) => Err(interruption.into()),
        Err(_) => Err(LossCause::TimedOut),
    }
}
