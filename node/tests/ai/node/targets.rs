//! The private listeners, as the worker uses them, and targets that cannot be used.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;

use mysql_async::{Conn, OptsBuilder};
use quorumsql_harness::client::rows;
use quorumsql_harness::wait::{equal, wait_for};
use tokio::net::UnixStream;
use tokio_postgres::{Client, NoTls};

use crate::lab::{Lab, NODES, PATIENCE};

#[has_steps]
pub(crate) fn check(lab: &mut Lab) {
    step!(the_sockets_are_private(lab));
    for protocol in ["mysql", "pgsql"] {
        lab.admin(
            1,
            &format!(
                "INSERT INTO {protocol}_query_rules (rule_id, active, match_pattern, error_msg, destination_hostgroup, apply) \
                 VALUES (-2, 1, 'forbidden', 'not for agents', NULL, 1), (-1, 1, 'AS moved', NULL, 10, 1); \
                 LOAD {protocol} QUERY RULES TO RUNTIME"
            ),
        );
    }
    step!(mysql_stays_within_its_target(lab));
    step!(pgsql_stays_within_its_target(lab));
    step!(no_other_listener_knows_a_target(lab));
    for protocol in ["mysql", "pgsql"] {
        let undo = format!(
            "DELETE FROM {protocol}_query_rules WHERE rule_id < 0; LOAD {protocol} QUERY RULES TO RUNTIME FORCE"
        );
        lab.admin(1, &undo);
    }
    step!(a_target_that_cannot_be_used_says_why(lab));
    step!(every_load_checks_the_accounts_on_every_node(lab));
}

fn the_sockets_are_private(lab: &Lab) {
    let mode = fs::metadata(lab.data_dir(1).join("ai"))
        .unwrap()
        .permissions()
        .mode();
    assert_eq!(mode & 0o777, 0o700);
}

fn every_load_checks_the_accounts_on_every_node(lab: &Lab) {
    for (change, reason) in [
        (
            "GRANT DELETE ON demo.orders TO agent@'%'",
            "account can write",
        ),
        ("REVOKE DELETE ON demo.orders FROM agent@'%'", ""),
    ] {
        let _quiet = lab.mariadb.root(change);
        lab.admin(1, "LOAD MCP PROFILES TO RUNTIME WAIT ALL");
        let state = "SELECT skip_reason FROM runtime_mcp_target_profiles WHERE target_id = 'my'";
        lab.await_rows(3, state, &[&[reason]]);
    }
    NODES.into_iter().for_each(|node| lab.await_service(node));
}

/// Neither a rule nor a comment has moved a statement out of the target's hostgroup.
fn await_hostgroup_and_account(lab: &Lab, protocol: &str) {
    let ran_in = format!(
        "SELECT DISTINCT hostgroup, username FROM stats_{protocol}_query_digest WHERE digest_text LIKE '%AS moved%'"
    );
    lab.await_rows(1, &ran_in, &[&["20", "agent"]]);
}

async fn mysql(lab: &Lab, target: &str) -> mysql_async::Result<Conn> {
    let socket = lab.data_dir(1).join("ai/mysql.sock");
    Conn::new(
        OptsBuilder::default()
            .socket(socket.to_str())
            .user(Some(target)),
    )
    .await
}

fn mysql_stays_within_its_target(lab: &Lab) {
    lab.runtime.block_on(use_mysql_target(lab));
    await_hostgroup_and_account(lab, "mysql");
}

async fn use_mysql_target(lab: &Lab) {
    let mut session = mysql(lab, "my").await.unwrap();
    let who = rows(&mut session, "SELECT CURRENT_USER(), DATABASE()").await;
    assert_eq!(who.unwrap(), [["agent@%", "demo"]]);
    for sql in [
        "SELECT 1 AS moved",
        "/* hostgroup=10 */ SELECT 1, 2 AS moved",
        "SELECT @left := GET_LOCK('a', 0) AS moved",
    ] {
        rows(&mut session, sql).await.expect(sql);
    }
    for (sql, why) in [
        ("SELECT 'forbidden'", "not for agents"),
        ("SELECT 1; SELECT 2", "1064"),
    ] {
        let refusal = rows(&mut session, sql).await.unwrap_err().to_string();
        assert!(refusal.contains(why), "{sql}: {refusal}");
    }
    let demo = mysql_async::ChangeUserOpts::default().with_user(Some("demo".into()));
    let changed = session
        .change_user(demo.with_pass(Some("demo".into())))
        .await;
    assert!(changed.is_err(), "a target stays itself");
    drop(session);
    let mut next = mysql(lab, "my").await.unwrap();
    assert_eq!(
        rows(&mut next, "SELECT @left IS NULL").await.unwrap(),
        [["1"]]
    );
    for name in ["pg", "demo"] {
        assert!(mysql(lab, name).await.is_err(), "{name} is no MySQL target");
    }
}

async fn pgsql(lab: &Lab) -> Client {
    let socket = UnixStream::connect(lab.data_dir(1).join("ai/pgsql.sock")).await;
    let config = tokio_postgres::Config::new().user("pg").clone();
    let (client, connection) = config.connect_raw(socket.unwrap(), NoTls).await.unwrap();
    tokio::spawn(connection);
    client
}

