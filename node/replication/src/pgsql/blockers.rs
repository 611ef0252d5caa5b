//! The sessions that a standby's replay waits for.

use quorumsql_config::Protocol;
use quorumsql_topology::promotion::{Blocker, Hold, LongStatement};

use super::Pgsql;
use crate::connection::Row;
use crate::error::ExecutorError;
use crate::statements::{MAX_READ, MAX_STATEMENTS, long_statements};

/// The most suspects that are read.
const MAX_SUSPECTS: usize = 256;

/// How long the executor waits for one session to end, in milliseconds.
const PATIENCE_MS: u32 = 20;

/// The SQL for the rank and the condition of the sessions that hold the lock that replay waits for.
const LOCK_HOLDERS: [&str; 2] = [
    "0",
    "pid IN (SELECT held.pid FROM pg_locks AS held \
     JOIN pg_locks AS wanted USING (locktype, database, relation) \
     JOIN pg_stat_activity AS startup ON startup.pid = wanted.pid \
     WHERE held.granted AND NOT wanted.granted AND startup.backend_type = 'startup')",
];

/// The SQL for the rank and the condition of sessions with old snapshots. The server does not say
/// whose snapshot or buffer pin is in the way, but within a database the oldest snapshot conflicts
/// first. Short queries are left to finish.
const OLD_SNAPSHOTS: [&str; 2] = [
    "dense_rank() OVER (ORDER BY age(backend_xmin) DESC)",
    "backend_xmin IS NOT NULL AND coalesce(xact_start, backend_start) < now() - interval '1 s'",
];

impl Pgsql {
    /// Finds the blockers of the startup process, from its wait event in `state`.
    pub(super) async fn hold(&mut self, state: &Row) -> Result<Option<Hold>, ExecutorError> {
        let wait = (state.text("startup_wait_type"), state.text("startup_wait"));
        let [rank, condition] = match wait {
            (_, "RecoveryPause") => return Ok(Some(Hold::Paused)),
            ("Lock", _) => LOCK_HOLDERS,
            ("BufferPin", _) | (_, "RecoveryConflictSnapshot" | "RecoveryConflictTablespace") => {
                OLD_SNAPSHOTS
            }
            _ => return Ok(None),
        };
        let sql = format!(
            "SELECT pid, datid, usename || '@' || coalesce(host(client_addr), 'local') AS account, \
             NOT rolsuper OR current_setting('is_superuser')::boolean AS may_end, {rank} AS rank \
             FROM pg_stat_activity JOIN pg_roles ON pg_roles.oid = usesysid \
             WHERE backend_type = 'client backend' AND {condition} \
             ORDER BY rank, may_end, pid LIMIT {MAX_SUSPECTS}"
        );
        let rows = self.connection.rows(&sql).await?;
        Ok(Some(Hold::Blocked(suspects(&rows)?)))
    }

    pub(super) async fn longest_statements(&mut self) -> Result<Vec<LongStatement>, ExecutorError> {
        let sql = format!(
            "SELECT pid AS id, usename || '@' || coalesce(host(client_addr), 'local') AS account, \
             left(query, {MAX_READ}) AS statement FROM pg_stat_activity \
             WHERE backend_type = 'client backend' AND state = 'active' AND usename <> session_user \
             AND query_start < now() - interval '1 s' ORDER BY query_start LIMIT {MAX_STATEMENTS}"
        );
        long_statements(
            Protocol::Pgsql,
            &self.connection.rows_if_allowed(&sql).await?,
        )
    }

    pub(super) async fn end_blockers(&mut self, pids: &[u64]) -> Result<(), ExecutorError> {
        for pid in pids {
            let end = format!("SELECT pg_terminate_backend({pid}, {PATIENCE_MS})");
            self.connection.rows_if_allowed(&end).await?;
        }
        // The startup process looks at the sessions once a second, or after a signal.
        self.connection.execute("SELECT pg_reload_conf()").await
    }
}

/// Converts the rows to blockers. Sessions that follow a superuser's session in the same database
/// are left out, because replay would still wait for the superuser.
fn suspects(rows: &[Row]) -> Result<Vec<Blocker>, ExecutorError> {
    let mut suspects = Vec::new();
    let mut hopeless = Vec::new();
    for row in rows {
        let database = row.text("datid");
        let may_end = row.is_on("may_end");
        if !may_end {
            hopeless.push(database);
        } else if hopeless.contains(&database) {
            continue;
        }
        suspects.push(Blocker {
            id: row.number("pid")?,
            account: row.text("account").into(),
            rank: row.number("rank")?,
            may_end,
        });
    }
    Ok(suspects)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_session_is_ended_in_vain_behind_a_superusers() {
        let rows = [
            ("1", "a", "t"),
            ("2", "a", "f"),
            ("3", "a", "t"),
            ("4", "b", "t"),
        ];
        let rows = rows.map(|(pid, database, may_end)| {
            Row::from_iter([
                ("pid", pid),
                ("rank", pid),
                ("datid", database),
                ("may_end", may_end),
            ])
        });
        let ids: Vec<_> = suspects(&rows)
            .unwrap()
            .iter()
            .map(|suspect| suspect.id)
            .collect();
        assert_eq!(ids, [1, 2, 4]);
    }
}
