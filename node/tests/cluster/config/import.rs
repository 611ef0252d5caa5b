//! `ctl import` and `IMPORT PGBOUNCER`

use std::time::Duration;

use mysql_async::Conn;
use quorumsql_harness::client::quiet_mysql_login;
use quorumsql_harness::servers::Postgres;

use super::{Cluster, assert_has, output};
use crate::support::{MYSQL, PGSQL, admin, eventually, one, pg_one, try_pgsql};

pub(super) async fn imported_hashes_let_users_in(cluster: &Cluster) {
    let before = cluster.revision();
    let users = r#"mysql_users=({username="native" password="*2470C0C06DEE42FD1618BB99005ADCA2EC9D1E19" default_hostgroup=10})"#;
    cluster.write(
        "proxysql.cnf",
        &format!(r#"{users} admin_variables={{admin_credentials="root:hunter2"}} mysql_variables={{max_connections=88}}"#),
    );
    assert_has(
        &cluster.ctl(1, "import proxysql-config proxysql.cnf"),
        "  + ('native', 1)",
    );
    cluster.refuses(
        "import proxysql-config proxysql.cnf --apply",
        8,
        "needs decision: admin-admin_credentials",
    );
    let import = "import proxysql-config proxysql.cnf --skip admin-admin_credentials";
    assert_eq!(
        cluster.json(2, &format!("{import} --apply --expect-revision {before}"))["revision"],
        before + 1
    );
    // The servers do not have this user, so the driver must not query any settings.
    let login = quiet_mysql_login((&cluster.demo.host(3), MYSQL), ("native", "password"));
    let logs_in = async || Conn::new(login.clone()).await.is_ok();
    eventually("the imported user", Duration::from_secs(30), logs_in).await;
    cluster.ctl(1, &format!("{import} --write imported.yaml"));
    assert_has(&cluster.ctl(3, "apply -f imported.yaml"), "no differences");

    let mut conn = admin(&cluster.demo.host(1)).await;
    let hash = one(&mut conn, "SELECT hex(CACHING_SHA2_PASSWORD('hunter2', char(1, 10, 34, 92, 127) || 'fifteen-letters'))").await;
    let source =
        rusqlite::Connection::open(cluster.files.path().join("proxysql.db")).expect("a database");
    let tables = format!(
        "CREATE TABLE mysql_servers (hostname); CREATE TABLE mysql_users AS SELECT 'sha2' username, x'{hash}' password"
    );
    source.execute_batch(&tables).expect("tables");
    assert_eq!(
        cluster.json(3, "import proxysql-db proxysql.db --apply")["revision"],
        before + 2
    );
    assert_eq!(
        (
            one(&mut conn, "SELECT hex(password) FROM runtime_mysql_users").await,
            hash.len()
        ),
        (hash.clone(), 140)
    );
}

/// The source is a node's own admin port, which has ProxySQL's tables.
pub(super) fn an_admin_port_is_read(cluster: &Cluster) {
    let import = format!("import proxysql-live {}:6032", cluster.demo.host(3));
    assert_has(&cluster.ctl(1, &import), "no differences");
    assert_has(
        &cluster.ctl(1, &format!("{import} --layer disk")),
        "  + ('ann', 1)",
    );
    assert!(
        !cluster
            .ctl(1, &format!("{import} --layer runtime"))
            .contains("mysql_users")
    );
    cluster.refuses(
        &format!("{import} --source-user stats --source-password-file stats"),
        1,
        "not an admin account",
    );
}

pub(super) async fn users_of_pgbouncer_reach_their_database(cluster: &Cluster, server: &Postgres) {
    let address = server.address();
    let (host, port) = address.split_once(':').expect("host and port");
    let verifier = server.root(
        "postgres",
        "SELECT rolpassword FROM pg_authid WHERE rolname = 'demo'",
    );
    assert_has(&verifier, "SCRAM-SHA-256$");
    let directory = cluster
        .demo
        .node_dir(2)
        .join("data/import")
        .display()
        .to_string();
    std::fs::create_dir_all(&directory).expect("a directory");
    let settings = "[pgbouncer]\nauth_file = users.txt\npool_mode = transaction\nmax_db_client_connections = 5";
    let ini = format!(
        "[databases]\ndemo = host={host} port={port} connect_query='SET work_mem = 777'\n{settings}"
    );
    cluster.write(&format!("{directory}/pgbouncer.ini"), &ini);
    cluster.write(
        &format!("{directory}/users.txt"),
        &format!("\"demo\" \"{}\"", verifier.trim()),
    );

    let before = cluster.revision();
    let statement = "IMPORT PGBOUNCER CONFIG FROM 'pgbouncer.ini'";
    assert_has(
        &output(cluster.command(2, "sql -e").arg(statement), 1),
        "IGNORE WARNINGS",
    );
    assert_has(
        &cluster.sql(2, &format!("{statement} DRY RUN")),
        "max_db_client_connections",
    );
    assert_has(
        &cluster.sql(2, &format!("{statement} IGNORE WARNINGS FORCE")),
        "committed",
    );
    let again = cluster.ctl(
        1,
        &format!("import pgbouncer {directory}/pgbouncer.ini --apply --accept-findings"),
    );
    assert_has(
        &again,
        &format!(
            "no differences\nnothing committed; the cluster is at revision {}",
            before + 1
        ),
    );

    let node = cluster.demo.host(3);
    let has_setting = async || match try_pgsql(&node, PGSQL, "demo", "demo").await {
        Ok(client) => pg_one(&client, "SELECT current_setting('work_mem')").await == "777kB",
        Err(_) => false,
    };
    eventually(
        "the imported verifier to reach the server",
        Duration::from_secs(30),
        has_setting,
    )
    .await;
    let unlisted = try_pgsql(&node, PGSQL, "demo", "sbtest").await;
    assert_has(&format!("{:?}", unlisted.err()), "sbtest");
}
