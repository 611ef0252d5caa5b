//! The spans of statements.

use std::process::Command;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use quorumsql_harness::certificates::Authority;
use quorumsql_harness::client::{Client, FORMS, Form, Protocol};
use quorumsql_harness::cluster::binary;
use quorumsql_harness::process::Signal;
use quorumsql_harness::wait::{equal, eventually};

use crate::collector::{Collector, Traced, duration};
use crate::lab::{Lab, POLLING};

const CALLER_SPAN: &str = "00f067aa0ba902b7";

/// An application that has started a trace.
struct Caller {
    trace: String,
}

impl Caller {
    fn new() -> Self {
        static NEXT: AtomicU64 = AtomicU64::new(1);
        let trace = format!("{:032x}", NEXT.fetch_add(1, Ordering::Relaxed));
        Self { trace }
    }

    /// Adds the trace to `sql`, as sqlcommenter does.
    fn tag(&self, sql: &str) -> String {
        let trace = &self.trace;
        format!("{sql} /*route='hunter2',traceparent='00-{trace}-{CALLER_SPAN}-01'*/")
    }

    async fn span(&self, collector: &Collector, name: &str) -> Traced {
        let what = format!("{name} in trace {}", self.trace);
        let traced = collector
            .statement(&what, |it| it["trace"] == self.trace && it["name"] == name)
            .await;
        assert_eq!(traced.span["parent"], CALLER_SPAN);
        traced
    }
}

#[has_steps]
pub(crate) async fn statements(lab: &Lab, collector: &Collector, protocol: Protocol) {
    // Slow statements are sampled, and on a busy machine any may be slow.
    lab.set(protocol, "long_query_time", "1000000").await;
    let client = &mut lab.client(1, protocol).await;
    let unsampled = Caller::new();
    let sql = unsampled.tag("SELECT 1").replace("-01'", "-00'");
    client.query(&sql).await.unwrap();
    let malformed = "SELECT 1 AS untraced /*traceparent='00-0-0-01'*/";
    assert_eq!(client.values(Form::Text, malformed).await, "1");

    for form in FORMS {
        step!(a_select_is_a_child_of_its_caller(collector, client, protocol, form).await);
        step!(an_error_shows_its_code(collector, client, protocol, form).await);
    }
    step!(a_wait_for_the_pool_is_queue(lab, collector, protocol).await);
    step!(a_slow_statement_begins_a_trace(lab, collector, client, protocol).await);

    // Spans arrive in order, so those of the first statements would be here by now.
    let all = collector.process.output();
    for absent in [&unsampled.trace, "untraced", "hunter2"] {
        assert!(!all.contains(absent), "{absent} in {all}");
    }
}

async fn a_select_is_a_child_of_its_caller(
    collector: &Collector,
    client: &mut Client,
    protocol: Protocol,
    form: Form,
) {
    let caller = Caller::new();
    let sleep = protocol.pick("SLEEP", "pg_sleep");
    let sql = format!("SELECT 'hunter2' AS a FROM (SELECT {sleep}(0.05)) AS t");
    let sql = caller.tag(&format!("/* create_new_connection=1 */ {sql}"));
    assert_eq!(client.values(form, &sql).await, "hunter2");
    let traced = caller.span(collector, "SELECT").await;
    let masked = format!("SELECT ? AS a FROM (SELECT {sleep}(?)) AS t");
    for (key, expected) in [
        ("db.system.name", protocol.pick("mysql", "postgresql")),
        ("db.namespace", "demo"),
        ("db.query.text", &masked),
        ("quorumsql.user", "demo"),
    ] {
        assert_eq!(traced.attribute(key), expected, "{traced:?}");
    }
    assert_eq!(traced.attribute("db.response.returned_rows"), 1);
    assert_eq!(traced.span["failed"], false);
    let resource = &traced.span["resource"];
    let named = ["service.name", "quorumsql.node", "region"].map(|key| &resource[key]);
    assert_eq!(named, ["quorumsql", "node1", "north"]);
    assert_eq!(traced.span["headers"]["x-team"], "dba");

    let server = traced.child("server");
    assert!(duration(server) >= Duration::from_millis(50), "{traced:?}");
    assert_eq!(server["attributes"]["server.address"], "127.0.0.1");
    assert_eq!(traced.child("queue")["start"], traced.span["start"]);
    let parts: Duration = traced.children.iter().map(duration).sum();
    assert_eq!(parts, duration(&traced.span));
    match form {
        Form::Text => assert_eq!(traced.child("connect")["end"], server["start"]),
        Form::Prepared => drop(caller.span(collector, "PREPARE SELECT").await),
    }
}

