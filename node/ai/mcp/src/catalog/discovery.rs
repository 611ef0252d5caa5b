//! A run of `discovery.run_static`: reads a target's schemas, and commits them to the target's
//! feed.
//!
//! A run begins as a curated row, which gives the run its id and tells every node that it is under
//! way. The row is removed when the harvest is committed, and otherwise says why the run failed.
//! Runs on different nodes do not exclude each other, so a node that dies leaves no lock behind.

use std::sync::Arc;
use std::time::Duration;

use quorumsql_ai_sql::connection::Connection;
use quorumsql_ai_sql::schema::read_schemas;
use quorumsql_ai_tool::{ErrorCode, ToolError, first_chars, now_ms};
use quorumsql_proto::ai::Target;
use quorumsql_proto::feed::WriteRequest;
use serde_json::{Value, json};
use tokio::task::JoinHandle;
use tokio::time::Instant;

use super::entry::{Entry, StoredEntry};
use super::harvest::{Harvest, Run};
use super::replica::row_request;
use super::{Catalog, relationship};
use crate::config::Config;

/// The `kind` of a run's curated row.
pub(crate) const KIND: &str = "harvest";
/// The longest time for reading the schemas.
const READ_TIME: Duration = Duration::from_secs(300);
/// A run that has neither ended nor failed after this time counts as abandoned by its node.
const ABANDONED_AFTER: Duration = Duration::from_secs(420);
/// The most harvests that a node runs at once. Each harvest holds its schemas in memory.
const MAX_RUNNING: usize = 4;
/// The number of statements that a harvest counts as for `genai-discovery_max_qps`.
const STATEMENTS: u32 = 8;
/// The most rows of failed runs that a target keeps.
const KEPT_FAILURES: usize = 5;
/// The most characters of a stored error message.
const MAX_ERROR_CHARS: usize = 1000;

/// A run in progress on this node.
struct Job {
    slot: Slot,
    target: Arc<Target>,
    config: Arc<Config>,
    /// The run's row, without a body.
    row: WriteRequest,
    run: Run,
}

/// Marks a target as being harvested by this node, until the slot is dropped.
struct Slot {
    catalog: Arc<Catalog>,
    target: String,
}

impl Slot {
    fn take(catalog: &Arc<Catalog>, target: &str) -> Result<Self, ToolError> {
        let mut harvesting = catalog.harvesting.lock();
        if let Some(run_id) = harvesting.get(target) {
            let message = "this node is harvesting the target already";
            return Err(ToolError::new(ErrorCode::Conflict, message)
                .detail("run_id", *run_id)
                .hint("wait for that run: call again with its run_id"));
        }
        if harvesting.len() >= MAX_RUNNING {
            let message = format!("this node is making {MAX_RUNNING} harvests already");
            return Err(ToolError::new(ErrorCode::Busy, message));
        }
        harvesting.insert(target.into(), None);
        Ok(Self {
            catalog: catalog.clone(),
            target: target.into(),
        })
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        self.catalog.harvesting.lock().remove(&self.target);
    }
}

/// Starts a run, which continues if the caller disconnects. Returns the run's id and its task.
pub(crate) async fn start(
    catalog: &Arc<Catalog>,
    config: Arc<Config>,
    target: Arc<Target>,
    (call_id, author): (&str, &str),
    schema_filter: Vec<String>,
    notes: String,
) -> Result<(u64, JoinHandle<()>), ToolError> {
    let slot = Slot::take(catalog, &target.id)?;
    let row = row_request(&target.id, KIND, call_id, author);
    let run_id = catalog.replica.write(with_body(&row, None)).await?.id;
    catalog
        .harvesting
        .lock()
        .insert(target.id.clone(), Some(run_id));
    let run = Run {
        run_id,
        target_id: target.id.clone(),
        started_at: now_ms() / 1000,
        schema_filter,
        notes,
        ..Run::default()
    };
    let job = Job {
        slot,
        target,
        config,
        row,
        run,
    };
    Ok((run_id, quorumsql_tasks::spawn(job.run())))
}

