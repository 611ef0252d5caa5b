//! The query cache in a MySQL session: the key of a statement, and which answers may be shared.

use std::pin::pin;

use quorumsql_config::Protocol;
use quorumsql_observe::stats::digests::RowCounts;
use quorumsql_policy::cache::{
    CacheKey, CachePolicy, CacheStep, CachedRead, CachedResult, Timeout, TimeoutKind,
};
use quorumsql_wire::mysql::error_code::{self, ErrorCode};
use quorumsql_wire::mysql::packet::{HEADER_LEN, Header};
use quorumsql_wire::mysql::scanner::ServerResponse;
use quorumsql_wire::mysql::{Capabilities, Status};
use quorumsql_wire::sql::Effects;

use super::execute::put_execute;
use super::lost::TIMED_OUT;
use super::run::{PendingCommand, ServerCommand};
use super::{MysqlSession, Task};
use crate::frontend::drive::Next;

impl PendingCommand {
    /// The error for a command whose time is over.
    pub(super) fn timeout_error(&self) -> (ErrorCode, &'static str) {
        timeout_error(
            self.cache
                .as_deref()
                .map_or(TimeoutKind::Node, CachedRead::timeout_kind),
        )
    }
}

impl MysqlSession {
    /// Whether no server connection has anything of the session's but its followed settings.
    fn has_no_state(&self) -> bool {
        !self.state.affinity.hard() && self.parked.is_empty() && self.state.settings.autocommit
    }

    /// The command's way through the cache; `None` = it has none.
    #[inline(never)]
    pub(super) fn cached_read(
        &self,
        unit: &PendingCommand,
        policy: CachePolicy,
    ) -> Option<Box<CachedRead>> {
        let payload = unit.request.payload();
        // The catalog does not tell which stored functions write. Stored packets count from 1.
        if !self.has_no_state()
            || self.held.is_some()
            || unit.traits.effects.contains(Effects::CALLS_UNKNOWN)
            || unit.request.sequence != 1
            || payload.len() > CacheKey::MAX_STATEMENT
        {
            return None;
        }
        let on_server = self.key.parts();
        let user = (
            &self.identity.user.name,
            &on_server.user,
            on_server.credential,
        );
        let session = (
            policy.hostgroup,
            user,
            &self.state.settings,
            self.capabilities.0,
        );
        let (key, sql) = match unit.command {
            ServerCommand::Query => (CacheKey::of((session, payload)), payload),
            ServerCommand::Execute { id, types_follow } => {
                let statement = self.state.statements.get(id)?;
                let text = &statement.bound.text;
                let has_long_data = self.state.long_data.of(id).next().is_some();
                if has_long_data || text.sql.len() + payload.len() > CacheKey::MAX_STATEMENT {
                    return None;
                }
                let mut values = Vec::with_capacity(payload.len() + statement.types.len());
                put_execute(payload, 0, statement, types_follow, &mut values);
                (
                    CacheKey::of((session, values, &*text.schema, &*text.sql)),
                    &*text.sql,
                )
            }
            _ => return None,
        };
        let timeout = self.server_timeout(sql);
        Some(Box::new(CachedRead::new(
            Protocol::Mysql,
            key,
            policy,
            timeout,
        )))
    }

    /// The time limit that the session has set, unless the statement may have one of its own.
    fn server_timeout(&self, sql: &[u8]) -> Option<Timeout> {
        let settings = [
            ("max_execution_time", TimeoutKind::Mysql),
            ("max_statement_time", TimeoutKind::Mariadb),
        ];
        settings.into_iter().find_map(|(name, kind)| {
            let timeout = Timeout::parse(kind, self.state.settings.variables.get(name)?)?;
            let is_name = |word: &[u8]| word.eq_ignore_ascii_case(name.as_bytes());
            (!sql.windows(name.len()).any(is_name)).then_some(timeout)
        })
    }

