//! Sessions of MySQL clients.
//!
//! ```text
//! login ─► Idle ── command ─► answered here (local)
//!           ▲  └─ statement ─► run: plan … acquire ─► send ─────────────────► Running
//!           │                       └─ Dialogue: a wait, or connect and align ─┘  │
//!           └── run: settle ◄── relay, as the server's bytes arrive ◄─────────────┘
//! ```
//! [`run`] shows the steps of a statement. The session handles one command at a time; later
//! commands stay unread. [`Phase`] owns the command in progress, and a [`Task`] is work that takes
//! several waits in a row.

mod acquire;
mod answer;
mod failure;
mod input;
mod login;
mod observe;
mod plan;
mod reply;
mod request;
mod run;
mod send;
mod side_connection;
mod state;
mod tunnel;

use std::cell::{Cell, RefCell};
use std::future::Future;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use quorumsql_config::intern::Interner;
use quorumsql_config::{Server, User};
use quorumsql_errors::NodeError;
use quorumsql_io::{Link, driver};
use quorumsql_observe::logs::EventError;
use quorumsql_observe::statement::KnownStatement;
use quorumsql_servers::backend::mysql::prepared::StatementText;
use quorumsql_servers::backend::mysql::{Mysql, SessionChanges};
use quorumsql_servers::pool::PooledConnection;
use quorumsql_wire::mysql::handshake::Scramble;
use quorumsql_wire::mysql::upload::UploadScanner;
use quorumsql_wire::mysql::{Capabilities, ErrPacket};

use crate::client_limits::Permit;
use crate::frontend::PendingLogin;
use crate::frontend::drive::{Input, Needs, Next, Session, SessionEvent, drive};
use crate::frontend::pace::Pace;
use crate::session::parts::last_id::Writes;
use crate::session::parts::{Log, Mirror, SESSION_ENDED, SessionCore, TransactionSlot, Wait};
use crate::worker::WorkerContext;
use crate::worker::announce::Delivery;
use crate::worker::inspect::Inspect as _;
use crate::worker::moves::{Departure, Resume, are_movable};
use crate::worker::session::{SessionGuard, Signal};
use acquire::last_write::LastWrite;
use acquire::pipelining::QueuedRequest;
use answer::relay::RunningRequest;
use failure::lost::LossCause;
use input::packet::{ClientInput, CommandPacket};
use login::greeting::VersionSummary;
use observe::mirror::MysqlCopy;
use plan::sharing::Parked;
use reply::Reply;
use request::Request;
use run::Progress;
use send::statements::ClientStatement;
use state::SessionState;

/// How long an internal query, or the reset of a connection, may take.
const RESET_LIMIT: Duration = Duration::from_secs(1);

/// Starts the task of a client.
pub(super) fn spawn(pending: PendingLogin<MysqlWorker>) {
    driver::spawn(serve(Box::pin(login::log_in(pending))));
}

#[cfg(test)]
pub(super) async fn logs_in(pending: PendingLogin<MysqlWorker>) -> bool {
    login::log_in(pending).await.is_some()
}

/// The state that the MySQL sessions of one worker share.
#[derive(Default)]
pub(crate) struct MysqlWorker {
    /// The texts of prepared statements.
    texts: RefCell<Interner<StatementText>>,
    versions: RefCell<VersionSummary>,
    mirror: Mirror<MysqlCopy>,
    writes: RefCell<Writes>,
}

pub(crate) type MysqlCore = SessionCore<Mysql, Parked>;

/// The session of a logged-in client.
pub(crate) struct MysqlSession {
    link: Link,
    entry: SessionGuard,
    core: MysqlCore,
    worker: Rc<MysqlWorker>,
    identity: MysqlIdentity,
    /// The capabilities negotiated with the client.
    capabilities: Capabilities,
    state: SessionState,
    input: ClientInput,
    /// The server connection that the session keeps between commands. `state.affinity` has the
    /// reasons.
    held: Option<PooledConnection<Mysql>>,
    /// The tick at which `held` returns to the pool, if only soft pins keep it.
    kept_until: u64,
    /// The session gives `held` back without a command of its client, so its idle time goes on.
    stays_idle: Cell<bool>,
    /// The latest statement with suspects or a hold. The pins that the server's answer causes are
    /// attributed to it.
    suspected_by: Option<Rc<KnownStatement>>,
    last_write: LastWrite,
    transaction_slot: TransactionSlot,
    phase: Phase,
}

