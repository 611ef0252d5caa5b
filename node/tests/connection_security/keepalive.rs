//! The effect of `*-use_tcp_keepalive` and `*-tcp_keepalive_time` on the kernel's sockets.

use std::io::{BufRead as _, BufReader, Write as _};
use std::process::Stdio;

use quorumsql_harness::process::run;
use quorumsql_harness::wait::{PATIENCE, contains, wait_for};

use crate::lab::Lab;

pub(crate) fn check(lab: &Lab) {
    assert_eq!(lab.set(&[("tcp_keepalive_time", "3000")]), "");
    awaits_timers(lab, "keepalive,49min");
    let warning = lab.set(&[("use_tcp_keepalive", "false")]);
    assert!(warning.contains("use_tcp_keepalive is false"), "{warning}");
    lab.awaits_log("use_tcp_keepalive is false");
    awaits_timers(lab, "none");
    lab.set(&[("use_tcp_keepalive", "true")]);
}

/// Looks at the node's two sockets of a new session with a new server connection.
fn awaits_timers(lab: &Lab, expected: &str) {
    lab.ask(1, "PROXYSQL FLUSH POOL");
    let login = lab.login("demo", "demo");
    let mut command = lab.client(&login);
    let mut client = command
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let own_port = lab.pick(
        "SELECT concat('port ', substring_index(host, ':', -1)) \
         FROM information_schema.processlist WHERE id = connection_id()",
        "SELECT 'port ' || inet_client_port()",
    );
    let sql = format!(
        "BEGIN; CREATE TEMPORARY TABLE {}t (a INT); {own_port};",
        lab.pick("demo.", "")
    );
    writeln!(client.stdin.as_ref().unwrap(), "{sql}").unwrap();
    let mut lines = BufReader::new(client.stdout.take().unwrap()).lines();
    let port = lines.find_map(|line| Some(line.unwrap().strip_prefix("port ")?.to_owned()));
    let (host, listener) = &login.address;
    for filter in [
        format!("src {host}:{listener}"),
        format!(
            "sport = :{} and dport = :{}",
            port.unwrap(),
            lab.server_port
        ),
    ] {
        wait_for(expected, PATIENCE, || {
            let socket = run(&["ss", "-Htno", "state", "established", &filter]);
            let has_no_timer = !socket.is_empty() && !socket.contains("timer:");
            contains(if has_no_timer { "none".into() } else { socket }, expected)
        });
    }
    drop(client.stdin.take());
    assert!(client.wait().unwrap().success());
}
