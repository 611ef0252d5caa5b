//! Sessions of PostgreSQL clients.
//!
//! ```text
//! login ─► drive ─► messages: the client's, in order ─► run: plan … send ─► query, execute
//!            └────► run: relay, each message for the response that is due first ─► settle
//! ```
//! [`run`] shows the steps of a request. A session never waits itself: [`drive`] waits for it.
//! Messages that the server has not answered yet stand in one queue
//! ([`PendingResponses`](quorumsql_servers::backend::pgsql::pending::PendingResponses)), and only
//! their answers change the session's state. [`worker`] has the caches that all sessions of a
//! worker share.

mod acquire;
mod answer;
mod attached;
mod failure;
mod input;
mod login;
mod observe;
mod plan;
mod request;
mod run;
mod send;
mod tunnel;
mod worker;

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use quorumsql_config::rules::Multiplex;
use quorumsql_config::workload::Class;
use quorumsql_errors::NodeError;
use quorumsql_io::{Chunk, ChunkPool, Link, driver};
use quorumsql_observe::logs::Statement;
use quorumsql_observe::mirror::Capture;
use quorumsql_policy::cache::TimeoutKind;
use quorumsql_servers::backend::pgsql::names::SettingNames;
use quorumsql_servers::backend::pgsql::prepared::{Names, StatementText};
use quorumsql_servers::backend::pgsql::settings::Settings;
use quorumsql_servers::backend::pgsql::{ClientEncoding, Pgsql};
use quorumsql_servers::consistency::EarlyRead;
use quorumsql_servers::notifiers::ListenStart;
use quorumsql_servers::pins::{PinSet, PinTickets};
use quorumsql_servers::pool::{BriefClaim, PooledConnection};
use quorumsql_wire::pgsql::backend::{self, TransactionStatus};
use quorumsql_wire::pgsql::error_fields::ErrorFields;
use quorumsql_wire::sql::{Definition, Encoding, SessionChange};

use self::acquire::check::Check;
use self::acquire::pipelining::QueuedRequest;
use self::acquire::sequences::Sequences;
use self::acquire::unread::Unread;
use self::failure::lost::LostTransaction;
use self::failure::retry::Replay;
use self::input::deadline::Deadline;
use self::input::messages::{ClientInput, Passing};
use self::observe::log::log_close;
use self::plan::StartFlags;
use self::plan::local::LocalBatch;
use self::request::Request;
use self::send::warnings::Hiding;
use self::worker::PgsqlWorker;
use crate::client_limits::Permit;
use crate::frontend::drive::{Input, Needs, Next, Session, SessionEvent, drive};
use crate::session::parts::{CommitWatch, DeferredBegin, Log, SessionCore, TransactionSlot};
use crate::worker::WorkerContext;
use crate::worker::announce::Delivery;
use crate::worker::moves::{Departure, Resume, are_movable};
use crate::worker::session::SessionGuard;
use crate::worker::vacate::Vacating;

pub(super) use self::login::await_startup;

/// The longest message other than a statement, its values or COPY data. The look-ahead in a batch
/// covers twice this length.
const SMALL_MESSAGE: usize = 64 * 1024;

/// Starts the task of a client.
pub(super) fn spawn(pending: PendingLogin) {
    driver::spawn(serve(Box::new(pending)));
}

#[cfg(test)]
pub(super) async fn logs_in(pending: PendingLogin) -> bool {
    login::log_in(Box::new(pending)).await.is_some()
}

/// Logs a client in and serves it until its session ends.
async fn serve(pending: Box<PendingLogin>) {
    if let Some(session) = Box::pin(login::log_in(pending))
        .await
        .map(|session| Rc::new(RefCell::new(*session)))
    {
        let rate = session.borrow().config().pgsql.variables.bytes_per_second;
        drive(session, super::pace::Pace::new(rate)).await;
    }
}

pub(crate) type PendingLogin = super::PendingLogin<PgsqlWorker>;

pub(crate) type PgsqlCore = SessionCore<Pgsql, Box<AttachedServer>>;

/// The session of a logged-in client.
pub(crate) struct PgsqlSession {
    link: Link,
    entry: SessionGuard,
    core: PgsqlCore,
    identity: PgsqlIdentity,
    state: SessionState,
    input: ClientInput,
    /// Bytes for the client.
    output: Option<Chunk>,
    phase: Phase,
    /// The server connection, boxed so that an idle session stays small.
    server: Option<Box<AttachedServer>>,
    /// The BEGIN of a transaction that no server has opened yet.
    begin: Option<Box<DeferredBegin>>,
    lost_transaction: Option<Box<LostTransaction>>,
    /// The connection with the session's last sequence values, while a question for them may come.
    last_id: BriefClaim<Pgsql>,
    deadline: Deadline,
}

