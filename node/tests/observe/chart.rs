//! The Helm chart's objects for the Prometheus Operator.

use quorumsql_harness::certificates::Files;
use quorumsql_harness::process::{python_program, run};
use serde_json::{Value, json};

use crate::prometheus::{list, read, shipped, text};

const JOB: &str = "quorumsql/shop/db";
const RUNBOOK: &str = "https://docs.example.com/alerts.html";

fn parse(yaml: &str) -> Vec<Value> {
    let script = "import json, sys, yaml; print(json.dumps(list(yaml.safe_load_all(sys.argv[1]))))";
    serde_json::from_str(&run(&[&python_program(), "-c", script, yaml])).unwrap()
}

/// The objects of the release `db` that belong to the operator.
fn render(values: &str) -> Vec<Value> {
    let chart = shipped("deploy/helm/quorumsql").display().to_string();
    let values = format!("--set=image.repository=quorumsql,{values}");
    let yaml = run(&["helm", "template", "db", &chart, "-n", "shop", &values]);
    let mut objects = parse(&yaml);
    objects.retain(|object| object["apiVersion"] == "monitoring.coreos.com/v1");
    objects.sort_by_key(|object| object["kind"].to_string());
    objects
}

fn rules(file: &Value) -> Vec<&Value> {
    let groups = list(&file["groups"]).iter();
    groups.flat_map(|group| list(&group["rules"])).collect()
}

#[test]
fn the_chart_scrapes_with_tls_and_has_the_shipped_rules_for_its_own_job() {
    assert!(render("replicas=3").is_empty());
    let objects = render(&format!(
        "serviceMonitor.enabled=true,serviceMonitor.secret=scraper,serviceMonitor.caSecret=issuer,\
         serviceMonitor.labels.release=1,prometheusRule.enabled=true,prometheusRule.runbookUrl={RUNBOOK}"
    ));
    let [rule_file, monitor] = &objects[..] else {
        panic!("{objects:?}");
    };
    assert_eq!(monitor["metadata"]["labels"]["release"], "1");
    let endpoint = &monitor["spec"]["endpoints"][0];
    assert_eq!(endpoint["scheme"], "https");
    assert_eq!(endpoint["basicAuth"]["password"]["name"], "scraper");
    let authority = json!({"secret": {"name": "issuer", "key": "ca.crt"}});
    let tls = json!({"serverName": "localhost", "ca": authority});
    assert_eq!(endpoint["tlsConfig"], tls);
    assert_eq!(endpoint["relabelings"][0]["replacement"], JOB);

    // Helm reads no file outside the chart, so the only copy is there. `sed -i` would replace the link.
    let link = shipped("deploy/prometheus/rules.yml");
    assert!(link.is_symlink(), "the rules have two sources");
    let source = parse(&read(&link));
    let originals = rules(&source[0]);
    let rendered = rules(&rule_file["spec"]);
    assert_eq!(rendered.len(), originals.len());
    for (rule, original) in rendered.into_iter().zip(originals) {
        let link = format!("{RUNBOOK}#{}", text(&original["alert"]).to_lowercase());
        assert_eq!(rule["annotations"]["runbook_url"], link);
        assert_eq!(rule["labels"]["severity"], original["labels"]["severity"]);
        assert!(text(&rule["expr"]).contains(JOB), "{rule}");
    }
    step!(only_the_own_job_alerts(&rule_file["spec"]));
}

/// Two clusters have no quorum, and after two minutes the release's own pods are gone.
fn only_the_own_job_alerts(rule_file: &Value) {
    let series = |name: &str, job: &str, values: &str| json!({"series": format!("{name}{{job=\"{job}\"}}"), "values": values});
    let firing = |time: &str, alert: &str| {
        let labels = format!(r#"{{alertname="{alert}",job="{JOB}",namespace="shop"}}"#);
        json!({
            "expr": r#"count by (alertname, job, namespace) (ALERTS{alertstate="firing"})"#,
            "eval_time": time,
            "exp_samples": [{"labels": labels, "value": 1}],
        })
    };
    let files = Files::default();
    let test = json!({
        "rule_files": [files.write("rules.yml", &rule_file.to_string())],
        "tests": [{
            "interval": "1m",
            "input_series": [
                series("up", JOB, "1 1 1 stale"),
                series("quorumsql_raft_has_quorum", JOB, "0 0 0 stale"),
                series("up", "quorumsql/shop/other", "0x5"),
                series("quorumsql_raft_has_quorum", "quorumsql/shop/other", "0x5"),
            ],
            "promql_expr_test": [
                firing("2m", "QuorumsqlNoQuorum"),
                firing("5m", "QuorumsqlClusterDown"),
            ],
        }],
    });
    let path = files.write("test.yml", &test.to_string());
    let _passed = run(&["promtool", "test", "rules", path.to_str().unwrap()]);
}
