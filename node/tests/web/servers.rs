//! The list of servers, through REST and as the beginning of `ctl status`.

use std::process::Command;

use quorumsql_harness::cluster::Demo;
use quorumsql_harness::wait::{PATIENCE, equal, wait_for};

use crate::client::Rest;

#[has_steps]
pub(crate) fn check(demo: &Demo) {
    step!(ctl_status_begins_with_them(demo));
    step!(connections_of_other_nodes_count(demo));
}

fn ctl_status_begins_with_them(demo: &Demo) {
    let expected = "protocol role state lag\n\
        mysql writer online -\nmysql reader online 0\nmysql reader online 0\n\
        pgsql writer online -\npgsql reader online 0\npgsql reader online 0\n";
    wait_for("the servers in ctl status", PATIENCE, || {
        let output = demo.ctl(2).arg("status").output().unwrap();
        let text = String::from_utf8(output.stdout).unwrap();
        let brief = |line: &str| {
            let cells = Vec::from_iter(line.split_whitespace());
            format!("{} {}\n", cells[0], cells[3..6].join(" "))
        };
        let servers = text.lines().take_while(|line| !line.is_empty());
        equal(servers.map(brief).collect::<String>(), expected)
    });
}

fn connections_of_other_nodes_count(demo: &Demo) {
    // The connection is in the pool of another node.
    let client = Command::new("mariadb")
        .args([
            "--no-defaults",
            "-h",
            &demo.host(1),
            "-P6033",
            "-udemo",
            "-pdemo",
        ])
        .args([
            "-e",
            "SELECT id FROM orders LIMIT 1; DELETE FROM orders WHERE id < 0",
            "demo",
        ])
        .output();
    assert!(client.unwrap().status.success());
    wait_for("a connection to the writer", PATIENCE, || {
        let list = Rest::new(demo, 2, "stats").get("/servers").ok();
        list["servers"][0]["idle_connections"].as_u64() > Some(0)
    });
}