/// The state that a server would keep for the client. It follows the session from connection to
/// connection.
#[derive(Default)]
pub(crate) struct SessionState {
    /// The start-up parameters, with every later change.
    settings: Settings,
    /// The `application_name` that was last reported to the client.
    told_name: Box<[u8]>,
    /// The custom settings that the session has certainly defined. Each connection that the session
    /// uses must define them too.
    made_names: SettingNames,
    statements: Names,
    sequences: Sequences,
    flags: StartFlags,
    /// The portals of the open transaction. The next transaction reuses the list's memory.
    portals: Vec<Portal>,
}

/// The outcome of the client's login.
pub(crate) struct PgsqlIdentity {
    worker: Rc<PgsqlWorker>,
    /// The client's start-up parameters.
    start: Settings,
    /// The settings of the role or database turn `standard_conforming_strings` off.
    has_legacy_strings: bool,
    /// The `client_encoding` that the client was told at its login, which may be that of its role.
    encoding: Encoding,
    /// The default `client_encoding` that a server has told the client. `None` while it is a guess,
    /// and if `start` has an encoding.
    default_encoding: Option<ClientEncoding>,
    /// No server was available at login, or the database has moved. The parameters reported to the
    /// client are guesses that no server has corrected yet.
    is_welcome_guessed: bool,
    /// Set if the client gets a tunnel in place of a session.
    tunnel: Option<tunnel::TunnelKind>,
    _permits: (Permit, Permit),
}

/// How the session treats the client's next message.
#[derive(Default)]
pub(crate) enum Phase {
    /// The message is served as soon as the previous request is answered.
    #[default]
    Serving,
    /// The message begins this request, which cannot be sent yet.
    Waiting(Box<Request>),
    /// The message waits for the answer to this request, which is in a pipeline.
    Queued(Box<QueuedRequest>),
    /// The message's batch has failed, so everything up to the Sync is dropped.
    SkipToSync,
    /// The proxy answers the message's batch without a server.
    Local(Box<LocalBatch>),
    /// The message is a BEGIN or SET that has failed in the proxy. The session ends with this
    /// error.
    Ending(Box<ErrorFields>),
}

impl Phase {
    /// The request that waits for a connection.
    fn waiting(&self) -> Option<&Request> {
        if let Self::Waiting(request) = self {
            Some(request)
        } else {
            None
        }
    }

    /// The request that waits in a pipeline.
    #[inline]
    fn queued(&self) -> Option<&QueuedRequest> {
        if let Self::Queued(queued) = self {
            Some(queued)
        } else {
            None
        }
    }

    /// Takes the waiting request out. Any other phase stays as it is.
    fn take_waiting(&mut self) -> Option<Box<Request>> {
        self.waiting()?;
        if let Self::Waiting(mut request) = std::mem::take(self) {
            request.end_wait();
            Some(request)
        } else {
            None
        }
    }
}

/// The server connection that a session holds, with the session's state on it.
pub(crate) struct AttachedServer {
    conn: PooledConnection<Pgsql>,
    /// Bytes from the server that do not form a complete message yet.
    rest: Option<Chunk>,
    /// The rest of a partly received message is hidden from the client.
    hides_rest: bool,
    /// The start of a reader's answer, which the client gets only once the reader cannot refuse any more.
    withheld: Vec<u8>,
    /// Bytes for the server.
    output: Option<Chunk>,
    /// The worker's buffers, for `output`.
    chunks: ChunkPool,
    /// The request in flight, or the last one.
    request: Request,
    exchange: Exchange,
    /// Set while the answer to the request in flight must not be read.
    early: Option<EarlyRead>,
    cancellation: Option<Cancellation>,
    /// The fence counts the request in flight as a write, and the request has not failed.
    awaits_write: bool,
    /// The answer to the request in flight waits for the proof of the writer.
    lacks_proof: bool,
    /// The server has a lower `client_min_messages` than the session.
    has_lowered_level: bool,
    hiding: Hiding,
    /// The request has ended, and its ReadyForQuery waits for the answer to a confirmation.
    is_confirming: bool,
    pins: PinSet,
    /// The statements that have caused `pins`.
    tickets: PinTickets,
    unread: Unread,
    check: Check,
    /// A statement on this connection was mirrored, so a response may have a capture.
    has_mirrored: bool,
    listens: Option<ListenStart>,
    /// The notice of committed DDL, until the other nodes have it. The client gets nothing meanwhile.
    delivery: Option<Delivery>,
    transaction: TransactionChanges,
}

