//! Spans: what the node hands over, and how it is exported if the build has the exporter.

#[cfg(not(feature = "otlp"))]
mod absent;
#[cfg(feature = "otlp")]
mod export;
#[cfg(feature = "otlp")]
mod queue;
mod settings;

use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};

#[cfg(not(feature = "otlp"))]
pub use self::absent::SpanExport;
#[cfg(feature = "otlp")]
pub use self::export::SpanExport;
pub use self::settings::Sampler;
pub(super) use self::settings::{ExportSettings, Lookup};

/// The value of an attribute.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Value {
    /// A string.
    Text(String),
    /// An integer.
    Number(i64),
}

/// What a span stands for, in OpenTelemetry's terms.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SpanKind {
    /// A request to this node.
    Server,
    /// A request of this node.
    Client,
    /// Work or a wait within it.
    Internal,
}

/// A span that has ended, and is sampled.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Span {
    /// Its name.
    pub name: String,
    /// Its kind.
    pub kind: SpanKind,
    /// Microseconds since 1970.
    pub time: Range<u64>,
    /// Its attributes.
    pub attributes: Vec<(&'static str, Value)>,
    /// It has ended with an error.
    pub has_failed: bool,
}

/// A span with its children.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SpanTree {
    /// The ids of the caller's trace and span; `None` = it begins a trace.
    pub parent: Option<(u128, u64)>,
    /// The span.
    pub root: Span,
    /// Its children.
    pub children: Vec<Span>,
}

static EXPORTED: AtomicU64 = AtomicU64::new(0);
static FAILED: AtomicU64 = AtomicU64::new(0);
static QUEUE_FULL: AtomicU64 = AtomicU64::new(0);

/// This process's spans by what has become of them.
pub fn span_counts() -> [(&'static str, u64); 3] {
    [
        ("exported", &EXPORTED),
        ("failed", &FAILED),
        ("queue_full", &QUEUE_FULL),
    ]
    .map(|(result, count)| (result, count.load(Ordering::Relaxed)))
}
