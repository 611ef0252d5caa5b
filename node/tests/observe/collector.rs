//! A collector made of OpenTelemetry's protocol packages for Python, which demands mutual TLS.

use std::time::Duration;

use quorumsql_harness::certificates::{Authority, Files, Validity};
use quorumsql_harness::process::{Process, connects, free_port};
use quorumsql_harness::wait::eventually;
use serde_json::Value;

use crate::lab::{Environment, POLLING};

pub(crate) struct Collector {
    pub(crate) process: Process,
    pub(crate) files: Files,
    port: u16,
}

/// The span of a statement, and the child spans in starting order.
#[derive(Debug)]
pub(crate) struct Traced {
    pub(crate) span: Value,
    pub(crate) children: Vec<Value>,
}

impl Collector {
    pub(crate) fn start() -> Self {
        let files = Files::default();
        let authority = Authority::new("ca");
        let port = free_port();
        let write = |name: &str, text: &str| files.write(name, text).display().to_string();
        let [own, node] = ["127.0.0.1", "node"].map(|it| authority.issue(&[it], Validity::Long));
        write("node.pem", &node.certificate);
        write("node-key.pem", &node.key);
        let argv = [
            std::env::var("QUORUMSQL_OTLP_PYTHON").expect("deploy/test sets it"),
            write("collector.py", include_str!("collector.py")),
            port.to_string(),
            write("key.pem", &own.key),
            write("cert.pem", &own.certificate),
            write("ca.pem", &authority.pem),
        ];
        let mut process = Process::start("collector", None, &argv, &files.path().join("spans"));
        process.wait_ready(Duration::from_secs(60), || {
            connects(&format!("127.0.0.1:{port}"))
        });
        Self {
            process,
            files,
            port,
        }
    }

    /// The environment that makes a node export to this collector, without random sampling.
    pub(crate) fn environment(&self) -> Environment {
        let file = |name| self.files.path().join(name).display().to_string();
        let endpoint = format!("https://127.0.0.1:{}", self.port);
        vec![
            ("OTEL_EXPORTER_OTLP_ENDPOINT", endpoint),
            ("OTEL_EXPORTER_OTLP_CERTIFICATE", file("ca.pem")),
            ("OTEL_EXPORTER_OTLP_CLIENT_CERTIFICATE", file("node.pem")),
            ("OTEL_EXPORTER_OTLP_CLIENT_KEY", file("node-key.pem")),
            ("OTEL_EXPORTER_OTLP_HEADERS", "x-team=dba".into()),
            ("OTEL_EXPORTER_OTLP_COMPRESSION", "gzip".into()),
            ("OTEL_RESOURCE_ATTRIBUTES", "region=north".into()),
            ("OTEL_TRACES_SAMPLER", "parentbased_always_off".into()),
            ("OTEL_BSP_SCHEDULE_DELAY", "20".into()),
        ]
    }

    /// All spans that the collector has received.
    pub(crate) fn spans(&self) -> Vec<Value> {
        let output = self.process.output();
        let lines = output.lines().map(serde_json::from_str);
        lines.filter_map(Result::ok).collect()
    }

    /// Waits for the first statement that `is_it`. A node sends the children first.
    pub(crate) async fn statement(&self, what: &str, is_it: impl Fn(&Value) -> bool) -> Traced {
        eventually(&format!("a span of {what}"), POLLING, async || {
            let mut spans = self.spans();
            let is_statement = |span: &&Value| span["kind"] == "SPAN_KIND_SERVER" && is_it(span);
            let span = spans.iter().find(is_statement).cloned()?;
            spans.retain(|child| child["parent"] == span["id"] && child["trace"] == span["trace"]);
            spans.sort_by_key(|child| child["start"].as_u64());
            Some(Traced {
                span,
                children: spans,
            })
        })
        .await
    }
}

impl Traced {
    pub(crate) fn attribute(&self, key: &str) -> &Value {
        &self.span["attributes"][key]
    }

    pub(crate) fn child(&self, name: &str) -> &Value {
        let child = self.children.iter().find(|child| child["name"] == name);
        child.unwrap_or_else(|| panic!("no {name} in {self:?}"))
    }
}

pub(crate) fn duration(span: &Value) -> Duration {
    Duration::from_micros(span["end"].as_u64().unwrap() - span["start"].as_u64().unwrap())
}
