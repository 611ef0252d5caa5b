//! MariaDB and MySQL 9; what the pool does alike for both protocols is tried here.

use mysql_async::Conn;
use mysql_async::prelude::Queryable;
use quorumsql_harness::servers::{MariaDb, Mysql9};

use super::{Node, on};
use crate::support::{execute, mysql, one, refusal_of, text};

const VALUE: &str = "SELECT @@lock_wait_timeout";
/// Shows the server's id of the connection without pinning the session.
const HERE: &str = "CREATE VIEW demo.here AS SELECT id FROM information_schema.processlist WHERE info LIKE 'SELECT%FROM%here' OR info LIKE '/*%FROM here'";

#[test(flavor = "multi_thread", worker_threads = 2)]
async fn hints_and_attributes_are_in_force_on_mariadb() {
    let server = MariaDb::start(1, &["--lock-wait-timeout=100"]);
    let _quiet = server.root(HERE);
    let mut node = Node::start("mysql", &server.address()).await;
    let mut client = mysql(&node.demo.host(1)).await;
    let send = async |sql: &str| execute(&mut client, &[sql]).await;
    step!(hints = node.hints_choose_the_hostgroup(send).await);
    step!(init_connect_holds_for_every_connection(&mut node).await);
    step!(ignored_variables_stay_with_their_session(&mut node).await);
    step!(settings_of_the_hostgroup(&mut node).await);
    node.add_hostgroup(31, 2).await;
    step!(without_multiplexing_each_has_its_own(&mut node).await);
    step!(pools_are_warmed_and_throttled(&mut node).await);
    step!(servers_are_counted_and_get_defaults(&mut node).await);
    step!(an_unknown_lag_counts_as_the_hostgroup_says(&mut node, &server).await);
}

#[test(flavor = "multi_thread", worker_threads = 2)]
async fn connections_are_set_up_on_mysql_9() {
    let server = Mysql9::start(1, &["--lock-wait-timeout=100"]);
    let mut node = Node::start("mysql", &server.address()).await;
    step!(init_connect_holds_for_every_connection(&mut node).await);
    step!(ignored_variables_stay_with_their_session(&mut node).await);
}

async fn clients(node: &Node) -> (Conn, Conn) {
    (
        mysql(&node.demo.host(1)).await,
        mysql(&node.demo.host(1)).await,
    )
}

async fn fails(client: &mut Conn, sql: &str, part: &str) {
    let error = refusal_of(client, sql).await;
    assert!(error.contains(part), "{sql}: {error}");
}

async fn init_connect_holds_for_every_connection(node: &mut Node) {
    let (mut a, mut b) = clients(node).await;
    execute(
        &mut a,
        &[
            "CREATE TABLE ids (id SERIAL)",
            &on(30, "INSERT INTO ids VALUES ()"),
        ],
    )
    .await;
    assert_eq!(one(&mut b, &on(10, VALUE)).await, "100");
    node.set(
        30,
        &[(
            "init_connect",
            "SET NAMES latin1; SET lock_wait_timeout = 7; SELECT 1",
        )],
    )
    .await;
    assert_eq!(
        one(&mut a, &on(30, VALUE)).await,
        "7",
        "neither the one that it has kept, nor the idle one of hostgroup 10"
    );
    assert_eq!(
        one(&mut a, &on(30, "SELECT @@character_set_client")).await,
        "utf8mb4"
    );
    assert_eq!(one(&mut a, &on(10, VALUE)).await, "100");
    execute(&mut a, &["SET lock_wait_timeout = 8"]).await;
    for _ in 0..2 {
        assert_eq!(
            [
                one(&mut a, &on(30, VALUE)).await,
                one(&mut b, &on(30, VALUE)).await
            ],
            ["8", "7"]
        );
    }
    execute(&mut a, &[&on(30, "SET lock_wait_timeout = DEFAULT")]).await;
    assert_eq!(one(&mut b, &on(30, VALUE)).await, "7");
    execute(&mut a, &[&on(30, "SET @x = 1 + 0, lock_wait_timeout = 9")]).await;
    a.reset().await.expect("a reset");
    assert_eq!(
        [
            one(&mut a, &on(30, VALUE)).await,
            one(&mut b, &on(30, VALUE)).await
        ],
        ["7", "7"]
    );
    node.set(
        30,
        &[("init_connect", "SET session_track_state_change = OFF")],
    )
    .await;
    for occasion in ["login", "reset"] {
        assert_eq!(
            one(
                &mut a,
                &on(30, "SELECT @@session_track_state_change + 0, @ties := 1")
            )
            .await,
            "1",
            "we must hear of changes after a {occasion}"
        );
        a.reset().await.expect("a reset");
    }
    for (wrong, reason) in [
        ("SET nonsense = 1", "Unknown system variable"),
        (
            "SET sql_mode = CONCAT('NO_BACKSLASH', '_ESCAPES')",
            "it changes NO_BACKSLASH_ESCAPES",
        ),
        ("BEGIN", "it leaves a transaction"),
        ("USE demo", "it changes the schema"),
    ] {
        node.set(30, &[("init_connect", wrong)]).await;
        fails(
            &mut b,
            &on(30, VALUE),
            &format!("init_connect fails: {reason}"),
        )
        .await;
    }
    node.set(30, &[]).await;
    for (sql, value) in [("SET lock_wait_timeout = 6", "6"), ("", "100")] {
        node.load("VARIABLES", &format!("UPDATE global_variables SET variable_value = '{sql}' WHERE variable_name = 'mysql-init_connect'"))
            .await;
        assert_eq!(
            [
                one(&mut b, &on(30, VALUE)).await,
                one(&mut b, &on(10, VALUE)).await
            ],
            [value; 2]
        );
    }
}