/// The state of the request in flight. An error or ReadyForQuery resets the state to `Plain`.
#[derive(Default)]
pub(crate) enum Exchange {
    /// Messages and answers are passed on.
    #[default]
    Plain,
    /// The client has read nothing of the answer, so the request can run again.
    Repeatable(Replay),
    /// The request needs exclusive use of a database.
    Vacating { _guard: Vacating },
    /// A COPY in the batch may ask for data.
    CopyExpected,
    /// The server accepts COPY data. With `has_early_sync`, a Sync that came before the first data
    /// was held back, and must be sent if the COPY fails.
    Copying { has_early_sync: bool },
    /// The request cancels or terminates a process id that the server does not know. The server's
    /// warning is held back while the proxy looks for a session with that id.
    Killing {
        session: u32,
        query_only: bool,
        warning: Box<[u8]>,
    },
    /// The id named a session of the proxy, so the next row must be changed to `true`.
    Killed,
}

/// The cancellation of the request in flight.
#[derive(Default)]
pub(crate) struct Cancellation {
    /// The time limit that has expired; `None` if the cancel has another cause.
    timeout: Option<TimeoutKind>,
    /// Tells whether the commit waits for a standby. Stays empty if the request cannot commit.
    commit: CommitWatch,
}

/// The changes made by the open transaction, which its end undoes or makes permanent.
#[derive(Default)]
pub(crate) struct TransactionChanges {
    /// The session's settings before the first change.
    before: Option<Settings>,
    /// The transaction has used a savepoint or a procedure, so its end does not tell which settings
    /// remain.
    is_opaque: bool,
    /// The parameters that were set before `is_opaque`; an empty name means all.
    changed: Vec<String>,
    /// Shared prepared statements that ran under other settings than they were parsed with.
    spoiled: Vec<u64>,
    /// The transaction has set DateStyle, perhaps only one of its two halves.
    sets_date_style: bool,
    /// Parameters that have values for this transaction only.
    local: Vec<String>,
    /// Some setting may have a value for this transaction only. This includes custom settings and
    /// those set by a function.
    has_local_settings: bool,
    /// The transaction has created or changed functions, which no other connection sees yet.
    has_new_functions: bool,
    /// The transaction may have changed the schema.
    has_ddl: bool,
    /// The transaction's changes to stored code.
    ddl: Option<Box<Definition>>,
    /// All of `ddl` was announced at its COMMIT.
    is_announced: bool,
    /// The transaction has changed the defaults of new sessions.
    redefines: bool,
    /// The transaction has written or taken row or advisory locks, or may have.
    has_locks: bool,
    slot: TransactionSlot,
}

/// A statement that is bound to a portal.
pub(crate) struct Portal {
    name: Box<[u8]>,
    text: Rc<StatementText>,
    /// The statement's changes to the session, with the bound values.
    changes: Option<Vec<SessionChange>>,
    /// `multiplex` of the statement's rules.
    multiplex: Option<Multiplex>,
    timeout: Option<u32>,
    workload: Class,
    /// The statement as the logs get it.
    logged: Option<Box<Statement>>,
    /// The capture for the statement's mirror copy, until the portal is executed.
    mirrored: Cell<Option<Box<Capture>>>,
}

/// How a session ends.
#[derive(Debug)]
pub(crate) enum End {
    /// The client gets no error: it has disconnected or sent Terminate.
    Quiet,
    /// The client gets this error.
    Fatal(ErrorFields),
}

/// The error for a client whose session is told to stop.
fn shutdown() -> ErrorFields {
    ErrorFields::fatal(NodeError::Shutdown)
}

impl Session for PgsqlSession {
    type Dialect = Pgsql;

