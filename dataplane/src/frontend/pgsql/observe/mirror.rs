//! Mirroring in PostgreSQL: which statements can be copied, and the messages of a copy and its
//! answer.
//!
//! A capture goes with the response of its Query or Execute. So a statement that is skipped after
//! an error, or that fails before it runs, is not copied, and one that runs again is copied once.

use std::rc::Rc;

use quorumsql_config::Server;
use quorumsql_io::driver;
use quorumsql_observe::mirror::{Capture, SummaryBuilder};
use quorumsql_observe::statement::KnownStatement;
use quorumsql_policy::pipeline::mirror::{MAX_STATEMENT, assume_write};
use quorumsql_servers::backend::AckWait;
use quorumsql_servers::backend::pgsql::names::SettingNames;
use quorumsql_servers::backend::pgsql::settings::Settings;
use quorumsql_servers::backend::pgsql::{
    BackendError, PgBackend, Pgsql, ends_connection, send_cancel,
};
use quorumsql_servers::pins::{Pin, PinSet};
use quorumsql_servers::pool::snapshot::Snapshot;
use quorumsql_wire::pgsql::backend::{TransactionStatus, tag};
use quorumsql_wire::pgsql::error_fields::ErrorFields;
use quorumsql_wire::pgsql::frontend::{self, Bind};
use quorumsql_wire::pgsql::scanner::MessagePart;

use crate::frontend::pgsql::answer::settle::rows_of;
use crate::frontend::pgsql::attached::AttachedServer;
use crate::frontend::pgsql::connection::Connection;
use crate::frontend::pgsql::input::cancel::ask_before_cancel;
use crate::frontend::pgsql::plan::sharing::judge_text;
use crate::frontend::pgsql::session::PgsqlCore;
use crate::frontend::pgsql::state::{Portals, SessionState};
use crate::frontend::pgsql::worker::PgsqlWorker;
use crate::mirror::{self, Client};
use crate::session::parts::{Mirror, Scope};
use crate::worker::WorkerContext;

/// The copy of a statement.
pub(crate) struct PgsqlCopy {
    settings: Settings,
    /// The custom settings that the session has defined: without a value they are empty, not NULL.
    defined: SettingNames,
    /// The custom settings that the connection may know afterwards.
    names: SettingNames,
    /// A Query, or a batch with its Sync.
    messages: Vec<u8>,
}

/// Whether a statement on a connection was mirrored, so that a response may have a capture.
#[derive(Default)]
pub(crate) struct Mirroring(bool);

impl Mirroring {
    #[inline]
    pub(crate) fn is_on(&self) -> bool {
        self.0
    }
}

/// Whether a statement may mean something else without the session's state on this connection.
/// A copy that lacks a temporary table would use the permanent table of that name.
fn has_own_state(server: &AttachedServer) -> bool {
    const UNCHECKED: PinSet = PinSet::of(&[Pin::Unchecked]);
    let pins = [Pin::Temporary, Pin::Set, Pin::Unread];
    pins.into_iter().any(|pin| server.pins.has(pin))
            || server.pins.has_hidden_state()
            || server.check.has_unknown_settings()
            // A pinned session keeps the settings that dynamic SQL has made in earlier
            // transactions.
            || server.conn.state.residue.exists() && server.pins.without(UNCHECKED).has_state()
            || server.transaction.settings.has_local()
}

/// Starts to capture the request's latest statement, if the rules want a copy.
fn start_capture(
    server: &mut AttachedServer,
    scope: Scope<'_>,
    facts: &Rc<KnownStatement>,
    is_whole: bool,
) -> Option<Box<Capture>> {
    let plan = server.request.mirror.clone()?;
    // A table that is dropped at COMMIT pins nothing.
    let may_have_table = server.transaction.schema.may_have_changed();
    let cannot = !is_whole
        || may_have_table
        || server.transaction.settings.may_have_local()
        || server.transaction.settings.has_raised_isolation()
        || server.conn.status == TransactionStatus::Failed;
    server.mirroring = Mirroring(true);
    Mirror::<PgsqlCopy>::capture(scope, plan, facts, cannot)
}

/// Starts to capture a Query whose text on the server is `sent`.
#[cold]
pub(crate) fn capture_query(
    server: &mut AttachedServer,
    scope: Scope<'_>,
    facts: &Rc<KnownStatement>,
    sent: &[u8],
) -> Option<Box<Capture>> {
    let mut capture = start_capture(server, scope, facts, true)?;

    frontend::query(&mut capture.messages, capture.plan.sql_or(sent));
    Some(capture)
}

/// Starts to capture a Bind whose portal has been noted. `is_whole` is true if all its values
/// have arrived.
#[cold]
pub(crate) fn capture_bind(
    server: &mut AttachedServer,
    scope: Scope<'_>,
    portals: &Portals,
    bind: &Bind<'_>,
    is_whole: bool,
) {
    let last = portals.last();
    let Some(portal) = last.filter(|portal| *portal.name == *bind.portal) else {
        return;
    };
    let text = Rc::clone(&portal.text);
    let is_whole = is_whole && bind.rest.len() <= MAX_STATEMENT;
    let Some(mut capture) = start_capture(server, scope, &text.scanned, is_whole) else {
        return;
    };
    let out = &mut capture.messages;
    frontend::parse(out, b"", capture.plan.sql_or(&text.sql), &text.types);
    frontend::bind(out, b"", b"", bind.rest);
    frontend::execute(out, b"", 0);
    frontend::sync(out);
    if let Some(portal) = portals.last() {
        portal.mirrored.set(Some(capture));
    }
}

