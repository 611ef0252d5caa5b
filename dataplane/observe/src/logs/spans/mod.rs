//! Samples statements and turns them into spans of a distributed trace.
//!
//! A span is built when its statement ends, from the same timings as the slow log. The data plane
//! knows no exporter: the node supplies a function that takes spans and never blocks. That function
//! passes them through a bounded queue to the `otlp` thread, and drops them if the queue is full.

mod text;
mod traceparent;

use std::rc::Rc;
use std::sync::atomic::AtomicU64;

use quorumsql_config::Protocol;
use quorumsql_io::ticker::micros;
use quorumsql_wire::sql::StatementFacts;

use super::{QueryEvent, WorkerLogs, within_rate};
use crate::stats::commands;

pub use traceparent::TraceParent;

/// A span uses at most this many bytes of the statement.
const MAX_TEXT: usize = 2048;

/// The sampling and content settings for spans.
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct SpanSettings {
    /// A statement with a `traceparent` follows the caller's sampling decision.
    pub follows_parent: bool,
    /// The share of the other statements that is sampled, from 0 to 1.
    pub ratio: f64,
    /// A statement without a `traceparent` is also sampled if it exceeds `long_query_time`.
    pub keeps_slow: bool,
    /// The maximum number of spans per second, over all workers.
    pub max_per_second: u32,
    /// Spans show statements with their literals instead of masking them.
    pub literals: bool,
}

/// A sampled statement that has ended.
#[derive(Clone, Debug)]
pub struct StatementSpan {
    /// The session's protocol.
    pub protocol: Protocol,
    /// The caller's span; `None` if the statement starts a new trace.
    pub parent: Option<TraceParent>,
    /// The statement's class in `stats_*_commands_counters`.
    pub command: &'static str,
    /// The statement text, truncated, and with literals masked unless they may be shown.
    pub text: String,
    /// The session, server, timings and outcome. The event's own `text` is empty.
    pub event: QueryEvent,
}

/// The exporter of a node's spans, with the sampling settings.
pub struct SpanSink {
    settings: SpanSettings,
    export: Box<dyn Fn(StatementSpan) + Send + Sync>,
    /// The state of the rate limit; see [`within_rate`].
    rate: AtomicU64,
}

/// The data that is kept for a running statement that may get a span.
pub(super) struct SpanCandidate {
    parent: Option<TraceParent>,
    /// If `false`, the statement gets a span only if it turns out to be slow.
    is_sampled: bool,
    text: Box<[u8]>,
    shows_literals: bool,
}

impl SpanSettings {
    /// Whether to sample a statement. `random` decides if there is no `parent`.
    fn samples(&self, parent: Option<TraceParent>, random: u64) -> bool {
        // The same formula as in OpenTelemetry's SDKs, so that services with the same ratio keep
        // the same traces.
        let is_within = |bits: u64| bits >> 1 < (self.ratio * (1_u64 << 63) as f64) as u64;
        match parent {
            Some(parent) if self.follows_parent => parent.is_sampled,
            Some(parent) => is_within(parent.trace_id as u64),
            None => is_within(random),
        }
    }
}

impl SpanSink {
    /// Creates a sink. Workers call `export`, so it must not block.
    pub fn new(settings: SpanSettings, export: Box<dyn Fn(StatementSpan) + Send + Sync>) -> Self {
        Self {
            settings,
            export,
            rate: AtomicU64::new(0),
        }
    }
}

impl WorkerLogs {
    /// Whether this node makes spans of statements.
    #[inline]
    pub fn exports_spans(&self) -> bool {
        self.shared.spans.get().is_some()
    }

    /// Makes the sampling decision for `sql`. Returns `None` if the statement gets no span, however
    /// it ends.
    pub(super) fn span_candidate(
        &self,
        sql: &[u8],
        has_password: impl FnOnce() -> bool,
    ) -> Option<Rc<SpanCandidate>> {
        let settings = &self.shared.spans.get()?.settings;
        let parent = TraceParent::find(sql);
        let is_sampled = settings.samples(parent, self.random.draw());
        (is_sampled || settings.keeps_slow && parent.is_none()).then(|| {
            Rc::new(SpanCandidate {
                parent,
                is_sampled,
                text: sql[..sql.len().min(MAX_TEXT)].into(),
                shows_literals: settings.literals && !has_password(),
            })
        })
    }

    /// Exports the span of a statement that has ended, if it is sampled and the rate allows it.
    pub(super) fn export_span(
        &self,
        protocol: Protocol,
        facts: &StatementFacts,
        candidate: &SpanCandidate,
        is_slow: bool,
        event: impl FnOnce() -> QueryEvent,
    ) {
        let sink = self.shared.spans.get();
        let Some(sink) = sink.filter(|_| candidate.is_sampled || is_slow) else {
            return;
        };
        let second = micros() / 1_000_000;
        if !within_rate(&sink.rate, second, sink.settings.max_per_second) {
            return self.cells.protocol(protocol).over_span_rate.add(1);
        }
        self.cells.protocol(protocol).spanned.add(1);
        let masked = text::without_literals(protocol, &candidate.text, facts);
        (sink.export)(StatementSpan {
            protocol,
            parent: candidate.parent,
            command: commands::name(protocol, facts.class, masked.as_bytes()),
            text: if candidate.shows_literals {
                String::from_utf8_lossy(&candidate.text).into_owned()
            } else {
                masked
            },
            event: QueryEvent {
                text: Vec::new(),
                ..event()
            },
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_caller_decides_or_else_the_ratio() {
        let parent = |trace_id, is_sampled| {
            Some(TraceParent {
                trace_id,
                span_id: 1,
                is_sampled,
            })
        };
        for (follows_parent, ratio, parent, random, expected) in [
            (true, 0.0, parent(u128::MAX, true), 0, true),
            (true, 1.0, parent(1, false), 0, false),
            (true, 0.0, None, 0, false),
            (true, 1.0, None, u64::MAX, true),
            (true, 0.25, None, u64::MAX / 5, true),
            (true, 0.25, None, u64::MAX / 3, false),
            (false, 0.5, parent(1, false), u64::MAX, true),
            (false, 0.5, parent(u128::MAX, true), 0, false),
        ] {
            let settings = SpanSettings {
                follows_parent,
                ratio,
                keeps_slow: false,
                max_per_second: 1,
                literals: false,
            };
            assert_eq!(
                settings.samples(parent, random),
                expected,
                "{settings:?} {parent:?}"
            );
        }
    }
}