fn pgsql_stays_within_its_target(lab: &Lab) {
    lab.runtime.block_on(use_pgsql_target(lab));
    await_hostgroup_and_account(lab, "pgsql");
    wait_for("the lock of a session that has ended", PATIENCE, || {
        let locks = "SELECT count(*) FROM pg_locks WHERE locktype = 'advisory'";
        equal(lab.postgres.root("demo", locks).trim(), "0")
    });
}

async fn use_pgsql_target(lab: &Lab) {
    let session = pgsql(lab).await;
    let who = "SELECT current_user || '@' || current_database() AS moved";
    assert_eq!(
        session.query_one(who, &[]).await.unwrap().get::<_, &str>(0),
        "agent@demo"
    );
    let lock = "/* hostgroup=10 */ SELECT pg_advisory_lock(7) AS moved";
    session.simple_query(lock).await.unwrap();
    for (sql, why) in [
        ("SELECT 'forbidden'", "not for agents"),
        ("SELECT 1; SELECT 2", "one statement"),
    ] {
        let refusal = format!("{:?}", session.simple_query(sql).await.unwrap_err());
        assert!(refusal.contains(why), "{sql}: {refusal}");
    }
    let token = session.cancel_token();
    let mut asleep = Box::pin(session.simple_query("SELECT pg_sleep(600)"));
    let cancel = async {
        loop {
            let socket = UnixStream::connect(lab.data_dir(1).join("ai/pgsql.sock")).await;
            token
                .cancel_query_raw(socket.unwrap(), NoTls)
                .await
                .unwrap();
            tokio::time::sleep(std::time::Duration::from_millis(50)).await; // between two attempts
        }
    };
    let ended = tokio::select! { ended = &mut asleep => ended, () = cancel => unreachable!() };
    assert_eq!(
        ended.unwrap_err().code().map(|state| state.code()),
        Some("57014")
    );
}

fn no_other_listener_knows_a_target(lab: &Lab) {
    for (user, password) in [("my", ""), ("my", "agent"), ("agent", "agent")] {
        let options = OptsBuilder::default()
            .ip_or_hostname(lab.demo.host(1))
            .tcp_port(6033);
        let login = lab
            .runtime
            .block_on(Conn::new(options.user(Some(user)).pass(Some(password))));
        assert!(login.unwrap_err().to_string().contains("1045"), "{user}");
    }
    for user in ["pg", "agent"] {
        let settings = format!(
            "host={} port=6133 user={user} password=agent dbname=demo",
            lab.demo.host(1)
        );
        let login = lab
            .runtime
            .block_on(tokio_postgres::connect(&settings, NoTls));
        assert!(login.is_err(), "{user}");
    }
}

fn a_target_that_cannot_be_used_says_why(lab: &Lab) {
    let file = lab.demo.node_dir(1).join("password");
    fs::write(&file, "\u{feff}agent\r\n \r\n").unwrap();
    let key = lab.data_dir(1).join("tls/server-key.pem");
    let file = file.display();
    let key = key.display();
    let warnings = lab.admin(
        1,
        &format!(
            "INSERT INTO mcp_auth_profiles (auth_profile_id, db_username, db_password, use_ssl) VALUES \
                ('x-file', 'agent', 'file:{file}', 0), ('x-key', 'agent', 'file:{key}', 0), \
                ('x-owner', 'demo', 'demo', 0), ('x-tls', 'agent', 'agent', 1); \
             INSERT INTO mcp_target_profiles (target_id, protocol, hostgroup_id, auth_profile_id, active) VALUES \
                ('x-empty', 'mysql', 99, 'agent', 1), ('x-file', 'mysql', 20, 'x-file', 1), \
                ('x-key', 'mysql', 20, 'x-key', 1), ('x-lost', 'pgsql', 20, 'none', 1), \
                ('x-off', 'pgsql', 20, 'agent', 0), ('x-owner', 'mysql', 20, 'x-owner', 1), \
                ('x-tls', 'mysql', 20, 'x-tls', 1); \
             LOAD MCP PROFILES TO RUNTIME; SHOW WARNINGS"
        ),
    );
    let expected = "mcp_target_profiles (x-lost): it cannot be used: auth_profile_id not found";
    assert!(
        warnings.iter().any(|row| row[2] == expected),
        "{warnings:?}"
    );
    lab.await_rows(
        2,
        "SELECT target_id, effective, skip_reason FROM runtime_mcp_target_profiles WHERE target_id LIKE 'x-%'",
        &[
            &["x-empty", "0", "hostgroup has no servers"],
            &["x-file", "1", ""],
            &["x-key", "0", "password not readable"],
            &["x-lost", "0", "auth_profile_id not found"],
            &["x-off", "0", "inactive"],
            &["x-owner", "0", "account can write"],
            &["x-tls", "0", "server has weaker TLS than the auth profile"],
        ],
    );
    let refusal = lab.sql(2, "x-owner", "SELECT 1").unwrap_err();
    assert!(refusal.contains("account can write"), "{refusal}");
    lab.admin(
        1,
        "DELETE FROM mcp_target_profiles WHERE target_id LIKE 'x-%'; \
         DELETE FROM mcp_auth_profiles WHERE auth_profile_id LIKE 'x-%'; LOAD MCP PROFILES TO RUNTIME WAIT ALL",
    );
}