async fn ignored_variables_stay_with_their_session(node: &mut Node) {
    let (mut a, mut b) = clients(node).await;
    node.set(
        30,
        &[("ignore_session_variables", r#"["LOCK_wait_timeout"]"#)],
    )
    .await;
    execute(&mut a, &[&on(30, "SET lock_wait_timeout = 8")]).await;
    assert_eq!(
        [
            one(&mut a, &on(30, VALUE)).await,
            one(&mut a, &on(10, VALUE)).await
        ],
        ["100", "8"]
    );
    execute(&mut a, &["SET time_zone = '+01:00'"]).await;
    execute(
        &mut b,
        &[&on(30, "SET lock_wait_timeout = 9, time_zone = '+01:00'")],
    )
    .await;
    assert_eq!(one(&mut a, &on(30, VALUE)).await, "100", "not the other's");
}

async fn settings_of_the_hostgroup(node: &mut Node) {
    let (mut a, _) = clients(node).await;
    for (settings, warnings) in [("{}", 1), (r#"{"handle_warnings": 0}"#, 0)] {
        node.set(30, &[("hostgroup_settings", settings)]).await;
        execute(&mut a, &[&on(30, "SELECT 1 / 0")]).await;
        assert_eq!(
            text(&mut a, "SHOW WARNINGS").await.len(),
            warnings,
            "{settings}"
        );
    }
    node.set(
        30,
        &[("hostgroup_settings", r#"{"default_query_timeout": 1000}"#)],
    )
    .await;
    fails(&mut a, &on(30, "SELECT SLEEP(60)"), "interrupted").await;
}

async fn without_multiplexing_each_has_its_own(node: &mut Node) {
    node.await_verdict(31).await;
    node.set(31, &[("multiplex", "0")]).await;
    let here = async |client: &mut Conn, hostgroup| {
        one(client, &on(hostgroup, "SELECT id FROM here")).await
    };
    let (mut a, mut b) = clients(node).await;
    let own = [here(&mut a, 31).await, here(&mut b, 31).await];
    assert!(own[0] != own[1] && !own.contains(&here(&mut a, 10).await));
    assert_eq!([here(&mut a, 31).await, here(&mut b, 31).await], own);
    node.await_counter(31, "ConnUsed", 2).await;
    // The rule hides the variable from the proxy, so only the reset can remove it.
    node.load(
        "QUERY RULES",
        "INSERT INTO mysql_query_rules (rule_id, active, match_pattern, multiplex) VALUES (0, 1, '@unseen', 2)",
    )
    .await;
    one(&mut a, &on(31, "SELECT @unseen := 'mine'")).await;
    a.disconnect().await.expect("a goodbye");
    let (mut next, _) = clients(node).await;
    assert_eq!(
        here(&mut next, 31).await,
        own[0],
        "it serves the next session"
    );
    assert_eq!(one(&mut next, &on(31, "SELECT @unseen IS NULL")).await, "1");
    node.set(31, &[]).await;
    node.await_counter(31, "ConnUsed", 0).await;
}

async fn pools_are_warmed_and_throttled(node: &mut Node) {
    let (mut a, _) = clients(node).await;
    node.add_hostgroup(32, 10).await;
    // A hostgroup with its own `init_connect` takes no connections of other hostgroups.
    node.set(
        32,
        &[
            ("init_connect", "DO 32"),
            ("connection_warming", "1"),
            ("free_connections_pct", "40"),
        ],
    )
    .await;
    node.await_verdict(32).await;
    execute(&mut a, &[on(32, "DO 1").as_str(); 8]).await;
    node.await_counter(32, "ConnOK", 4).await;
    node.set(
        32,
        &[("init_connect", "DO 32"), ("free_connections_pct", "20")],
    )
    .await;
    node.await_counter(32, "ConnFree", 2).await;

    node.set(
        32,
        &[("multiplex", "0"), ("throttle_connections_per_sec", "1")],
    )
    .await;
    node.load("VARIABLES", "SET mysql-connect_timeout_server_max = 1000")
        .await;
    let mut crowd = tokio::task::JoinSet::new();
    for host in vec![node.demo.host(1); 8] {
        crowd.spawn(async move {
            // Each client stays connected, or the next client would get the same connection.
            let mut client = mysql(&host).await;
            let outcome = client.query_drop(on(32, "DO 1")).await;
            outcome.map(|()| client).map_err(|error| error.to_string())
        });
    }
    let outcomes = crowd.join_all().await;
    assert!(
        outcomes.iter().any(|one| one
            .as_ref()
            .is_err_and(|error| error.contains("throttled to 1 a second"))),
        "{outcomes:?}"
    );
}

async fn servers_are_counted_and_get_defaults(node: &mut Node) {
    let (mut a, _) = clients(node).await;
    node.set(30, &[("max_num_online_servers", "0")]).await;
    fails(&mut a, &on(30, "DO 1"), "max_num_online_servers is 0").await;
    assert!(
        node.demo
            .logs(1)
            .contains("mysql hostgroup 30 takes no statements")
    );
    node.load("VARIABLES", "SET mysql-connect_timeout_server_max = 10000")
        .await;
    node.set(30, &[("max_num_online_servers", "1")]).await;
    execute(&mut a, &[&on(30, "DO 1")]).await;
    for (hostgroup, expected) in [(10, "1 1000"), (20, "5 6")] {
        node.set(
            hostgroup,
            &[("servers_defaults", r#"{"weight": 5, "max_connections": 6}"#)],
        )
        .await;
        let sql = format!(
            "SELECT weight || ' ' || max_connections FROM runtime_mysql_servers WHERE hostgroup_id = {hostgroup}"
        );
        assert_eq!(
            one(&mut node.admin, &sql).await,
            expected,
            "only in 20 it has no row"
        );
    }
}

async fn an_unknown_lag_counts_as_the_hostgroup_says(node: &mut Node, server: &MariaDb) {
    let _stopped_replica =
        server.root("GRANT SLAVE MONITOR ON *.* TO monitor; CHANGE MASTER TO MASTER_HOST = '127.0.0.1', MASTER_PORT = 1");
    node.load(
        "VARIABLES",
        "SET mysql-monitor_replication_lag_interval = 200",
    )
    .await;
    node.set(
        30,
        &[(
            "hostgroup_settings",
            r#"{"monitor_slave_lag_when_null": 5}"#,
        )],
    )
    .await;
    node.load(
        "SERVERS",
        "UPDATE mysql_servers SET max_replication_lag = 10 WHERE hostgroup_id IN (30, 31)",
    )
    .await;
    node.await_counter(31, "status = 'SHUNNED_REPLICATION_LAG'", 1)
        .await;
    node.await_counter(30, "status = 'ONLINE'", 1).await;
}