    fn needs(&mut self) -> Needs<'_, Pgsql> {
        let is_idle = |server: &AttachedServer| {
            server.conn.due.is_idle() && server.conn.status == TransactionStatus::Idle
        };
        let queued = self.phase.queued().map(|queued| &queued.place);
        let may_drain = self.input.bytes.is_none()
            && queued.is_none()
            && self.begin.is_none()
            && self.server.as_deref().is_none_or(is_idle);
        let reads_ahead = self
            .server
            .as_ref()
            .is_some_and(|server| server.request.cache.is_recording());
        let held = self.input.bytes.as_ref().map_or(0, |input| input.len());
        let input = if self.input.has_closed {
            Input::Nothing
        } else if held >= (self.input.needed as usize).max(SMALL_MESSAGE) {
            Input::Closing
        } else {
            Input::More(&mut self.input.bytes)
        };
        let server = self
            .server
            .as_mut()
            .map(|server| (&mut server.conn, &mut server.rest));
        Needs {
            entry: &self.entry,
            stats: self.core.stats(),
            client: &mut self.link,
            input,
            server,
            queued,
            reads_ahead,
            may_drain,
        }
    }

    fn on_event(&mut self, event: SessionEvent) -> Next {
        if self.phase.queued().is_some() {
            return self.on_queued_event(event);
        }
        let outcome = match event {
            SessionEvent::Client
                if !matches!(self.deadline, Deadline::Query | Deadline::Cancel) =>
            {
                self.deadline = Deadline::New;
                Ok(())
            }
            SessionEvent::Server => self.on_server(),
            SessionEvent::Client | SessionEvent::Sent | SessionEvent::Pipeline => Ok(()),
            // Messages before a Terminate still run, even if the client does not wait for them.
            SessionEvent::ClientClosed if self.input.has_said_goodbye() => {
                self.input.has_closed = true;
                Ok(())
            }
            SessionEvent::ClientClosed => {
                if !self.core.variables().kills_on_disconnect {
                    self.server.take_if(|server| !server.conn.due.is_idle());
                }
                Err(End::Quiet)
            }
            SessionEvent::ServerClosed(cause) => self.lose(cause),
            SessionEvent::Signal(signal) => self.on_signal(signal),
            SessionEvent::Deadline => self.on_deadline(),
        };
        self.go_on(outcome)
    }

    async fn dialogue(&mut self) -> Next {
        self.entry.activity.borrow_mut().0 = self.core.ctx.ticker().now();
        let delivery = (self.server.as_mut()).and_then(|server| server.delivery.take());
        let outcome = if let Some(delivery) = delivery {
            Box::pin(self.core.ctx.await_delivery(delivery)).await;
            Ok(())
        } else if std::mem::take(&mut self.input.awaits_scan) {
            Box::pin(self.await_scan()).await
        } else if self.is_unconfirmed() {
            self.confirm_early().await
        } else if self.holds_answer() {
            Box::pin(self.prove()).await
        } else if self
            .server
            .as_deref()
            .is_some_and(AttachedServer::is_killing)
        {
            // Boxed to keep this future small: each wait at a full pool copies it.
            Box::pin(self.kill()).await
        } else {
            self.await_request().await
        };
        self.go_on(outcome)
    }

    #[inline]
    fn context(&self) -> &Rc<WorkerContext> {
        &self.core.ctx
    }

    fn may_move(&self) -> bool {
        let statements = self.state.statements.values();
        self.server.is_none()
            && matches!(self.phase, Phase::Serving)
            && self.input.bytes.is_none()
            && self.input.passing == Passing::default()
            && !self.input.has_closed
            && self.output.is_none()
            && self.begin.is_none()
            && self.lost_transaction.is_none()
            && self.state.portals.is_empty()
            && self.core.may_move()
            && are_movable(statements.map(|statement| statement.text.bytes()))
    }

    fn leave(self, departure: Departure<'_>) {
        // The patterns name every field, so that a new field cannot be left behind unnoticed.
        let Self {
            link,
            entry,
            core,
            identity,
            state,
            input: _,
            output: _,
            phase: _,
            server: _,
            begin: _,
            lost_transaction: _,
            last_id: _,
            deadline: _,
        } = self;
        let PgsqlIdentity {
            start,
            has_legacy_strings,
            encoding,
            default_encoding,
            is_welcome_guessed,
            tunnel,
            _permits,
            worker: _,
        } = identity;
        let core = core.detach();
        let state = state.detach();
        let resume: Resume = Box::new(move |link, entry, ctx, worker| {
            let worker: Rc<PgsqlWorker> = worker.downcast().expect("the handler is PostgreSQL's");
            let state = state(&ctx, &worker);
            let start = start.shared(&mut worker.parameters.borrow_mut());
            let identity = PgsqlIdentity {
                worker,
                start,
                has_legacy_strings,
                encoding,
                default_encoding,
                is_welcome_guessed,
                tunnel,
                _permits,
            };
            let core = core.attach(ctx, &entry);
            let mut session = Self::new(link, entry, core, identity, state);
            session.arm_timer();
            driver::spawn(drive(Rc::new(RefCell::new(session)), None));
        });
        departure.send(link, entry, resume);
    }
}

