//! The last checks on a request that has its connection. A new check before the send goes here: it
//! returns an [`Obstacle`], and `MysqlSession::on_obstacle` has the consequence of each.

use quorumsql_config::Protocol;
use quorumsql_errors::NodeError;
use quorumsql_servers::backend::mysql::Mysql;
use quorumsql_servers::pins::mysql::Writes;
use quorumsql_servers::pool::PooledConnection;

use crate::frontend::mysql::MysqlCore;
use crate::frontend::mysql::answer::insert_id;
use crate::frontend::mysql::obstacle::{LossCause, Obstacle};
use crate::frontend::mysql::plan::fence::fenced;
use crate::frontend::mysql::plan::sharing::lacks_earlier_verdict;
use crate::frontend::mysql::request::Request;
use crate::frontend::mysql::state::SessionState;
use crate::session::parts::Unproven;
use crate::worker::session::SessionEntry;

/// Decides whether `request` may be written to `server` now.
#[inline]
pub(crate) fn check(
    core: &MysqlCore,
    entry: &SessionEntry,
    state: &mut SessionState,
    server: &PooledConnection<Mysql>,
    request: &mut Request,
) -> Result<(), Obstacle> {
    // Check the fence before `is_cut`. The route lease is renewed only after the placement that
    // closes a former writer has taken effect, so in this order one of the two checks catches it.
    if let Some(text) = fenced(&mut state.affinity, core, request) {
        return Err(Obstacle::Fenced(text));
    }
    if state.affinity.writes != Writes::No {
        check_proof(core, state, server, request)?;
    }
    if server.is_cut() {
        return Err(Obstacle::Lost(LossCause::out_of_service()));
    }
    // The held connection may have been closed while the request waited.
    if core.hold.has_lost_state() {
        return Err(Obstacle::StateLost);
    }
    // A read that runs again after the loss of its connection comes here directly.
    if lacks_earlier_verdict(core, state.affinity.pins, request) {
        return Err(Obstacle::EarlierVerdict);
    }
    if state.quoting.differs_from(&server.state) {
        let texts = (&state.settings, &state.statements);
        let passed = state.quoting.pass(texts, (core, entry), server, request);
        passed.map_err(|text| Obstacle::refused(NodeError::QuotingChanged.with(text)))?;
    }
    insert_id::check_before_send(state, server, request).map_err(Obstacle::refused)?;
    if state.warnings.are_missing_for(request) {
        return Err(Obstacle::refused(NodeError::WarningsLost));
    }
    (state.counts)
        .check_before_send(&mut state.affinity.count, server, request)
        .map_err(Obstacle::refused)?;
    state
        .first_autocommit
        .confirm(&state.settings, server, request);
    Ok(())
}

/// Checks that the writer is proven, if the request's success would confirm a write.
#[inline]
fn check_proof(
    core: &MysqlCore,
    state: &SessionState,
    server: &PooledConnection<Mysql>,
    request: &mut Request,
) -> Result<(), Obstacle> {
    let mut proof = std::mem::take(&mut request.proof);
    let may_commit = || request.may_confirm_write(state) && !server.is_cut();
    let unproven = proof.check_write(&core.ctx, Protocol::Mysql, server.hostgroup(), may_commit);
    request.proof = proof;
    match unproven {
        None => Ok(()),
        Some(Unproven::Wait(wait)) => Err(Obstacle::Unproven(wait)),
        Some(Unproven::Refuse(text)) => Err(Obstacle::Fenced(text)),
    }
}