/// The client's user, and the session's permits under the node's and the user's connection limits.
pub(crate) struct MysqlIdentity {
    user: Arc<User>,
    _permit: Permit,
    user_permit: Permit,
    /// The scramble of the greeting, with which the client proves a change of user.
    scramble: Scramble,
}

/// The state of the client's command.
pub(crate) enum Phase {
    /// No command is in progress.
    Idle,
    /// A server is answering the command.
    Running(Box<RunningRequest>),
    /// The command waits for its answer in a pipeline.
    Queued(Box<QueuedRequest>),
    /// The session is about to run a dialogue.
    Dialogue(Box<Task>),
}

/// Work that takes several waits in a row, and so runs as a dialogue.
pub(crate) enum Task {
    /// Waits for the scan of a long text.
    Scan(CommandPacket),
    /// Prepares this connection, or one of the pool, and sends a request on it.
    Acquire(Request, Option<PooledConnection<Mysql>>),
    /// Retries a read that lost its connection to this server, unless the read was killed there.
    RunUnlessKilled(Request, Server),
    /// Waits for what a request needs before it may ask for a connection.
    Wait(Request, Wait),
    /// Holds an answer back until its server is proven to be the writer.
    Prove(Box<RunningRequest>),
    /// Queries the server for session state that its response did not report.
    QuerySessionState(Box<RunningRequest>, SessionChanges),
    /// Waits until the other nodes know of the request's DDL, and then relays its answer.
    Announce(Box<RunningRequest>, Delivery),
    /// Forwards the client's file for `LOAD DATA LOCAL` to the server.
    Upload(Box<RunningRequest>, UploadScanner),
    /// Asks a server whether the session has a lock, or state that stored code may have left.
    Check(PooledConnection<Mysql>),
    /// Reads the user variables for which the session holds a connection, and releases that.
    GiveWay(PooledConnection<Mysql>),
    /// Clears leftover state from a connection and returns the connection to the pool.
    GiveBack(PooledConnection<Mysql>),
    Kill {
        id: u32,
        query_only: bool,
        sequence: u8,
        /// The statements after the KILL in the same text.
        rest: Option<CommandPacket>,
    },
    ShowProcesses {
        full: bool,
        sequence: u8,
    },
    ChangeUser(CommandPacket),
    ResetSession(u8),
    /// Serves a replication command.
    Replicate(CommandPacket),
    End,
}

/// Serves one client until its session ends. The login is boxed to keep the task of a waiting
/// session small.
async fn serve(login: std::pin::Pin<Box<impl Future<Output = Option<Box<MysqlSession>>>>>) {
    let Some(session) = login.await.map(|session| Rc::new(RefCell::new(*session))) else {
        return;
    };
    let rate = session.borrow().core.variables().bytes_per_second;
    drive(session, Pace::new(rate)).await;
}

impl Session for MysqlSession {
    type Dialect = Mysql;

