//! The ping before a request to a silent writer. `session::parts::ping` has the rule.

use std::ops::ControlFlow::{self, Break, Continue};
use std::pin::pin;

use quorumsql_errors::NodeError;
use quorumsql_io::ticker::micros;
use quorumsql_servers::backend::mysql::Mysql;
use quorumsql_servers::pins::Pin;
use quorumsql_servers::pool::{Dialect as _, PooledConnection};
use quorumsql_wire::sql::Effects;

use crate::frontend::drive::Next;
use crate::frontend::mysql::failure::lost::LossCause;
use crate::frontend::mysql::request::Request;
use crate::frontend::mysql::state::SessionState;
use crate::frontend::mysql::{MysqlSession, Task};
use crate::session::parts::{is_silent_writer, note_answer};
use crate::worker::session::{Interruption, Signal};

impl SessionState {
    /// Whether `request` must wait for the answer to a ping.
    #[inline]
    pub(crate) fn needs_ping(&self, server: &PooledConnection<Mysql>, request: &Request) -> bool {
        !request.is_harmless(self.settings.autocommit)
            && request.command.runs()
            // A deferred BEGIN does the work of a ping: it goes alone, and can run again.
            && !self.transaction.is_deferred()
            && !self.needs_this_connection(server, request)
            && is_silent_writer(&request.config.mysql, server)
    }

    /// Whether the session has a transaction or state on its connection, or `request` may read what
    /// the previous statement has left there. COM_PING would set `ROW_COUNT()` to 0.
    fn needs_this_connection(&self, server: &PooledConnection<Mysql>, request: &Request) -> bool {
        const READS_PREVIOUS: Effects = Effects::FOUND_ROWS.with(Effects::SHOW_WARNINGS);
        const UNSEEN_CODE: Effects = Effects::EXECUTE_TEXT.with(Effects::AMBIGUOUS);
        // A routine that reads the previous statement's counts pins its session.
        let routine_may_read_counts = request.traits.is_opaque()
            && (request.pin.is_some() || request.may_pin)
            && (request.on_held || server.is_reserved() || self.counts.has_own_count(server));
        let pins = self.affinity.pins;
        pins.is_hard()
            || pins.has(Pin::RoutineCounts) && request.traits.effects.intersects(UNSEEN_CODE)
            || routine_may_read_counts
            || request.needs_row_count()
            || request.traits.effects.intersects(READS_PREVIOUS)
    }
}

impl MysqlSession {
    /// Pings `server`, and continues if `request` can then be sent there.
    pub(crate) async fn ping_before(
        &mut self,
        mut server: PooledConnection<Mysql>,
        mut request: Request,
    ) -> ControlFlow<Next, (PooledConnection<Mysql>, Request)> {
        let mut is_killed = false;
        match self.await_ping(&mut server, &request, &mut is_killed).await {
            Err(LossCause::Server(_)) if is_killed => {
                Break(self.lose(server, request, LossCause::Stopped, None))
            }
            Err(cause) => Break(self.lose(server, request, cause, None)),
            Ok(()) if is_killed => Break(self.fail_on(server, request, |client, sequence| {
                (client.reply()).error(sequence, NodeError::Canceled)
            })),
            Ok(()) if self.core.must_move_after_ping(&server) => {
                // The dialogue gives the held connection back.
                self.held = Some(server);
                request.on_held = false;
                Break(self.start_dialogue(Task::Acquire(request, None)))
            }
            Ok(()) => Continue((server, request)),
        }
    }

    /// Sends a ping and waits for its answer. In session mode a KILL QUERY only sets `is_killed`:
    /// stopping would close the connection, which may have state that no pin shows.
    async fn await_ping(
        &mut self,
        server: &mut PooledConnection<Mysql>,
        request: &Request,
        is_killed: &mut bool,
    ) -> Result<(), LossCause> {
        self.core.stats().pinged.add(1);
        self.entry.view.awaits_ping.set(true);
        let is_reserved = server.is_reserved();
        let answer = {
            let mut ping = pin!(Mysql::ping(server));
            let watched = pin!(async {
                loop {
                    match self.entry.watch(&mut self.link, ping.as_mut()).await {
                        Err(Interruption::Signal(Signal::KillQuery)) if is_reserved => {
                            *is_killed = true
                        }
                        watched => break watched,
                    }
                }
            });
            let ticker = self.core.ctx.ticker();
            ticker.guard(request.time_limit(), watched).await
        };
        self.entry.view.awaits_ping.set(false);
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
}
