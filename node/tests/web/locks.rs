//! Every kind of lock on real servers. The blockers use node 1 and the waiters node 2.

use quorumsql_harness::client::{Client, Protocol};
use quorumsql_harness::cluster::{Demo, PATIENT};
use quorumsql_harness::nodes::Nodes;
use quorumsql_harness::servers::{MariaDb, Mysql9, Postgres};
use quorumsql_harness::wait::{PATIENCE, equal, eventually};

/// For each waiter: the kind of the lock, and the blocker's node and state.
const PAIRS: &str = "SELECT waiter.waits_for || ' ' || coalesce(blocker.node, blocker.origin) || ' ' || blocker.state
    FROM stats_{p}_lock_waits AS waiter JOIN stats_{p}_lock_waits AS blocker ON blocker.backend_id = waiter.blocked_by
    WHERE waiter.node = 'node2' AND NOT waiter.is_guess ORDER BY 1";
const ALERT: &str = "SELECT cause || ' ' || action FROM stats_problems WHERE protocol = '{p}' AND kind IN ('lock_waits', 'statements_hanging')";

#[test(flavor = "multi_thread", worker_threads = 2)]
async fn mysql_and_postgresql_name_their_blockers() {
    let mysql = Mysql9::start(1, &["--performance-schema=ON"]);
    let postgres = Postgres::start(&[]);
    let servers = [
        ("mysql", &*mysql.address()),
        ("pgsql", &*postgres.address()),
    ];
    let demo = Demo::bare(2, &servers, &PATIENT);
    step!(a_lock_is_no_stop_of_writes(&demo).await);

    let _mysql = Locks::take(&demo, Protocol::Mysql, mysql.port).await;
    let _pgsql = Locks::take(&demo, Protocol::Pgsql, postgres.port).await;
    step!(each_kind_has_its_blocker(&demo, Protocol::Pgsql).await);
    stage!(
        says(
            &demo,
            Protocol::Mysql,
            "GRANT SELECT ON performance_schema.*"
        )
        .await
    );
    let _granted = mysql.root("GRANT SELECT ON performance_schema.* TO monitor@'%'");
    step!(each_kind_has_its_blocker(&demo, Protocol::Mysql).await);
}

#[test(flavor = "multi_thread", worker_threads = 2)]
async fn mariadb_names_its_blockers() {
    let mariadb = MariaDb::start(1, &[]);
    let _changed =
        mariadb.root("INSTALL SONAME 'metadata_lock_info'; REVOKE PROCESS ON *.* FROM monitor@'%'");
    let demo = Demo::bare(2, &[("mysql", &*mariadb.address())], &PATIENT);
    let _locks = Locks::take(&demo, Protocol::Mysql, mariadb.port).await;
    stage!(says(&demo, Protocol::Mysql, "GRANT PROCESS ON *.*").await);
    let _granted = mariadb.root("GRANT PROCESS ON *.* TO monitor@'%'");
    step!(each_kind_has_its_blocker(&demo, Protocol::Mysql).await);
}

/// The clients that hold the locks.
struct Locks {
    _holders: Vec<Client>,
}

impl Locks {
    async fn take(demo: &Demo, protocol: Protocol, server_port: u16) -> Self {
        let nodes = Nodes::of(demo, protocol);
        let mut holders = Vec::new();
        let mut setup = nodes.client(1).await;
        for table in ["notes", "stock", "orders", "parts", "direct"] {
            let create = format!("CREATE TABLE {table} (id int PRIMARY KEY)");
            run(
                &mut setup,
                &[&create, &format!("INSERT INTO {table} VALUES (1)")],
            )
            .await;
        }
        let table_lock =
            protocol.pick(&["LOCK TABLES orders WRITE"][..], &["BEGIN", "LOCK orders"]);
        let advisory = protocol.pick("SELECT GET_LOCK('job', 600)", "SELECT pg_advisory_lock(7)");
        for statements in [
            // The oldest transaction is harmless.
            &["BEGIN", "INSERT INTO notes VALUES (2)"][..],
            &["BEGIN", "DELETE FROM stock WHERE id = 1"],
            &["BEGIN", "SELECT * FROM parts"],
            table_lock,
            &[advisory],
        ] {
            let mut holder = nodes.client(1).await;
            run(&mut holder, statements).await;
            holders.push(holder);
        }
        let direct = Client::connect(
            protocol,
            ("127.0.0.1", server_port),
            ("demo", "demo"),
            "demo",
        );
        let mut direct = direct.await.unwrap();
        run(&mut direct, &["BEGIN", "DELETE FROM direct WHERE id = 1"]).await;
        holders.push(direct);
        for sql in [
            "DELETE FROM stock WHERE id = 1",
            "DELETE FROM direct WHERE id = 1",
            "SELECT * FROM orders",
            advisory,
            "ALTER TABLE parts ADD n int",
        ] {
            let mut waiter = nodes.client(2).await;
            if protocol == Protocol::Mysql {
                run(&mut waiter, &["SET innodb_lock_wait_timeout = 600"]).await;
            }
            tokio::spawn(async move { waiter.query(sql).await });
        }
        Self { _holders: holders }
    }
}

