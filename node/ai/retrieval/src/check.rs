//! Compares indexed documents with their rows, so that a search serves only what SQL shows.
//!
//! The rows are read as a tool would read them: with the target's account, in the workload class
//! `mcp`, from any server of the target's hostgroup. One statement reads all rows of a source,
//! unless they exceed a page.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quorumsql_ai_sql::connection::Connection;
use quorumsql_ai_tool::{ErrorCode, ToolError};
use quorumsql_proto::ai::{Target, Topic};
use quorumsql_tasks::boxed;
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout_at};

use crate::batch::Hash;
use crate::config::{ReaderError, Source};
use crate::context::RagContext;
use crate::ingest::{IngestError, Report, Selection, description, is_denial};
use crate::peers::{self, LEADER, encode};

/// The longest time for telling the leader of outdated rows.
const REPORT_TIME: Duration = Duration::from_secs(2);

/// The fingerprints of documents, by their keys.
pub(crate) type Fingerprints = HashMap<String, Hash>;

/// The result of checking documents of one source.
pub(crate) enum Checked {
    /// The fingerprints of the rows that the account sees.
    Rows(Fingerprints),
    /// The account cannot read the source.
    Denied,
    /// The database does not answer, and the source is served nevertheless.
    Unchecked,
}

/// The checks of one worker.
#[derive(Default)]
pub(crate) struct Checker {
    targets: Mutex<HashMap<String, Arc<TargetChecks>>>,
}

/// The checks on one version of a target.
struct TargetChecks {
    version: u64,
    /// One permit for each check that may run: the target's `max_concurrency`.
    turns: Semaphore,
    /// By the id of their source. Describing a table at every search would cost a statement.
    selections: Mutex<HashMap<i64, Arc<Selection>>>,
}

impl Checker {
    fn of(&self, target: &Target) -> Arc<TargetChecks> {
        let mut targets = self.targets.lock();
        let known = targets.get(&target.id);
        if let Some(checks) = known.filter(|checks| checks.version == target.version) {
            return checks.clone();
        }
        let checks = Arc::new(TargetChecks {
            version: target.version,
            turns: Semaphore::new(target.max_concurrency.max(1) as usize),
            selections: Mutex::default(),
        });
        targets.insert(target.id.clone(), checks.clone());
        checks
    }
}

/// Reads the rows of the `indexed` documents of `source` until `deadline`, and has the leader index
/// those that differ.
///
/// # Errors
/// Why the rows cannot be read, worded for the caller of a search.
pub(crate) async fn check(
    rag: &RagContext,
    source: &Source,
    indexed: &Fingerprints,
    deadline: Instant,
) -> Result<Checked, ToolError> {
    let config = rag.current();
    let outage = |why: &str| ToolError::new(ErrorCode::BackendUnavailable, why);
    let read = match (config.reader(source), config.target(&source.target_id)) {
        (Err(ReaderError::Unusable(_)), _) | (_, Err(_)) => return Ok(Checked::Denied),
        (Err(ReaderError::Outage(why)), _) => Err(outage(&why)),
        (Ok(_), Ok(target)) => {
            let read = read_rows(rag, target, source, indexed, config.limits.timeout);
            let late = |_| Err(outage("the database has not answered in time"));
            timeout_at(deadline, boxed(read)).await.unwrap_or_else(late)
        }
    };
    match read {
        Ok(present) => {
            report(rag, source.id, outdated(indexed, &present));
            Ok(Checked::Rows(present))
        }
        Err(error) if error.server_kind().is_some_and(is_denial) => Ok(Checked::Denied),
        // The account can write, so the target is not served.
        Err(error) if error.code == ErrorCode::Forbidden => Ok(Checked::Denied),
        Err(error) if error.retryable && source.watermark.serves_unchecked => {
            Ok(Checked::Unchecked)
        }
        Err(mut error) => {
            error.message = format!(
                "the hits of the source {} cannot be checked against the database: {}",
                source.name, error.message
            );
            Err(error.hint("try again later, or search other sources with filters.source_names"))
        }
    }
}

async fn read_rows(
    rag: &RagContext,
    target: &Target,
    source: &Source,
    indexed: &Fingerprints,
    limit: Duration,
) -> Result<Fingerprints, ToolError> {
    rag.accounts.admit(target).await?;
    let checks = rag.checker.of(target);
    let _turn = checks.turns.acquire().await;
    let mut connection = open(rag, target, limit).await?;
    let served = source.as_served();
    let known = checks.selections.lock().get(&source.id).cloned();
    let selection = match known.filter(|selection| *selection.source == served) {
        Some(selection) => selection,
        None => Arc::new(describe(&mut connection, served).await?),
    };
    let keys = indexed.keys().cloned().collect();
    let present = read_pages(rag, connection, &selection, keys, limit).await;
    // An error or a difference may come from a column whose type has changed.
    if present.as_ref().is_ok_and(|present| present == indexed) {
        checks.selections.lock().insert(source.id, selection);
    } else {
        checks.selections.lock().remove(&source.id);
    }
    present
}

async fn read_pages(
    rag: &RagContext,
    mut connection: Connection,
    selection: &Selection,
    mut keys: Vec<String>,
    limit: Duration,
) -> Result<Fingerprints, ToolError> {
    let mut present = Fingerprints::new();
    loop {
        let page = connection.page(&selection.rows_of(&keys)).await?;
        let rows = selection.decode(page).map_err(unfit)?;
        let asked = keys.len();
        keys.retain(|key| !rows.tombstoned.contains(key));
        for row in rows.live {
            keys.retain(|key| *key != row.key);
            let fingerprint = selection.mapper.fingerprint(&row);
            present.extend(fingerprint.map(|fingerprint| (row.key, fingerprint)));
        }
        // A collation can find rows under other keys than were asked for.
        let has_advanced = keys.len() < asked;
        if !rows.is_cut || keys.is_empty() || !has_advanced {
            return Ok(present);
        }
        // The rest of a cut page blocks its connection, which may be the only one of its pool.
        let target = connection.target().clone();
        drop(connection);
        connection = open(rag, &target, limit).await?;
    }
}

async fn open(rag: &RagContext, target: &Target, limit: Duration) -> Result<Connection, ToolError> {
    let opened = Connection::open(target, None, limit).await;
    rag.accounts.note_call(&target.id, opened.as_ref().err());
    opened
}

async fn describe(connection: &mut Connection, source: Source) -> Result<Selection, ToolError> {
    let sql = description(&source, connection.target()).map_err(unfit)?;
    let kinds = connection.page(&sql).await?.kinds;
    Selection::new(&Arc::new(source), connection.syntax(), kinds, Hash::new()).map_err(unfit)
}

/// The error for a table that does not fit its source.
fn unfit(error: IngestError) -> ToolError {
    ToolError::new(ErrorCode::BackendError, error.to_string())
}

/// The keys of the documents whose row is gone or has changed.
fn outdated(indexed: &Fingerprints, present: &Fingerprints) -> Vec<String> {
    let differs = |key: &&String| indexed.get(*key) != present.get(*key);
    indexed.keys().filter(differs).cloned().collect()
}

/// Tells the leader, without delaying the search. If the report is lost, the next search that finds
/// the rows repeats it.
fn report(rag: &RagContext, source_id: i64, keys: Vec<String>) {
    if keys.is_empty() {
        return;
    }
    let channel = rag.channel.clone();
    quorumsql_tasks::spawn(async move {
        let body = encode(&Report { source_id, keys })?;
        peers::ask(&channel, LEADER, Topic::Reindex, body, REPORT_TIME).await
    });
}
