//! The web port: variables, a restart, TLS, and a node without a quorum.

use std::net::TcpListener;
use std::time::{SystemTime, UNIX_EPOCH};

use quorumsql_harness::cluster::Demo;
use quorumsql_harness::process::{connects, free_port};
use quorumsql_harness::wait::{PATIENCE, wait_for};

use crate::client::{JSON, Rest, curl, wait_until_open};

#[has_steps]
pub(crate) fn check(demo: &mut Demo) {
    step!(a_view_is_current_on_request(demo));
    step!(variables_move_and_close_it(demo));
    step!(a_restart_refuses_nobody(demo));
    step!(off_loopback_it_has_tls(demo));
    step!(without_a_quorum_it_shows_what_it_knows(demo));
}

fn set(demo: &Demo, assignment: &str) {
    demo.admin(
        1,
        &format!("SET {assignment}; LOAD ADMIN VARIABLES TO RUNTIME"),
    );
}

fn variables_move_and_close_it(demo: &Demo) {
    let usual = format!("{}:6080", demo.host(1));
    let port = free_port();
    let moved = format!("{}:{port}", demo.host(1));
    let taken = TcpListener::bind(&moved).unwrap();
    set(demo, &format!("admin-web_port = {port}"));
    wait_for("a complaint", PATIENCE, || {
        demo.logs(1).contains("the web console cannot listen")
    });
    wait_for("the usual port to close", PATIENCE, || !connects(&usual));
    drop(taken);
    wait_for("the other port", PATIENCE, || {
        curl(&format!("http://{moved}/"), &[], "").status == 200
    });
    set(demo, "admin-web_enabled = false");
    wait_for("the other port to close", PATIENCE, || !connects(&moved));
    set(demo, "admin-web_port = 6080; SET admin-web_enabled = true");
    (1..=3).for_each(|node| wait_until_open(demo, node));
}

fn a_restart_refuses_nobody(demo: &Demo) {
    let address = format!("{}:6080", demo.host(2));
    demo.admin(2, "PROXYSQL RESTART");
    wait_for("the old process to stop", PATIENCE, || {
        assert!(connects(&address));
        demo.logs(2).contains("the old process stops")
    });
    wait_until_open(demo, 2);
}

fn off_loopback_it_has_tls(demo: &mut Demo) {
    demo.kill(3);
    let port = free_port();
    demo.restart_with(3, &[("QUORUMSQL_LISTEN__WEB", &format!("0.0.0.0:{port}"))]);
    let address = format!("{}:{port}", demo.host(3));
    let authority = demo.node_dir(3).join("data/tls/client-ca.pem");
    let options = ["--cacert", authority.to_str().unwrap(), "-H", JSON];
    let login = r#"{"user": "stats", "password": "stats"}"#;
    let answer = wait_for("a login by TLS", PATIENCE, || {
        let answer = curl(
            &format!("https://{address}/api/v1/session"),
            &options,
            login,
        );
        (answer.status == 200).then_some(answer)
    });
    assert!(answer.headers.contains("; secure"), "{answer:?}");
    assert_eq!(curl(&format!("http://{address}/"), &[], "").status, 0);
}

/// A dialog tells the consequences of an action from this list, just after the page has read it.
fn a_view_is_current_on_request(demo: &Demo) {
    let rest = Rest::new(demo, 1, "admin");
    for _ in 0..3 {
        rest.get("/stats/servers").ok();
        let asked = SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
        let current = rest.get_uncached("/stats/servers").ok();
        assert!(u128::from(current["time_ms"].as_u64().unwrap()) >= asked.as_millis());
    }
}

fn without_a_quorum_it_shows_what_it_knows(demo: &mut Demo) {
    demo.kill(2);
    demo.kill(3);
    let rest = Rest::new(demo, 1, "admin");
    let overview = wait_for("the loss of the quorum", PATIENCE, || {
        let overview = rest.get("/overview").ok();
        let cluster = &overview["cluster"];
        (cluster["quorum"]["reachable"] == 1 && cluster["read_only_reason"] != "")
            .then_some(overview)
    });
    assert_eq!(overview["failover"]["domains"].as_array().unwrap().len(), 2);
    let servers = rest.get("/stats/servers").ok();
    assert_eq!(servers["rows"].as_array().unwrap().len(), 6, "{servers}");
    assert!(
        servers["warnings"]
            .to_string()
            .contains("member node2 does not answer")
    );
    let history = rest.get("/config/history").ok();
    assert!(
        history["revisions"][0].is_object() && history["warnings"][0].is_string(),
        "{history}"
    );
    rest.sql("UPDATE mysql_servers SET weight = 2", &[])
        .is_refused(503, "READ_ONLY");
}
