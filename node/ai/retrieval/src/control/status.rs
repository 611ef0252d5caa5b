//! The status of each source: this node's store, combined with the leader's report on ingest.

use std::collections::HashMap;
use std::time::Duration;

use futures::future::join_all;
use quorumsql_proto::admin::SourceStatus;
use quorumsql_proto::ai::Topic;
use serde::{Deserialize, Serialize};
use tokio::time::timeout;
use tonic::Status;

use crate::batch::{Layout, Model};
use crate::config::{Mode, Source};
use crate::context::RagContext;
use crate::ingest::{self, Cursor, Ingest};
use crate::peers::{self, LEADER, decode, unavailable};
use crate::replica::{Listing, Replica};
use crate::store::{Counts, Position, Snapshot};

/// How long the leader may take to answer.
const LEADER_TIME: Duration = Duration::from_secs(2);
/// How long a store may take to reach the leader's head before it counts as behind.
const CATCH_UP_TIME: Duration = Duration::from_secs(1);
/// How long opening a store and counting its rows may take.
const COUNT_TIME: Duration = Duration::from_secs(5);

/// The leader's report on one source.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Indexing {
    status: ingest::Status,
    /// The target that the status is about. Only users of this target may see its errors.
    target_id: String,
    /// The log index of the last batch.
    head: u64,
}

/// The ingest status of the active sources, by id. The map is empty except on the leader.
pub(crate) async fn indexing(
    rag: &RagContext,
    ingest: &Ingest,
) -> Result<HashMap<i64, Indexing>, Status> {
    let config = rag.current();
    let status = |source: &Source| ingest.status(source.id);
    let statuses: Vec<_> = config.active().map(|it| (it, status(it))).collect();
    // The feeds are listed after the statuses were taken, so the heads include everything that the
    // statuses report as done.
    let listing = listing(rag).await?;
    let known = statuses.into_iter().filter_map(|(source, status)| {
        let indexing = Indexing {
            status: status?,
            target_id: source.target_id.clone(),
            head: listing.head(source.id).map_or(0, |head| head.index),
        };
        Some((source.id, indexing))
    });
    Ok(known.collect())
}

async fn listing(rag: &RagContext) -> Result<Listing, Status> {
    rag.replica.listing().await.map_err(unavailable)
}

/// The status of each source that `is_shown` accepts, in the order of their ids.
pub async fn sources(
    rag: &RagContext,
    is_shown: impl Fn(&Source) -> bool,
) -> Result<Vec<SourceStatus>, Status> {
    let config = rag.current();
    let asked = peers::ask(
        &rag.channel,
        LEADER,
        Topic::Indexing,
        Vec::new(),
        LEADER_TIME,
    );
    let leader = asked
        .await
        .and_then(|body| decode::<HashMap<i64, Indexing>>(&body));
    let mut statuses = Vec::new();
    for source in config.sources.iter().filter(|source| is_shown(source)) {
        let indexing = match &leader {
            Ok(all) => {
                let known = all.get(&source.id).cloned();
                let known = known.filter(|it| it.target_id == source.target_id);
                known.ok_or_else(|| "the leader has not begun to index it".to_owned())
            }
            Err(why) => Err(format!("the leader cannot be asked: {}", why.message())),
        };
        statuses.push(source_status(rag, source, indexing, config.is_enabled));
    }
    join_all(statuses).await.into_iter().collect()
}

/// The part of a source's status that the configuration gives, with the state `unknown` or
/// `disabled`.
#[must_use]
pub fn configured(source: &Source, is_rag_enabled: bool) -> SourceStatus {
    let mode = match source.watermark.mode {
        Mode::Column(_) => "column",
        Mode::Pk => "pk",
        Mode::Hash => "hash",
        Mode::Binlog => "binlog",
    };
    let is_active = is_rag_enabled && source.is_enabled;
    SourceStatus {
        source_id: source.id,
        name: source.name.clone(),
        target_id: source.target_id.clone(),
        mode: mode.into(),
        state: if is_active { "unknown" } else { "disabled" }.into(),
        ..SourceStatus::default()
    }
}

/// The state of a source's store on this node.
#[derive(Default)]
struct Index {
    counts: Counts,
    layout: Layout,
    position: Position,
    /// The cursor of the batch at `position`.
    cursor: Cursor,
    /// Why the store lacks a committed batch.
    lag: Option<String>,
}

async fn source_status(
    rag: &RagContext,
    source: &Source,
    mut indexing: Result<Indexing, String>,
    is_rag_enabled: bool,
) -> Result<SourceStatus, Status> {
    let configured = configured(source, is_rag_enabled);
    if !(is_rag_enabled && source.is_enabled) {
        return Ok(configured);
    }
    let head = indexing.as_ref().map_or(0, |it| it.head);
    let mut index = read_index(&rag.replica, source.id, head).await;
    let batch = rag.replica.batch(source.id, index.position.index).await;
    let batch = batch.map_err(unavailable)?;
    index.cursor = batch.map_or_else(Cursor::default, |it| Cursor::decode(&it.cursor));
    if !index.counts.refused_chunks.is_empty() && listing(rag).await?.is_hidden(source.id) {
        index.counts.refused_chunks.clear();
    }
    // Without new rows, only this node's searches show that the endpoint fails.
    let model = index.layout.active.as_ref();
    if let (Ok(Indexing { status, .. }), Some(error)) =
        (&mut indexing, model.and_then(|it| rag.embedder.failure(it)))
        && status.last_error.is_empty()
    {
        (status.state, status.last_error) = (ingest::State::Failed, error);
    }
    Ok(describe(configured, index, indexing))
}

