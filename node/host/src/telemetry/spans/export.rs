//! Exports spans to a collector, by OTLP over gRPC.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use anyhow::Context as _;
use opentelemetry::trace::{
    self as otel, SpanContext, SpanId, Status, TraceFlags, TraceId, TraceState, TracerProvider as _,
};
use opentelemetry::{InstrumentationScope, KeyValue};
use opentelemetry_otlp::{SpanExporter as Otlp, WithExportConfig as _, WithTonicConfig as _};
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::resource::{EnvResourceDetector, TelemetryResourceDetector};
use opentelemetry_sdk::trace::{
    IdGenerator as _, RandomIdGenerator, SdkTracerProvider, SpanData, SpanExporter as _,
};
use tokio::runtime::Handle;
use tonic::transport::{Channel, ClientTlsConfig, Endpoint, Identity};
use tracing_subscriber::filter::{FilterExt as _, LevelFilter, filter_fn};
use tracing_subscriber::{Layer, Registry};

use super::queue::Queue;
use super::{ExportSettings, Span, SpanKind, SpanTree, TLS_FAULT, Value};
use crate::renewal::{Renewable, system_authorities};
use crate::{tls, user_file};

const NAME: &str = "quorumsql";

/// Exports spans in batches. Cheap to clone.
#[derive(Clone)]
pub struct SpanExport {
    /// The provider for the control plane's spans.
    provider: SdkTracerProvider,
    queue: Queue,
}

impl SpanExport {
    /// Starts the exporter, which connects when the first batch is sent.
    pub(in crate::telemetry) fn start(
        settings: &ExportSettings,
        node: &str,
    ) -> anyhow::Result<Self> {
        let connection = Connection::open(settings.clone(), resource(node))?;
        let queue = Queue::start(connection, settings);
        let provider = SdkTracerProvider::builder().with_span_processor(queue.clone());
        Ok(Self {
            provider: provider.build(),
            queue,
        })
    }

    /// Exports the `tracing` spans of the control plane. The data plane has none.
    pub(in crate::telemetry) fn layer(&self) -> impl Layer<Registry> + use<> {
        let own = filter_fn(|metadata| metadata.is_span() && metadata.target().starts_with(NAME));
        tracing_opentelemetry::layer()
            .with_tracer(self.provider.tracer(NAME))
            .with_filter(own.and(LevelFilter::INFO))
    }

    /// Queues spans, or drops them if the queue is full. Never waits.
    pub fn send(&self, tree: SpanTree) {
        let (trace, caller) = match tree.parent {
            Some((trace, span)) => (TraceId::from(trace), SpanId::from(span)),
            None => (RandomIdGenerator::default().new_trace_id(), SpanId::INVALID),
        };
        let mut root = span_data(tree.root, trace, caller);
        root.parent_span_is_remote = tree.parent.is_some();
        let id = root.span_context.span_id();
        let children = tree.children.into_iter();
        let children = children.map(|child| span_data(child, trace, id));
        self.queue.push(children.chain([root]).collect());
    }

    pub(in crate::telemetry) fn finish(&self) {
        if let Err(error) = self.provider.shutdown_with_timeout(Duration::from_secs(2)) {
            tracing::warn!(%error, "spans may be lost");
        }
    }
}

/// The connection to the collector, which is made anew when its TLS files are renewed.
#[derive(Debug)]
pub(super) struct Connection {
    /// Drives the connection.
    pub(super) runtime: Handle,
    settings: ExportSettings,
    resource: Resource,
    otlp: Renewable<Arc<Otlp>>,
}

impl Connection {
    fn open(settings: ExportSettings, resource: Resource) -> anyhow::Result<Self> {
        let runtime = own_runtime()?;
        let connect = || exporter(&settings, &resource, &runtime);
        let otlp = Renewable::load(tls_files(&settings), connect)?;
        Ok(Self {
            runtime,
            settings,
            resource,
            otlp,
        })
    }

    /// The exporter for the next batch. Blocks.
    pub(super) fn exporter(&self) -> Arc<Otlp> {
        self.otlp
            .renew(|| exporter(&self.settings, &self.resource, &self.runtime));
        *TLS_FAULT.lock() = self.otlp.fault();
        self.otlp.get()
    }
}

