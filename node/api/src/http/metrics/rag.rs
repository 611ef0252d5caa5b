//! The series of retrieval, which exist while `genai-rag_enabled` is set.

use std::time::Duration;

use quorumsql_proto::admin::SourceStatus;
use quorumsql_stats::rag::{RagStats, has_counts, lag};

use crate::http::exposition::Exposition;
use crate::http::exposition::MetricKind::Gauge;

/// How long a scrape waits for the status before showing the previous status.
const STATUS_TIME: Duration = Duration::from_millis(500);

type Count = (&'static str, &'static str, fn(&SourceStatus) -> u64);

const COUNTS: [Count; 5] = [
    ("quorumsql_rag_docs", "Indexed rows", |it| it.docs),
    ("quorumsql_rag_chunks", "Their chunks", |it| it.chunks),
    ("quorumsql_rag_embedded", "Chunks with a vector", |it| {
        it.embedded
    }),
    (
        "quorumsql_rag_skipped",
        "Rows and chunks that are left out",
        |it| it.skipped.values().sum(),
    ),
    (
        "quorumsql_rag_index_bytes",
        "Size of the index's file",
        |it| it.file_bytes,
    ),
];

pub(super) async fn render(out: &mut Exposition, stats: &RagStats) {
    let status = stats.status(STATUS_TIME).await;
    let is_up = u8::from(status.worker == "running");
    out.single(
        "quorumsql_rag_up",
        Gauge,
        "1 while ai-worker runs and answers",
        is_up,
    );
    let enabled = || status.sources.iter().filter(|it| it.state != "disabled");
    let help = "1 while a source has an error";
    let mut family = out.family("quorumsql_rag_source_error", Gauge, help);
    for source in enabled() {
        let has_error = u8::from(!source.last_error.is_empty());
        family.sample(&[("source", &source.name)], has_error);
    }
    let help = "The index has all changes that are older than this";
    let mut family = out.family("quorumsql_rag_lag_seconds", Gauge, help);
    for (source, lag) in enabled().filter_map(|it| Some((it, lag(it)?))) {
        family.sample(&[("source", &source.name)], lag.as_secs_f64());
    }
    for (name, help, count) in COUNTS {
        let mut family = out.family(name, Gauge, help);
        for source in enabled().filter(|it| has_counts(it)) {
            family.sample(&[("source", &source.name)], count(source));
        }
    }
}