async fn read_index(replica: &Replica, source_id: i64, head: u64) -> Index {
    let _seen_below = timeout(CATCH_UP_TIME, replica.wait_for_index(source_id, head)).await;
    let read = |store: &Snapshot<'_>| {
        Ok(Index {
            counts: store.counts()?,
            layout: store.layout().clone(),
            position: store.position().clone(),
            ..Index::default()
        })
    };
    let read = match timeout(COUNT_TIME, replica.read(source_id, read)).await {
        Ok(read) => read.map_err(|error| error.to_string()),
        Err(_) => Err("it is being opened or filled".into()),
    };
    match read {
        Ok(index) => {
            let is_behind = index.position.index < head;
            let lag = is_behind.then(|| "it has not applied the last batch".into());
            let lag = replica.failure(source_id).or(lag);
            Index { lag, ..index }
        }
        Err(why) => Index {
            lag: Some(why),
            ..Index::default()
        },
    }
}

fn describe(
    configured: SourceStatus,
    mut index: Index,
    indexing: Result<Indexing, String>,
) -> SourceStatus {
    let lag = index.lag.take();
    // After a change of the target, the store keeps the old target's rows for a while.
    if index.layout.target_id != configured.target_id {
        let former = std::mem::take(&mut index);
        // No table was ever read, so the counts are known to be 0.
        if former.layout.target_id.is_empty() {
            index.counts = former.counts;
        }
    }
    let mut synced_ms = index.cursor.synced_ms;
    let mut errors = Vec::new();
    let state = match indexing {
        Ok(Indexing { status, .. }) => {
            if lag.is_none() {
                synced_ms = synced_ms.max(status.last_ok_ms);
            }
            errors.push(status.last_error);
            if !status.sink_error.is_empty() {
                errors.push(format!("the sink is behind: {}", status.sink_error));
            }
            status.state.name()
        }
        Err(why) => {
            errors.extend([why, index.cursor.error]);
            "unknown"
        }
    };
    errors.extend(
        lag.iter()
            .map(|why| format!("this node's index is behind: {why}")),
    );
    errors.retain(|error| !error.is_empty());
    let name = |model: Option<Model>| match model {
        Some(model) if !model.name.is_empty() => model.name,
        Some(model) if !model.endpoint.is_empty() => model.endpoint,
        Some(_) => "a column".into(),
        None => String::new(),
    };
    let Counts {
        mut skipped,
        refused,
        ..
    } = index.counts;
    if refused > 0 {
        skipped.insert("refused_by_model".into(), refused);
    }
    SourceStatus {
        state: lag.map_or(state, |_| "behind").into(),
        docs: index.counts.docs,
        chunks: index.counts.chunks,
        embedded: index.counts.embedded,
        truncated: index.counts.truncated,
        refused_chunks: index.counts.refused_chunks,
        skipped: skipped.into_iter().collect(),
        file_bytes: index.counts.file_bytes,
        model: name(index.layout.active),
        next_model: name(index.layout.next),
        next_embedded: index.counts.next_embedded,
        batch: index.position.number,
        synced_ms,
        last_error: errors.join("; "),
        ..configured
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shown(stored_target: &str, lag: Option<&str>, indexing: Result<u64, &str>) -> SourceStatus {
        let configured = SourceStatus {
            target_id: "docs".into(),
            ..SourceStatus::default()
        };
        let mut index = Index {
            lag: lag.map(Into::into),
            ..Index::default()
        };
        (index.layout.target_id, index.counts.docs) = (stored_target.into(), 3);
        (index.cursor.synced_ms, index.cursor.error) = (10, "no column pin".into());
        let indexing = indexing.map_err(Into::into).map(|last_ok_ms| {
            let mut indexing = Indexing::default();
            indexing.status.last_ok_ms = last_ok_ms;
            indexing
        });
        describe(configured, index, indexing)
    }

    #[test]
    fn a_node_is_only_as_fresh_as_its_own_index() {
        let current = shown("docs", None, Ok(20));
        assert_eq!(
            (&*current.state, current.synced_ms, &*current.last_error),
            ("idle", 20, "")
        );
        let behind = shown("docs", Some("disk full"), Ok(20));
        assert_eq!((&*behind.state, behind.synced_ms), ("behind", 10));
        let alone = shown("docs", None, Err("no leader"));
        assert_eq!(
            (&*alone.state, &*alone.last_error),
            ("unknown", "no leader; no column pin")
        );
    }

    #[test]
    fn nothing_of_a_former_target_is_shown() {
        let status = shown("payroll", None, Err("no leader"));
        assert_eq!((status.docs, &*status.last_error), (0, "no leader"));
    }
}
