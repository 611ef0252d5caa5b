//! Spans on their way to the OTLP endpoint.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::Context as _;
use opentelemetry::trace::TracerProvider as _;
use opentelemetry_otlp::tonic_types::transport::ClientTlsConfig;
use opentelemetry_otlp::{SpanExporter as Otlp, WithExportConfig as _, WithTonicConfig as _};
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::error::OTelSdkResult;
use opentelemetry_sdk::trace::{SdkTracerProvider, SpanData, SpanExporter};
use tracing_subscriber::filter::{FilterExt as _, LevelFilter, filter_fn};
use tracing_subscriber::{Layer, Registry};

/// Time for one batch.
const EXPORT_TIME: Duration = Duration::from_secs(5);

/// Exports spans in batches.
pub(super) struct SpanExport(SdkTracerProvider);

impl SpanExport {
    pub(super) fn start(endpoint: &str) -> anyhow::Result<Self> {
        provider(endpoint).map(Self).context("otel.endpoint")
    }

    /// Exports the spans of consensus. The data plane emits none per query.
    pub(super) fn layer(&self) -> impl Layer<Registry> + use<> {
        let control_plane = filter_fn(|metadata| {
            let target = metadata.target();
            metadata.is_span() && (target.starts_with("quorumsql_raft") || target == "quorumsql")
        });
        tracing_opentelemetry::layer()
            .with_tracer(self.0.tracer("quorumsql"))
            .with_filter(control_plane.and(LevelFilter::INFO))
    }

    pub(super) fn finish(&self) {
        if let Err(error) = self.0.shutdown_with_timeout(Duration::from_secs(2)) {
            tracing::warn!(%error, "spans may be lost");
        }
    }
}

fn provider(endpoint: &str) -> anyhow::Result<SdkTracerProvider> {
    let mut builder = Otlp::builder()
        .with_tonic()
        .with_endpoint(endpoint)
        .with_timeout(EXPORT_TIME);
    // The exporter uses TLS for an endpoint without a scheme too, and by itself trusts no authority.
    let scheme = endpoint.split_once("://").map(|(scheme, _)| scheme);
    if scheme.is_none_or(|scheme| scheme.eq_ignore_ascii_case("https")) {
        builder = builder.with_tls_config(ClientTlsConfig::new().with_native_roots());
    }
    let inner = builder.build()?;
    let exporter = Patient {
        inner,
        failing: AtomicBool::new(false),
    };
    let resource = Resource::builder().with_service_name("quorumsql").build();
    Ok(SdkTracerProvider::builder()
        .with_batch_exporter(exporter)
        .with_resource(resource)
        .build())
}

/// Says once that the endpoint fails and once that it is back; the SDK would log an error for every batch.
#[derive(Debug)]
struct Patient<E> {
    inner: E,
    failing: AtomicBool,
}

impl<E: SpanExporter> SpanExporter for Patient<E> {
    async fn export(&self, batch: Vec<SpanData>) -> OTelSdkResult {
        match self.inner.export(batch).await {
            Ok(()) if self.failing.swap(false, Ordering::Relaxed) => {
                tracing::info!("spans are exported again")
            }
            Err(error) if !self.failing.swap(true, Ordering::Relaxed) => {
                tracing::warn!(%error, "spans cannot be exported and are dropped until the endpoint answers");
            }
            Ok(()) | Err(_) => {}
        }
        Ok(())
    }

    fn shutdown_with_timeout(&self, timeout: Duration) -> OTelSdkResult {
        self.inner.shutdown_with_timeout(timeout)
    }

    fn force_flush(&self) -> OTelSdkResult {
        self.inner.force_flush()
    }

    fn set_resource(&mut self, resource: &Resource) {
        self.inner.set_resource(resource);
    }
}

#[cfg(test)]
mod tests {
    use opentelemetry_sdk::error::OTelSdkError;

    use super::*;

    #[derive(Debug)]
    struct Flaky(AtomicBool);

    impl SpanExporter for Flaky {
        async fn export(&self, _: Vec<SpanData>) -> OTelSdkResult {
            if self.0.load(Ordering::Relaxed) {
                Ok(())
            } else {
                Err(OTelSdkError::InternalFailure("refused".into()))
            }
        }
    }

    #[tokio::test]
    async fn a_dead_endpoint_is_no_error_and_is_told_once() {
        let exporter = Patient {
            inner: Flaky(AtomicBool::new(false)),
            failing: AtomicBool::new(false),
        };
        for (answers, failing) in [(false, true), (false, true), (true, false), (false, true)] {
            exporter.inner.0.store(answers, Ordering::Relaxed);
            assert!(exporter.export(Vec::new()).await.is_ok());
            assert_eq!(exporter.failing.load(Ordering::Relaxed), failing);
        }
    }
}
