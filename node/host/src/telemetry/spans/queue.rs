//! Wraps the SDK's batch processor in a bound that counts dropped spans. The SDK drops spans
//! silently.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use opentelemetry::Context;
use opentelemetry_sdk::error::OTelSdkResult;
use opentelemetry_sdk::trace::{
    BatchConfigBuilder, BatchSpanProcessor, Span, SpanData, SpanExporter, SpanProcessor,
};

use super::export::Connection;
use super::{EXPORTED, ExportSettings, FAILED, QUEUE_FULL};

/// Clones share the queue.
#[derive(Clone, Debug)]
pub(super) struct Queue {
    batches: Arc<BatchSpanProcessor>,
    /// The number of spans that are waiting or being sent.
    held: Arc<AtomicUsize>,
    capacity: usize,
}

impl Queue {
    pub(super) fn start(connection: Connection, settings: &ExportSettings) -> Self {
        let held = Arc::<AtomicUsize>::default();
        let sender = Sender {
            connection,
            timeout: settings.timeout,
            held: held.clone(),
            is_failing: AtomicBool::new(false),
        };
        let config = BatchConfigBuilder::default().with_max_queue_size(settings.queue);
        let batches = BatchSpanProcessor::new(sender, config.build());
        Self {
            batches: Arc::new(batches),
            held,
            capacity: settings.queue,
        }
    }

    /// Queues all of `spans` or none, so that no child lacks its parent. Never waits.
    pub(super) fn push(&self, spans: Vec<SpanData>) {
        let count = spans.len();
        let take = |held: usize| Some(held + count).filter(|held| *held <= self.capacity);
        let taken = self
            .held
            .try_update(Ordering::AcqRel, Ordering::Acquire, take);
        if taken.is_ok() {
            spans.into_iter().for_each(|span| self.batches.on_end(span));
        } else {
            QUEUE_FULL.fetch_add(count as u64, Ordering::Relaxed);
        }
    }
}

impl SpanProcessor for Queue {
    fn on_start(&self, _: &mut Span, _: &Context) {}

    fn on_end(&self, span: SpanData) {
        if span.span_context.is_sampled() {
            self.push(vec![span]);
        }
    }

    fn force_flush(&self) -> OTelSdkResult {
        self.batches.force_flush()
    }

    fn shutdown_with_timeout(&self, timeout: Duration) -> OTelSdkResult {
        self.batches.shutdown_with_timeout(timeout)
    }
}

/// Sends batches, and logs only when the collector fails and when it recovers. The SDK would log
/// every failed batch.
#[derive(Debug)]
struct Sender {
    connection: Connection,
    timeout: Duration,
    held: Arc<AtomicUsize>,
    is_failing: AtomicBool,
}

impl SpanExporter for Sender {
    /// Sends one batch, on the processor's own thread, which may block. An outer timeout is needed,
    /// because the exporter's timeout does not cover the wait for a connection.
    async fn export(&self, batch: Vec<SpanData>) -> OTelSdkResult {
        let count = batch.len();
        let otlp = self.connection.exporter();
        let send = async { tokio::time::timeout(self.timeout, otlp.export(batch)).await };
        let error = match self.connection.runtime.block_on(send) {
            Ok(sent) => sent.err().map(|error| error.to_string()),
            Err(_) => Some(format!("no answer within {:?}", self.timeout)),
        };
        self.held.fetch_sub(count, Ordering::AcqRel);
        let counter = if error.is_some() { &FAILED } else { &EXPORTED };
        counter.fetch_add(count as u64, Ordering::Relaxed);
        match (
            self.is_failing.swap(error.is_some(), Ordering::Relaxed),
            error,
        ) {
            (true, None) => tracing::info!("spans are exported again"),
            (false, Some(error)) => tracing::warn!(
                error,
                "spans cannot be exported and are dropped until the endpoint answers"
            ),
            _ => {}
        }
        Ok(())
    }
}
