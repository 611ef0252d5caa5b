//! Decides when a session keeps its server connection between requests, and releases it.

use std::rc::Rc;
use std::time::Duration;

use quorumsql_errors::NodeError;
use quorumsql_io::{TICK, driver};
use quorumsql_observe::statement::KnownStatement;
use quorumsql_servers::backend::pgsql::check::Findings;
use quorumsql_servers::backend::pgsql::pending::OnSuccess;
use quorumsql_servers::pins::Pin;
use quorumsql_wire::pgsql::backend::TransactionStatus;
use quorumsql_wire::pgsql::error_fields::ErrorFields;
use quorumsql_wire::sql::{Effects, Suspects};

use super::Acquiring;
use super::check::FailedCheck;
use crate::frontend::pgsql::attached::AttachedServer;
use crate::frontend::pgsql::connection::Tenure;
use crate::frontend::pgsql::phase::Phase;
use crate::frontend::pgsql::request::Request;
use crate::frontend::pgsql::session::{End, PgsqlCore};
use crate::session::parts::last_id::QUESTION_WAIT;
use crate::session::parts::{IDLE_HOLD, PinSource};
use crate::worker::session::Signal;

/// How long the reset of a connection may take after its session has ended.
const RESET_LIMIT: Duration = Duration::from_secs(5);

/// How long a sequence's state pins an idle session's connection. This is the default of ProxySQL's
/// `auto_increment_delay_multiplex_timeout_ms`.
const SEQUENCE_LIMIT: Duration = Duration::from_secs(10);

impl Acquiring<'_> {
    /// Releases the connection if the server is idle and no pin is left. First queries the server
    /// if only the server knows whether a pin has ended, what value a setting has, or what stored
    /// code has left.
    pub(crate) fn keep_or_release(&mut self, phase: &Phase) {
        let (Some(server), None) = (self.server.as_deref_mut(), phase.waiting()) else {
            // The session has nothing to release, or its waiting request needs the connection.
            return;
        };
        if !server.conn.due.is_idle()
            || server.conn.has_output()
            || server.conn.status != TransactionStatus::Idle
        {
            return;
        }
        if server.pins.may_give_way() {
            server
                .check
                .giving_way
                .review(&server.conn, &mut server.pins, self.core);
        }
        if server.pins.has(Pin::Unread)
            && let Some(question) = server.unread.question(&mut server.conn, &mut server.pins)
        {
            server
                .conn
                .send_question(OnSuccess::ReadSettings, &question);
        } else if !server.pins.is_empty() {
            server.tickets.retain(server.pins);
            if server.check.ask(&mut server.conn, server.pins, self.core) {
                self.deadline.restart();
            }
        } else if let Some(server) = self.server.take().filter(|server| server.rest.is_none()) {
            // Stored code's residue needs its owner's end.
            let is_plain = !server.conn.is_reserved() && !server.conn.state.residue.exists();
            if server.request.awaits_question && !self.core.hold.keep_for(QUESTION_WAIT) && is_plain
            {
                return self.last_id.keep(server.conn.into_pooled(), QUESTION_WAIT);
            }
            self.core.release(server.conn.into_pooled());
            (self.core.hold).wake_for_check(|| self.entry.signaller(Signal::Review));
        }
    }

    /// Resets or closes the connection when the session ends, so that no other client sees its
    /// state.
    #[cold]
    pub(crate) fn give_up_connection(&mut self) {
        self.core
            .account
            .pool
            .recycle_reserved_of(self.entry.holder());
        self.core.reset_marked();
        self.last_id.release();
        if let Some(server) = self.server.take() {
            self.reset_or_close(*server);
        }
    }

    fn reset_or_close(&mut self, mut server: AttachedServer) {
        server.unread.end(&mut server.conn, &mut server.pins);
        let is_usable = server.conn.due.is_idle()
            && server.rest.is_none()
            && server.conn.link.unsent() == 0
            && !server.conn.may_be_cancelled()
            && server.conn.tenure() == Tenure::Own;
        // A reset may not clear hidden state, so the connection is closed.
        if !is_usable || server.conn.tainted || server.pins.has_hidden_state() {
            return;
        }
        let may_have_origin = server.check.suspects_anything();
        if server.transaction.deferred.has_unsent_begin() {
            server.conn.status = TransactionStatus::Idle;
        }
        let mut conn = server.conn.into_pooled();
        let ctx = Rc::clone(&self.core.ctx);
        let mut hold = std::mem::take(&mut self.core.hold);
        driver::spawn(async move {
            let reset = Box::pin(conn.reset());
            let outcome = ctx.ticker().guard(RESET_LIMIT, reset).await;
            // No reset ends a replication origin.
            if matches!(outcome, Ok(Ok(())))
                && may_have_origin
                && conn.shows_state().await != Some(false)
            {
                return;
            }
            match outcome {
                Ok(Ok(())) if conn.is_reserved() => conn.release_to_others(),
                Ok(Ok(())) => hold.release(conn, false),
                failed => tracing::debug!(?failed, "connection is closed: it cannot be reset"),
            }
        });
    }

    /// Gives up a connection that is kept only for `lastval()`, unless `request` asks for that. Each
    /// write renews the pin, so the session would otherwise keep the connection from clients that wait,
    /// or write on a former writer until a statement is cut off.
    #[inline(never)]
    pub(crate) fn leave_sequence_state(&mut self, request: &Request) {
        let may_yield = !self.state.sequences.expects_question(request);
        let may_leave = |server: &mut Box<AttachedServer>| {
            let is_former_writer = !server.conn.is_current() && server.conn.row().is_demoted();
            (is_former_writer || may_yield && server.conn.is_turn_over())
                && server.is_idle()
                && !server.pins.is_hard()
                && !request.effects.contains(Effects::LAST_INSERT_ID)
        };
        if let Some(server) = self.server.take_if(may_leave) {
            self.core.release(server.conn.into_pooled());
        }
    }

    /// Ends the reasons to keep the connection whose time is over. The session then looks for
    /// waiting clients, and releases the connection if it is free.
    pub(crate) fn on_held_tick(&mut self) -> Result<(), End> {
        let left = |limit| self.entry.idle_time_left(self.core.ctx.ticker(), limit);
        let Some(idle_time) = left(self.core.variables().wait_timeout) else {
            return Err(End::Fatal(ErrorFields::fatal(NodeError::IdleTimeout)));
        };
        let Some(server) = self.server.as_deref_mut() else {
            self.deadline.restart();
            return Ok(());
        };
        // A waiting client must get the connection well before its own time limit.
        let may_yield = self.state.sequences.is_answered() || left(SEQUENCE_LIMIT / 2).is_none();
        if left(SEQUENCE_LIMIT).is_none() || may_yield && server.conn.is_wanted() {
            server.pins.remove(Pin::Sequence);
        }
        if left(IDLE_HOLD).is_none() {
            server.check.giving_way.end_idle_hold(&server.conn);
        }
        if server.pins.is_empty() {
            // The time with the connection counts towards `wait_timeout`.
            self.deadline.continue_idle(self.entry, idle_time);
        } else {
            self.entry.timer.arm(TICK);
        }
        Ok(())
    }
}