impl PgsqlSession {
    fn new(
        link: Link,
        entry: SessionGuard,
        core: PgsqlCore,
        identity: PgsqlIdentity,
        state: SessionState,
    ) -> Self {
        Self {
            link,
            entry,
            core,
            identity,
            state,
            input: ClientInput::default(),
            output: None,
            phase: Phase::Serving,
            server: None,
            begin: None,
            lost_transaction: None,
            last_id: BriefClaim::default(),
            deadline: Deadline::New,
        }
    }

    #[inline]
    fn log(&self) -> Log<'_> {
        self.core.log(&self.entry)
    }

    /// Handles the client's messages as far as possible without a wait, or ends the session.
    fn go_on(&mut self, outcome: Result<(), End>) -> Next {
        outcome
            .and_then(|()| self.advance())
            .unwrap_or_else(|end| self.end(end))
    }

    #[cold]
    fn end(&mut self, end: End) -> Next {
        log_close(self.log(), &self.link, &end, self.input.has_said_goodbye());
        // In the middle of a server's message, the client would read the error as part of it.
        let is_within = self
            .server
            .as_ref()
            .is_some_and(|server| server.conn.scanner.pending() > 0);
        if let (End::Fatal(fields), false) = (end, is_within) {
            self.encode_to_client(|out| fields.encode(out));
            self.core.stats().aborted.add(1);
        }
        self.flush();
        self.give_up_connection();
        Next::End
    }

    /// The transaction status for a ReadyForQuery that the proxy sends itself.
    fn status(&self) -> TransactionStatus {
        match &self.server {
            _ if self.lost_transaction.is_some()
                || self.begin.as_deref().is_some_and(DeferredBegin::has_failed) =>
            {
                TransactionStatus::Failed
            }
            _ if self.begin.is_some() => TransactionStatus::InTransaction,
            Some(server) => server.conn.status,
            None => TransactionStatus::Idle,
        }
    }

    /// Sends the bytes that one event has collected for the client and the server.
    fn flush(&mut self) {
        if let Some(output) = self.output.take() {
            self.core.stats().bytes_sent.add(output.len() as u64);
            self.link.send(output);
        }
        if let Some(server) = &mut self.server
            && let Some(output) = server.output.take()
        {
            server.conn.cells().bytes_sent.add(output.len() as u64);
            server.conn.traffic().bytes_sent.add(output.len() as u64);
            if output.len() > driver::SLICE {
                server.conn.link().send_in_slices(Rc::new(output));
            } else {
                server.conn.link().send(output);
            }
        }
    }

    /// Appends bytes for the client.
    fn write_to_client(&mut self, bytes: &[u8]) {
        self.output
            .get_or_insert_with(|| self.core.ctx.chunks().take())
            .extend_from_slice(bytes);
    }

    /// Appends messages for the client.
    #[cold]
    fn encode_to_client(&mut self, encode: impl FnOnce(&mut Vec<u8>)) {
        let mut bytes = Vec::with_capacity(128);
        encode(&mut bytes);
        self.write_to_client(&bytes);
    }

    /// Appends an error for the client, followed by ReadyForQuery if `is_ready`.
    fn write_error(&mut self, fields: &ErrorFields, is_ready: bool) {
        self.encode_to_client(|out| fields.encode(out));
        if is_ready {
            self.write_ready();
        }
    }

    /// Appends a ReadyForQuery that no server has sent.
    fn write_ready(&mut self) {
        let status = self.status();
        self.encode_to_client(|out| backend::ready_for_query(out, status));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn size_of_future<F: Future>(_make: impl Fn(Box<PendingLogin>) -> F) -> usize {
        size_of::<F>()
    }

    #[test]
    fn a_waiting_client_is_cheap() {
        assert!(
            size_of_future(serve) <= 128,
            "{} bytes",
            size_of_future(serve)
        );
        // Includes the reference counts of the `Rc`: the whole must fit one allocator size class.
        let size = size_of::<RefCell<PgsqlSession>>() + 2 * size_of::<usize>();
        assert!(size <= 640, "{size} bytes");
    }
}
