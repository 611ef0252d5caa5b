//! Prometheus scrapes three nodes under load, one of them as if from another machine, and evaluates
//! all that is shipped. The nodes have the demo's databases, which come with MCP and retrieval.

use std::collections::BTreeSet;
use std::process::Command;
use std::time::UNIX_EPOCH;

use quorumsql_harness::certificates::{Authority, Files, Validity};
use quorumsql_harness::client::{Client, Protocol};
use quorumsql_harness::process::{free_port, run};
use quorumsql_harness::wait::eventually;
use serde_json::{Value, json};

use crate::lab::{Lab, POLLING};
use crate::prometheus::{Prometheus, curl, list, read, shipped, text};

const PASSWORD: &str = "scraper's secret";

/// An address of this machine that nodes do not take for loopback. Local connections to the address
/// also have that source.
struct OuterAddress(String);

impl OuterAddress {
    /// In the range that is reserved for benchmarks, and as unique as the demo's `net`.
    fn add(net: &str) -> Self {
        let address = net.replacen("127", "198.18", 1);
        let _quiet = run(&["ip", "address", "replace", &address, "dev", "lo"]);
        Self(address)
    }
}

impl Drop for OuterAddress {
    fn drop(&mut self) {
        let own = format!("{}/32", self.0);
        let mut ip = Command::new("ip");
        let _removed = ip.args(["address", "delete", &own, "dev", "lo"]).status();
    }
}

/// An expression that must have a result, and the labels that are shown of that.
#[derive(PartialEq, Eq, PartialOrd, Ord, Debug)]
struct Expectation {
    expression: String,
    labels: Vec<String>,
}

impl Expectation {
    fn is_met(&self, prometheus: &Prometheus) -> bool {
        let has_labels = |series: &Value| self.labels.iter().all(|it| !series[it].is_null());
        prometheus.query(&self.expression).iter().any(has_labels)
    }

    /// Whether there is a result only in a managed domain, or after a failover.
    fn needs_promotion(&self) -> bool {
        let series = ["protected", "rehearsal", "writer_changed"];
        series.iter().any(|name| {
            let name = format!("quorumsql_failover_{name}");
            self.expression.contains(&name)
        })
    }
}

#[test]
async fn prometheus_evaluates_every_rule_and_dashboard() {
    let mut lab = Lab::start(3, &[], &vec![("QUORUMSQL_DEMO_NO_MCP", "false".into())]);
    let outer = OuterAddress::add(&lab.demo.net);
    let remote = format!("{}:6070", outer.0);
    configure(&lab).await;
    lab.demo.kill(3);

    let local = [1, 2].map(|node| format!("{}:6070", lab.demo.host(node)));
    let targets = [&local[..], std::slice::from_ref(&remote)].concat();
    let authority = lab.demo.node_dir(1).join("data/tls/client-ca.pem");
    let prometheus = Prometheus::start(&targets, &authority, PASSWORD);
    expect_alerts(&prometheus, &["NodeDown", "VoterUnreachable"]).await;

    let environment = vec![("QUORUMSQL_LISTEN__HTTP", remote.clone())];
    lab.restart(3, &environment).await;
    expect_alerts(&prometheus, &[]).await;
    step!(only_a_stats_account_scrapes_from_elsewhere(
        &remote,
        authority.to_str().unwrap()
    ));

    let _files = make_trouble(&lab).await;
    step!(all_expressions_have_results(&lab, &prometheus).await);
    expect_alerts(&prometheus, &["CertificateExpires", "ServerOutOfUse"]).await;
    let expired = prometheus.query("quorumsql_tls_not_after_seconds < time()");
    assert!(expired.iter().all(|it| it["certificate"] == "mysql_p2s"));
    let lasting = "count by (certificate) (quorumsql_tls_not_after_seconds > time())";
    assert_eq!(prometheus.query(lasting).len(), 3);
    for rule in prometheus.rules() {
        assert_eq!(rule["health"], "ok", "{rule}");
        let alerts = rule["alerts"].to_string();
        assert!(!alerts.contains("error expanding"), "{rule}");
    }
}

