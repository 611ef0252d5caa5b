//! The demo is built without the OTLP exporter, and refuses an endpoint.

use tracing_subscriber::layer::Identity;

/// Has no values: nothing can be exported.
pub(super) enum SpanExport {}

impl SpanExport {
    pub(super) fn start(_endpoint: &str) -> anyhow::Result<Self> {
        anyhow::bail!(
            "otel.endpoint: this is the demo's build, which exports no traces; use `cargo build --release`"
        )
    }

    pub(super) fn layer(&self) -> Identity {
        match *self {}
    }

    pub(super) fn finish(&self) {
        match *self {}
    }
}
