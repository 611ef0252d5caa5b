//! Sessions of PostgreSQL clients.
//!
//! ```text
//! login ─► drive ─► messages: the client's, in order ─► query, batch ─► statement: the plan
//!            │                                                 └─► run: connection, settings ─► execute
//!            └────► relay: the server's, each for what is due first ─► settle: what has changed
//! ```
//! A session decides and never waits: [`drive`] waits for it. What changes in a session changes with the server's answers
//! ([`PendingResponses`](quorumsql_servers::backend::pgsql::pending::PendingResponses)); [`worker`] is what all sessions of a worker share.

mod admission;
mod batch;
mod batch_route;
mod begin;
mod cache;
mod connection;
mod deadline;
mod execute;
mod failover;

mod inspect;
mod kill;
mod log;
mod login;
mod lost;
mod messages;
mod mirror;
mod notifications;
mod prepared;
mod query;
mod reader;
mod relay;
mod repeat;
mod reply;
mod rules;
mod run;
mod sequences;
mod settle;
mod sharing;
mod statement;
mod terminated;
mod tunnel;
mod unread;
mod welcome;
mod worker;

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;

use quorumsql_config::Protocol;
use quorumsql_config::origin::Origin;
use quorumsql_config::rules::Multiplex;
use quorumsql_config::workload::Class;
use quorumsql_io::{Chunk, Link, driver};
use quorumsql_observe::logs::Statement;
use quorumsql_observe::mirror::Capture;
use quorumsql_policy::workload::Ticket;
use quorumsql_servers::backend::pgsql::names::SettingNames;
use quorumsql_servers::backend::pgsql::pending::{Expects, OnSuccess, PendingResponse};
use quorumsql_servers::backend::pgsql::prepared::{Names, ServerName, StatementText, next_id};
use quorumsql_servers::backend::pgsql::settings::Settings;
use quorumsql_servers::backend::pgsql::{Login, Pgsql};
use quorumsql_servers::consistency::LastWrite;
use quorumsql_servers::notifiers::ListenStart;
use quorumsql_servers::pins::PinTickets;
use quorumsql_servers::pins::pgsql::PinSet;
use quorumsql_servers::pool::{Dialect as _, Pool, PoolKey, PooledConnection};
use quorumsql_servers::sharing::Lookup;
use quorumsql_wire::pgsql::backend::{self, TransactionStatus};
use quorumsql_wire::pgsql::error_fields::ErrorFields;
use quorumsql_wire::pgsql::frontend::{self, Target};
use quorumsql_wire::pgsql::sqlstate;
use quorumsql_wire::sql::SessionChange;

use super::begin::DeferredBegin;
use super::commit::CommitWatch;
use super::drive::{Input, Needs, Next, Session, SessionEvent, drive};
use crate::client_limits::Permit;
use crate::session::DefaultHostgroup;
use crate::worker::WorkerContext;
use crate::worker::session::SessionGuard;
use crate::worker::vacate::Vacating;
use deadline::Deadline;
use lost::LostTransaction;
use messages::ClientInput;
use repeat::Replay;
use reply::LocalBatch;
use rules::StartFlags;
use run::Unit;
use sequences::Sequences;
use unread::Unread;
use worker::PgWorker;

/// Longest message but for statements, their values and data; a batch is looked at twice so far ahead.
const SMALL_MESSAGE: usize = 64 * 1024;

/// Starts the task of a client.
pub(crate) fn spawn(link: Link, session: SessionGuard, ctx: Rc<WorkerContext>) {
    session.view.client.set(*link.peer_addr());
    driver::spawn(serve(Box::new(PendingLogin { link, session, ctx })));
}

/// Whether a client is let in, for tests of logins.
#[cfg(test)]
pub(crate) async fn logs_in(link: Link, session: SessionGuard, ctx: Rc<WorkerContext>) -> bool {
    login::log_in(Box::new(PendingLogin { link, session, ctx }))
        .await
        .is_some()
}

/// Serves one client to its end.
async fn serve(pending: Box<PendingLogin>) {
    if let Some(session) = Box::pin(login::log_in(pending))
        .await
        .map(|session| Rc::new(RefCell::new(*session)))
    {
        let rate = session
            .borrow()
            .ctx
            .config()
            .pgsql
            .variables
            .bytes_per_second;
        drive(session, super::pace::Pace::new(rate)).await;
    }
}

/// A connection of which nothing is known yet.
struct PendingLogin {
    link: Link,
    session: SessionGuard,
    ctx: Rc<WorkerContext>,
}

