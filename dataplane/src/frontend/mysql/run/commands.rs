//! Takes a client's commands from the input, and starts what each of them needs.

use std::rc::Rc;

use quorumsql_errors::{ErrorMessage, NodeError};
use quorumsql_servers::pool::PooledConnection;
use quorumsql_servers::pool::snapshot::Snapshot;
use quorumsql_wire::mysql::{Command, WireError};

use super::{Progress, Source};
use crate::frontend::drive::{Next, Session as _, SessionEvent};
use crate::frontend::mysql::input::cancel::Kill;
use crate::frontend::mysql::input::commands::{Dispatched, max_packet};
use crate::frontend::mysql::input::long;
use crate::frontend::mysql::input::packet::CommandPacket;
use crate::frontend::mysql::phase::Task;
use crate::frontend::mysql::plan::NewStatement;
use crate::frontend::mysql::plan::mapping::{self, Mapped, runs_in_ending_session};
use crate::frontend::mysql::request::ServerCommand;
use crate::frontend::mysql::session::MysqlSession;
use crate::worker::session::Interruption;

impl MysqlSession {
    /// Runs the received commands until one has to wait or none is left.
    pub(super) fn go_on(&mut self, mut next: Next) -> Next {
        while next == Next::Wait && self.is_idle() {
            if !self.state.affinity.pins.in_transaction() {
                self.transaction_slot.release();
            }
            if self.client.entry.log.is_tracing() {
                self.client.entry.log.rest();
            }
            let Some(after) = self.next_command() else {
                self.arm_timer();
                break;
            };
            self.idle_clock.on_command();
            next = after;
        }
        next
    }

    /// Begins the client's next command. Returns `None` if no complete command has arrived, or if
    /// the client is not reading its answers.
    fn next_command(&mut self) -> Option<Next> {
        if !self.input.may_have_command(&self.client.link) {
            return None;
        }
        if self.input.is_refusing() {
            return self.refuse_packet();
        }
        let config = self.core.ctx.config();
        let mut stuck = None;
        if self.core.default_hostgroup.is_behind(&config) {
            let Self {
                client,
                core,
                state,
                held,
                ..
            } = self;
            match mapping::follow(core, &client.entry, state, held, &config) {
                Mapped::MayGoOn => {}
                Mapped::GiveBack(server) => return Some(self.keep_or_release(server)),
                Mapped::Stuck(why) => stuck = Some(why),
            }
        }
        let limit = max_packet(&self.core.ctx, &config);
        let packet = match self.input.next(limit, self.core.ctx.chunks()) {
            Ok(packet) => packet?,
            Err(WireError::TooLong { .. }) => return self.refuse_packet(),
            Err(_) => return Some(self.end()),
        };
        Some(match &stuck {
            None if long::lacks_scan(&self.state, &packet, &config) => {
                self.start_dialogue(Task::Scan(packet))
            }
            Some(why) if !runs_in_ending_session(&packet) => {
                let error = NodeError::MustReconnect.with(why.to_string());
                self.end_with(packet.sequence, error)
            }
            _ => self.begin_command(packet, config),
        })
    }

    fn begin_command(&mut self, mut packet: CommandPacket, config: Rc<Snapshot>) -> Next {
        debug_assert!(self.is_idle(), "a session has one command at a time");
        self.client.entry.forget_kill_query();
        if self.core.hold.is_active() {
            if !runs_in_ending_session(&packet) && self.core.hold.has_lost_state() {
                return self.end_with(packet.sequence, NodeError::TriggerStateLost);
            }
            self.follow_verdict();
        }
        if self.held.get().is_some_and(PooledConnection::is_cut) && self.lose_held() == Next::End {
            return Next::End;
        }
        match self.dispatcher().dispatch(&mut packet, &config) {
            Dispatched::Statement(command, scanned) => self.on_statement(NewStatement {
                packet,
                command,
                scanned,
                config,
            }),
            Dispatched::Done(next) => next,
            Dispatched::WithoutText(command, facts) => {
                let request = self
                    .planner()
                    .plan_without_rules(packet, command, facts, config);
                self.resume(request)
            }
            Dispatched::MayRelease(server) => self.keep_or_release(server),
            Dispatched::Kill(kill) => self.start_dialogue(Task::Kill(kill)),
            Dispatched::ResetSession => self.start_dialogue(Task::ResetSession(packet.sequence)),
            Dispatched::ChangeUser => self.start_dialogue(Task::ChangeUser(packet)),
            Dispatched::Replicate => self.start_dialogue(Task::Replicate(packet)),
            Dispatched::TooLarge => self.refuse_packet().unwrap_or(Next::Wait),
            Dispatched::Quit => self.end(),
        }
    }