async fn run(client: &mut Client, statements: &[&str]) {
    for sql in statements {
        client.query(sql).await.unwrap();
    }
}

async fn column(demo: &Demo, protocol: Protocol, sql: &str) -> Vec<String> {
    let nodes = Nodes::of(demo, protocol);
    nodes.admin(1, &protocol.expand(sql)).await.concat()
}

/// Waits for an alert with this remedy, which must not advise a kill.
async fn says(demo: &Demo, protocol: Protocol, remedy: &str) {
    eventually(remedy, PATIENCE, async || {
        let alert = column(demo, protocol, ALERT).await.concat();
        assert!(!alert.contains("KILL"), "{alert}");
        alert.contains(remedy).then_some(()).ok_or(alert)
    })
    .await;
}

async fn each_kind_has_its_blocker(demo: &Demo, protocol: Protocol) {
    let mut expected = protocol
        .pick(
            [
                "metadata node1 idle",
                "metadata node1 idle in transaction",
                "row direct idle",
            ],
            [
                "table node1 idle in transaction",
                "table node1 idle in transaction",
                "row direct idle",
            ],
        )
        .to_vec();
    expected.extend(["advisory node1 idle", "row node1 idle in transaction"]);
    expected.sort_unstable();
    eventually("the blockers", PATIENCE, async || {
        equal(column(demo, protocol, PAIRS).await, expected.clone())
    })
    .await;
    let sql = "SELECT info FROM stats_{p}_lock_waits WHERE blocks > 0 AND origin = 'node'";
    let last = column(demo, protocol, sql).await.join("; ");
    assert!(
        last.contains("FROM parts") && !last.contains("notes"),
        "{last}"
    );

    // A reader of the table now queues behind the ALTER TABLE.
    let mut reader = Nodes::of(demo, protocol).client(2).await;
    tokio::spawn(async move { reader.query("SELECT id FROM parts").await });
    eventually("a tree of two levels", PATIENCE, async || {
        let sql = "SELECT info FROM stats_{p}_lock_waits WHERE depth = 2";
        equal(column(demo, protocol, sql).await, ["SELECT id FROM parts"])
    })
    .await;
}

async fn a_lock_is_no_stop_of_writes(demo: &Demo) {
    let protocol = Protocol::Pgsql;
    let nodes = Nodes::of(demo, protocol);
    let mut writer = nodes.client(1).await;
    run(
        &mut writer,
        &["CREATE TABLE locked (n int)", "CREATE TABLE free (n int)"],
    )
    .await;
    let mut holder = nodes.client(1).await;
    run(&mut holder, &["BEGIN", "LOCK locked"]).await;
    for _ in 0..2 {
        let mut waiter = nodes.client(2).await;
        tokio::spawn(async move { waiter.query("INSERT INTO locked VALUES (1)").await });
    }
    let stalls = "SELECT summary FROM stats_problems WHERE kind = 'writes_stalled' OR consequences LIKE '%no writes%'";
    // While nothing else is written, the writes have stopped, and the lock is the cause.
    eventually("a stop with its cause", PATIENCE, async || {
        let sql = format!("{stalls} INTERSECT SELECT summary FROM stats_problems WHERE action LIKE '%KILL CONNECTION%'");
        !column(demo, protocol, &sql).await.is_empty()
    })
    .await;
    eventually("a lock without a stop", PATIENCE, async || {
        run(&mut writer, &["INSERT INTO free VALUES (1)"]).await;
        column(demo, protocol, stalls).await.is_empty()
            && !column(demo, protocol, ALERT).await.is_empty()
    })
    .await;
    run(&mut holder, &["COMMIT"]).await;
    eventually("the end of the alert", PATIENCE, async || {
        column(demo, protocol, ALERT).await.is_empty()
    })
    .await;
}
