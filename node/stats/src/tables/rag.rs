//! Retrieval on this node.

use quorumsql_proto::admin::SourceStatus;

use super::{RowsResult, TableReading, TableTemplate};
use crate::rag::{STATUS_TIME, has_counts, lag};

pub(super) static TABLES: &[TableTemplate] = &[TableTemplate::new(
    "stats_rag_sources",
    sources,
    "source_id INT NOT NULL PRIMARY KEY , name VARCHAR NOT NULL , target_id VARCHAR NOT NULL , \
    mode VARCHAR NOT NULL , state VARCHAR NOT NULL , docs INT , chunks INT , embedded INT , skipped INT , \
    file_bytes INT , model VARCHAR NOT NULL , next_model VARCHAR NOT NULL , next_embedded INT , batch INT , \
    lag_ms INT , last_error VARCHAR NOT NULL , worker VARCHAR NOT NULL , worker_last_end VARCHAR NOT NULL , \
    truncated INT , refused_chunks VARCHAR NOT NULL",
)];

fn sources(read: &mut TableReading<'_>) -> RowsResult {
    let status = read.wait(read.of.rag.status(STATUS_TIME));
    let row = |source: &SourceStatus| {
        let known = |count: u64| has_counts(source).then_some(count);
        row![
            source.source_id,
            &*source.name,
            &*source.target_id,
            &*source.mode,
            &*source.state,
            known(source.docs),
            known(source.chunks),
            known(source.embedded),
            known(source.skipped.values().sum()),
            known(source.file_bytes),
            &*source.model,
            &*source.next_model,
            known(source.next_embedded),
            known(source.batch),
            lag(source).map(|lag| lag.as_millis()),
            &*source.last_error,
            &*status.worker,
            &*status.worker_last_end,
            known(source.truncated),
            source.refused_chunks.join(", ")
        ]
    };
    Ok(status.sources.iter().map(row).collect())
}
