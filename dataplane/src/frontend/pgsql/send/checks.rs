//! The last checks of a request: the fence, the proof of its writer, and the quoting of strings.

use std::ops::ControlFlow::{self, Break, Continue};

use quorumsql_config::{HostgroupId, Protocol};
use quorumsql_errors::NodeError;
use quorumsql_policy::pipeline::attempts::Failure;
use quorumsql_servers::backend::pgsql::settings::Settings;
use quorumsql_servers::fence;
use quorumsql_wire::pgsql::backend::TransactionStatus;
use quorumsql_wire::pgsql::error_fields::ErrorFields;
use quorumsql_wire::sql::{StatementClass, Transaction};

use crate::frontend::pgsql::attached::{AttachedServer, is_in_batch};
use crate::frontend::pgsql::connection::Connection;
use crate::frontend::pgsql::input::messages::{MessageStep, refuse};
use crate::frontend::pgsql::login::identity::Told;
use crate::frontend::pgsql::phase::{Phase, Stop};
use crate::frontend::pgsql::plan::quoting::escaped_quote;
use crate::frontend::pgsql::request::{Request, Source, Writes};
use crate::frontend::pgsql::session::{End, PgsqlCore, failed_context, outcome_unknown};
use crate::frontend::pgsql::transaction::LocalTransaction;
use crate::session::parts::{Unproven, stand_aside};

/// Notes whether a request writes, and refuses it if a fence or a missing proof forbids it
/// on its hostgroup. An open transaction is rolled back by closing its connection.
pub(crate) fn pass_fence(
    core: &PgsqlCore,
    server: Option<&AttachedServer>,
    transaction: &LocalTransaction,
    request: &mut Request,
) -> ControlFlow<Stop> {
    let open = server.filter(|server| server.is_open());
    let has_written = open.is_some_and(|server| server.request.is_write());
    // A call of `set_config` raises a SELECT to the class of writes.
    request.is_harmless |=
        request.writes == Writes::Settings && request.class == StatementClass::Write;
    request.follows_change = open.is_some_and(|server| server.request.may_change_data());
    // Preparing a write is no write.
    let may_write = (has_written || request.begins() || request.retry_after != Some(Failure::Lost))
        && fence::may_write(request.class, request.effects, has_written);
    request.writes = match request.writes {
        _ if has_written => Writes::Data,
        _ if !may_write => Writes::Nothing,
        Writes::Settings => Writes::Settings,
        Writes::Nothing | Writes::Data => Writes::Data,
    };
    let hostgroup = server.map_or(request.route.hostgroup(), |server| server.conn.hostgroup());
    let is_open = open.is_some();
    let refusal = match core.ctx.fenced(Protocol::Pgsql, hostgroup, may_write) {
        None if may_write => check_write(core, server, transaction, request, hostgroup)?,
        refusal => refusal,
    };
    let Some(text) = refusal else {
        return Continue(());
    };
    if !is_open {
        let fields = ErrorFields::error(NodeError::Fenced.with(text));
        return Break(if request.sets_context {
            Stop::end(failed_context(&fields))
        } else {
            Stop::refuse(fields)
        });
    }
    if is_in_batch(server) {
        return Break(Stop::end(outcome_unknown(text)));
    }
    Break(Stop::Fenced(text))
}

/// Checks the proof for a write to `hostgroup`. Breaks if the request waits, and continues with
/// the reason if it must be refused.
#[inline]
fn check_write(
    core: &PgsqlCore,
    server: Option<&AttachedServer>,
    transaction: &LocalTransaction,
    request: &mut Request,
    hostgroup: HostgroupId,
) -> ControlFlow<Stop, Option<String>> {
    let mut proof = std::mem::take(&mut request.proof);
    // An open batch has begun to run, so only its answer can wait.
    let may_commit = || {
        let status = transaction.status(server);
        status != TransactionStatus::Failed
            && !is_in_batch(server)
            && request.may_change_data()
            && request.may_commit_in(status)
    };
    let unproven = proof.check_write(&core.ctx, Protocol::Pgsql, hostgroup, may_commit);
    request.proof = proof;
    match unproven {
        None => Continue(None),
        Some(Unproven::Refuse(text)) => Continue(Some(text)),
        Some(Unproven::Wait(wait)) => {
            stand_aside(&mut request.admission, &mut request.cache);
            Break(Stop::Wait(wait))
        }
    }
}

/// Continues if a `strong` read that was planned without proof has one now.
#[cold]
pub(crate) fn pass_unproven_read(core: &PgsqlCore, request: &mut Request) -> ControlFlow<Stop> {
    let Request { proof, route, .. } = request;
    match proof.check_read(&core.ctx, Protocol::Pgsql, route) {
        None => Continue(()),
        Some(Unproven::Wait(wait)) => Break(Stop::Wait(wait)),
        Some(Unproven::Refuse(error)) => Break(Stop::refuse(ErrorFields::error(error))),
    }
}

/// Ends the session if the route lease has ended since the request was checked. Execute, Sync
/// and CopyDone can commit long after that check.
pub(crate) fn pass_fence_again(
    server: &AttachedServer,
    core: &PgsqlCore,
    phase: &Phase,
) -> ControlFlow<MessageStep> {
    if !server.request.is_write() {
        return Continue(());
    }
    let rolls_back = server.request.class == StatementClass::Transaction(Transaction::Rollback)
        || matches!(phase, Phase::SkipToSync);
    let refusal = core
        .ctx
        .fenced(Protocol::Pgsql, server.conn.hostgroup(), true)
        .filter(|_| !rolls_back);
    refusal.map_or(Continue(()), |text| {
        Break(MessageStep::End(outcome_unknown(text)))
    })
}

/// Ends the session if its connection would find other strings in the request than the driver
/// and the node have. A value could then run as code that no rule and no pin has seen.
#[cold]
pub(crate) fn pass_string_mode(
    told: &Told,
    settings: &Settings,
    conn: &Connection,
    source: Source<'_>,
) -> ControlFlow<Stop> {
    let has_backslash = source.bytes().contains(&b'\\');
    if !has_backslash || !told.differs_from(settings, &conn.state) {
        return Continue(());
    }
    let text = "the statement has a backslash, and the server's standard_conforming_strings or \
                    client_encoding is not the one that this session was told; connect again";
    let fields = ErrorFields::fatal(NodeError::QuotingChanged.with(text));
    Break(Stop::end(End::Fatal(fields)))
}

/// Refuses a Query that needs a check of its quoting within a batch. After a failed check, a server
/// would skip the Query and wait for a Sync.
#[inline]
pub(crate) fn pass_query_in_batch(
    server: Option<&AttachedServer>,
    sql: &[u8],
) -> ControlFlow<MessageStep> {
    let is_mode_unknown = server.is_some_and(AttachedServer::may_have_unreported_mode);
    if is_mode_unknown && escaped_quote(sql).is_some() {
        let text = "a Query with a backslash before a quote cannot end a batch; send a Sync first";
        return Break(refuse(ErrorFields::error(
            NodeError::NotSupported.with(text),
        )));
    }
    Continue(())
}
