//! The session's timer and signals, which end a wait from outside.

use std::time::Duration;

use quorumsql_errors::NodeError;
use quorumsql_io::TICK;
use quorumsql_servers::pins::Pin;

use crate::frontend::drive::Next;
use crate::frontend::mysql::answer::relay::KILLS;
use crate::frontend::mysql::failure::lost::LossCause;
use crate::frontend::mysql::side_connection::KillTarget;
use crate::frontend::mysql::tunnel::fast_forward::{error_of, reason_to_end};
use crate::frontend::mysql::{MysqlSession, Phase, Task};
use crate::frontend::tunnel::ending::Ending;
use crate::session::parts::{CANCEL_LIMIT, Idle, UNACKNOWLEDGED, must_leave};

impl MysqlSession {
    /// Marks the session idle and arms the timer for the next command, or for the rest of an
    /// incomplete one.
    pub(crate) fn arm_timer(&self) {
        if !self.stays_idle.take() {
            let now = self.core.ctx.ticker().now();
            let (_, ended) = self.entry.activity.replace((now, None));
            if self.held.is_none() {
                self.entry.last_statement.replace(None);
            } else if ended.is_some() {
                self.entry.last_statement.replace(ended);
            }
        }
        self.arm_idle_deadline();
    }

    /// Arms the timer for the end of the wait for a command, or for the next check whether the
    /// session can release its connection.
    fn arm_idle_deadline(&self) {
        let time = if self.watches_pool() {
            TICK
        } else {
            self.idle_time_left().unwrap_or(TICK)
        };
        self.entry.timer.arm(time);
    }

    /// Whether the session holds a connection that need not fill the pool until its next command.
    fn watches_pool(&self) -> bool {
        let state = &self.state;
        let may_release =
            || !state.affinity.pins.is_hard() || state.may_check() || state.may_give_way();
        self.held.is_some() && (may_release() || self.may_exempt())
    }

    fn idle_time_left(&self) -> Option<Duration> {
        let ticker = self.core.ctx.ticker();
        self.entry.idle_time_left(ticker, self.idle_limit())
    }

    /// The limit on waiting for a command.
    fn idle_limit(&self) -> Duration {
        let idle = Idle::of(&self.transaction_slot, self.state.is_in_transaction());
        let limit = idle.limit(&self.core.ctx.config().mysql.variables);
        let own = self.state.wait_timeout().filter(|_| idle == Idle::Plain);
        own.filter(|own| *own < limit || limit.is_zero())
            .unwrap_or(limit)
    }

    /// Handles the idle deadline: frees a workload slot or a connection that is no longer needed,
    /// or ends the session.
    #[cold]
    pub(crate) fn on_idle_deadline(&mut self) -> Next {
        let cause = match Idle::of(&self.transaction_slot, self.state.is_in_transaction()) {
            Idle::WithSlot => {
                self.transaction_slot.release();
                self.arm_idle_deadline();
                return Next::Wait;
            }
            Idle::InTransaction => "of (possible) transaction idle",
            Idle::Plain => "inactive",
        };
        let pins = self.state.affinity.pins;
        let checks = self.state.may_check();
        if !self.watches_pool() || self.idle_time_left().is_none() {
            tracing::warn!(
                "Killing client connection {} because {cause} for {}ms",
                self.link.peer_addr(),
                self.idle_limit().as_millis()
            );
            return self.end();
        }
        if pins.is_hard() && !checks {
            self.exempt_if_wanted();
            let Some(held) = self.take_idle_hold() else {
                self.arm_idle_deadline();
                return Next::Wait;
            };
            self.stays_idle.set(true);
            return self.start_dialogue(Task::GiveWay(held));
        }
        // The check ends the soft pins, so it waits as long as a release would.
        let is_due = self.core.ctx.ticker().now() >= self.kept_until;
        let may_yield = !pins.has(Pin::FoundRows);
        let Some(held) = self
            .held
            .take_if(|held| is_due || may_yield && (held.is_wanted() || !held.is_current()))
        else {
            self.entry.timer.arm(TICK);
            return Next::Wait;
        };
        self.state.affinity.pins.expire();
        self.stays_idle.set(true);
        if checks {
            return self.start_dialogue(Task::Check(held));
        }
        let next = self.release(held);
        self.arm_idle_deadline();
        next
    }

    /// Handles KILL QUERY: asks the server to stop the statement, whose error 1317 is then relayed.
    /// Does nothing if no statement is running.
    #[cold]
    pub(crate) fn cancel_statement(&mut self) -> Next {
        let Phase::Running(running) = &mut self.phase else {
            return Next::Wait;
        };
        running.request.cache.abandon();
        if running.request.may_commit(&self.state)
            && running.commit.get_or_insert_default().is_waiting()
        {
            return self.on_loss(LossCause::Server(UNACKNOWLEDGED.into()));
        }
        if running.server.state.kills.len() < KILLS {
            let watch = (running.commit.as_ref()).map(|watch| (watch, &self.entry));
            let kill = self.core.account.kill(
                &self.core.ctx,
                &running.server,
                KillTarget::Statement,
                watch,
            );
            running.server.state.kills.push(kill);
        }
        Next::Wait
    }

    /// Handles a statement that has exceeded its time limit. A statement that may commit is
    /// reported as interrupted only if its server confirms that.
    #[cold]
    pub(crate) fn on_query_deadline(&mut self) -> Next {
        let Phase::Running(running) = &mut self.phase else {
            return Next::Wait;
        };
        if !running.request.may_commit(&self.state) {
            return self.on_loss(LossCause::TimedOut);
        }
        if std::mem::replace(&mut running.is_overdue, true) {
            return self.on_loss(LossCause::Server(
                "the statement's time is over, and KILL QUERY has not ended it".into(),
            ));
        }
        self.entry.timer.arm(CANCEL_LIMIT);
        self.cancel_statement()
    }

    /// Handles the signal that the session's server is out of service. After a planned switchover,
    /// a single running statement may still finish.
    #[cold]
    pub(crate) fn on_server_gone(&mut self) -> Next {
        match &self.phase {
            Phase::Running(running)
                if !must_leave(&running.server, || !self.state.affinity.pins.is_hard()) =>
            {
                Next::Wait
            }
            Phase::Running(_) => self.on_loss(LossCause::out_of_service()),
            Phase::Idle | Phase::Queued(_) | Phase::Dialogue(_) => {
                (self.review_fast_forward()).unwrap_or_else(|| self.lose_held())
            }
        }
    }

    /// Ends an idle session with error 1053, which has the sequence id of a response to the
    /// client's next command. Drivers report any other sequence id as a lost connection, which
    /// leaves the application unsure whether its write has committed.
    #[cold]
    pub(crate) fn end_for_shutdown(&mut self) -> Next {
        let _ = self.reply().error(1, NodeError::Shutdown);
        self.end()
    }

    /// Ends an idle `fast_forward` session that cannot keep its connection.
    #[cold]
    pub(crate) fn review_fast_forward(&mut self) -> Option<Next> {
        let ending = reason_to_end(self)?;
        Some(self.end_fast_forward(&ending, 1))
    }

    /// Ends a `fast_forward` session with an error. `sequence` is the sequence id of the answer to
    /// the client's current or next command.
    #[cold]
    pub(crate) fn end_fast_forward(&mut self, ending: &Ending, sequence: u8) -> Next {
        tracing::info!(
            session = self.entry.id(),
            user = &*self.core.origin.user,
            client = %self.link.peer_addr(),
            "Fast forward connection ends: {ending}"
        );
        let _told = self.reply().error(sequence, error_of(ending));
        self.end()
    }
}