fn exporter(
    settings: &ExportSettings,
    resource: &Resource,
    runtime: &Handle,
) -> anyhow::Result<Arc<Otlp>> {
    let mut builder = Otlp::builder()
        .with_tonic()
        .with_endpoint(&settings.endpoint)
        .with_timeout(settings.timeout);
    let _inside = runtime.enter();
    if uses_tls(settings) {
        builder = builder.with_channel(tls_channel(settings)?);
    }
    let mut otlp = builder
        .build()
        .context("the connection to the OTLP collector")?;
    otlp.set_resource(resource);
    Ok(Arc::new(otlp))
}

fn uses_tls(settings: &ExportSettings) -> bool {
    settings.endpoint.starts_with("https:")
}

fn tls_files(settings: &ExportSettings) -> Vec<PathBuf> {
    let mut files = Vec::new();
    if uses_tls(settings) {
        files.extend(settings.authorities.clone().or_else(system_authorities));
        if let Some((certificate, key)) = settings.identity.clone() {
            files.extend([certificate, key]);
        }
    }
    files
}

/// A separate thread for the connection, so that the export takes no time from the control plane.
/// The thread is never stopped, because a batch may be in flight when the process ends.
fn own_runtime() -> anyhow::Result<Handle> {
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(1)
        .thread_name("otlp")
        .enable_all()
        .build()?;
    Ok(Box::leak(Box::new(runtime)).handle().clone())
}

fn tls_channel(settings: &ExportSettings) -> anyhow::Result<Channel> {
    let mut config = ClientTlsConfig::new().timeout(settings.timeout);
    if let Some((certificate, key)) = &settings.identity {
        let certificate = pem(certificate, "CERTIFICATE")?;
        let key = pem(key, "PRIVATE KEY")?;
        config = config.identity(Identity::from_pem(certificate, key));
    }
    let verifier = tls::verifier(settings.authorities.as_deref())?;
    let endpoint = Endpoint::from_shared(settings.endpoint.clone())?
        .timeout(settings.timeout)
        .tls_config_with_verifier(config, Arc::new(verifier))?;
    Ok(endpoint.connect_lazy())
}

/// Reads a PEM file that must contain `label`.
fn pem(path: &Path, label: &str) -> anyhow::Result<String> {
    let text =
        user_file::read_pem(path).with_context(|| format!("cannot read {}", path.display()))?;
    anyhow::ensure!(
        text.contains(&format!("{label}-----")),
        "{} has no {label} in PEM format",
        path.display()
    );
    Ok(text)
}

/// The attributes that describe this node. Later attributes replace earlier values, so the
/// operator's environment wins.
fn resource(node: &str) -> Resource {
    let service = std::env::var("OTEL_SERVICE_NAME").ok();
    let service = service.filter(|name| !name.is_empty());
    Resource::builder_empty()
        .with_detector(Box::new(TelemetryResourceDetector))
        .with_attributes([
            KeyValue::new("service.name", NAME),
            KeyValue::new("service.version", env!("CARGO_PKG_VERSION")),
            KeyValue::new("service.instance.id", node.to_owned()),
            KeyValue::new("quorumsql.node", node.to_owned()),
        ])
        .with_detector(Box::new(EnvResourceDetector::new()))
        .with_attributes(service.map(|name| KeyValue::new("service.name", name)))
        .build()
}

fn span_data(span: Span, trace: TraceId, parent: SpanId) -> SpanData {
    let id = RandomIdGenerator::default().new_span_id();
    let attribute = |(key, value): (&'static str, Value)| match value {
        Value::Text(text) => KeyValue::new(key, text),
        Value::Number(number) => KeyValue::new(key, number),
    };
    SpanData {
        span_context: SpanContext::new(trace, id, TraceFlags::SAMPLED, false, TraceState::NONE),
        parent_span_id: parent,
        parent_span_is_remote: false,
        span_kind: match span.kind {
            SpanKind::Server => otel::SpanKind::Server,
            SpanKind::Client => otel::SpanKind::Client,
            SpanKind::Internal => otel::SpanKind::Internal,
        },
        name: span.name.into(),
        start_time: UNIX_EPOCH + Duration::from_micros(span.time.start),
        end_time: UNIX_EPOCH + Duration::from_micros(span.time.end),
        attributes: span.attributes.into_iter().map(attribute).collect(),
        dropped_attributes_count: 0,
        events: Default::default(),
        links: Default::default(),
        status: if span.has_failed {
            Status::error("")
        } else {
            Status::Unset
        },
        instrumentation_scope: InstrumentationScope::builder(NAME).build(),
    }
}
