//! Turns the data plane's sampled statements into OpenTelemetry's spans (docs/operate/monitoring.md#tracing-with-opentelemetry).

use quorumsql_config::Protocol;
use quorumsql_dataplane::DataPlane;
use quorumsql_host::config::OtelSection;
use quorumsql_host::telemetry::{Span, SpanKind, SpanTree, Telemetry, Value};
use quorumsql_observe::logs::{EventKind, QueryEvent, SpanSettings, StatementSpan};

type Attributes = Vec<(&'static str, Value)>;

/// Connects the data plane to the span exporter. Does nothing if no statement can be sampled, so
/// that statements are not timed needlessly.
pub(crate) fn connect(otel: &OtelSection, telemetry: &Telemetry, dataplane: &DataPlane) {
    let Some((export, sampler)) = telemetry.spans() else {
        return;
    };
    if otel.max_per_second == 0 || !sampler.follows_parent && sampler.ratio == 0.0 {
        return;
    }
    let settings = SpanSettings {
        follows_parent: sampler.follows_parent,
        ratio: sampler.ratio,
        keeps_slow: otel.keep_slow,
        max_per_second: otel.max_per_second,
        literals: otel.literals,
    };
    dataplane.export_spans(settings, move |statement| export.send(tree(&statement)));
}

fn tree(statement: &StatementSpan) -> SpanTree {
    let event = &statement.event;
    let name = match event.kind {
        EventKind::Prepare => format!("PREPARE {}", statement.command),
        EventKind::Query | EventKind::Execute => statement.command.into(),
    };
    SpanTree {
        parent: statement.parent.map(|it| (it.trace_id, it.span_id)),
        root: Span {
            name,
            kind: SpanKind::Server,
            time: event.start_time..event.end_time,
            attributes: attributes(statement),
            has_failed: event.error.is_some(),
        },
        children: phases(event),
    }
}

/// One span for each phase. A phase that repeats, as in a retry, gets the sum of its times.
fn phases(event: &QueryEvent) -> Vec<Span> {
    let times = event.times;
    let mut start = event.start_time;
    let phases = [
        ("queue", SpanKind::Internal, times.queue),
        ("connect", SpanKind::Internal, times.connect),
        ("server", SpanKind::Client, times.server),
        ("client", SpanKind::Internal, times.client),
    ];
    let span = |(name, kind, micros): (&str, SpanKind, u64)| {
        let time = start..start + micros;
        start = time.end;
        let server = event.server.as_ref().filter(|_| kind == SpanKind::Client);
        Span {
            name: name.into(),
            kind,
            time,
            attributes: server.map_or_else(Vec::new, |(_, address)| {
                endpoint(["server.address", "server.port"], address)
            }),
            has_failed: false,
        }
    };
    let has_lasted = |(name, _, micros): &(&str, SpanKind, u64)| *micros > 0 || *name == "queue";
    phases.into_iter().filter(has_lasted).map(span).collect()
}

fn attributes(statement: &StatementSpan) -> Attributes {
    let event = &statement.event;
    let system = match statement.protocol {
        Protocol::Mysql => "mysql",
        Protocol::Pgsql => "postgresql",
    };
    let mut all = vec![
        ("db.system.name", text(system)),
        ("db.namespace", text(&event.schema)),
        ("db.operation.name", text(statement.command)),
        ("db.query.text", text(&statement.text)),
        ("db.response.returned_rows", number(event.rows_sent)),
        ("quorumsql.user", text(&event.user)),
        ("quorumsql.session_id", number(event.session.into())),
        (
            "quorumsql.digest",
            Value::Text(format!("0x{:016X}", event.digest)),
        ),
    ];
    all.extend(endpoint(["client.address", "client.port"], &event.client));
    if let Some(rows) = event.rows_affected {
        all.push(("quorumsql.rows_affected", number(rows)));
    }
    if let Some((hostgroup, _)) = &event.server {
        all.push(("quorumsql.hostgroup", number(hostgroup.0.into())));
    }
    // Omit the error message, which may quote values.
    if let Some(error) = &event.error {
        let code = match statement.protocol {
            Protocol::Mysql => error.number.to_string(),
            Protocol::Pgsql => error.sqlstate.clone(),
        };
        all.extend(["db.response.status_code", "error.type"].map(|key| (key, text(&code))));
    }
    all
}

/// The attributes for `address`, which is `host:port` or the path of a socket.
fn endpoint([host_key, port_key]: [&'static str; 2], address: &str) -> Attributes {
    let parts = address.rsplit_once(':');
    match parts.and_then(|(host, port)| Some((host, port.parse().ok()?))) {
        Some((host, port)) => vec![
            (host_key, text(host.trim_matches(['[', ']']))),
            (port_key, number(port)),
        ],
        None => vec![(host_key, text(address))],
    }
}

fn text(text: &str) -> Value {
    Value::Text(text.into())
}

fn number(number: u64) -> Value {
    Value::Number(i64::try_from(number).unwrap_or(i64::MAX))
}
