//! Slow faults: one node of three runs short of resources, is cut off from a server, and fills the
//! disk. Another node's list of problems warns in time, and blames only the faulty node.

use std::fs;
use std::io::Write as _;
use std::os::unix::fs::MetadataExt as _;
use std::os::unix::process::CommandExt as _;
use std::process::Command;

use quorumsql_harness::admin::admin;
use quorumsql_harness::client::Client;
use quorumsql_harness::network::Network;
use quorumsql_harness::process::{free_port, run};
use quorumsql_harness::servers::Relay;
use quorumsql_harness::wait::{equal, eventually};
use serde_json::Value;

use crate::lab::{Lab, PATIENT, POLLING};
use crate::prometheus::list;

const DISK_MIB: u32 = 200;
const HOSTS: &str = "127.0.0.1 localhost\n";
const DECAY: [&str; 5] = [
    "certificate_expiring node3",
    "clock_skew node3",
    "descriptors_low node3",
    "disk_low node3",
    "dns_failing node3",
];

#[test]
async fn the_troubles_of_one_node_are_listed_in_time_and_as_its_own() {
    let mut lab = Lab::start(3, &[], &Vec::new());
    let network = Network::of(&mut lab.demo, 3);
    restart_on_own_machine(&mut lab);
    // A user's hostgroup outside the domains, whose only server has a name.
    let writer = "SELECT hostname || ':' || port FROM mysql_servers WHERE hostgroup_id = 10";
    let writer = lab.sql(writer).await[0].concat();
    let port = free_port();
    let _relay = Relay::start("127.0.0.1", port, &writer);
    lab.sql(&format!(
        "SET mysql-monitor_ping_interval = 500; LOAD MYSQL VARIABLES TO RUNTIME; \
         INSERT INTO mysql_servers (hostgroup_id, hostname, port) VALUES (1, 'localhost', {port}); \
         INSERT INTO mysql_users (username, password, default_hostgroup) VALUES ('plain', 'x', 1); \
         LOAD MYSQL SERVERS TO RUNTIME; LOAD MYSQL USERS TO RUNTIME"
    ))
    .await;
    let series = format!("quorumsql_server_up{{protocol='mysql',endpoint='localhost:{port}'}}");
    eventually("the name in node 3's cache", POLLING, async || {
        equal(lab.metric_of(3, &series), 1.0)
    })
    .await;

    step!(shortages(&lab).await);
    step!(cut_off_from_a_server(&lab, &network, port).await);
    step!(full_disk(&lab).await);
}

async fn cut_off_from_a_server(lab: &Lab, network: &Network, port: u16) {
    network.cut_server(3, port);
    expect(lab, 1, &["node_cut_off node3: no_writer server_down"]).await;
    network.heal();
}

/// Gives node 3 a small disk, and a clock and a hosts file of its own.
fn restart_on_own_machine(lab: &mut Lab) {
    lab.demo.kill(3);
    lab.demo.move_to_small_disk(3, DISK_MIB);
    let [hosts, clock] = ["hosts", "clock"].map(|name| path(lab, name));
    fs::write(&hosts, HOSTS).unwrap();
    set_clock(lab, "+0");
    let library = format!(
        "/usr/lib/{}-linux-gnu/faketime/libfaketimeMT.so.1",
        std::env::consts::ARCH
    );
    let faked = [
        ("LD_PRELOAD", &*library),
        ("FAKETIME_TIMESTAMP_FILE", &clock),
        ("FAKETIME_CACHE_DURATION", "1"),
        ("DONT_FAKE_MONOTONIC", "1"),
    ];
    let script = r#"printf 'passwd: files\ngroup: files\nhosts: files\n' >"$0.nss" &&
        mount --bind "$0.nss" /etc/nsswitch.conf && mount --bind "$0" /etc/hosts && exec "$@""#;
    let wrapper = ["unshare", "--mount", "sh", "-c", script, &hosts];
    lab.demo
        .restart_under(3, &wrapper, &[faked, PATIENT].concat());
}

fn path(lab: &Lab, name: &str) -> String {
    lab.demo.node_dir(3).join(name).display().to_string()
}

fn set_clock(lab: &Lab, offset: &str) {
    fs::write(path(lab, "clock.next"), offset).unwrap();
    fs::rename(path(lab, "clock.next"), path(lab, "clock")).unwrap();
}

async fn set_certificate(lab: &Lab, days: &str) {
    let [certificate, key] =
        ["cert", "key"].map(|it| path(lab, &format!("data/tls/server-{it}.pem")));
    let request =
        "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=node3";
    let mut command = Vec::from_iter(request.split(' '));
    command.extend(["-days", days, "-out", &certificate, "-keyout", &key]);
    let _quiet = run(&command);
    let mut admin = Client::Mysql(admin(&lab.demo.host(3)).await);
    admin.query("PROXYSQL RELOAD TLS").await.unwrap();
}

fn ctl(lab: &Lab, node: usize, args: &[&str]) -> String {
    let mut ctl = lab.demo.ctl(node);
    ctl.env("QUORUMSQL_ADMIN_PASSWORD", "admin");
    String::from_utf8(ctl.args(args).output().unwrap().stdout).unwrap()
}