async fn an_error_shows_its_code(
    collector: &Collector,
    client: &mut Client,
    protocol: Protocol,
    form: Form,
) {
    // Each server quotes the value in the error message.
    let caller = Caller::new();
    let sql = "SELECT 1 1 'hunter2'";
    let sql = caller.tag(protocol.pick(sql, "SELECT 'hunter2'::int"));
    let error = client.run(form, &sql).await.unwrap_err();
    assert!(error.message.contains("hunter2"), "{error:?}");
    let name = match form {
        Form::Text => "SELECT",
        Form::Prepared => "PREPARE SELECT",
    };
    let traced = caller.span(collector, name).await;
    assert_eq!(traced.span["failed"], true);
    assert_eq!(traced.attribute("db.response.status_code"), &*error.code);
}

async fn a_wait_for_the_pool_is_queue(lab: &Lab, collector: &Collector, protocol: Protocol) {
    let limit = async |count: u32| {
        let update = format!("UPDATE {{p}}_servers SET max_connections = {count}");
        let sql = update + "; LOAD {p} SERVERS TO RUNTIME";
        lab.sql(&protocol.expand(&sql)).await;
    };
    let series = |name: &str| lab.metric(&protocol.expand(name));
    lab.set(protocol, "connect_timeout_server_max", "100000")
        .await;
    limit(1).await;
    eventually("a pool of one connection", POLLING, async || {
        let sql = "SELECT max(ConnUsed + ConnFree) <= 1 FROM stats_{p}_connection_pool";
        lab.sql(&protocol.expand(sql)).await == [["1"]]
    })
    .await;
    let mut holder = lab.client(1, protocol).await;
    let mut waiter = lab.client(1, protocol).await;
    for sql in ["BEGIN", "SELECT 1"] {
        holder.query(sql).await.unwrap();
    }
    let caller = Caller::new();
    let sql = caller.tag("/* hostgroup=10 */ SELECT 2");
    let release = async {
        let waiting = "proxysql_client_connections_waiting{protocol='{p}'}";
        eventually("a client that waits", POLLING, async || {
            equal(series(waiting), 1.0)
        })
        .await;
        let seen = Instant::now();
        assert_eq!(series(waiting), 1.0);
        let waited = seen.elapsed();
        holder.query("COMMIT").await.unwrap();
        waited
    };
    let (answer, waited) = tokio::join!(waiter.values(Form::Text, &sql), release);
    assert_eq!(answer, "2");
    let traced = caller.span(collector, "SELECT").await;
    assert!(duration(traced.child("queue")) >= waited, "{traced:?}");
    let sum = series("quorumsql_connection_wait_seconds_sum{protocol='{p}',hostgroup='10'}");
    assert!(sum >= waited.as_secs_f64());
    limit(100).await;
}

async fn a_slow_statement_begins_a_trace(
    lab: &Lab,
    collector: &Collector,
    client: &mut Client,
    protocol: Protocol,
) {
    lab.set(protocol, "long_query_time", "10").await;
    let sleep = protocol.pick("SLEEP", "pg_sleep");
    let sql = format!("SELECT {sleep}(0.02) AS slow");
    client.query(&sql).await.unwrap();
    let text = sql.replace("0.02", "?");
    let is_it = |span: &serde_json::Value| span["attributes"]["db.query.text"] == text;
    assert_eq!(collector.statement(&sql, is_it).await.span["parent"], "");
    lab.set(protocol, "long_query_time", "1000000").await;
}

