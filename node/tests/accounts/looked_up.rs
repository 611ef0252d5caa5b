//! Users that are not in the tables, in both protocols.

use std::time::Instant;

use futures::future::join_all;
use quorumsql_harness::client::Form;
use quorumsql_harness::wait::{PATIENCE, equal, eventually};

use crate::lab::{HOME, Lab, await_hit};
use crate::{NODES, create, denied, raw, seen};

const CAROL: (&str, &str) = ("carol", "hers");

/// `switch` turns lookups on, and `asked` counts the lookups that have reached the server.
#[has_steps]
pub(crate) async fn check(lab: &Lab, switch: (&str, &str), asked: impl Fn() -> u64) {
    for name in ["carol", "dave", "barred"] {
        create(lab, name, "hers");
    }
    lab.set("connect_timeout_client", "120000").await;
    lab.set("auth_cache_ttl_ms", "3600000").await;
    let warning = lab.set(switch.0, switch.1).await;
    assert!(warning.contains("nobody is looked up until"), "{warning}");
    assert_eq!(seen(lab, 1, CAROL, "demo").await, denied(lab));
    let rows = format!(
        "INSERT INTO {{p}}_users (username, password, active, default_hostgroup) \
         VALUES ('*', 'unused', 1, {HOME}), ('barred', NULL, 0, {HOME})"
    );
    lab.load("USERS", &[&rows]).await;
    for node in NODES {
        assert_eq!(seen(lab, node, CAROL, "demo").await, "carol/demo");
    }
    step!(a_second_login_asks_no_server(lab, &asked).await);
    step!(wrong_logins_are_refused(lab).await);
    step!(has_the_limits_of_the_template(lab).await);
    add_user_with_use_ssl(lab).await;
    step!(hides_users_with_use_ssl(lab).await);
    step!(has_a_firewall(lab).await);
    step!(is_not_flooded(lab, asked).await);
    step!(inherits_nothing_with_a_name(lab).await);
    stage!(is_noticed_to_change(lab).await);
}

async fn a_second_login_asks_no_server(lab: &Lab, asked: impl Fn() -> u64) {
    let before = asked();
    for node in NODES {
        lab.login(node, CAROL, "demo").await.unwrap();
    }
    assert_eq!(asked(), before);
}

async fn wrong_logins_are_refused(lab: &Lab) {
    let refused = [
        ("carol", "wrong"),
        ("carol", ""),
        ("barred", "hers"),
        ("*", "unused"),
        ("nobody", "hers"),
        ("x' OR '1'='1", "hers"),
    ];
    for account in refused {
        assert_eq!(
            seen(lab, 1, account, "demo").await,
            denied(lab),
            "{account:?}"
        );
    }
}

