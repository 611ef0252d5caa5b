//! Finds the users of a managed domain whose sessions opt out of its protection.

use quorumsql_config::Protocol;
use quorumsql_dataplane::weak_commits::{Source, WeakCommits};
use quorumsql_observe::stats::DigestRow;

use super::Counters;
use crate::facts::answer::Symptom;
use crate::facts::group::Group;

/// MySQL's variable that keeps a session's writes from the replicas.
pub(crate) const SQL_LOG_BIN: &str = "sql_log_bin";
const ACTION: &str = "If these writes must survive a failover, remove the setting from the application \
    (docs/start/automatic-failover.md).";

impl Counters<'_> {
    pub(super) fn weak_commits(&self, group: &Group) -> Vec<Symptom> {
        if group.executor.is_none() {
            return Vec::new();
        }
        let symptom = |user: &str, change: &str, seconds_ago: u64| Symptom {
            client: user.into(),
            message: format!(
                "a failover of hostgroup {} can lose the commits of sessions that {change}",
                group.hostgroups[0]
            ),
            detail: format!("{user} did so {seconds_ago} s ago"),
            action: ACTION.into(),
            is_of_replicas: false,
        };
        match group.protocol {
            Protocol::Mysql => {
                let is_opt_out = |row: &&DigestRow| {
                    (row.hostgroup).is_some_and(|id| group.hostgroups.contains(&id.0))
                        && may_stop_binlog(&String::from_utf8_lossy(&row.text))
                };
                let change = format!("set {SQL_LOG_BIN}");
                let rows = self.digests.iter().filter(is_opt_out);
                rows.map(|row| symptom(&row.user, &change, row.last_seen_ago))
                    .collect()
            }
            Protocol::Pgsql => {
                let is_here = |found: &&WeakCommits| group.hostgroups.contains(&found.hostgroup.0);
                let all = self.router.dataplane.weak_commits();
                all.iter()
                    .filter(is_here)
                    .map(|found| symptom(&found.user, change(found.source), found.ago.as_secs()))
                    .collect()
            }
        }
    }
}

fn change(source: Source) -> &'static str {
    match source {
        Source::Startup => "lower synchronous_commit in their startup options",
        Source::Statement => "lower synchronous_commit with SET or set_config()",
        Source::HiddenValue => {
            "set synchronous_commit to a value that the node does not see, if that is below on"
        }
    }
}

/// Whether a MySQL text or digest assigns `sql_log_bin` a value that is not plainly on.
pub(crate) fn may_stop_binlog(sql: &str) -> bool {
    let sql = sql.to_ascii_lowercase().replace([' ', '\'', ':'], "");
    let assignment = format!("{SQL_LOG_BIN}=");
    let mut values = sql.split(&assignment).skip(1);
    let is_on = |value: &str| ["1", "on", "true"].iter().any(|on| value.starts_with(on));
    sql.contains("set") && values.any(|value| !is_on(value))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_assignment_that_may_be_off_stops_the_binlog() {
        for (sql, expected) in [
            ("SET sql_log_bin = 0", true),
            ("SET @@SESSION.SQL_LOG_BIN= ?", true),
            ("SET NAMES utf8, sql_log_bin := 'OFF'", true),
            ("SET sql_log_bin = ON", false),
            ("SET @was = @@sql_log_bin", false),
            ("SELECT @@sql_log_bin = ?", false),
        ] {
            assert_eq!(may_stop_binlog(sql), expected, "{sql}");
        }
    }
}
