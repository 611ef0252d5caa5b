//! Detects cheaply that a MySQL catalog may have changed. A read is expensive: on MariaDB it opens
//! every table of a schema.
//!
//! The server counts DDL when it begins, and the DDL may then wait for a lock or copy a table for
//! hours. So the catalog is read when a counter changes, and again whenever a statement ends that
//! was running at that time.
//!
//! The counters of `ALTER TABLE` and `DROP TABLE` also count temporary tables. These statements can
//! change only triggers and defaults, so they cause at most a check of those (see [`Due`]).

use std::time::{Duration, Instant};

use super::grants::Grants;
use super::logins::LoginWatch;
use crate::sharing::accounts::{AccountKind, Accounts, Failure, Rows, unless_refused};

/// The server's counters of statements that change code or accounts, which include replicated
/// statements. Only MariaDB allows code in column defaults; MySQL skips the comment. On MariaDB, a
/// temporary sequence takes one off `Com_create_table`, and could hide a new table.
const COUNTERS: &str = "SHOW GLOBAL STATUS WHERE Variable_name IN ('Com_create_trigger', 'Com_drop_trigger', \
    'Com_create_view', 'Com_drop_view', 'Com_create_function', 'Com_drop_function', 'Com_create_procedure', \
    'Com_drop_procedure', 'Com_create_package_body', 'Com_create_db', 'Com_drop_db', 'Com_rename_table', \
    'Com_drop_table', 'Com_grant', 'Com_revoke', 'Com_revoke_all', 'Com_alter_table', \
    'Com_alter_user', 'Com_alter_user_default_role', 'Com_drop_user', 'Com_rename_user', 'Com_drop_role', \
    'Com_grant_role', 'Com_grant_roles', 'Com_revoke_role', 'Com_revoke_roles', 'Com_flush' \
    /*M! , 'Com_create_table', 'Com_create_sequence' */)";

/// Lists all running statements. Their texts cannot rule out DDL, because of comments and
/// procedures.
const RUNNING: &str = "SELECT ID, CRC32(INFO) FROM information_schema.PROCESSLIST \
    WHERE INFO IS NOT NULL AND ID <> CONNECTION_ID()";

/// The longest time between two reads. For an account that cannot see the process list, DDL is also
/// assumed to run this long.
const MAX_READ_INTERVAL: Duration = Duration::from_secs(600);

/// The work after each kind of DDL that is watched; see [`split`].
const WORK: [Due; 3] = [Due::Read, Due::CheckAfterAlter, Due::CheckAfterDrop];

/// The state of change detection between two polls.
#[derive(Default)]
pub(in crate::sharing) struct ChangeDetector {
    /// One for each of [`WORK`].
    watches: [Watch; 3],
    /// When a read was last due; `None` if the next poll must cause one.
    read: Option<Instant>,
    /// The server has refused the monitor's last poll.
    lacks_monitor: bool,
    pub(super) logins: LoginWatch,
}

/// The work that the DDL since the last read or check requires. Each variant includes those before.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub(super) enum Due {
    #[default]
    Nothing,
    /// A table may have been dropped, together with its triggers and defaults.
    CheckAfterDrop,
    /// A table may have another name or, on MariaDB, new defaults.
    CheckAfterAlter,
    Read,
}

/// Follows one kind of DDL, from a change of its counters to its end.
#[derive(Default)]
struct Watch {
    counters: Option<Rows>,
    /// Running statements that may be DDL whose result the last read has not seen.
    listed: Rows,
    /// Stands in for `listed` if the account lacks PROCESS, and cannot list statements.
    unseen: Option<Unseen>,
}

/// DDL that may be running `since` a counter has changed. Its result is looked for ever more rarely:
/// next at the age `due`.
struct Unseen {
    since: Instant,
    due: Duration,
}

impl ChangeDetector {
    /// Polls the server's counters and, if needed, its running statements. Returns the work that has
    /// become due for all schemas.
    pub(super) async fn poll(&mut self, accounts: &mut Accounts<'_>) -> Result<Due, Failure> {
        let (who, mut counters) = accounts.query_as_either(COUNTERS).await?;
        self.logins.take_counters(&mut counters, Instant::now());
        self.logins.read_defaults(accounts, who).await?;
        // A monitor that can log in again may see more than the client's account has seen.
        if self.lacks_monitor && who == AccountKind::Monitor {
            self.read = None;
        }
        self.lacks_monitor = who == AccountKind::Client;
        let counters = split(counters);
        let mut watches = self.watches.iter().zip(&counters);
        let needs_list = if watches.any(|(watch, rows)| watch.has_moved(rows)) {
            let grants = unless_refused(accounts.grants(who).await)?.unwrap_or_default();
            Grants::parse(grants.iter().map(String::as_str)).allow("PROCESS", None)
        } else {
            (self.watches.iter()).any(|watch| !watch.listed.is_empty())
        };
        let mut running = None;
        if needs_list {
            running = unless_refused(accounts.query(who, RUNNING).await)?;
            running.iter_mut().for_each(|rows| rows.sort_unstable());
        }
        Ok(self.note(counters, running.as_ref(), Instant::now()))
    }

    /// Decides what is due. `running` was listed after `counters` were read. It is sorted, and `None`
    /// if unknown.
    fn note(&mut self, counters: [Rows; 3], running: Option<&Rows>, now: Instant) -> Due {
        let mut due = Due::Nothing;
        for ((watch, counters), work) in self.watches.iter_mut().zip(counters).zip(WORK) {
            if watch.note(counters, running, now) {
                due = due.max(work);
            }
        }
        if due == Due::Read || self.read.is_none_or(|read| now - read >= MAX_READ_INTERVAL) {
            self.read = Some(now);
            return Due::Read;
        }
        due
    }

