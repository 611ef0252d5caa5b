//! A server whose every answer takes longer than `connect_timeout_server`.

use std::time::Duration;

use quorumsql_harness::servers::Relay;

use crate::lab::Lab;

pub(crate) fn check(lab: &Lab) {
    let relay = Relay::start("127.0.0.1", 0, &format!("127.0.0.1:{}", lab.server_port));
    relay.delay_answers(Duration::from_millis(250));
    let move_to = |port| {
        lab.load(
            "SERVERS",
            &format!("UPDATE {{p}}_servers SET port = {port}"),
        )
    };
    lab.set(&[
        ("connect_timeout_server", "100"),
        ("monitor_enabled", "false"),
    ]);
    move_to(relay.address.port());
    lab.awaits(&lab.login("demo", "demo"), "SELECT 6 * 7", "42");
    move_to(lab.server_port);
    lab.set(&[
        ("connect_timeout_server", "10000"),
        ("monitor_enabled", "true"),
    ]);
}