fn json(lab: &Lab, node: usize, verb: &str) -> Value {
    serde_json::from_str(&ctl(lab, node, &[verb, "-o", "json"])).unwrap_or_default()
}

/// Waits until a node lists exactly these problems, each with the nodes and the consequences.
async fn expect(lab: &Lab, node: usize, expected: &[&str]) {
    let words = |values: Vec<&Value>| {
        let mut words = Vec::from_iter(values.into_iter().filter_map(Value::as_str));
        words.sort_unstable();
        words.join(" ")
    };
    let describe = |problem: &Value| {
        let nodes = words(list(&problem["nodes"]).iter().collect());
        let beneath = words(
            list(&problem["consequences"])
                .iter()
                .map(|it| &it["kind"])
                .collect(),
        );
        let text = format!("{} {nodes}: {beneath}", problem["kind"].as_str().unwrap());
        text.trim_end_matches([':', ' ']).to_owned()
    };
    eventually("the problems", POLLING, async || {
        let status = json(lab, node, "status");
        let problems = status["problems"].as_array().ok_or("a status")?;
        let mut found = Vec::from_iter(problems.iter().map(describe));
        found.sort();
        (found == expected)
            .then_some(())
            .ok_or_else(|| format!("{expected:?}, but {problems:#?}"))
    })
    .await;
}

async fn shortages(lab: &Lab) {
    let pid = lab.demo.pid(3).to_string();
    // Only a process of the node's own group may change the node's limits.
    let group = fs::metadata(format!("/proc/{pid}")).unwrap().gid();
    let set_limit = |limit: f64| {
        let mut prlimit = Command::new("prlimit");
        prlimit.args(["--pid", &pid, &format!("--nofile={limit}:")]);
        assert!(prlimit.gid(group).status().unwrap().success());
    };
    let limit = lab.metric_of(3, "quorumsql_max_fds");
    set_limit(1024.0);
    fs::write(path(lab, "hosts"), "").unwrap();
    set_clock(lab, "+300");
    set_certificate(lab, "5").await;
    let filler = lab.metric_of(3, "quorumsql_disk_free_bytes") - 18e6;
    let _quiet = run(&[
        "fallocate",
        "-l",
        &filler.to_string(),
        &path(lab, "data/filler"),
    ]);
    expect(lab, 1, &DECAY).await;

    let text = ctl(lab, 1, &["status"]);
    assert!(
        text.contains("\nproblem 1  warning ") && !text.contains('`'),
        "{text}"
    );
    eventually("the findings of doctor", POLLING, async || {
        let findings = json(lab, 2, "doctor")["findings"].to_string();
        let has_all = ["expires in", "ahead of", "descriptors", "disk space", "DNS"]
            .map(|it| findings.contains(it));
        (has_all == [true; 5]).then_some(()).ok_or(findings)
    })
    .await;
    eventually("the figures", POLLING, async || {
        lab.metric_of(3, "quorumsql_dns_failing_names") == 1.0
            && lab.metric_of(3, "quorumsql_needed_fds") > 1024.0
            && lab.metric_of(3, "quorumsql_disk_free_bytes") < 20e6
            && (298.0..302.0).contains(&lab.metric("quorumsql_clock_offset_seconds{peer='node3'}"))
    })
    .await;

    set_limit(limit);
    fs::write(path(lab, "hosts"), HOSTS).unwrap();
    set_clock(lab, "+0");
    set_certificate(lab, "90").await;
    fs::remove_file(path(lab, "data/filler")).unwrap();
    expect(lab, 1, &[]).await;
}

async fn full_disk(lab: &Lab) {
    let mut filler = fs::File::create(path(lab, "data/filler")).unwrap();
    while filler.write_all(&vec![0; 1 << 20]).is_ok() {}
    let mut admin = Client::Mysql(admin(&lab.demo.host(1)).await);
    let mut number = 0;
    eventually("node 3 to leave consensus", POLLING, async || {
        number += 1;
        let comment = "x".repeat(60_000);
        let sql = format!(
            "INSERT INTO mysql_users (username, comment) VALUES ('u{number}', '{comment}')"
        );
        let _fails_if_node_3_leads = admin.query(&sql).await;
        equal(lab.metric_of(3, "quorumsql_raft_stopped"), 1.0)
    })
    .await;
    // A lost quorum would have been listed by the time that the node's trouble has this age.
    eventually("node 3 to miss its leader", POLLING, async || {
        let status = json(lab, 3, "status");
        let age = |since: &Value| Some(now_ms() - since.as_f64()?);
        status["leader_id"] == 0 && age(&status["problems"][0]["since_ms"]) > Some(7000.0)
    })
    .await;
    for node in 1..=3 {
        expect(lab, node, &["node_trouble node3: disk_low"]).await;
    }
}

fn now_ms() -> f64 {
    std::time::UNIX_EPOCH.elapsed().unwrap().as_secs_f64() * 1000.0
}
