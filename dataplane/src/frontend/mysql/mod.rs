//! Sessions of MySQL clients.
//!
//! ```text
//! login ─► Idle ── command ─► answered here (reply)
//!           ▲  └─ statement ─► pipeline::plan ───────────► run: a connection that needs nothing is at hand, as usually ─► Running
//!           │                                              └─ else Dialogue: acquire, align, prepare ─────────────────────┘   │
//!           └── settle: keep the connection or give it back ◄── relay: the server's bytes, as they come ◄─────────────────────┘
//! ```
//! One command at a time: what a client sends behind it stays unread. [`Phase`] owns what belongs to each step; what takes several waits in a
//! row is a [`Task`].

mod accounts;
mod admission;
mod begin;
mod binlog;
mod cache;
mod commands;
mod compression;
mod connection;
mod execute;
mod failover;
mod fast_forward;
mod greeting;
mod ids;
mod inspect;
mod internal;
mod kill;
mod locks;
mod log;
mod login;
mod lost;
mod mirror;
mod nearest;
mod options;
mod packet;
mod proof;
mod reader;
mod relay;
mod reply;
mod rules;
mod run;
mod set;
mod settle;
mod sharing;
mod show;
mod statement;
mod unpin;
mod upload;
mod users;

use std::cell::RefCell;
use std::future::Future;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use quorumsql_config::intern::Interner;
use quorumsql_config::{Protocol, Server, User};
use quorumsql_io::{Link, TICK, driver};
use quorumsql_policy::workload::Ticket;
use quorumsql_servers::backend::mysql::prepared::StatementText;
use quorumsql_servers::backend::mysql::{Mysql, ServerLogin, SessionChanges};
use quorumsql_servers::consistency::LastWrite;
use quorumsql_servers::pool::{Pool, PoolKey, PooledConnection};
use quorumsql_servers::sharing::{Lookup, View};
use quorumsql_wire::mysql::upload::UploadScanner;
use quorumsql_wire::mysql::{Capabilities, error_code};

use crate::client_limits::Permit;
use crate::frontend::drive::{Input, Needs, Next, Session, SessionEvent, drive};
use crate::session::DefaultHostgroup;
use crate::session::mysql::state::SessionState;
use crate::worker::WorkerContext;
use crate::worker::session::{SessionGuard, Signal};
use lost::LossCause;
use packet::CommandReader;
use relay::RunningCommand;
use run::PendingCommand;

/// How long a question of our own, or the reset of a connection, may take.
const RESET_LIMIT: Duration = Duration::from_secs(1);

/// Starts the task of a client.
pub(crate) fn spawn(link: Link, session: SessionGuard, ctx: Rc<WorkerContext>) {
    session.view.client.set(*link.peer_addr());
    driver::spawn(serve(Box::pin(login::log_in(link, session, ctx))));
}

/// Whether a client is let in, for tests of logins.
#[cfg(test)]
pub(crate) async fn logs_in(link: Link, session: SessionGuard, ctx: Rc<WorkerContext>) -> bool {
    login::log_in(link, session, ctx).await.is_some()
}

/// A logged-in client.
struct MysqlSession {
    link: Link,
    session: SessionGuard,
    ctx: Rc<WorkerContext>,
    /// What the sessions of this worker have prepared.
    texts: Rc<RefCell<Interner<StatementText>>>,
    pool: Rc<Pool<Mysql>>,
    identity: MysqlIdentity,
    default_hostgroup: DefaultHostgroup,
    last_write: LastWrite,
    key: PoolKey,
    server_login: ServerLogin,
    /// What the client and we agreed on.
    capabilities: Capabilities,
    state: SessionState,
    commands: CommandReader,
    /// The server connection that the session keeps between commands, for the reasons in `state.affinity`.
    held: Option<PooledConnection<Mysql>>,
    /// Tick at which it is given back, if it is kept for a soft reason.
    kept_until: u64,
    sharing: Lookup,
    parked: Vec<sharing::Parked>,
    /// The admission of the open transaction, if it has one of its own.
    transaction_slot: Option<Box<Ticket>>,
    phase: Phase,
}

/// Who the client is.
struct MysqlIdentity {
    user: Arc<User>,
    _place: Permit,
    user_place: Permit,
}

/// What becomes of the client's command.
enum Phase {
    /// There is none.
    Idle,
    /// A server answers it.
    Running(Box<RunningCommand>),
    /// Something takes several waits.
    Dialogue(Box<Task>),
}

