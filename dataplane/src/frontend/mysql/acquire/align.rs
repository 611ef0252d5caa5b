//! Decides whether a connection is ready for a request, and sends the internal commands that make
//! it so. Nothing of the request is sent before the server has confirmed each of those.

use std::pin::pin;
use std::sync::Arc;

use quorumsql_errors::ServerErrorKind;
use quorumsql_servers::backend::mysql::align::AlignError;
use quorumsql_servers::backend::mysql::call::BrokenBackend;
use quorumsql_servers::backend::mysql::prepared::StatementText;
use quorumsql_servers::backend::mysql::settings::Settings;
use quorumsql_servers::backend::mysql::{Backend, Leftovers, Mysql};
use quorumsql_servers::pool::{Dialect as _, PooledConnection};
use quorumsql_wire::mysql::command::byte;
use quorumsql_wire::mysql::scanner::ResponseKind;
use quorumsql_wire::mysql::{ErrPacket, WireError};
use quorumsql_wire::sql::Effects;

use super::cleanup::reset;
use super::connection::number;
use crate::frontend::mysql::MysqlCore;
use crate::frontend::mysql::answer::insert_id;
use crate::frontend::mysql::client::ClientSide;
use crate::frontend::mysql::obstacle::{ClientError, LossCause, Obstacle};
use crate::frontend::mysql::request::Request;
use crate::frontend::mysql::state::SessionState;
use crate::worker::session::{Interruption, Signal};

/// Whether `request` can be sent to `server` without any internal command before it.
pub(crate) fn is_ready(state: &SessionState, server: &Backend, request: &Request) -> bool {
    server.state.settings == state.settings
        && !state.transaction.is_deferred()
        && request
            .command
            .statement(&state.statements)
            .is_none_or(|statement| server.state.prepared.has(statement))
        && insert_id::to_restore(state, server, request).is_none()
        && !insert_id::may_lack(state, server, request)
        && !request.has_lost(Effects::NEXTVAL)
        && !request.may_read_counts_of_others(state.counts.has_own_count(server))
        && !(request.needs_row_count() && server.state.row_count != state.counts.row_count())
        && !state.first_autocommit.differs_on(&state.settings, server)
}

/// Whether a pooled connection can take the session's settings, perhaps after a swap for
/// another idle one, or a reset. Only a reset removes the sequence state of other clients, and
/// what their stored code has left.
pub(super) async fn can_have(
    state: &SessionState,
    core: &MysqlCore,
    server: &mut PooledConnection<Mysql>,
    request: &Request,
) -> bool {
    let mut goal = state.settings.clone();
    if let Some(schema) = request.schema() {
        schema.clone_into(&mut goal.schema);
    }
    let can_become = |server: &Backend| {
        server.state.settings.can_become(&goal) && !server.state.residue.is_foreign_to(&core.owner)
    };
    let is_fit = !request.has_lost(Effects::NEXTVAL)
        && (can_become(server)
            || server.prefer(|other| can_become(other) && Mysql::fits(other, &core.account.login)));
    is_fit || reset(&core.ctx, server).await && can_become(server)
}

/// Whether a connection from the pool is ready for `request`, perhaps after a swap for another
/// idle one. The session stays with a connection on which its stored code has run.
#[inline]
pub(crate) fn finds_ready(
    state: &SessionState,
    core: &MysqlCore,
    server: &mut PooledConnection<Mysql>,
    request: &Request,
) -> bool {
    let owner = &core.owner;
    let login = &core.account.login;
    server.prefer_own(owner, login);
    let is_fit = |server: &Backend| {
        is_ready(state, server, request) && !server.state.residue.is_foreign_to(owner)
    };
    is_fit(server)
        || !server.state.residue.is_of(owner)
            && server.prefer(|other| is_fit(other) && Mysql::fits(other, login))
}

/// Sends the commands that must precede `request`, within the request's time limit.
pub(super) async fn align(
    client: &mut ClientSide,
    core: &MysqlCore,
    state: &SessionState,
    server: &mut PooledConnection<Mysql>,
    request: &Request,
) -> Result<(), Obstacle> {
    let broken = |error: BrokenBackend| Obstacle::Lost(LossCause::Server(error.to_string()));
    if !server.is_quiet() {
        return Err(broken(BrokenBackend::Closed));
    }
    let mut commands = pin!(send_commands(state, server, request));
    let ticker = core.ctx.ticker();
    let limit = request.time_limit();
    let mut is_stopped = false;
    let watched = loop {
        match ticker
            .guard(limit, pin!(client.watch(commands.as_mut())))
            .await
        {
            // Postpone the KILL QUERY until the statement is sent. Stopping here would close the
            // connection and lose the transaction.
            Ok(Err(Interruption::Signal(Signal::KillQuery))) if request.on_held => {
                is_stopped = true
            }
            watched => break watched,
        }
    };
    if is_stopped {
        client.entry.signal(Signal::KillQuery);
    }
    let aligned = watched
        .map_err(|_| Obstacle::Lost(LossCause::TimedOut))?
        .map_err(|interruption| Obstacle::Lost(interruption.into()))?;
    aligned.map_err(|error| match error {
        // The reader may lack a setting, or a schema or table that is not replicated yet.
        AlignError::Refused(_) if request.route.read().may_rerun => Obstacle::UnfitReader,
        AlignError::Refused(payload) => Obstacle::Refused(ClientError::Server(payload)),
        AlignError::Broken(error) => broken(error),
    })
}

