//! A real Prometheus with the shipped configuration and rules.

use std::io::Write as _;
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use quorumsql_harness::certificates::Files;
use quorumsql_harness::own_file;
use quorumsql_harness::process::{Process, free_port, run};
use serde_json::Value;

pub(crate) struct Prometheus {
    _process: Process,
    address: String,
    _files: Files,
}

/// A file of the repository. Tests run in `node`.
pub(crate) fn shipped(path: &str) -> PathBuf {
    Path::new("..").join(path)
}

pub(crate) fn read(path: &Path) -> String {
    own_file::read_to_string(path).unwrap()
}

/// The status and the body.
pub(crate) fn curl(args: &[&str]) -> (u16, String) {
    let mut curl = Command::new("curl");
    curl.args(["-s", "--noproxy", "*", "-m", "30", "-w", "%{http_code}"]);
    let mut text = String::from_utf8(curl.args(args).output().unwrap().stdout).unwrap();
    let status = text.split_off(text.len() - 3);
    (status.parse().unwrap(), text)
}

impl Prometheus {
    pub(crate) fn start(targets: &[String], authority: &Path, password: &str) -> Self {
        let files = Files::default();
        let address = format!("127.0.0.1:{}", free_port());
        let write = |name: &str, text: &str| files.write(name, text).display().to_string();
        write("rules.yml", &read(&shipped("deploy/prometheus/rules.yml")));
        write("quorumsql-ca.pem", &read(authority));
        write("quorumsql-password", password);
        let config = read(&shipped("deploy/prometheus/prometheus.yml"))
            .replace("15s", "1s")
            .replace("5s", "1s")
            .replace("node1:6070, node2:6070, node3:6070", &targets.join(", "))
            // The name that every node's certificate has.
            .replace("tls_config:", "tls_config:\n      server_name: localhost");
        let config = write("prometheus.yml", &config);
        let _verdict = run(&["promtool", "check", "config", "--lint-fatal", &config]);
        let argv = [
            "prometheus".into(),
            format!("--config.file={config}"),
            format!("--storage.tsdb.path={}/data", files.path().display()),
            format!("--web.listen-address={address}"),
        ];
        let mut process = Process::start("prometheus", None, &argv, &files.path().join("log"));
        process.wait_ready(Duration::from_secs(60), || {
            curl(&[&format!("http://{address}/-/ready")]).0 == 200
        });
        Self {
            _process: process,
            address,
            _files: files,
        }
    }

    /// Without curl, whose hundreds of starts would take most of the test's time.
    fn get(&self, path: &str) -> Value {
        let mut socket = TcpStream::connect(&self.address).unwrap();
        let request = format!("GET /api/v1/{path} HTTP/1.0\r\n\r\n");
        socket.write_all(request.as_bytes()).unwrap();
        let response = std::io::read_to_string(socket).unwrap();
        let (_, body) = response.split_once("\r\n\r\n").unwrap();
        serde_json::from_str(body).expect(body)
    }

    /// The labels of each series of the result. An expression that Prometheus refuses is a failure.
    pub(crate) fn query(&self, expression: &str) -> Vec<Value> {
        let encoded: Vec<_> = expression.bytes().map(|it| format!("%{it:02X}")).collect();
        let answer = self.get(&format!("query?query={}", encoded.concat()));
        assert_eq!(answer["status"], "success", "{expression}: {answer}");
        let labels = |series: &Value| series["metric"].clone();
        list(&answer["data"]["result"]).iter().map(labels).collect()
    }

    pub(crate) fn rules(&self) -> Vec<Value> {
        let answer = self.get("rules");
        let groups = list(&answer["data"]["groups"]).iter();
        groups.flat_map(|it| list(&it["rules"])).cloned().collect()
    }

    /// The names of the alerts whose condition holds, without the prefix.
    pub(crate) fn alerts(&self) -> Vec<String> {
        let active = self.rules().into_iter();
        let active = active.filter(|rule| rule["state"] != "inactive");
        let name = |rule: Value| text(&rule["name"]).replace("Quorumsql", "");
        active.map(name).collect()
    }
}

pub(crate) fn list(value: &Value) -> &[Value] {
    value.as_array().unwrap()
}

pub(crate) fn text(value: &Value) -> &str {
    value.as_str().unwrap()
}