#[test]
async fn the_dashboards_show_a_promotion() {
    let lab = Lab::start(1, &["--managed"], &Vec::new());
    let host = lab.demo.host(1);
    let authority = lab.demo.node_dir(1).join("data/tls/client-ca.pem");
    let prometheus = Prometheus::start(&[format!("{host}:6070")], &authority, PASSWORD);
    let dashboards = of_dashboards();
    // Waits until a query of the dashboards on `series` has a result that passes `test`.
    let shows = async |series: &str, test: &str| {
        let queries = dashboards.iter().map(|it| &it.expression);
        let queries: Vec<_> = queries.filter(|query| query.contains(series)).collect();
        eventually(&format!("{series} {test}"), POLLING, async || {
            let passes =
                |query: &&String| !prometheus.query(&format!("({query}) {test}")).is_empty();
            queries.iter().any(passes)
        })
        .await;
    };
    let with = |label: &str, value: &str| {
        format!(r#"and on ({label}) label_replace(vector(1), "{label}", "{value}", "", "")"#)
    };
    shows("failover_protected", "== 1").await;
    shows("failover_rehearsal", "== 1").await;
    let changes = "quorumsql_failover_writer_changed_timestamp_seconds";
    assert!(prometheus.query(changes).is_empty());

    let killed_ms = UNIX_EPOCH.elapsed().unwrap().as_millis();
    let advice = lab.demo.process.output();
    let kill = advice.lines().find(|line| line.ends_with(".sh kill"));
    let _killed = run(&["sh", "-c", kill.unwrap()]);
    let former = with("former", &format!("{host}:6141"));
    // Grafana takes the value of an annotation as milliseconds.
    let in_time = format!("> {killed_ms} < time() * 1000 + 1000 {former}");
    shows(changes, &in_time).await;
    // The last standby would have nobody to confirm its commits.
    shows("failover_rehearsal", "== 4").await;
    shows("quorumsql_problem{", &with("name", "needs_rejoin")).await;
    for expectation in dashboards.iter().filter(|it| it.needs_promotion()) {
        let what = format!("{expectation:?}");
        eventually(&what, POLLING, async || expectation.is_met(&prometheus)).await;
    }
}

async fn configure(lab: &Lab) {
    let password = PASSWORD.replace('\'', "''");
    lab.sql(&format!(
        "SET admin-stats_credentials = 'stats:stats;prometheus:{password}'; \
         SET admin-admin_credentials = 'admin:admin;operator:secret'; \
         LOAD ADMIN VARIABLES TO RUNTIME; SAVE ADMIN VARIABLES TO DISK; \
         INSERT INTO workload_tenants (protocol, tenant) VALUES ('mysql', 'all'); \
         INSERT INTO workload_breakers (breaker_id, protocol, protected_hostgroups, p99_factor, \
         queue_limit_ms) VALUES ('guard', 'mysql', '10', 0, 0); \
         LOAD WORKLOAD TO RUNTIME"
    ))
    .await;
}

/// Waits until these alerts are active; with none named, until no alert about a fault is.
async fn expect_alerts(prometheus: &Prometheus, expected: &[&str]) {
    // These two alerts look back for minutes, and may have been caused by a busy machine.
    let is_lasting = |name: &String| matches!(&**name, "FrequentElections" | "WriterChanged");
    eventually(&format!("the alerts {expected:?}"), POLLING, async || {
        let mut active = prometheus.alerts();
        active.retain(|name| !is_lasting(name));
        let has_all = expected.iter().all(|it| active.contains(&(*it).into()));
        if has_all && active.is_empty() == expected.is_empty() {
            Ok(())
        } else {
            Err(format!("{active:?}"))
        }
    })
    .await;
}

fn only_a_stats_account_scrapes_from_elsewhere(remote: &str, authority: &str) {
    let good = format!("prometheus:{PASSWORD}");
    let route = format!("::{remote}");
    for (scheme, path, account, expected) in [
        ("http", "readyz", "", 200),
        ("https", "readyz", "", 200),
        ("http", "metrics", "", 403),
        ("http", "metrics", &good, 403),
        ("https", "metrics", "", 401),
        ("https", "metrics", "prometheus:wrong", 401),
        ("https", "metrics", "stats:stats", 401),
        ("https", "metrics", "operator:secret", 401),
        ("https", "metrics", &good, 200),
    ] {
        let url = format!("{scheme}://localhost:6070/{path}");
        let mut args = vec![&*url, "--connect-to", &route, "--cacert", authority];
        if !account.is_empty() {
            args.extend(["--user", account]);
        }
        let (status, body) = curl(&args);
        assert_eq!(status, expected, "{url} as {account}: {body}");
        let has_metrics = body.contains("quorumsql_build_info");
        assert_eq!(has_metrics, path == "metrics" && expected == 200);
    }
}

/// Adds a replica that is down, for which the node has a client certificate that has expired.
async fn make_trouble(lab: &Lab) -> Files {
    let files = Files::default();
    let port = free_port();
    let expired = Authority::new("ca").issue(&["node"], Validity::Expired);
    let certificate = files.write("cert.pem", &expired.certificate);
    let key = files.write("key.pem", &expired.key);
    lab.sql(&format!(
        "SET mysql-ssl_p2s_cert = '{}'; SET mysql-ssl_p2s_key = '{}'; \
         LOAD MYSQL VARIABLES TO RUNTIME; \
         INSERT INTO mysql_servers (hostgroup_id, hostname, port, use_ssl) \
         VALUES (20, '127.0.0.1', {port}, 1); LOAD MYSQL SERVERS TO RUNTIME FORCE",
        certificate.display(),
        key.display()
    ))
    .await;
    files
}

async fn all_expressions_have_results(lab: &Lab, prometheus: &Prometheus) {
    let mut missing: BTreeSet<_> = of_rules(prometheus).chain(of_dashboards()).collect();
    missing.retain(|it| !it.needs_promotion());
    let named: Vec<_> = missing.iter().flat_map(series_of).collect();
    missing.extend(named);
    let mut clients = Vec::new();
    for (node, protocol) in (1..=3).flat_map(|node| Protocol::BOTH.map(|it| (node, it))) {
        clients.push(lab.client(node, protocol).await);
    }
    eventually("a call of MCP", POLLING, async || call_mcp(lab)).await;
    eventually("results of all queries", POLLING, async || {
        for client in &mut clients {
            load(client).await;
        }
        missing.retain(|it| !it.is_met(prometheus));
        let all = missing.is_empty().then_some(());
        all.ok_or_else(|| format!("no results of {missing:#?}"))
    })
    .await;
}

async fn load(client: &mut Client) {
    for _ in 0..10 {
        client.query("SELECT count(*) FROM orders").await.unwrap();
    }
    let write = "UPDATE greetings SET text = text WHERE id = 0";
    client.query(write).await.unwrap();
    client.query("SELECT * FROM absent").await.unwrap_err();
}

fn call_mcp(lab: &Lab) -> bool {
    let directory = lab.demo.node_dir(1);
    let token = read(&directory.with_file_name("mcp-token"));
    let arguments = json!({"target_id": "shop", "sql": "SELECT 1"});
    let params = json!({"name": "run_sql_readonly", "arguments": arguments});
    let call = json!({"jsonrpc": "2.0", "id": 1, "method": "tools/call", "params": params});
    let (status, _) = curl(&[
        &format!("https://{}:6071/mcp", lab.demo.host(1)),
        "--cacert",
        directory.join("data/tls/client-ca.pem").to_str().unwrap(),
        "--oauth2-bearer",
        token.trim(),
        "--json",
        &call.to_string(),
    ]);
    status == 200
}

/// Each rule without the threshold, to show that the operands have matching labels.
fn of_rules(prometheus: &Prometheus) -> impl Iterator<Item = Expectation> {
    prometheus.rules().into_iter().filter_map(|rule| {
        let severity = rule["labels"]["severity"].as_str();
        let mut parts = text(&rule["query"]).rsplitn(3, ' ');
        assert!(parts.next().unwrap().parse::<f64>().is_ok(), "{rule}");
        // A rule that takes a problem's severity has no series without that problem.
        severity.map(|_| Expectation {
            expression: parts.nth(1).unwrap().into(),
            labels: words_behind("$labels.", text(&rule["annotations"]["summary"])),
        })
    })
}

/// The expressions of all panels, annotations and variables, with "All" chosen.
fn of_dashboards() -> Vec<Expectation> {
    let mut all = Vec::new();
    for file in shipped("deploy/grafana").read_dir().unwrap() {
        let mut source = read(&file.unwrap().path()).replace("$__rate_interval", "1m");
        let dashboard: Value = serde_json::from_str(&source).unwrap();
        for variable in list(&dashboard["templating"]["list"]) {
            let value = variable["allValue"].as_str().unwrap_or("quorumsql");
            source = source.replace(&format!("${}", text(&variable["name"])), value);
        }
        let dashboard: Value = serde_json::from_str(&source).unwrap();
        for variable in list(&dashboard["templating"]["list"]) {
            if let Some(arguments) = text(&variable["query"]).strip_prefix("label_values(") {
                let (series, label) = arguments.rsplit_once(", ").unwrap();
                all.push(Expectation {
                    expression: series.into(),
                    labels: vec![label.trim_end_matches(')').into()],
                });
            }
        }
        for annotation in list(&dashboard["annotations"]["list"]) {
            let texts = ["titleFormat", "textFormat"].map(|key| text(&annotation[key]));
            all.push(Expectation {
                expression: text(&annotation["expr"]).into(),
                labels: words_behind("{{", &texts.concat()),
            });
        }
        let panels = list(&dashboard["panels"]).iter();
        let targets = panels.flat_map(|panel| list(&panel["targets"]));
        all.extend(targets.map(|target| Expectation {
            expression: text(&target["expr"]).into(),
            labels: words_behind("{{", target["legendFormat"].as_str().unwrap_or_default()),
        }));
    }
    assert!(!all.is_empty());
    all
}

/// The series that an expression names, each by itself: `or` would hide one that is absent.
fn series_of(of: &Expectation) -> Vec<Expectation> {
    let words = of.expression.split(|sign| !is_in_word(sign));
    let names = words.filter(|word| word.contains("sql_"));
    let alone = |name: &str| Expectation {
        expression: name.into(),
        labels: Vec::new(),
    };
    names.map(alone).collect()
}

fn words_behind(mark: &str, text: &str) -> Vec<String> {
    let word = |rest: &str| rest.chars().take_while(|sign| is_in_word(*sign)).collect();
    text.split(mark).skip(1).map(word).collect()
}

fn is_in_word(sign: char) -> bool {
    sign.is_ascii_alphanumeric() || sign == '_'
}