    #[inline]
    fn on_statement(&mut self, statement: NewStatement) -> Next {
        let ServerCommand::Execute { id, .. } = statement.command else {
            return self.run(Progress::Request(Source::New(statement))).into();
        };
        let next = self.run(Progress::Request(Source::New(statement))).into();
        // An execution that no server has seen uses up its long data too.
        if next == Next::Wait && self.is_idle() {
            self.state.long_data.forget(id);
        }
        next
    }

    /// Refuses a packet that is too large and, like a server, ends the session. Returns `None` while
    /// the client is still sending: it would see a broken connection, and not the error.
    #[cold]
    fn refuse_packet(&mut self) -> Option<Next> {
        let sequence = self.input.skip_refused()?;
        Some(self.end_with(sequence, NodeError::PacketTooLarge))
    }

    /// Waits for the scan of a long text. The command then begins anew.
    pub(super) async fn await_scan(&mut self, mut packet: CommandPacket) -> Next {
        match long::await_scan(
            &mut self.client,
            &self.core,
            self.state.texts(),
            &mut packet,
        )
        .await
        {
            Ok(()) => {
                self.input.put_back(packet);
                Next::Wait
            }
            Err(Interruption::ClientGone) => self.on_event(SessionEvent::ClientClosed),
            Err(Interruption::Signal(signal)) => self.on_event(SessionEvent::Signal(signal)),
        }
    }

    pub(super) async fn kill(&mut self, kill: Kill) -> Next {
        let user = &self.identity.user().name;
        match kill
            .run(&mut self.client, &self.core, &mut self.state, user)
            .await
        {
            Some(rest) => self.begin_command(rest, self.core.ctx.config()),
            None => Next::Wait,
        }
    }

    pub(super) async fn reset_session(&mut self, sequence: u8) -> Next {
        self.cleanup().end_server_session().await;
        self.user_change().reset(sequence)
    }

    /// Handles COM_CHANGE_USER. A refusal closes the connection, as on a server.
    pub(super) async fn change_user(&mut self, packet: &CommandPacket) -> Next {
        let Ok(Command::ChangeUser(body)) = Command::decode(packet.payload()) else {
            return Next::End;
        };
        // Bytes after the command belong to the authentication.
        self.input.return_to(&mut self.client.link);
        let limit = self.core.variables().connect_timeout_client;
        let ticker = self.core.ctx.ticker().clone();
        let config = self.core.ctx.config();
        let change = Box::pin(async {
            let Some(proven) = self
                .user_change()
                .authenticate(&config, body, packet.sequence)
                .await
            else {
                return Next::End;
            };
            self.cleanup().end_server_session().await;
            self.user_change().finish(&config, proven).await
        });
        ticker.guard(limit, change).await.unwrap_or(Next::End)
    }

    /// Ends the session. A held connection is cleaned and returned to the pool, or closed.
    #[cold]
    pub(super) fn end(&mut self) -> Next {
        self.last_write.release_connection();
        if self.held.is_empty() {
            Next::End
        } else {
            self.start_dialogue(Task::End)
        }
    }

    #[cold]
    pub(super) fn end_with(&mut self, sequence: u8, error: impl Into<ErrorMessage>) -> Next {
        let _told = self.reply().error(sequence, error);
        self.end()
    }
}