/// The session of a logged-in client.
struct PgsqlSession {
    link: Link,
    guard: SessionGuard,
    ctx: Rc<WorkerContext>,
    identity: PgsqlIdentity,
    state: SessionState,
    input: ClientInput,
    /// Bytes for the client.
    output: Option<Chunk>,
    phase: Phase,
    /// In a box, so that an idle client does not pay for it.
    server: Option<Box<AttachedServer>>,
    /// Connections that stored code may have left state on, while statements go to other domains.
    parked: Box<[AttachedServer]>,
    /// The BEGIN of a transaction that no server has opened yet.
    begin: Option<Box<DeferredBegin>>,
    lost: Option<Box<LostTransaction>>,
    deadline: Deadline,
    last_write: LastWrite,
}

/// What a server would remember of the client, which goes with it from connection to connection.
#[derive(Default)]
struct SessionState {
    /// What it asked for at start-up, with what it has set since.
    settings: Settings,
    /// The `application_name` that it has read last.
    told_name: Box<[u8]>,
    /// The custom settings that it has surely defined: each connection is to know them.
    made_names: SettingNames,
    statements: Names,
    sequences: Sequences,
    flags: StartFlags,
    /// What was bound in the open transaction. Kept here so that its memory serves the next.
    portals: Vec<Portal>,
}

/// Who the client is, and what its server connections are like.
struct PgsqlIdentity {
    worker: Rc<PgWorker>,
    pool: Rc<Pool<Pgsql>>,
    key: PoolKey,
    login: Login,
    origin: Arc<Origin>,
    default_hostgroup: DefaultHostgroup,
    /// What it asked for at start-up.
    start: Settings,
    /// `standard_conforming_strings` is off by the settings of its role or database.
    has_legacy_strings: bool,
    /// The login had no server to ask for its parameters, and none has corrected them yet.
    is_welcome_guessed: bool,
    /// It gets a tunnel in place of a session.
    tunnel: Option<tunnel::TunnelKind>,
    sharing: Lookup,
    _places: (Permit, Permit),
}

/// What becomes of the client's next message.
#[derive(Debug, Default)]
enum Phase {
    /// It is served, as soon as the unit before it is answered.
    #[default]
    Serving,
    /// It begins this unit, which waits for a connection with the session's settings.
    Waiting(Box<Unit>),
    /// Its batch has failed: everything up to the Sync is thrown away.
    SkipToSync,
    /// Its batch is answered without a server.
    Local(Box<LocalBatch>),
    /// It is a BEGIN or SET that has failed here: the session ends with this error.
    Ending(Box<ErrorFields>),
}

impl Phase {
    /// The unit that waits for a connection.
    fn waiting(&self) -> Option<&Unit> {
        if let Self::Waiting(unit) = self {
            Some(unit)
        } else {
            None
        }
    }

    /// Ends that wait; any other phase stays.
    fn take_waiting(&mut self) -> Option<Box<Unit>> {
        self.waiting()?;
        if let Self::Waiting(unit) = std::mem::take(self) {
            Some(unit)
        } else {
            None
        }
    }
}

/// The server connection in use.
struct AttachedServer {
    conn: PooledConnection<Pgsql>,
    /// Bytes of the server that are not understood yet.
    rest: Option<Chunk>,
    /// The client does not see the rest of the message of which the start has come.
    hides_rest: bool,
    /// Bytes for the server.
    output: Option<Chunk>,
    /// The unit in flight, or the last one.
    unit: Unit,
    exchange: Exchange,
    cancellation: Option<Cancellation>,
    /// The unit in flight is a write to a fence, and has not failed.
    awaits_write: bool,
    pins: PinSet,
    /// The statements that have made them.
    tickets: PinTickets,
    unread: Unread,
    /// Pins may be over since the server was asked last.
    is_doubtful: bool,
    /// A statement on it was to be copied, so a response may have a capture.
    has_mirrored: bool,
    listens: Option<ListenStart>,
    transaction: TransactionChanges,
}

/// The state of the unit in flight. Its error or its ReadyForQuery leads back to `Plain`.
#[derive(Default)]
enum Exchange {
    /// Messages and answers are passed on.
    #[default]
    Plain,
    /// The client has read nothing of its answer, and it can run again.
    Repeatable(Replay),
    /// It needs a database to itself.
    Vacating { _guard: Vacating },
    /// A COPY of its batch may ask for data.
    CopyExpected,
    /// The server takes data. A Sync that came before the first data was kept back, and is due if the COPY fails.
    Copying { has_early_sync: bool },
    /// The server has sent this warning because it does not know the session that is to be ended.
    Killing {
        session: u32,
        query_only: bool,
        warning: Box<[u8]>,
    },
    /// That session was ours: the next row is to say so.
    Killed,
}

