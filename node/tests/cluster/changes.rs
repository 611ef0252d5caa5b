//! Transactions, rollback and audit on three nodes.

use mysql_async::Conn;
use mysql_async::prelude::Queryable;
use quorumsql_harness::cluster::Demo;
use quorumsql_harness::wait::PATIENCE;
use quorumsql_proto::admin::RemoveRequest;
use quorumsql_proto::admin::cluster_admin_client::ClusterAdminClient;

use super::support::{
    ADMIN_MYSQL, ADMIN_PGSQL, MYSQL, admin, eventually, execute, leader, one, pg_one, text,
    try_mysql, try_pgsql,
};

#[test(flavor = "multi_thread", worker_threads = 2)]
async fn transactions_rollback_and_audit_hold_on_all_nodes() {
    let mut demo = Demo::start(3, &[]);
    let patient = [
        "SET admin-write_timeout_ms = 60000",
        "LOAD ADMIN VARIABLES TO RUNTIME WAIT ALL 60000",
    ];
    execute(&mut admin(&demo.host(1)).await, &patient).await;
    step!(one_of_three_takes_the_lock(&demo).await);
    step!(an_error_aborts_a_postgresql_transaction(&demo).await);
    stage!(a_rollback_is_a_new_revision_with_the_old_hash(&demo).await);
    step!(logins_are_audited(&demo).await);
    step!(a_large_transaction_is_whole_although_the_leader_dies(&mut demo).await);
}

/// A connection to a node that has applied all that is committed.
async fn connect(demo: &Demo, node: usize) -> Conn {
    let mut conn = admin(&demo.host(node)).await;
    let caught_up = async || {
        conn.query_drop("/* linearizable */ SELECT 1 FROM global_variables LIMIT 1")
            .await
            .is_ok()
    };
    eventually("a read that the leader confirms", PATIENCE, caught_up).await;
    conn
}

async fn one_of_three_takes_the_lock(demo: &Demo) {
    let mut rivals = Vec::new();
    for node in 1..=3 {
        let mut conn = connect(demo, node).await;
        text(&mut conn, "SELECT comment FROM runtime_proxysql_servers").await;
        rivals.push((
            conn,
            format!(
                "UPDATE proxysql_servers SET comment = iif(hostname = '{}', 'lock', '')",
                demo.host(node)
            ),
        ));
    }
    let mut commits = tokio::task::JoinSet::new();
    for (mut conn, update) in rivals {
        commits.spawn(async move {
            execute(
                &mut conn,
                &[
                    "START TRANSACTION",
                    &update,
                    "LOAD PROXYSQL SERVERS TO RUN WAIT ALL 60000",
                ],
            )
            .await;
            match conn.query_drop("COMMIT").await {
                Ok(()) => 0,
                Err(mysql_async::Error::Server(error)) => error.code,
                Err(error) => panic!("{error}"),
            }
        });
    }
    let mut codes = commits.join_all().await;
    codes.sort_unstable();
    assert_eq!(codes, [0, 1213, 1213]);
    assert_eq!(
        one(
            &mut admin(&demo.host(2)).await,
            "SELECT count(*) FROM runtime_proxysql_servers WHERE comment = 'lock'"
        )
        .await,
        "1"
    );
}

async fn an_error_aborts_a_postgresql_transaction(demo: &Demo) {
    let mut client = try_pgsql(&demo.host(2), ADMIN_PGSQL, "admin", "admin")
        .await
        .expect("a login");
    let insert = "INSERT INTO pgsql_users (username) VALUES ($1)";
    let count = "SELECT count(*) FROM pgsql_users WHERE username = 'ann'";
    for (fails, expected) in [(true, "0"), (false, "1")] {
        let transaction = client.transaction().await.expect("begins");
        assert_eq!(
            transaction
                .execute(insert, &[&"ann"])
                .await
                .expect("inserts"),
            1
        );
        assert_eq!(
            transaction
                .query("SHOW CONFIG DIFF FOR PGSQL USERS", &[])
                .await
                .expect("a diff")[0]
                .get::<_, &str>("key"),
            "('ann', 1)"
        );
        if fails {
            transaction
                .execute(insert, &[&"ann"])
                .await
                .expect_err("a duplicate");
            let aborted = transaction.simple_query(count).await.expect_err("aborted");
            assert_eq!(aborted.code().map(|state| state.code()), Some("25P02"));
        }
        transaction.commit().await.expect("ends");
        assert_eq!(pg_one(&client, count).await, expected);
    }
    let modules = text(&mut connect(demo, 3).await, "SHOW CONFIG").await;
    let users = modules
        .iter()
        .find(|row| row[0] == "pgsql_users")
        .expect("the module");
    assert!(
        users[2..4] == ["1", "1"] && users[4].starts_with("admin@127."),
        "{users:?}"
    );
}

