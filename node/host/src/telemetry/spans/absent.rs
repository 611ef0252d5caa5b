//! The demo is built without the OTLP exporter, and refuses an endpoint.

use tracing_subscriber::layer::Identity;

use super::{ExportSettings, SpanTree};

/// An uninhabited type, because this build can export nothing.
#[derive(Clone)]
pub enum SpanExport {}

impl SpanExport {
    pub(in crate::telemetry) fn start(_: &ExportSettings, _node: &str) -> anyhow::Result<Self> {
        anyhow::bail!(
            "this is the demo's build, which exports no traces; use `cargo build --release`"
        )
    }

    pub(in crate::telemetry) fn layer(&self) -> Identity {
        match *self {}
    }

    /// Cannot be called.
    pub fn send(&self, _: SpanTree) {
        match *self {}
    }

    pub(in crate::telemetry) fn finish(&self) {
        match *self {}
    }
}