/// The unit in flight is being cancelled.
#[derive(Default)]
struct Cancellation {
    /// The text of its error.
    reason: &'static str,
    /// What the server has said of its commit; nothing if it cannot commit.
    commit: CommitWatch,
}

/// What the open transaction has done that its end undoes, or puts in force.
#[derive(Default)]
struct TransactionChanges {
    /// The session's settings before the first change.
    before: Option<Settings>,
    /// It has had a savepoint or a procedure: its end does not tell what becomes of its settings.
    is_opaque: bool,
    /// The parameters that it has set before that; empty = all.
    changed: Vec<String>,
    /// Shared statements that it has used under other settings than theirs.
    spoiled: Vec<u64>,
    /// It has set DateStyle, perhaps one half of it.
    sets_date_style: bool,
    /// Parameters that have values for this transaction only.
    local: Vec<String>,
    /// Any setting may have a value for this transaction only: also a custom one, or by a function.
    has_local_settings: bool,
    /// It has made or changed functions, which nobody else sees yet.
    has_new_functions: bool,
    /// It may have changed stored code.
    has_ddl: bool,
    /// It has changed what new sessions begin with.
    redefines: bool,
    /// Its admission, if it has one of its own.
    slot: Option<Box<Ticket>>,
}

/// What was bound to a portal.
struct Portal {
    name: Box<[u8]>,
    text: Rc<StatementText>,
    /// What it changes, with the values that were bound.
    changes: Option<Vec<SessionChange>>,
    /// What a rule says of its statement.
    multiplex: Option<Multiplex>,
    timeout: Option<u32>,
    workload: Class,
    /// Its statement as the logs get it.
    logged: Option<Box<Statement>>,
    /// The copy of its statement, until it is executed.
    mirrored: Cell<Option<Box<Capture>>>,
}

/// How a session ends.
#[derive(Debug)]
enum End {
    /// Nothing to say: the client has gone, or said good-bye.
    Quiet,
    /// The client is told why.
    Fatal(ErrorFields),
}

/// What a session reads that is told to stop.
fn shutdown() -> ErrorFields {
    ErrorFields::fatal(
        sqlstate::ADMIN_SHUTDOWN,
        "terminating connection due to administrator command",
    )
}

impl Session for PgsqlSession {
    type Dialect = Pgsql;