/// Gives `server` the session's settings and insert id, the request's prepared statement, and a
/// deferred BEGIN.
async fn send_commands(
    state: &SessionState,
    server: &mut PooledConnection<Mysql>,
    request: &Request,
) -> Result<(), AlignError> {
    let settings = &state.settings;
    let insert_id = insert_id::to_restore(state, server, request);
    let asks_for_id = insert_id::may_lack(state, server, request);
    // A search prepares its own statements.
    let statement =
        (request.command.statement(&state.statements)).filter(|_| !request.may_need_index());
    let changes_settings = request.changes().is_some() || request.schema().is_some();
    server.align(settings, changes_settings).await?;
    let clears_counts = request.may_read_counts_of_others(state.counts.has_own_count(server));
    if clears_counts {
        server.select_row("SELECT 1 LIMIT 1").await?;
    }
    if let Some(id) = insert_id {
        // Keep a newer id that an INSERT has generated here. Its answer does not say
        // whether the id was generated or given. On MySQL, a DO would change
        // `FOUND_ROWS()`.
        let sql = format!(
            "SET last_insert_id = CAST(IF(LAST_INSERT_ID() = 0, {id}, LAST_INSERT_ID()) AS UNSIGNED)"
        );
        server.run(&sql).await?.map_err(AlignError::Refused)?;
        server.state.leave(Leftovers::OfStatement);
        server.state.has_insert_id = true;
    }
    if asks_for_id {
        // A procedure may have generated a new id since the loss.
        let row = server.select_row("SELECT LAST_INSERT_ID() LIMIT 1").await?;
        let id = row.into_iter().flatten().next();
        server.state.has_insert_id = id.as_deref().and_then(number).is_some_and(|id| id != 0);
        server.state.leave(Leftovers::OfStatement);
    }
    if let Some(statement) = statement.filter(|bound| !server.state.prepared.has(bound)) {
        prepare_again(server, settings, &statement.text).await?;
    }
    // A ping sets `ROW_COUNT()` to 0, as the session's last statement has done.
    let code_may_count =
        clears_counts && request.traits.is_opaque() || request.verdict.code.earlier.row_count;
    if code_may_count && state.counts.row_count() == 0 && server.state.row_count != 0 {
        let _pong = server.call(ResponseKind::Simple, &[byte::PING]).await?;
    }
    // The BEGIN goes last, so that no refusal leaves a transaction open.
    if let Some(begin) = state.transaction.unsent_begin() {
        server.cells().queries.add(1);
        server.run(begin).await?.map_err(AlignError::Refused)?;
    }
    Ok(())
}

/// Prepares a statement on a connection that lacks it, with the schema, `sql_mode` and character
/// sets of the client's prepare. Returns the server's id of the statement.
pub(crate) async fn prepare_again(
    server: &mut Backend,
    settings: &Settings,
    text: &Arc<StatementText>,
) -> Result<u32, AlignError> {
    let of_prepare = settings.for_prepare(text, server.state.default_sql_mode());
    server.align(&of_prepare, false).await?;
    let prepared = prepare_here(server, text).await?;
    let closed = server.state.prepared.add(Arc::clone(text), prepared);
    server.close_statements(closed);
    server.align(settings, false).await?;
    Ok(prepared)
}

/// Prepares `text` and returns the server's statement id. If the server has reached
/// `max_prepared_stmt_count`, closes this connection's statements and tries once more.
async fn prepare_here(server: &mut Backend, text: &StatementText) -> Result<u32, AlignError> {
    let payload = [&[byte::STMT_PREPARE], &*text.sql].concat();
    let mut answered = server.call(ResponseKind::Prepare, &payload).await?;
    if let Err(error) = &answered
        && ErrPacket::decode(error)
            .is_ok_and(|error| error.kind() == ServerErrorKind::TooManyStatements)
    {
        let spare = server.state.prepared.take_all();
        server.close_statements(spare);
        answered = server.call(ResponseKind::Prepare, &payload).await?;
    }
    let prepared = answered.map_err(AlignError::Refused)?.prepared;
    Ok(prepared
        .ok_or(BrokenBackend::Wire(WireError::Malformed(
            "no answer to COM_STMT_PREPARE",
        )))?
        .statement)
}
