//! The cache step: builds the key of a MySQL statement and decides which responses may be cached.

use quorumsql_errors::{NodeError, ServerErrorKind};
use quorumsql_observe::stats::digests::RowCounts;
use quorumsql_policy::cache::{CacheKey, CachePolicy, CachedResult, Timeout, TimeoutKind};
use quorumsql_wire::mysql::packet::{HEADER_LEN, Header};
use quorumsql_wire::mysql::scanner::ServerResponse;
use quorumsql_wire::mysql::{Capabilities, Status};
use quorumsql_wire::sql::Effects;

use crate::frontend::mysql::MysqlCore;
use crate::frontend::mysql::answer::counts;
use crate::frontend::mysql::client::ClientSide;
use crate::frontend::mysql::request::{Request, ServerCommand};
use crate::frontend::mysql::send::execute::put_execute;
use crate::frontend::mysql::state::SessionState;
use crate::session::parts::{Cache, CacheLookup};

/// The error for a request that has exceeded a time limit.
pub(crate) const fn timeout_error(kind: TimeoutKind) -> NodeError {
    match kind {
        TimeoutKind::Mysql => NodeError::StatementTimeout,
        TimeoutKind::Mariadb => NodeError::MariadbStatementTimeout,
        TimeoutKind::Node | TimeoutKind::Pgsql => NodeError::QueryTimeout,
    }
}

/// Sets the warning count of a result set to 0, because SHOW WARNINGS finds none after a cache hit.
fn clear_warnings(mut bytes: &mut [u8], capabilities: Capabilities) -> Option<()> {
    while !bytes.is_empty() {
        let length = Header::read(bytes)?.length;
        let (packet, rest) = bytes.split_at_mut_checked(HEADER_LEN + length)?;
        // No row begins with 0xFE: its first value would be longer than a cached result.
        let warnings = match &mut packet[HEADER_LEN..] {
            [0xfe, end @ ..] if !capabilities.contains(Capabilities::DEPRECATE_EOF) => end,
            [0xfe, 0, 0, _, _, end @ ..] => end,
            [0xfe, ..] => return None,
            _ => &mut [0; 2],
        };
        warnings.get_mut(..2)?.fill(0);
        bytes = rest;
    }
    Some(())
}

/// The time limit that the session has set, unless the statement may have one of its own.
fn server_timeout(state: &SessionState, sql: &[u8]) -> Option<Timeout> {
    let settings = [
        ("max_execution_time", TimeoutKind::Mysql),
        ("max_statement_time", TimeoutKind::Mariadb),
    ];
    settings.into_iter().find_map(|(name, kind)| {
        let timeout = Timeout::parse(kind, state.settings.variables.get(name)?)?;
        let is_name = |word: &[u8]| word.eq_ignore_ascii_case(name.as_bytes());
        (!sql.windows(name.len()).any(is_name)).then_some(timeout)
    })
}

/// Whether the session has no state on any server, apart from the settings that it tracks.
fn has_no_state(state: &SessionState, core: &MysqlCore) -> bool {
    !state.affinity.pins.is_hard() && !core.parking.is_used() && state.settings.autocommit
}

/// The request's use of the cache; `None` if its result may depend on more than the key.
#[inline(never)]
pub(crate) fn of_request(
    state: &SessionState,
    core: &MysqlCore,
    capabilities: Capabilities,
    request: &Request,
    policy: CachePolicy,
) -> Option<Cache> {
    let payload = request.packet.payload();
    // Unknown functions are excluded because the catalog does not tell which ones write. The
    // sequence ids of cached packets start at 1, so the response must start there too.
    if !has_no_state(state, core)
        || request.traits.effects.contains(Effects::CALLS_UNKNOWN)
        || request.packet.sequence != 1
        || payload.len() > CacheKey::MAX_STATEMENT
    {
        return None;
    }
    let session = (&state.settings, capabilities.0);
    let scope = core.scope();
    let account = core.account.key.parts();
    match request.command {
        ServerCommand::Query => {
            let timeout = server_timeout(state, payload);
            Some(Cache::new(
                scope,
                policy,
                account,
                (session, payload),
                timeout,
                (),
            ))
        }
        ServerCommand::Execute { id, types_follow } => {
            let statement = state.statements.get(id)?;
            let text = &statement.bound.text;
            let has_long_data = state.long_data.of(id).next().is_some();
            if has_long_data || text.sql.len() + payload.len() > CacheKey::MAX_STATEMENT {
                return None;
            }
            let mut values = Vec::with_capacity(payload.len() + statement.types.len());
            put_execute(payload, 0, statement, types_follow, &mut values);
            let key = (session, values, &*text.schema, &*text.sql, &*text.variables);
            let timeout = server_timeout(state, &text.sql);
            Some(Cache::new(scope, policy, account, key, timeout, ()))
        }
        _ => None,
    }
}