fn with_body(row: &WriteRequest, error: Option<String>) -> WriteRequest {
    WriteRequest {
        body: Some(json!({"content": {"error": error}}).to_string()),
        ..row.clone()
    }
}

impl Job {
    async fn run(self) {
        let target = &self.target.id;
        let run_id = self.run.run_id;
        if let Err(error) = self.remove_old_runs().await {
            tracing::warn!(reason = error.message, "old harvests stay for now");
        }
        let row = match self.harvest().await {
            Ok(()) => {
                tracing::info!(target_id = target, run_id, "a harvest is committed");
                self.row.clone()
            }
            Err(error) => {
                tracing::warn!(target_id = target, run_id, %error, "a harvest has failed");
                let error = first_chars(&error.to_string(), MAX_ERROR_CHARS);
                with_body(&self.row, Some(error))
            }
        };
        // The slot is freed before the end is recorded, because a caller that sees the end may
        // start the next run at once.
        let catalog = self.slot.catalog.clone();
        drop(self.slot);
        if let Err(error) = catalog.replica.write(row).await {
            tracing::warn!(
                run_id,
                reason = error.message,
                "the end of a harvest is not recorded"
            );
        }
    }

    async fn harvest(&self) -> Result<(), ToolError> {
        tokio::time::sleep_until(self.take_turn()).await;
        let mut connection = Connection::open(&self.target, None, READ_TIME).await?;
        let mut run = self.run.clone();
        run.server_version = connection.server_version().into();
        let reading = read_schemas(&mut connection, |schema| run.covers(schema));
        let schemas = tokio::time::timeout(READ_TIME, reading)
            .await
            .map_err(|_| ToolError::timeout(READ_TIME))??;
        drop(connection);
        // A typing error in the filter must not hide the last good harvest behind an empty one.
        if schemas.is_empty() {
            let message = "the account sees no schema that the target and schema_filter allow";
            return Err(ToolError::new(ErrorCode::NotFound, message));
        }
        run.finished_at = now_ms() / 1000;
        let mut harvest = Harvest {
            run,
            inferred: relationship::inferred(&schemas),
            schemas,
        };
        harvest.run.counts = harvest.count();
        let keep = self.config.settings.catalog_keep_runs;
        self.slot.catalog.replica.publish(harvest, keep).await
    }

    /// When this run may begin, so that the node keeps to `genai-discovery_max_qps`.
    fn take_turn(&self) -> Instant {
        let rate = self.config.settings.discovery_max_qps;
        let pause = Duration::from_secs(STATEMENTS.into()).checked_div(rate);
        let mut next = self.slot.catalog.next_harvest.lock();
        let turn = Instant::now().max(*next);
        *next = turn + pause.unwrap_or_default();
        turn
    }

    /// Removes the harvests of deleted targets, and this target's older failures.
    async fn remove_old_runs(&self) -> Result<(), ToolError> {
        let replica = &self.slot.catalog.replica;
        let mut orphans = replica.refresh().await?;
        orphans.dedup_by(|older, newest| older.target == newest.target);
        // A target with a later run may be newer than this configuration.
        orphans
            .retain(|it| it.run_id < self.run.run_id && self.config.target(&it.target).is_none());
        for orphan in orphans {
            replica.discard(orphan).await?;
        }
        let target = self.target.id.clone();
        let has_failed = |row: &StoredEntry| failure(row).is_some();
        let failures =
            replica.with(move |store| store.entries(&target, &[KIND], usize::MAX, has_failed));
        for StoredEntry { key, .. } in failures.await?.into_iter().skip(KEPT_FAILURES - 1) {
            replica
                .write(WriteRequest {
                    key,
                    ..self.row.clone()
                })
                .await?;
        }
        Ok(())
    }
}

/// Why the run of this row has failed; `None` while the run is under way.
pub(crate) fn failure(row: &StoredEntry) -> Option<&str> {
    let Entry { content, .. } = &row.entry;
    let is_abandoned = now_ms() / 1000 > row.updated_at + ABANDONED_AFTER.as_secs();
    let error = content.get("error").and_then(Value::as_str);
    error.or(is_abandoned.then_some("the node that made the run has stopped"))
}
