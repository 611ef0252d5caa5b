//! Remembers the PostgreSQL users whose sessions have lowered `synchronous_commit`, so that
//! `ctl doctor` can name those whose commits a failover may lose.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use quorumsql_config::HostgroupId;
use quorumsql_wire::sql::{SessionChange, SettingValue};

/// The name of the parameter.
pub const SYNCHRONOUS_COMMIT: &str = "synchronous_commit";
/// The most users that are remembered.
const MAX_USERS: usize = 1024;
/// A user is forgotten if no session has lowered the parameter, or written with it, for this long.
const MEMORY: Duration = Duration::from_secs(900);

/// Whether a commit with this value of the parameter returns before a standby has flushed it. The
/// spellings are those of `synchronous_commit_options` in PostgreSQL's `guc_tables.c`.
#[must_use]
pub fn is_weak(level: &str) -> bool {
    ["off", "false", "no", "0", "local", "remote_write"]
        .iter()
        .any(|weak| weak.eq_ignore_ascii_case(level))
}

/// How a session has lowered the parameter.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Source {
    /// A start-up parameter, or `options`.
    Startup,
    /// `SET`, `SET LOCAL` or `set_config`.
    Statement,
    /// A statement whose value the node does not see, so it may also have raised the parameter.
    HiddenValue,
}

/// A user whose sessions have recently lowered the parameter.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct WeakCommits {
    /// The frontend user.
    pub user: String,
    /// The hostgroup of the statement, or the default hostgroup of the login.
    pub hostgroup: HostgroupId,
    /// How the sessions do it.
    pub source: Source,
    /// The time since the last such login, statement or write.
    pub ago: Duration,
}

type LastSeen = BTreeMap<(HostgroupId, Source), Instant>;

/// The records of all workers, by user.
#[derive(Debug, Default)]
pub(crate) struct WeakCommitters(Mutex<BTreeMap<String, LastSeen>>);

impl WeakCommitters {
    /// Drops the record if another thread has the lock: a worker must not wait at each write, and
    /// the user's next write is recorded instead.
    #[cold]
    pub(crate) fn note(&self, user: &str, hostgroup: HostgroupId, source: Source) {
        let Some(mut users) = self.0.try_lock() else {
            return;
        };
        if users.len() < MAX_USERS && !users.contains_key(user) {
            users.insert(user.into(), LastSeen::new());
        }
        if let Some(seen) = users.get_mut(user) {
            seen.insert((hostgroup, source), Instant::now());
        }
    }

    /// The recent records. Forgets the others, which makes room for further users.
    pub(crate) fn list(&self) -> Vec<WeakCommits> {
        let mut recent = Vec::new();
        self.0.lock().retain(|user, seen| {
            seen.retain(|_, at| at.elapsed() < MEMORY);
            recent.extend(seen.iter().map(|(&(hostgroup, source), at)| WeakCommits {
                user: user.clone(),
                hostgroup,
                source,
                ago: at.elapsed(),
            }));
            !seen.is_empty()
        });
        recent
    }
}

/// Whether `change` lowers the parameter. `digest_text` is that of the change's statement.
pub(crate) fn lowers(change: &SessionChange, digest_text: &[u8]) -> Option<Source> {
    match change {
        SessionChange::Set(name, SettingValue::Text(level)) if name == SYNCHRONOUS_COMMIT => {
            is_weak(level).then_some(Source::Statement)
        }
        // Sessions do not track these values, but the digest keeps a value that has no quotes.
        SessionChange::Local(name) | SessionChange::Unread(name) if name == SYNCHRONOUS_COMMIT => {
            let text = String::from_utf8_lossy(digest_text).to_ascii_lowercase();
            let rest = text.split_once(SYNCHRONOUS_COMMIT).map(|(_, rest)| rest);
            let mut words = rest.unwrap_or("?").split([' ', '=', ';']);
            match words.find(|word| !["", "to"].contains(word)) {
                Some(level) if is_weak(level) => Some(Source::Statement),
                // A RESET has no value.
                None | Some("on" | "true" | "yes" | "remote_apply" | "default") => None,
                Some(_) => Some(Source::HiddenValue),
            }
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use quorumsql_wire::sql::{ScanOptions, StatementFacts, scan_pgsql};

    use super::Source::{HiddenValue, Statement};
    use super::*;

    #[test]
    fn only_a_level_that_may_be_below_on_counts() {
        for (sql, expected) in [
            ("SET synchronous_commit = 'OFF'", Some(Statement)),
            ("SET synchronous_commit TO remote_apply", None),
            ("SET LOCAL synchronous_commit TO OFF", Some(Statement)),
            (
                "BEGIN; SET LOCAL synchronous_commit=local;",
                Some(Statement),
            ),
            ("SET LOCAL synchronous_commit = on", None),
            ("SET LOCAL synchronous_commit = 'off'", Some(HiddenValue)),
            (
                "SELECT set_config('synchronous_commit', 'off', true)",
                Some(HiddenValue),
            ),
            ("RESET synchronous_commit", None),
            ("SET LOCAL jit = off", None),
        ] {
            let mut facts = StatementFacts::new();
            scan_pgsql(sql.as_bytes(), &ScanOptions::PGSQL, &mut facts);
            let mut changes = facts.changes.iter();
            let found = changes.find_map(|change| lowers(change, &facts.digest_text));
            assert_eq!(found, expected, "{sql}");
        }
    }
}