    fn needs(&mut self) -> Needs<'_, Mysql> {
        let may_drain = !self.state.is_in_transaction();
        let reads_ahead =
            matches!(&self.phase, Phase::Running(running) if running.request.cache.is_recording());
        let (input, server, queued) = match &mut self.phase {
            Phase::Running(running) => (
                Input::Closing,
                Some((&mut running.server, &mut running.rest)),
                None,
            ),
            Phase::Queued(queued) => (Input::Closing, None, Some(&queued.place)),
            Phase::Idle | Phase::Dialogue(_) => (Input::More(&mut self.input.bytes), None, None),
        };
        let stats = self.core.stats();
        let may_drain = may_drain && server.is_none() && queued.is_none();
        Needs {
            entry: &self.entry,
            stats,
            client: &mut self.link,
            input,
            server,
            queued,
            reads_ahead,
            may_drain,
        }
    }

    fn on_event(&mut self, event: SessionEvent) -> Next {
        let next = match event {
            _ if matches!(self.phase, Phase::Queued(_)) => self.on_queued_event(&event),
            SessionEvent::Server if self.may_define() => self.announce_and_relay(),
            SessionEvent::Server => self.run(Progress::Answer).into(),
            SessionEvent::ServerClosed(cause) => self.on_loss(LossCause::Server(cause)),
            SessionEvent::Client | SessionEvent::Sent | SessionEvent::Pipeline => Next::Wait,
            SessionEvent::Signal(Signal::KillQuery) => self.cancel_statement(),
            SessionEvent::Signal(Signal::ServerGone) => self.on_server_gone(),
            SessionEvent::Signal(Signal::Stalled) => {
                if let Phase::Running(running) = &self.phase {
                    self.core
                        .account
                        .explain_stall(&self.core.ctx, &running.server);
                }
                return Next::Wait;
            }
            SessionEvent::Signal(Signal::Review) => {
                if self.is_idle() && self.held.is_none() && self.core.hold.is_active() {
                    self.follow_verdict();
                    if self.held.is_some() {
                        self.stays_idle.set(true);
                        self.arm_timer();
                    }
                }
                return self.review_fast_forward().unwrap_or(Next::Wait);
            }
            SessionEvent::Deadline if matches!(self.phase, Phase::Running(_)) => {
                self.on_query_deadline()
            }
            _ if matches!(self.phase, Phase::Running(_)) => self.on_loss(LossCause::ClientGone),
            SessionEvent::Signal(Signal::Drain) => self.end_for_shutdown(),
            SessionEvent::Signal(Signal::Kill) if self.entry.is_draining() => {
                self.end_for_shutdown()
            }
            SessionEvent::Deadline => return self.on_idle_deadline(),
            SessionEvent::Signal(Signal::Kill) | SessionEvent::ClientClosed => self.end(),
        };
        self.go_on(next)
    }

    async fn dialogue(&mut self) -> Next {
        if let Phase::Running(running) = &mut self.phase
            && let Some(early) = running.early.take()
        {
            let next = self.confirm_early(early).await;
            return self.go_on(next);
        }
        let Phase::Dialogue(task) = std::mem::replace(&mut self.phase, Phase::Idle) else {
            return self.go_on(Next::Wait);
        };
        // Large and rare tasks are boxed: each wait at a full pool copies this future.
        let next = match *task {
            Task::Scan(packet) => Box::pin(self.await_scan(packet)).await,
            Task::Acquire(request, server) => self.prepare_and_send(request, server).await,
            Task::RunUnlessKilled(request, server) => {
                Box::pin(self.run_unless_killed(request, &server)).await
            }
            Task::Wait(request, wait) => self.await_request(request, wait).await,
            Task::Prove(running) => Box::pin(self.prove(running)).await,
            Task::QuerySessionState(running, changed) => {
                Box::pin(self.query_session_state(running, changed)).await
            }
            Task::Announce(running, delivery) => {
                Box::pin(self.relay_announced(running, delivery)).await
            }
            Task::Upload(running, upload) => Box::pin(self.upload(running, upload)).await,
            Task::Check(server) => Box::pin(self.check(server)).await,
            Task::GiveWay(server) => Box::pin(self.give_way(server)).await,
            Task::GiveBack(server) => self.give_back(server).await,
            Task::Kill {
                id,
                query_only,
                sequence,
                rest,
            } => self.kill(id, query_only, sequence, rest).await,
            Task::ShowProcesses { full, sequence } => {
                self.reply().show_processes(full, sequence).await
            }
            Task::ChangeUser(packet) => Box::pin(self.change_user(&packet)).await,
            Task::ResetSession(sequence) => Box::pin(self.reset_session(sequence)).await,
            Task::Replicate(packet) => Box::pin(self.replicate(packet)).await,
            Task::End => {
                self.give_up_connection().await;
                return Next::End;
            }
        };
        self.go_on(next)
    }

    fn on_end(&self) {
        let error = || {
            EventError::from(&ErrPacket::new(
                NodeError::ConnectionLost.with(SESSION_ENDED),
            ))
        };
        self.log().close(&self.link, error, "");
        self.core.reset_marked();
        let pool = &self.core.account.pool;
        if self.entry.view.told_id.get().is_some() {
            pool.close_reserved_of(self.entry.holder());
        } else {
            pool.recycle_reserved_of(self.entry.holder());
        }
    }

    #[inline]
    fn context(&self) -> &Rc<WorkerContext> {
        &self.core.ctx
    }

    fn may_move(&self) -> bool {
        let statements = self.state.statements.iter();
        self.is_idle()
            && self.held.is_none()
            && self.input.bytes.is_none()
            && self.input.refused.is_none()
            && !self.state.is_in_transaction()
            && self.core.may_move()
            && self.transaction_slot.is_empty()
            && are_movable(statements.map(ClientStatement::text_bytes))
    }

    fn leave(self, departure: Departure<'_>) {
        // The pattern names every field, so that a new field cannot be left behind unnoticed.
        let Self {
            link,
            entry,
            core,
            identity,
            capabilities,
            state,
            worker: _,
            input: _,
            held: _,
            kept_until: _,
            stays_idle: _,
            suspected_by: _,
            last_write: _,
            transaction_slot: _,
            phase: _,
        } = self;
        let core = core.detach();
        let state = state.detach();
        let resume: Resume = Box::new(move |link, entry, ctx, worker| {
            let worker: Rc<MysqlWorker> = worker.downcast().expect("the handler is MySQL's");
            let state = state(&ctx, &mut worker.texts.borrow_mut());
            let core = core.attach(ctx, &entry);
            let session = Self::new(link, entry, core, worker, identity, capabilities, state);
            session.arm_timer();
            driver::spawn(drive(Rc::new(RefCell::new(session)), None));
        });
        departure.send(link, entry, resume);
    }
}