/// What takes several waits.
enum Task {
    /// Runs a command on this connection, or one of the pool.
    Run(PendingCommand, Option<PooledConnection<Mysql>>),
    /// Runs a read again that has lost its connection to this server, unless it was killed there.
    RunUnlessKilled(PendingCommand, Server),
    /// Waits so many milliseconds, and runs a command.
    Delay(PendingCommand, u32),
    /// Waits for the catalog by which a command is judged.
    AwaitCatalog(PendingCommand, Rc<View>),
    /// Waits for the result of another session's equal statement.
    AwaitResult(PendingCommand),
    /// Waits until the workload limits have room for a command.
    AwaitTurn(PendingCommand),
    /// Asks a server what its answer could not tell.
    Ask(Box<RunningCommand>, SessionChanges),
    /// Passes a file of the client on to the server.
    Upload(Box<RunningCommand>, UploadScanner),
    /// Asks a server whether the session still has a lock.
    AskForLocks(PooledConnection<Mysql>),
    /// Gives a connection back on which something may be left.
    GiveBack(PooledConnection<Mysql>),
    Kill {
        id: u32,
        query_only: bool,
        sequence: u8,
        /// The statements behind it in its text.
        rest: Option<packet::Request>,
    },
    ShowProcesses {
        full: bool,
        sequence: u8,
    },
    ChangeUser(packet::Request),
    ResetSession(u8),
    /// A command of a replica.
    Replicate(packet::Request),
    End,
}

/// Serves one client to its end. Small while it waits: the login is in a box of its own.
async fn serve(login: Pin<Box<impl Future<Output = Option<Box<MysqlSession>>>>>) {
    let Some(client) = login.await.map(|client| Rc::new(RefCell::new(*client))) else {
        return;
    };
    client.borrow_mut().start_compression();
    client.borrow_mut().take_user_options();
    client.borrow_mut().rest();
    let rate = client
        .borrow()
        .ctx
        .config()
        .mysql
        .variables
        .bytes_per_second;
    drive(client, super::pace::Pace::new(rate)).await;
}

impl Session for MysqlSession {
    type Dialect = Mysql;

    fn needs(&mut self) -> Needs<'_, Mysql> {
        let may_drain = !self.state.is_in_transaction();
        let reads_ahead =
            matches!(&self.phase, Phase::Running(running) if running.unit.is_recorded());
        let (input, server) = match &mut self.phase {
            Phase::Running(running) => (
                Input::Closing,
                Some((&mut running.server, &mut running.kept)),
            ),
            Phase::Idle | Phase::Dialogue(_) => (Input::More(&mut self.commands.kept), None),
        };
        let stats = self.ctx.stats(Protocol::Mysql);
        let may_drain = may_drain && server.is_none();
        Needs {
            entry: &self.session,
            stats,
            client: &mut self.link,
            input,
            server,
            reads_ahead,
            may_drain,
        }
    }

    fn on_event(&mut self, event: SessionEvent) -> Next {
        let next = match event {
            SessionEvent::Server => self.on_server(),
            SessionEvent::ServerClosed(cause) => self.on_loss(LossCause::Server(cause)),
            SessionEvent::Client | SessionEvent::Sent => Next::Wait,
            SessionEvent::Signal(Signal::KillQuery) => self.cancel_statement(),
            SessionEvent::Signal(Signal::ServerGone) => self.on_server_gone(),
            SessionEvent::Signal(Signal::Stalled) => return self.on_stall(),
            SessionEvent::Signal(Signal::Review) => {
                return self.review_fast_forward().unwrap_or(Next::Wait);
            }
            SessionEvent::Deadline if matches!(self.phase, Phase::Running(_)) => self.on_overdue(),
            _ if matches!(self.phase, Phase::Running(_)) => self.on_loss(LossCause::ClientGone),
            SessionEvent::Signal(Signal::Drain) => self.end_for_shutdown(),
            SessionEvent::Signal(Signal::Kill) if self.session.is_draining() => {
                self.end_for_shutdown()
            }
            SessionEvent::Deadline => return self.on_idle_expired(),
            SessionEvent::Signal(Signal::Kill) | SessionEvent::ClientClosed => self.end(),
        };
        self.go_on(next)
    }

    async fn dialogue(&mut self) -> Next {
        let Phase::Dialogue(task) = std::mem::replace(&mut self.phase, Phase::Idle) else {
            return self.go_on(Next::Wait);
        };
        // The large and rare ones have boxes of their own: each wait at a full pool copies this future.
        let next = match *task {
            Task::Run(unit, server) => self.prepare_and_send(unit, server).await,
            Task::RunUnlessKilled(unit, server) => {
                Box::pin(self.run_unless_killed(unit, &server)).await
            }
            Task::Delay(unit, millis) => self.delay(unit, millis).await,
            Task::AwaitCatalog(unit, view) => self.await_catalog(unit, view).await,
            Task::AwaitResult(unit) => self.await_result(unit).await,
            Task::AwaitTurn(unit) => self.await_turn(unit).await,
            Task::Ask(running, changed) => Box::pin(self.ask_for_changes(running, changed)).await,
            Task::Upload(running, upload) => Box::pin(self.upload(running, upload)).await,
            Task::AskForLocks(server) => self.ask_for_locks(server).await,
            Task::GiveBack(server) => self.give_back(server).await,
            Task::Kill {
                id,
                query_only,
                sequence,
                rest,
            } => self.kill(id, query_only, sequence, rest).await,
            Task::ShowProcesses { full, sequence } => self.show_processes(full, sequence).await,
            Task::ChangeUser(request) => Box::pin(self.change_user(&request)).await,
            Task::ResetSession(sequence) => Box::pin(self.reset_session(sequence)).await,
            Task::Replicate(request) => Box::pin(self.replicate(request)).await,
            Task::End => {
                self.give_up_connection().await;
                return Next::End;
            }
        };
        self.go_on(next)
    }

    fn on_end(&self) {
        self.log_close();
    }
}

