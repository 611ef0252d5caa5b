//! Names the long statements that hold up a promotion.
//!
//! Step `drain` waits for the nodes' statements on the old writer. MySQL and MariaDB then become
//! read-only only after every running write, also a direct client's, has ended. The servers do not
//! say which statement is in the way, so the longest are named.

use std::time::Duration;

use quorumsql_types::ServerAddress;

use super::{Inspection, Memory, Purpose, Situation, Step};
use crate::decide::{Alert, AlertKind};

/// The words with which the entry for step `revoke` tells of a slow drain. The answer to the
/// switchover repeats the summary from here on.
pub const SLOW_DRAIN: &str = "; the drain was held up";

/// A shorter drain is not worth a remark.
const MIN_DRAIN: Duration = Duration::from_secs(1);
/// The most statements that are named for one server.
const MAX_NAMED: usize = 3;

/// A statement that has run for a second or more.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LongStatement {
    /// The process or thread id.
    pub session: u64,
    /// `user@host`.
    pub account: String,
    /// The beginning of the statement's digest text, which holds no values.
    pub digest_text: String,
}

/// Remembers the statements that a drain is waiting for. The nodes end their statements at
/// `drain_ms`, so the inspection at the end of the step no longer shows them.
pub(super) fn note_slow_drain(situation: &Situation<'_>, memory: &mut Memory, old: &ServerAddress) {
    if !situation.is_drained
        && memory.age(situation.now) >= MIN_DRAIN
        && let Some(running) = running_on(situation, old)
    {
        memory.slow_drain = Some(running);
    }
}

/// The remark for the entry that ends the drain; empty if no statement has held the drain up.
pub(super) fn remark(memory: &Memory) -> String {
    let running = memory.slow_drain.as_ref();
    running.map_or_else(String::new, |running| format!("{SLOW_DRAIN}: {running}"))
}

/// The alert for a drain that has waited for the timeout. A step that outlasts `drain_ms` by the
/// timeout has the alert of its hindrance instead.
pub(super) fn alert(situation: &Situation<'_>, memory: &Memory) -> Option<Alert> {
    let old = draining_writer(situation)?;
    let overrun = memory.age(situation.now).checked_sub(situation.timeout)?;
    let running =
        running_on(situation, old).filter(|_| overrun <= situation.domain.policy.drain)?;
    Some(Alert {
        kind: AlertKind::PromotionWaits,
        server: Some(old.clone()),
        text: format!(
            "step drain waits for the work on {old}, where {running}. To do: wait, end the session, or run FAILOVER ABORT {}",
            situation.domain.id.in_sql()
        ),
    })
}

/// Why the old writer of a switchover could not stop its writes, as a clause that begins with a
/// semicolon.
pub(super) fn obstacle_to_drain(situation: &Situation<'_>, memory: &Memory) -> Option<String> {
    let old = draining_writer(situation).filter(|old| memory.failures.contains_key(*old))?;
    let own = situation.answer(old)?;
    let obstacle = match running_on(situation, old) {
        Some(running) => format!("{running} (to do: wait for the statement, or end its session)"),
        None if own.missing_grant(Purpose::EndSessions).is_some() => {
            "the failover user sees no long statement, for which it needs PROCESS (to do: see SHOW PROCESSLIST there)".into()
        }
        None => "no long statement runs (to do: end a session that holds LOCK TABLES or a backup's lock)".into(),
    };
    Some(format!("; on {old}, {obstacle}"))
}

/// The statements of these sessions of a replica, as clauses that each begin with a semicolon.
pub(super) fn of_sessions(replica: &Inspection, sessions: &[u64]) -> String {
    let statements = replica.long_statements.iter();
    statements
        .filter(|statement| sessions.contains(&statement.session))
        .take(MAX_NAMED)
        .map(|statement| {
            format!(
                "; session {} runs \"{}\"",
                statement.session, statement.digest_text
            )
        })
        .collect()
}

fn draining_writer<'a>(situation: &Situation<'a>) -> Option<&'a ServerAddress> {
    let promotion = situation.promotion();
    let old = promotion.old_writer.as_ref();
    old.filter(|_| promotion.step == Some(Step::Drain))
}

/// Formats `session 7 of app@10.0.0.1 runs "DELETE FROM t WHERE a < ?"`.
fn running_on(situation: &Situation<'_>, server: &ServerAddress) -> Option<String> {
    let clause = |statement: &LongStatement| {
        format!(
            "session {} of {} runs \"{}\"",
            statement.session, statement.account, statement.digest_text
        )
    };
    let statements = situation.answer(server)?.long_statements.iter();
    let clauses: Vec<_> = statements.take(MAX_NAMED).map(clause).collect();
    (!clauses.is_empty()).then(|| clauses.join(", and "))
}