async fn has_the_limits_of_the_template(lab: &Lab) {
    let limit =
        |max| format!("UPDATE {{p}}_users SET max_connections = {max} WHERE username = '*'");
    lab.load("USERS", &[&limit(1)]).await;
    let dave = ("dave", "hers");
    let mut session = lab.login(2, dave, "demo").await.unwrap();
    assert_eq!(
        seen(lab, 2, dave, "demo").await,
        lab.pick("login 1226", "login 53300")
    );
    let listed = lab
        .admin(2, "SELECT * FROM stats_{p}_users WHERE username = 'dave'")
        .await;
    assert_eq!(listed.concat()[..3], ["dave", "1", "1"]);
    let (_, metrics) = lab.demo.http(2, "/metrics").unwrap();
    let is_limit = |line: &str| {
        line.starts_with("quorumsql_user_max_connections") && line.ends_with("user=\"dave\"} 1")
    };
    assert!(metrics.lines().any(is_limit));
    session.query("SELECT 1 AS of_dave").await.unwrap();
    let digests = "SELECT username FROM stats_{p}_query_digest WHERE digest_text LIKE '%of_dave%'";
    assert_eq!(lab.admin(2, digests).await, [["dave"]]);
    lab.load("USERS", &[&limit(100)]).await;
    let attributes =
        |json| format!("UPDATE {{p}}_users SET attributes = '{json}' WHERE username = '*'");
    lab.load("USERS", &[&attributes(r#"{"allowed_networks": []}"#)])
        .await;
    assert_eq!(seen(lab, 2, dave, "demo").await, denied(lab));
    lab.load("USERS", &[&attributes("")]).await;
}

async fn add_user_with_use_ssl(lab: &Lab) {
    create(lab, "secure", "hers");
    let row = format!(
        "INSERT INTO {{p}}_users (username, password, use_ssl, default_hostgroup) VALUES ('secure', 'hers', 1, {HOME})"
    );
    lab.load("USERS", &[&row]).await;
}

/// Without TLS, such a user is asked and answered like a name that the servers do not know.
async fn hides_users_with_use_ssl(lab: &Lab) {
    assert_eq!(seen(lab, 1, ("secure", "hers"), "demo").await, denied(lab));
    if lab.pick(true, false) {
        let [secure, nobody] = ["secure", "nobody"].map(|name| raw::public_key(lab, 1, name));
        assert_eq!(secure, nobody);
        return;
    }
    lab.set("authentication_method", "1").await;
    // The protocol's codes: 10 = SCRAM, 3 = in clear.
    for (name, code) in [("secure", 10), ("nobody", 10), ("carol", 3)] {
        assert_eq!(raw::challenge(lab, 1, name).await.0, code, "{name}");
    }
    lab.set("authentication_method", "3").await;
}

async fn has_a_firewall(lab: &Lab) {
    let runs = async |name| {
        let mut client = lab.login(3, (name, "hers"), "demo").await.unwrap();
        client.query("SELECT 1").await.is_ok()
    };
    lab.set("firewall_whitelist_enabled", "true").await;
    assert!(!runs("carol").await);
    let modes = "INSERT INTO {p}_firewall_whitelist_users (username, client_address, mode, comment) \
        VALUES ('*', '', 'OFF', ''), ('dave', '', 'PROTECTING', '')";
    lab.load("FIREWALL", &[modes]).await;
    assert!(runs("carol").await && !runs("dave").await);

    // A stored user does not get the row `*`, and neither does an open session when the user's row
    // is deleted.
    create(lab, "hal", "his");
    let row = format!(
        "INSERT INTO {{p}}_users (username, password, default_hostgroup) VALUES ('hal', 'his', {HOME})"
    );
    lab.load("USERS", &[&row]).await;
    let mut hal = lab.login(3, ("hal", "his"), "demo").await.unwrap();
    assert!(hal.query("SELECT 1").await.is_err());
    lab.load("USERS", &["DELETE FROM {p}_users WHERE username = 'hal'"])
        .await;
    assert!(
        hal.query("SELECT 1").await.is_err(),
        "it has the rights of `*`"
    );

    // The mode of `*` also decides who gets past the rules.
    let forward =
        |flag| format!("UPDATE {{p}}_users SET fast_forward = {flag} WHERE username = '*'");
    lab.rules(&["match_digest = '^SELECT', error_msg = 'ruled', apply = 1"])
        .await;
    assert!(!runs("carol").await);
    lab.load("USERS", &[&forward(1)]).await;
    assert!(runs("carol").await && !runs("dave").await);
    lab.load("USERS", &[&forward(0)]).await;
    lab.rules(&[]).await;
    lab.set("firewall_whitelist_enabled", "false").await;
}

/// The bound grows with the time that has passed, so it holds on any machine.
async fn is_not_flooded(lab: &Lab, asked: impl Fn() -> u64) {
    let began = Instant::now();
    let before = asked();
    let stranger =
        async |number| seen(lab, 2, (&format!("stranger{number}"), "guess"), "demo").await;
    let (answers, carol) =
        tokio::join!(join_all((0..90).map(stranger)), seen(lab, 2, CAROL, "demo"));
    let count = asked() - before;
    let seconds = began.elapsed().as_secs_f64();
    assert!(
        answers.iter().all(|answer| answer == denied(lab)),
        "{answers:?}"
    );
    assert_eq!(carol, "carol/demo");
    assert!(
        count >= 90 && count as f64 <= 55.0 + 20.0 * seconds,
        "{count} in {seconds} s"
    );
}

/// An account that is made anew gets neither the results nor the connections of the dropped one.
async fn inherits_nothing_with_a_name(lab: &Lab) {
    let connection = lab.pick(
        "SELECT id FROM information_schema.processlist WHERE info LIKE '%of this%'",
        "SELECT pid FROM pg_stat_activity WHERE state = 'active' AND query LIKE '%of this%'",
    );
    let notes = "SELECT n FROM notes";
    create(lab, "gil", "first");
    lab.root(
        "CREATE TABLE notes (n INT); INSERT INTO notes VALUES (1); GRANT SELECT ON notes TO gil",
    );
    lab.rules(&["match_digest = 'FROM notes', cache_ttl = 600000, apply = 1"])
        .await;
    let mut first = lab.login(1, ("gil", "first"), "demo").await.unwrap();
    await_hit(lab, 1, &mut first, notes).await;
    lab.root("UPDATE notes SET n = 2");
    assert_eq!(first.values(Form::Text, notes).await, "1", "it is cached");
    let of_first = first.values(Form::Text, connection).await;
    lab.root("REVOKE SELECT ON notes FROM gil; DROP USER gil");
    create(lab, "gil", "second");
    lab.root("GRANT SELECT ON notes TO gil");
    let log_in = async || lab.login(1, ("gil", "second"), "demo").await;
    eventually("the new account", PATIENCE, async || log_in().await.is_ok()).await;
    let mut second = log_in().await.unwrap();
    assert_eq!(second.values(Form::Text, notes).await, "2");
    assert_ne!(second.values(Form::Text, connection).await, of_first);
    lab.rules(&[]).await;
}

async fn is_noticed_to_change(lab: &Lab) {
    let becomes = async |account, expected: &str| {
        let on = async |node| {
            eventually(expected, PATIENCE, async || {
                equal(seen(lab, node, account, "demo").await, expected)
            })
            .await
        };
        join_all(NODES.map(on)).await;
    };
    // The new password works long before the cache is due, and ends the old one.
    lab.root(lab.pick(
        "ALTER USER carol IDENTIFIED BY 'new'",
        "ALTER ROLE carol PASSWORD 'new'",
    ));
    becomes(("carol", "new"), "carol/demo").await;
    assert_eq!(seen(lab, 1, CAROL, "demo").await, denied(lab));
    lab.set("auth_cache_ttl_ms", "100").await;
    lab.root(lab.pick(
        "DROP USER carol; ALTER USER dave ACCOUNT LOCK",
        "DROP ROLE carol; ALTER ROLE dave VALID UNTIL '2001-01-01'",
    ));
    becomes(("carol", "new"), denied(lab)).await;
    becomes(("dave", "hers"), denied(lab)).await;
}

/// Without a server nobody can tell, and the client is not told that its password is wrong.
pub(crate) async fn needs_a_server(lab: &Lab) {
    lab.load(
        "USERS",
        &["UPDATE {p}_users SET default_hostgroup = 77 WHERE username = '*'"],
    )
    .await;
    for account in [CAROL, ("secure", "hers")] {
        assert_eq!(
            seen(lab, 1, account, "demo").await,
            lab.pick("login 9002", "login 57P03")
        );
    }
    assert_eq!(seen(lab, 1, ("demo", "demo"), "demo").await, "demo/demo");
}