/// Queues the copy of an answered statement. Only now is it known how the earlier statements of
/// its batch have changed the session.
#[cold]
pub(crate) fn end_mirror(
    server: &AttachedServer,
    core: &PgsqlCore,
    state: &SessionState,
    worker: &PgsqlWorker,
    config: &Snapshot,
    mut capture: Capture,
) {
    if has_own_state(server) {
        return core.stats().mirror_skipped.add(1);
    }
    if server.request.writes_implicitly() {
        let plan = Rc::make_mut(&mut capture.plan);
        assume_write(&config.pgsql, plan, server.conn.hostgroup());
    }
    let mut names = core.account.login.names.clone();
    names.add_those_of(&capture.facts.changes);
    let copy = PgsqlCopy {
        settings: state.settings.clone(),
        defined: state.made_names.clone(),
        names,
        messages: std::mem::take(&mut capture.messages),
    };
    let judgement = judge_text(server, core, config, &capture.facts);
    let original = (capture, server.conn.server());
    worker.mirror.submit(
        core.scope(),
        &core.account,
        original,
        copy,
        judgement.may_leave_state()
            || server.pins.has_unseen_state()
            || server.request.verdict.basis.is_provisional(),
    );
}

/// Adds bytes from the server to the capture: the start of a `message`, or with `None` its
/// continuation.
#[cold]
pub(crate) fn tally_for_mirror(conn: &mut Connection, message: Option<u8>, body: &[u8]) {
    let head = conn.due.head_mut();
    if let Some(capture) = head.and_then(|head| head.mirrored.as_mut()) {
        match message {
            Some(message) => note_message(&mut capture.tally, message, body),
            None => capture.tally.add_bytes(body),
        }
    }
}

fn note_message(tally: &mut SummaryBuilder, message: u8, body: &[u8]) {
    tally.begin_message(matches!(message, tag::DATA_ROW | tag::COPY_DATA));
    tally.add_bytes(body);
    match message {
        tag::COMMAND_COMPLETE => {
            let rows = rows_of(body);
            tally.rows.affected += rows.affected;
            tally.rows.sent += rows.sent;
        }
        tag::ERROR => {
            if let Ok(fields) = ErrorFields::decode(body) {
                tally.note_error(&fields.code, &fields.message);
            }
        }
        tag::PORTAL_SUSPENDED => tally.forgo_comparison(),
        _ => {}
    }
}

impl mirror::Request for PgsqlCopy {
    type Dialect = Pgsql;

    fn bytes(&self) -> usize {
        self.messages.capacity()
    }

    async fn run(
        &self,
        server: &mut Box<PgBackend>,
        tally: &mut SummaryBuilder,
    ) -> Result<(), String> {
        let outcome = match self.align(server).await {
            Ok(()) => read_answer(server, &self.messages, tally).await,
            refused => refused,
        };
        match outcome {
            Err(BackendError::Server(fields)) if !ends_connection(fields.severity) => {
                tally.note_error(&fields.code, &fields.message);
                Ok(())
            }
            outcome => outcome.map_err(|error| error.to_string()),
        }
    }

    async fn stop(ctx: &Rc<WorkerContext>, client: &Client<Self>, _: &Server, on: &Box<PgBackend>) {
        if let Some(key) = on.state.key.clone()
            && ask_before_cancel(
                ctx,
                &key,
                client.account.credentials(),
                std::future::ready(None),
            )
            .await
                != AckWait::Own
        {
            let _sent_or_failed = send_cancel(ctx, key, std::future::ready(true)).await;
        }
    }
}

impl PgsqlCopy {
    async fn align(&self, server: &mut PgBackend) -> Result<(), BackendError> {
        let defined = server.define(&self.defined).await;
        self.names
            .iter()
            .for_each(|name| server.state.names.add(name));
        defined?;
        server.align(&self.settings).await
    }
}

/// Sends messages, and reads an answer of any size without keeping it.
async fn read_answer(
    server: &mut PgBackend,
    messages: &[u8],
    tally: &mut SummaryBuilder,
) -> Result<(), BackendError> {
    tally.start_clock();
    server.link.send_bytes(messages).await?;
    let mut bytes = Vec::new();
    loop {
        let chunk = server.link.recv().await?;
        if chunk.is_empty() {
            return Err(BackendError::Closed);
        }
        bytes.extend_from_slice(&chunk);
        drop(chunk);
        let Some(used) = read_messages(server, &bytes, tally)? else {
            return Ok(());
        };
        bytes.drain(..used);
        driver::yield_now().await;
    }
}

/// Returns the number of bytes consumed, or `None` at the end of the answer.
fn read_messages(
    server: &mut PgBackend,
    bytes: &[u8],
    tally: &mut SummaryBuilder,
) -> Result<Option<usize>, BackendError> {
    let mut at = 0;
    loop {
        let (message, body, size) = match server.scanner.next(&bytes[at..])? {
            MessagePart::Whole { tag, body, size } | MessagePart::Start { tag, body, size } => {
                (tag, body, size)
            }
            MessagePart::Rest { size } => {
                tally.add_bytes(&bytes[at..at + size]);
                at += size;
                continue;
            }
            MessagePart::Need => return Ok(Some(at)),
        };
        at += size;
        note_message(tally, message, body);
        match message {
            tag::READY if at == bytes.len() => {
                server.status = TransactionStatus::decode(body)?;
                return Ok(None);
            }
            tag::READY | tag::COPY_IN => return Err(BackendError::Unexpected(message)),
            _ => {}
        }
    }
}