    /// Answers a judged command from the cache, or sends it on its way.
    #[inline(never)]
    pub(super) fn run_cached(&mut self, mut unit: PendingCommand) -> Next {
        unit.cache.take_if(|_| unit.pin.is_some());
        let limit = unit.time_limit();
        match unit.cache.as_mut().map(|read| {
            read.step(
                &self.ctx.shared().caches[Protocol::Mysql.index()],
                self.ctx.stats(Protocol::Mysql),
                limit,
            )
        }) {
            Some(CacheStep::Hit(result)) => self.send_cached(&unit, &result),
            Some(CacheStep::Wait) => self.begin(Task::AwaitResult(unit)),
            Some(CacheStep::Run) | None => self.dispatch(unit),
            Some(CacheStep::RunFor(millis)) => {
                unit.timeout = Some(millis);
                self.dispatch(unit)
            }
            Some(CacheStep::TimedOut(kind)) => {
                let (code, text) = timeout_error(kind);
                self.fail(unit, |client, sequence| {
                    client.send_error(sequence, code, text)
                })
            }
        }
    }

    /// Waits for an equal statement of another session.
    pub(super) async fn await_result(&mut self, unit: PendingCommand) -> Next {
        let Some(wait) = unit
            .cache
            .as_ref()
            .and_then(|read| read.wait(self.ctx.ticker()))
        else {
            return self.dispatch(unit);
        };
        match self.session.watch(&mut self.link, pin!(wait)).await {
            Ok(()) => self.run_cached(unit),
            Err(interruption) => self.on_interrupted_wait(unit, interruption),
        }
    }

    fn send_cached(&mut self, unit: &PendingCommand, result: &CachedResult) -> Next {
        self.link.send_bytes(&result.bytes);
        let stats = self.ctx.stats(Protocol::Mysql);
        stats.bytes_sent.add(result.bytes.len() as u64);
        self.state.note_counts(None, Some(result.rows));
        let rows = RowCounts {
            affected: 0,
            sent: result.rows,
        };
        self.session.log.with(|trace| trace.stop(rows));
        if let Some(started) = unit.started {
            let (config, origin) = (&unit.config, &self.state.origin);
            self.ctx.count(
                config,
                Protocol::Mysql,
                origin,
                None,
                (&unit.facts, unit.workload),
                started,
                rows,
            );
        }
        Next::Wait
    }

    /// The answer is settled. It is stored if it is one result set that has changed nothing.
    #[inline(never)]
    pub(super) fn store_result(&self, read: &mut CachedRead, answer: &ServerResponse) {
        let is = |known: ErrorCode| {
            answer
                .error
                .as_ref()
                .is_some_and(|error| error.code == known.code)
        };
        if is(error_code::INTERRUPTED) {
            return read.abandon();
        } else if is(error_code::MAX_EXECUTION_TIME) {
            return read.on_server_timeout(TimeoutKind::Mysql);
        } else if is(error_code::MAX_STATEMENT_TIME) {
            return read.on_server_timeout(TimeoutKind::Mariadb);
        }
        read.finish(self.ctx.stats(Protocol::Mysql), |bytes, policy| {
            let has_changed = |status: Status| status.contains(Status::SESSION_STATE_CHANGED);
            let is_plain = self.has_no_state()
                && answer.error.is_none()
                && answer.further_results == 0
                && !answer.status.is_some_and(has_changed);
            let has_no_warnings = answer.warnings == 0
                || policy.settings.handle_warnings
                    && clear_warnings(bytes, self.capabilities).is_some();
            answer.last_rows.filter(|_| is_plain && has_no_warnings)
        });
    }
}

fn timeout_error(kind: TimeoutKind) -> (ErrorCode, &'static str) {
    match kind {
        TimeoutKind::Mysql => (
            error_code::MAX_EXECUTION_TIME,
            "Query execution was interrupted, maximum statement execution time exceeded",
        ),
        TimeoutKind::Mariadb => (
            error_code::MAX_STATEMENT_TIME,
            "Query execution was interrupted (max_statement_time exceeded)",
        ),
        TimeoutKind::Node | TimeoutKind::Pgsql => (error_code::QUERY_TIMEOUT, TIMED_OUT),
    }
}

/// Sets the number of warnings of a result set to 0: SHOW WARNINGS would find none behind a hit.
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