impl AttachedServer {
    /// Notes that a message which is sent now may leave the `suspects`, whether or not it succeeds.
    pub(crate) fn suspect(
        &mut self,
        core: &PgsqlCore,
        suspects: &Suspects,
        text: Option<&Rc<KnownStatement>>,
    ) {
        self.check.suspect(
            &mut self.conn,
            &mut self.pins,
            &mut self.unread,
            core,
            suspects,
            text,
        );
    }

    /// Applies the answer to a check.
    #[cold]
    pub(crate) fn on_checked(&mut self, core: &mut PgsqlCore, findings: &Findings) {
        self.check.on_findings(
            &mut self.conn,
            &mut self.pins,
            &mut self.unread,
            core,
            findings,
        );
        self.note_found_pins(core);
    }

    /// Handles a check that the server has not answered. Returns the client's warning, if the
    /// connection must be closed for it.
    #[cold]
    pub(crate) fn on_failed_check(
        &mut self,
        core: &mut PgsqlCore,
        session: u32,
        fields: &ErrorFields,
    ) -> Option<ErrorFields> {
        match self
            .check
            .on_failure(&mut self.conn, &mut self.pins, fields)
        {
            FailedCheck::AskAgain => None,
            FailedCheck::Assume(pins) => {
                self.on_checked(
                    core,
                    &Findings {
                        pins,
                        ..Findings::default()
                    },
                );
                None
            }
            FailedCheck::Close => {
                tracing::warn!(
                    session.id = session,
                    cause = fields.message,
                    "server connection is closed: its state after dynamic SQL cannot be checked"
                );
                let text =
                    "server connection closed: any session state that dynamic SQL left is lost";
                Some(ErrorFields::warning(text).detail(&*fields.message))
            }
        }
    }

    /// Attributes new pins to the latest statement with suspects, and to its stored code.
    pub(crate) fn note_found_pins(&mut self, core: &PgsqlCore) {
        if let Some(text) = self
            .check
            .suspected_text()
            .filter(|_| self.pins.has_state())
        {
            let pins = (self.pins, &mut self.tickets);
            core.note_pins(pins, self.conn.hostgroup(), "", PinSource::Check(text));
        }
    }
}