    fn needs(&mut self) -> Needs<'_, Pgsql> {
        let may_drain = self.is_idle();
        let reads_ahead = self
            .server
            .as_ref()
            .is_some_and(|server| server.unit.is_recorded());
        let held = self.input.bytes.as_ref().map_or(0, |input| input.len());
        let input = if self.input.has_closed {
            Input::Nothing
        } else if held >= self.input.needed.max(SMALL_MESSAGE) {
            Input::Closing
        } else {
            Input::More(&mut self.input.bytes)
        };
        let server = self
            .server
            .as_mut()
            .map(|server| (&mut server.conn, &mut server.rest));
        Needs {
            entry: &self.guard,
            stats: self.ctx.stats(Protocol::Pgsql),
            client: &mut self.link,
            input,
            server,
            reads_ahead,
            may_drain,
        }
    }

    fn on_event(&mut self, event: SessionEvent) -> Next {
        let outcome = match event {
            SessionEvent::Client
                if !matches!(self.deadline, Deadline::Query | Deadline::Cancel) =>
            {
                self.deadline = Deadline::New;
                Ok(())
            }
            SessionEvent::Server => self.on_server(),
            SessionEvent::Client | SessionEvent::Sent => Ok(()),
            // What stands before its good-bye is finished, whether the client waits for it or not.
            SessionEvent::ClientClosed if self.has_said_goodbye() => {
                self.input.has_closed = true;
                Ok(())
            }
            SessionEvent::ClientClosed => {
                if !self.ctx.config().pgsql.variables.kills_on_disconnect {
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
        self.note_activity();
        let outcome = if self
            .server
            .as_deref()
            .is_some_and(AttachedServer::is_killing)
        {
            // In a box: each wait at a full pool copies this future.
            Box::pin(self.kill()).await
        } else {
            self.acquire().await
        };
        self.go_on(outcome)
    }
}

impl PgsqlSession {
    /// Deals with what the client has sent, as far as that is possible now, and says what is to be said.
    fn go_on(&mut self, outcome: Result<(), End>) -> Next {
        outcome
            .and_then(|()| self.advance())
            .unwrap_or_else(|end| self.end(end))
    }

    #[cold]
    fn end(&mut self, end: End) -> Next {
        self.log_close(&end);
        // Within a message it would be read as a part of that.
        let is_within = self
            .server
            .as_ref()
            .is_some_and(|server| server.conn.scanner.pending() > 0);
        if let (End::Fatal(fields), false) = (end, is_within) {
            self.encode_to_client(|out| fields.encode(out));
            self.ctx.stats(Protocol::Pgsql).aborted.add(1);
        }
        self.flush();
        self.give_up_connection();
        Next::End
    }

    /// Nothing runs, and no transaction is open.
    fn is_idle(&self) -> bool {
        let is_idle = |server: &AttachedServer| {
            server.conn.due.is_idle() && server.conn.status == TransactionStatus::Idle
        };
        self.input.bytes.is_none()
            && self.begin.is_none()
            && self.server.as_deref().is_none_or(is_idle)
    }

    /// The last that the client has sent is Terminate.
    fn has_said_goodbye(&self) -> bool {
        self.input
            .bytes
            .as_ref()
            .is_some_and(|input| input.ends_with(Pgsql::goodbye()))
    }

    /// Status that a ReadyForQuery of ours must carry.
    fn status(&self) -> TransactionStatus {
        match &self.server {
            _ if self.lost.is_some() || self.has_failed_begin() => TransactionStatus::Failed,
            _ if self.begin.is_some() => TransactionStatus::InTransaction,
            Some(server) => server.conn.status,
            None => TransactionStatus::Idle,
        }
    }

    /// Hands over what was collected in one event.
    fn flush(&mut self) {
        if let Some(output) = self.output.take() {
            self.ctx
                .stats(Protocol::Pgsql)
                .bytes_sent
                .add(output.len() as u64);
            self.link.send(output);
        }
        if let Some(server) = &mut self.server
            && let Some(output) = server.output.take()
        {
            server.conn.cells().bytes_sent.add(output.len() as u64);
            server.conn.traffic().bytes_sent.add(output.len() as u64);
            server.conn.link().send(output);
        }
    }

    /// Appends bytes for the client.
    fn write_to_client(&mut self, bytes: &[u8]) {
        self.output
            .get_or_insert_with(|| self.ctx.chunks().take())
            .extend_from_slice(bytes);
    }

    /// Appends messages for the client.
    #[cold]
    fn encode_to_client(&mut self, encode: impl FnOnce(&mut Vec<u8>)) {
        let mut bytes = Vec::with_capacity(128);
        encode(&mut bytes);
        self.write_to_client(&bytes);
    }

    /// Appends an error, and ReadyForQuery behind it where the protocol wants one now.
    fn write_error(&mut self, fields: &ErrorFields, is_ready: bool) {
        self.encode_to_client(|out| fields.encode(out));
        if is_ready {
            self.write_ready();
        }
    }

    /// Appends a ReadyForQuery of ours.
    fn write_ready(&mut self) {
        let status = self.status();
        self.encode_to_client(|out| backend::ready_for_query(out, status));
    }

    /// Appends messages of our own for the server.
    fn write_to_server(&mut self, encode: impl FnOnce(&mut Vec<u8>)) {
        let mut bytes = Vec::with_capacity(128);
        encode(&mut bytes);
        if let Some(server) = &mut self.server {
            server
                .output
                .get_or_insert_with(|| self.ctx.chunks().take())
                .extend_from_slice(&bytes);
        }
    }

    /// The server will answer what was sent last.
    fn expect(&mut self, response: PendingResponse) {
        if let Some(server) = &mut self.server {
            server.conn.due.push(response);
        }
    }

    /// Sends a statement of our own. Unlike a Query, it leaves the client's unnamed portal open.
    #[cold]
    fn send_own_statement(&mut self, sql: &str) {
        let name = ServerName::of(next_id());
        self.send_internal_command(OnSuccess::Nothing, |out| {
            frontend::parse(out, &name, sql.as_bytes(), b"");
            frontend::bind(out, &name, &name, &[0; 6]);
            frontend::execute(out, &name, 0);
            frontend::close(out, Target::Portal, &name);
            frontend::close(out, Target::Statement, &name);
            frontend::sync(out);
        });
    }

    /// Sends commands of our own, which yield one ReadyForQuery.
    #[cold]
    fn send_internal_command(&mut self, on_success: OnSuccess, encode: impl FnOnce(&mut Vec<u8>)) {
        self.write_to_server(encode);
        self.expect(PendingResponse::own(Expects::OwnCommands, on_success));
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
        // With the counts of its `Rc`, so that it fits the allocator's class of this size.
        let size = size_of::<RefCell<PgsqlSession>>() + 2 * size_of::<usize>();
        assert!(size <= 640, "{size} bytes");
    }
}