/// Stores a settled answer if it is one result set that has changed nothing.
#[inline(never)]
pub(crate) fn store_result(
    state: &SessionState,
    core: &MysqlCore,
    capabilities: Capabilities,
    cache: &mut Cache,
    answer: &ServerResponse,
) {
    match answer.error.as_ref().map(|error| error.kind()) {
        Some(ServerErrorKind::Interrupted) => return cache.abandon(),
        Some(ServerErrorKind::MaxExecutionTime) => {
            return cache.on_server_timeout(TimeoutKind::Mysql);
        }
        Some(ServerErrorKind::MaxStatementTime) => {
            return cache.on_server_timeout(TimeoutKind::Mariadb);
        }
        _ => {}
    }
    cache.store(core.scope(), |bytes, policy| {
        let has_changed = |status: Status| status.contains(Status::SESSION_STATE_CHANGED);
        let is_plain = has_no_state(state, core)
            && answer.error.is_none()
            && answer.further_results == 0
            && !answer.status.is_some_and(has_changed);
        let has_no_warnings = answer.warnings == 0
            || policy.settings.handle_warnings && clear_warnings(bytes, capabilities).is_some();
        answer.last_rows.filter(|_| is_plain && has_no_warnings)
    });
}

/// Looks for the result of a judged request.
pub(crate) fn look_up(core: &MysqlCore, request: &mut Request) -> CacheLookup {
    let may_have_effects = request.verdict.pin.is_some();
    let Request {
        cache,
        config,
        route,
        attempts,
        ..
    } = request;
    cache.look_up(
        core.scope(),
        &config.mysql,
        route,
        attempts,
        may_have_effects,
    )
}

/// Answers `request` with a cached `result`.
pub(crate) fn send_result(
    client: &mut ClientSide,
    core: &MysqlCore,
    state: &mut SessionState,
    request: &Request,
    result: &CachedResult,
) {
    client.link.send_bytes(&result.bytes);
    core.stats().bytes_sent.add(result.bytes.len() as u64);
    counts::follow_cached(state, request, result.rows);
    let rows = RowCounts {
        affected: 0,
        sent: result.rows,
    };
    client.entry.log.with(|trace| trace.stop(rows));
    if let Some(started) = request.started {
        let statement = (&*request.facts, request.admission.class());
        core.log(&client.entry)
            .count(&request.config, None, statement, started, rows);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn warnings_are_cleared_in_both_kinds_of_end() {
        let row = [2, 0, 0, 3, 1, b'7'];
        let mut old = [&row[..], &[5, 0, 0, 4, 0xfe, 1, 0, 2, 0]].concat();
        clear_warnings(&mut old, Capabilities(0)).unwrap();
        assert_eq!(old, [&row[..], &[5, 0, 0, 4, 0xfe, 0, 0, 2, 0]].concat());
        let mut new = [&row[..], &[7, 0, 0, 4, 0xfe, 0, 0, 2, 0, 1, 0]].concat();
        clear_warnings(&mut new, Capabilities::DEPRECATE_EOF).unwrap();
        assert_eq!(
            new,
            [&row[..], &[7, 0, 0, 4, 0xfe, 0, 0, 2, 0, 0, 0]].concat()
        );
    }
}