/// Statements go on while the collector takes nothing, and spans when it is back.
pub(crate) async fn slow_collector(lab: &Lab, collector: &Collector) {
    let client = &mut lab.client(1, Protocol::Mysql).await;
    let spans = |result| lab.metric(&format!("quorumsql_trace_spans_total{{result='{result}'}}"));
    let sql = Caller::new().tag("SELECT 1");
    client.query(&sql).await.unwrap();
    eventually("an exported span", POLLING, async || {
        spans("exported") > 0.0
    })
    .await;
    assert_eq!(spans("queue_full"), 0.0);
    collector.process.signal(Signal::STOP);
    eventually("a full queue", POLLING, async || {
        for _ in 0..200 {
            assert_eq!(client.values(Form::Text, &sql).await, "1");
        }
        spans("queue_full") > 0.0
    })
    .await;
    collector.process.signal(Signal::CONT);
    let caller = Caller::new();
    eventually("spans again", POLLING, async || {
        client.query(&caller.tag("SELECT 1")).await.unwrap();
        collector.process.output().contains(&caller.trace)
    })
    .await;
}

pub(crate) async fn other_settings(lab: &mut Lab, collector: &Collector) {
    let restart = async |lab: &mut Lab, more: &[(&'static str, &str)]| {
        let mut environment = collector.environment();
        environment.extend(
            more.iter()
                .map(|(name, value)| (*name, (*value).to_owned())),
        );
        lab.demo.kill(1);
        lab.restart(1, &environment).await;
        lab.client(1, Protocol::Mysql).await
    };

    let everything = [
        ("OTEL_SERVICE_NAME", "proxy"),
        ("OTEL_TRACES_SAMPLER", "always_on"),
        ("QUORUMSQL_OTEL__LITERALS", "true"),
        ("QUORUMSQL_OTEL__MAX_PER_SECOND", "1"),
    ];
    let mut client = restart(lab, &everything).await;
    let sql = "SELECT 'shown'";
    let over = "quorumsql_trace_statements_total{protocol='mysql',result='over_rate'}";
    eventually("statements beyond the rate", POLLING, async || {
        for _ in 0..10 {
            client.query(sql).await.unwrap();
        }
        lab.metric(over) > 0.0
    })
    .await;
    let is_it = |span: &serde_json::Value| span["attributes"]["db.query.text"] == sql;
    let traced = collector.statement(sql, is_it).await;
    assert_eq!(traced.span["resource"]["service.name"], "proxy");
    lab.sql("LOAD MYSQL SERVERS TO RUNTIME").await;
    eventually("a span of the control plane", POLLING, async || {
        collector.process.output().contains("admin.load")
    })
    .await;

    let other = collector
        .files
        .write("other.pem", &Authority::new("other").pem);
    let distrust = [("OTEL_EXPORTER_OTLP_CERTIFICATE", other.to_str().unwrap())];
    let mut client = restart(lab, &distrust).await;
    let caller = Caller::new();
    client.query(&caller.tag("SELECT 1")).await.unwrap();
    eventually("the reason in the log", POLLING, async || {
        let log = lab.demo.logs(1);
        let says = |line: &str| line.contains("cannot be exported") && line.contains("certificate");
        log.lines().any(says)
    })
    .await;
    assert!(lab.metric("quorumsql_trace_spans_total{result='failed'}") > 0.0);
    assert!(!collector.process.output().contains(&caller.trace));
    // A renewed authority counts without a restart.
    std::fs::copy(collector.files.path().join("ca.pem"), &other).unwrap();
    eventually("a span after the renewal", POLLING, async || {
        client.query(&caller.tag("SELECT 1")).await.unwrap();
        collector.process.output().contains(&caller.trace)
    })
    .await;

    let unspoken = ("OTEL_EXPORTER_OTLP_PROTOCOL", "http/protobuf");
    let mut client = restart(lab, &[unspoken]).await;
    assert_eq!(client.values(Form::Text, "SELECT 1").await, "1");
    assert!(lab.demo.logs(1).contains("no traces are exported"));
    let mut check = Command::new(binary());
    let config = lab.demo.node_dir(1).join("quorumsql.toml");
    check.args(["check-config", "--config"]).arg(config);
    let output = check
        .envs(collector.environment())
        .envs([unspoken])
        .output();
    let said = String::from_utf8(output.unwrap().stderr).unwrap();
    assert!(said.contains("only grpc is spoken"), "{said}");
}