impl MysqlSession {
    fn new(
        link: Link,
        entry: SessionGuard,
        core: MysqlCore,
        worker: Rc<MysqlWorker>,
        identity: MysqlIdentity,
        capabilities: Capabilities,
        state: SessionState,
    ) -> Self {
        Self {
            link,
            entry,
            core,
            worker,
            identity,
            capabilities,
            state,
            input: ClientInput::default(),
            held: None,
            kept_until: 0,
            stays_idle: Cell::new(false),
            suspected_by: None,
            last_write: LastWrite::default(),
            transaction_slot: TransactionSlot::default(),
            phase: Phase::Idle,
        }
    }

    /// The writer of the session's own answers.
    fn reply(&mut self) -> Reply<'_> {
        Reply {
            link: &mut self.link,
            state: &mut self.state,
            capabilities: self.capabilities,
            core: &self.core,
            entry: &self.entry,
        }
    }

    #[inline]
    fn log(&self) -> Log<'_> {
        self.core.log(&self.entry)
    }

    /// Begins a dialogue.
    #[cold]
    fn start_dialogue(&mut self, task: Task) -> Next {
        self.phase = Phase::Dialogue(Box::new(task));
        self.entry
            .view
            .ids_before_dialogue
            .replace(self.server_ids());
        Next::Dialogue
    }

    fn is_idle(&self) -> bool {
        matches!(self.phase, Phase::Idle)
    }

    /// Runs the received commands until one has to wait or none is left.
    fn go_on(&mut self, mut next: Next) -> Next {
        while next == Next::Wait && self.is_idle() {
            if !self.state.affinity.pins.in_transaction() {
                self.transaction_slot.release();
            }
            if self.entry.log.is_tracing() {
                self.entry.log.rest();
            }
            match self.next_command() {
                Some(after) => {
                    self.stays_idle.set(false);
                    next = after;
                }
                None => {
                    self.arm_timer();
                    break;
                }
            }
        }
        next
    }

    /// Ends the session. A held connection is cleaned and returned to the pool, or closed.
    #[cold]
    fn end(&mut self) -> Next {
        self.last_write.claim.release();
        if self.held.is_some() {
            self.start_dialogue(Task::End)
        } else {
            Next::End
        }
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