async fn a_rollback_is_a_new_revision_with_the_old_hash(demo: &Demo) {
    let mut first = connect(demo, 1).await;
    let good = one(&mut first, "SHOW CONFIG HISTORY LIMIT 1").await;
    execute(
        &mut first,
        &[
            "UPDATE mysql_users SET password = 'hunter2'",
            "LOAD MYSQL USERS TO RUNTIME WAIT ALL 60000",
        ],
    )
    .await;
    let login = async || {
        try_mysql(&demo.host(3), MYSQL, "demo", "demo", None)
            .await
            .is_ok()
    };
    assert!(!login().await);
    execute(
        &mut admin(&demo.host(2)).await,
        &[&format!("ROLLBACK CONFIG TO {good} WAIT ALL 60000")],
    )
    .await;
    assert!(login().await);
    let history = text(
        &mut admin(&demo.host(3)).await,
        "SHOW CONFIG HISTORY LIMIT 3",
    )
    .await;
    assert!(
        history[2][0] == good
            && history[0].last() == history[2].last()
            && history[1].last() != history[2].last(),
        "{history:?}"
    );
}

async fn logins_are_audited(demo: &Demo) {
    let host = demo.host(3);
    assert!(
        try_mysql(&host, ADMIN_MYSQL, "mallory", "hunter2", None)
            .await
            .is_err()
    );
    assert!(
        try_pgsql(&host, ADMIN_PGSQL, "mallory", "admin")
            .await
            .is_err()
    );
    let endpoint =
        tonic::transport::Endpoint::from_shared(format!("http://{host}:6034")).expect("an address");
    let mut request = tonic::Request::new(RemoveRequest::default());
    // mallory:x
    request.metadata_mut().insert(
        "authorization",
        tonic::metadata::MetadataValue::from_static("Basic bWFsbG9yeTp4"),
    );
    assert!(
        ClusterAdminClient::new(endpoint.connect().await.expect("a connection"))
            .remove(request)
            .await
            .is_err()
    );
    let mut conn = admin(&demo.host(1)).await;
    let sql = "SELECT event, channel FROM admin_audit JOIN stats_cluster_nodes USING (node_id) \
               WHERE username = 'mallory' AND client_addr LIKE '127.%' AND name = 'node3' ORDER BY channel";
    assert_eq!(
        text(&mut conn, sql).await,
        [
            ["login refused", "grpc"],
            ["login refused", "mysql"],
            ["login refused", "pgsql"]
        ]
    );
    let all = text(&mut conn, "SELECT * FROM admin_audit")
        .await
        .concat()
        .join(" ");
    assert!(
        all.contains("ROLLBACK CONFIG TO") && !all.contains("hunter2"),
        "{all}"
    );
    eventually("a login in the log", PATIENCE, async || {
        demo.logs(3).contains("admin login")
    })
    .await;
    assert!(!demo.logs(3).contains("hunter2"));
}

async fn a_large_transaction_is_whole_although_the_leader_dies(demo: &mut Demo) {
    let mut found = None;
    eventually("a leader", PATIENCE, async || {
        found = leader(demo, &[1, 2, 3]).await;
        found.is_some()
    })
    .await;
    let old = found.expect("a leader");
    let here = old % 3 + 1;
    let there = (old + 1) % 3 + 1;
    let mut writer = connect(demo, here).await;
    let mut watcher = connect(demo, here).await;
    let revision: u64 = one(&mut writer, "SHOW CONFIG HISTORY LIMIT 1")
        .await
        .parse()
        .expect("a revision");
    let insert = "REPLACE INTO mysql_users (username, comment) WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 1000) \
                  SELECT 'bulk' || i, hex(zeroblob(2000)) FROM n";
    let transaction = ["BEGIN", insert, "LOAD MYSQL USERS TO RUNTIME", "COMMIT"];
    execute(&mut writer, &transaction[..3]).await;
    let commit = tokio::spawn(async move { writer.query_drop("COMMIT").await });
    let counts = "SELECT (SELECT count(*) FROM mysql_users WHERE username LIKE 'bulk%') || ' ' || count(*) \
                  FROM runtime_mysql_users WHERE username LIKE 'bulk%' AND frontend";
    let assert_whole = |seen: String| assert!(seen == "0 0" || seen == "1000 1000", "{seen}");
    eventually("the first parts", PATIENCE, async || {
        let progress = text(&mut watcher, "SHOW CONFIG PROGRESS").await;
        commit.is_finished()
            || progress
                .iter()
                .any(|row| row[2] == "COMMIT" && row[4] != "executing")
    })
    .await;
    demo.kill(old);
    while !commit.is_finished() {
        assert_whole(one(&mut watcher, counts).await);
    }
    // The client hears of an election that takes more than three seconds, and repeats its transaction.
    if let Err(error) = commit.await.expect("no panic") {
        assert!(
            matches!(&error, mysql_async::Error::Server(error) if [1105, 1290].contains(&error.code)),
            "{error}"
        );
        execute(&mut connect(demo, here).await, &transaction).await;
    }
    let mut other = connect(demo, there).await;
    assert_eq!(one(&mut other, counts).await, "1000 1000");
    assert_eq!(
        one(&mut other, "SHOW CONFIG HISTORY LIMIT 1").await,
        (revision + 1).to_string()
    );
    execute(&mut other, &["LOAD MYSQL USERS TO RUNTIME WAIT ALL 200"]).await;
    assert!(
        other.info().contains("not confirmed within 200 ms by")
            && other.info().contains(&format!("node{old}")),
        "{}",
        other.info()
    );
}