    /// The counters of the last poll, as one text.
    pub(super) fn counters(&self) -> String {
        let of_code = self.watches.each_ref().map(|watch| &watch.counters);
        format!("{of_code:?} {}", self.logins.polled())
    }

    /// The time up to which equal counters prove the catalog current. `None` if a read is due, or if
    /// DDL that was counted may still be running.
    pub(super) fn settled_until(&self) -> Option<Instant> {
        let is_finished = |watch: &Watch| watch.listed.is_empty() && watch.unseen.is_none();
        let is_settled = self.watches.iter().all(is_finished) && self.logins.is_settled();
        Some(self.read.filter(|_| is_settled)? + MAX_READ_INTERVAL)
    }
}

/// Divides the rows of [`COUNTERS`] among the watches.
fn split(counters: Rows) -> [Rows; 3] {
    let mut parts: [Rows; 3] = Default::default();
    for row in counters {
        let part = match row.first().map(String::as_str) {
            Some("Com_alter_table" | "Com_create_table" | "Com_create_sequence") => 1,
            Some("Com_drop_table") => 2,
            _ => 0,
        };
        parts[part].push(row);
    }
    parts
}

impl Watch {
    fn has_moved(&self, counters: &Rows) -> bool {
        self.counters.as_ref() != Some(counters)
    }

    /// Returns whether DDL of this kind has begun, or may have ended, since the last poll.
    fn note(&mut self, counters: Rows, running: Option<&Rows>, now: Instant) -> bool {
        let unseen = running.is_none().then_some(Unseen {
            since: now,
            due: Duration::ZERO,
        });
        if self.has_moved(&counters) {
            let is_first = self.counters.replace(counters).is_none();
            self.listed = running.cloned().unwrap_or_default();
            self.unseen = unseen.filter(|_| !is_first);
            return true;
        }
        if !self.listed.is_empty() {
            let before = self.listed.len();
            let runs =
                |statement: &_| running.is_some_and(|all| all.binary_search(statement).is_ok());
            self.listed.retain(runs);
            self.unseen = unseen;
            return self.listed.len() < before;
        }
        let Some(Unseen { since, .. }) = self.unseen.take_if(|ddl| now - ddl.since >= ddl.due)
        else {
            return false;
        };
        // The previous poll may be long ago, so the end of the longest time needs a read too.
        let age = now - since;
        let due = (2 * age).clamp(Duration::from_secs(2), MAX_READ_INTERVAL);
        self.unseen = (age < MAX_READ_INTERVAL).then_some(Unseen { since, due });
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Polls with these `counters` (code, alters, drops) and running statements (one letter each),
    /// and does the work that is due.
    fn poll(
        changes: &mut ChangeDetector,
        now: Instant,
        counters: [u32; 3],
        running: Option<&str>,
    ) -> Due {
        let names = ["Com_create_trigger", "Com_alter_table", "Com_drop_table"];
        let rows = (names.iter().zip(counters))
            .map(|(name, count)| vec![(*name).into(), count.to_string()]);
        let running = running.map(|all| all.chars().map(|one| vec![one.into()]).collect());
        changes.note(split(rows.collect()), running.as_ref(), now)
    }

    /// Each step: seconds since the start, the counter, the running statements, and whether the
    /// catalog is read.
    fn play(steps: &[(u64, u32, Option<&str>, bool)]) {
        let mut changes = ChangeDetector::default();
        let start = Instant::now();
        for step @ (seconds, counter, running, is_due) in steps {
            let now = start + Duration::from_secs(*seconds);
            let due = poll(&mut changes, now, [*counter, 0, 0], *running);
            assert_eq!(due == Due::Read, *is_due, "{step:?}");
        }
    }

    #[test]
    fn altered_and_dropped_tables_cause_only_checks_and_hide_no_other_ddl() {
        let mut changes = ChangeDetector::default();
        let now = Instant::now();
        for step @ (counters, running, expected) in [
            ([0, 0, 0], Some(""), Due::Read),
            ([0, 0, 1], Some("a"), Due::CheckAfterDrop),
            ([0, 1, 2], Some("b"), Due::CheckAfterAlter),
            ([1, 1, 2], Some("bc"), Due::Read),
            ([1, 1, 3], Some("bcd"), Due::CheckAfterDrop),
            ([1, 1, 4], Some("bd"), Due::Read),
            ([1, 1, 4], Some("b"), Due::CheckAfterDrop),
        ] {
            assert_eq!(
                poll(&mut changes, now, counters, running),
                expected,
                "{step:?}"
            );
        }
    }

    #[test]
    fn the_catalog_is_read_when_ddl_begins_and_when_it_may_have_ended() {
        play(&[
            (0, 1, Some("a"), true),
            (2, 1, Some("ab"), false),
            (4, 1, Some("b"), true),
            (6, 1, None, false),
            (8, 2, Some("cd"), true),
            (10, 2, Some("d"), true),
            (12, 2, Some("de"), false),
            (7200, 2, Some("d"), true),
            (7202, 2, Some("d"), false),
            (7204, 2, Some("f"), true),
            (7206, 2, None, false),
        ]);
    }

    #[test]
    fn without_the_process_list_it_is_read_ever_more_rarely_for_ten_minutes() {
        play(&[
            (0, 1, None, true),
            (2, 1, None, false),
            (4, 2, None, true),
            (6, 2, None, true),
            (8, 2, None, true),
            (10, 2, None, false),
            (12, 2, None, true),
            (18, 2, None, false),
            (603, 2, None, true),
            (605, 2, None, true),
            (607, 2, None, false),
            (1205, 2, None, true),
        ]);
    }
}