impl MysqlSession {
    /// Begins what takes several waits.
    #[cold]
    fn begin(&mut self, task: Task) -> Next {
        self.phase = Phase::Dialogue(Box::new(task));
        self.session
            .view
            .ids_before_dialogue
            .replace(self.ids_on_servers());
        Next::Dialogue
    }

    fn is_idle(&self) -> bool {
        matches!(self.phase, Phase::Idle)
    }

    /// Runs the commands that have come until one has to wait, or there is none.
    fn go_on(&mut self, mut next: Next) -> Next {
        while next == Next::Wait && self.is_idle() {
            if self.transaction_slot.is_some() && !self.state.affinity.transaction {
                self.transaction_slot = None;
            }
            if self.session.log.is_tracing() {
                self.session.log.rest();
            }
            match self.next_command() {
                Some(after) => next = after,
                None => {
                    self.rest();
                    break;
                }
            }
        }
        next
    }

    /// The wait for the next command begins, or for the rest of one.
    fn rest(&mut self) {
        self.session
            .activity
            .replace((self.ctx.ticker().now(), None));
        self.session.timer.arm(self.idle_limit());
    }

    /// Ends an idle session with error 1053, numbered as the answer to the client's next command.
    /// Drivers report any other number as a lost connection, after which a write may be committed.
    #[cold]
    fn end_for_shutdown(&mut self) -> Next {
        let message = "Server shutdown in progress";
        let _ = self.send_error(1, error_code::SERVER_SHUTDOWN, message);
        self.end()
    }

    /// The session ends; its connection goes back clean, or is closed.
    #[cold]
    fn end(&mut self) -> Next {
        if self.held.is_some() {
            self.begin(Task::End)
        } else {
            Next::End
        }
    }

    /// Deadline of the wait for a command, or when to look whether somebody needs the connection.
    fn idle_limit(&self) -> Duration {
        let config = self.ctx.config();
        let variables = &config.side(Protocol::Mysql).variables;
        let affinity = &self.state.affinity;
        let may_give_back = !affinity.hard() || !affinity.transaction && self.has_unchecked_locks();
        if self.held.is_some() && may_give_back {
            TICK
        } else if (self.transaction_slot.as_deref()).is_some_and(Ticket::awaits_execution) {
            Ticket::EXECUTION_LIMIT
        } else if self.state.is_in_transaction() {
            variables.max_transaction_idle_time
        } else {
            let limit = variables.wait_timeout;
            self.state
                .wait_timeout
                .filter(|own| *own < limit || limit.is_zero())
                .unwrap_or(limit)
        }
    }

    /// Nothing came in time: a soft hold ends, or the session does.
    #[cold]
    fn on_idle_expired(&mut self) -> Next {
        if self
            .transaction_slot
            .take_if(|slot| slot.awaits_execution())
            .is_some()
        {
            self.session.timer.arm(self.idle_limit());
            return Next::Wait;
        }
        if self.has_unchecked_locks() && !self.state.affinity.transaction {
            return self.ask_for_locks_when_due();
        }
        if !self.state.affinity.hard()
            && let Some(held) = &self.held
        {
            let is_wanted =
                (held.is_wanted() || !held.is_current()) && !self.state.affinity.found_rows;
            if (is_wanted || self.ctx.ticker().now() >= self.kept_until)
                && let Some(held) = self.held.take()
            {
                self.state.affinity.drop_soft();
                let next = self.release(held);
                self.session.timer.arm(self.idle_limit());
                return next;
            }
            self.session.timer.arm(TICK);
            return Next::Wait;
        }
        let cause = if self.state.is_in_transaction() {
            "of (possible) transaction idle"
        } else {
            "inactive"
        };
        tracing::warn!(
            "Killing client connection {} because {cause} for {}ms",
            self.link.peer_addr(),
            self.idle_limit().as_millis()
        );
        self.end()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_waiting_session_is_small() {
        let size = size_of_val(&serve(Box::pin(std::future::ready(None))));
        assert!(size <= 128, "{size}");
        assert!(
            size_of::<MysqlSession>() <= 1024,
            "{}",
            size_of::<MysqlSession>()
        );
    }
}
