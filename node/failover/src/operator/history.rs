//! Reads `failover_decisions` on this node.

use futures::{Stream, TryStreamExt as _, stream};
use quorumsql_proto::admin::Decision;
use quorumsql_tasks::BoxFuture;
use rusqlite::{Connection, Row, params};

use super::{Operator, Selector, number, servers};
use crate::command::CommandError;

/// The number of decisions shown unless the operator gives a limit.
const DEFAULT_LIMIT: u32 = 20;
/// The highest limit. With 16 KiB of evidence each, this many decisions still fit the 4 MiB that
/// gRPC clients accept.
const MAX_LIMIT: u32 = 200;
/// The most decisions that a watcher reads at a time.
const BATCH: u32 = 16;

/// Protocol and writer hostgroup; `None` = any. Without a hostgroup, decisions of deleted domains are shown too.
type Filter = (Option<&'static str>, Option<u32>);

const SELECT: &str =
    "SELECT *, strftime('%Y-%m-%d %H:%M:%f', proposed_at_unix_ms / 1000.0, 'unixepoch') AS time FROM main.failover_decisions
    WHERE (?1 IS NULL OR protocol = ?1) AND (?2 IS NULL OR writer_hostgroup = ?2)";

impl Operator {
    /// Lists decisions, the newest first. A `limit` of 0 selects the default.
    pub fn history(
        &self,
        selector: Selector,
        limit: u32,
        id: Option<String>,
    ) -> BoxFuture<'_, Result<Vec<Decision>, CommandError>> {
        Box::pin(async move {
            if limit > MAX_LIMIT {
                return Err(CommandError::Invalid(format!(
                    "the limit is at most {MAX_LIMIT}; the table failover_decisions has all decisions"
                )));
            }
            let limit = if limit == 0 { DEFAULT_LIMIT } else { limit };
            let (protocol, hostgroup) = self.filter(selector).await?;
            self.read(move |connection| {
                let mut statement = connection.prepare(&format!(
                    "{SELECT} AND (?3 IS NULL OR decision_id = ?3) ORDER BY seq DESC LIMIT ?4"
                ))?;
                statement
                    .query_map(params![protocol, hostgroup, id, limit], decision)?
                    .collect()
            })
            .await
        })
    }

    /// The committed steps and openings of a domain after the decision `first`, oldest first.
    pub(super) async fn steps_after(
        &self,
        first: &Decision,
    ) -> Result<Vec<Decision>, CommandError> {
        let key = (
            first.protocol.clone(),
            first.writer_hostgroup,
            first.decision_id.clone(),
        );
        self.read(move |connection| {
            let mut statement = connection.prepare(&format!(
                "{SELECT} AND seq > (SELECT seq FROM main.failover_decisions WHERE decision_id = ?3)
                 AND result = 'committed' AND action IN ('revoke', 'promote', 'open') ORDER BY seq LIMIT {BATCH}"
            ))?;
            statement.query_map(key, decision)?.collect()
        })
        .await
    }

    /// Streams the decisions after the log index `after`, or from now on, as this node applies
    /// them.
    pub async fn watch(
        &self,
        selector: Selector,
        after: Option<u64>,
    ) -> Result<impl Stream<Item = Result<Decision, CommandError>> + use<>, CommandError> {
        let filter = self.filter(selector).await?;
        let after = after
            .and_then(|index| i64::try_from(index).ok())
            .unwrap_or(i64::MAX);
        let sql = r#"SELECT coalesce((SELECT seq FROM main.failover_decisions WHERE "index" <= ?1 ORDER BY seq DESC LIMIT 1), 0)"#;
        let seen: i64 = self
            .read(move |connection| connection.query_row(sql, [after], |row| row.get(0)))
            .await?;
        let batches =
            stream::try_unfold((self.clone(), seen), move |(operator, seen)| async move {
                let (decisions, seen) = operator.next_batch(filter, seen).await?;
                Ok::<_, CommandError>(Some((
                    stream::iter(decisions.into_iter().map(Ok)),
                    (operator, seen),
                )))
            });
        Ok(batches.try_flatten())
    }

    /// Waits for decisions after the row `seen`, and returns them with the last `seq`.
    async fn next_batch(
        &self,
        filter: Filter,
        seen: i64,
    ) -> Result<(Vec<Decision>, i64), CommandError> {
        let mut applied = self.consensus.watch();
        loop {
            let index = applied.borrow_and_update().failover_index;
            let (decisions, rows) = self
                .read(move |connection| behind(connection, filter, seen))
                .await?;
            if let Some(last) = rows.last() {
                return Ok((decisions, *last));
            }
            if applied
                .wait_for(|applied| applied.failover_index != index)
                .await
                .is_err()
            {
                return Err(CommandError::Unavailable("this node stops".into()));
            }
        }
    }

    async fn filter(&self, selector: Selector) -> Result<Filter, CommandError> {
        let effective = self.runtime.current().await;
        Ok(match selector.select(&effective.committed.domains)?[..] {
            [domain] if selector.hostgroup.is_some() => {
                (Some(domain.id.protocol_name()), Some(domain.id.writer.0))
            }
            _ => (
                selector
                    .protocol
                    .map(|protocol| ["mysql", "pgsql"][protocol.index()]),
                None,
            ),
        })
    }
}

fn behind(
    connection: &Connection,
    (protocol, hostgroup): Filter,
    seen: i64,
) -> rusqlite::Result<(Vec<Decision>, Vec<i64>)> {
    let mut statement =
        connection.prepare(&format!("{SELECT} AND seq > ?3 ORDER BY seq LIMIT {BATCH}"))?;
    statement
        .query_map(params![protocol, hostgroup, seen], |row| {
            Ok((decision(row)?, row.get::<_, i64>("seq")?))
        })?
        .collect()
}

fn decision(row: &Row<'_>) -> rusqlite::Result<Decision> {
    Ok(Decision {
        decision_id: row.get("decision_id")?,
        index: number(row, "index")?,
        protocol: row.get("protocol")?,
        writer_hostgroup: row.get("writer_hostgroup")?,
        role_version_before: number(row, "role_version_before")?,
        role_version_after: number(row, "role_version_after")?,
        action: row.get("action")?,
        reason: row.get("reason")?,
        actor: row.get("actor")?,
        token: number(row, "token")?,
        result: row.get("result")?,
        writers_before: servers(row, "writers_before")?,
        writers_after: servers(row, "writers_after")?,
        evidence: row.get("evidence")?,
        proposed_at_unix_ms: number(row, "proposed_at_unix_ms")?,
        time: row.get("time")?,
        detect_ms: number(row, "detect_ms")?,
        decide_ms: number(row, "decide_ms")?,
        fence_wait_ms: number(row, "fence_wait_ms")?,
    })
}
