//! Runs the same clients against a real PgBouncer, and against nodes that have imported PgBouncer's
//! files.

use std::fs;

use quorumsql_harness::process::run;
use quorumsql_harness::servers::PgBouncer;
use quorumsql_harness::wait::{eventually, wait_for};
use tokio_postgres::{Client, NoTls};

use crate::lab::{LIMIT, Lab, pid, value};

/// `ann` and `keeper` are looked up. PgBouncer 1.18 looks up no user who is in `[users]`.
const USERS: &str = "\"demo\" \"demo\"\n\"lookup\" \"l\"\n\"far\" \"f\"\n\"solo\" \"s\"\n";
const HBA: &str = "host shop,Shop far 127.0.0.0/8 reject
    host forced solo 127.0.0.0/8 reject
    host sameuser all 127.0.0.0/8 reject
    host all all 127.0.0.0/8 scram-sha-256
";

/// Leaves all kinds of state that a reset clears.
const LITTER: &str = "SET work_mem = '9MB'; CREATE TEMP TABLE mine (); PREPARE mine AS SELECT 1; \
    LISTEN mine; SELECT pg_advisory_lock(6)";
const TRACES: &str = "SELECT concat_ws(' ', current_setting('work_mem'), to_regclass('mine'), \
    (SELECT name FROM pg_prepared_statements WHERE from_sql), (SELECT pg_listening_channels()), \
    (SELECT locktype FROM pg_locks WHERE locktype = 'advisory' AND pid = pg_backend_pid()))";

/// PgBouncer, or one node.
struct Pooler {
    host: String,
    port: u16,
    /// How psql reaches the console.
    console: String,
}

#[has_steps]
pub(crate) async fn check(lab: &Lab) {
    let _ = lab.server.root(
        "postgres",
        "CREATE ROLE solo LOGIN PASSWORD 's'; CREATE ROLE keeper LOGIN PASSWORD 'keeper'",
    );
    let server = format!("host=127.0.0.1 port={}", lab.server.port);
    let ini = format!(
        "[databases]
         * = {server}
         shop = {server} dbname=demo pool_size=1
         Shop = {server} dbname=sbtest max_db_connections=1
         forced = {server} dbname=demo pool_size=1 user=keeper password=keeper
         jobs = {server} dbname=demo pool_mode=session pool_size=1
         [users]
         solo = pool_mode=session max_user_connections=1
         far = pool_mode=transaction
         [pgbouncer]
         pool_mode = transaction
         default_pool_size = 2
         auth_type = hba
         auth_hba_file = {{dir}}/hba.conf
         auth_file = {{dir}}/users.txt
         auth_user = lookup
         stats_users = demo"
    );
    let files = [("hba.conf", HBA), ("users.txt", USERS)];
    let real = PgBouncer::start_from(&ini, &files);
    let theirs = Pooler {
        host: "127.0.0.1".into(),
        port: real.port,
        console: format!("port={} user=demo password=demo", real.port),
    };
    steps!(pgbouncer = serve_all(&theirs).await);

    let directory = lab.demo.node_dir(1).join("data/import");
    let ini = ini.replace("{dir}/", "");
    for (name, text) in files.into_iter().chain([("pgbouncer.ini", &*ini)]) {
        fs::write(directory.join(name), text).unwrap();
    }
    lab.console(
        1,
        "IMPORT PGBOUNCER CONFIG FROM 'pgbouncer.ini' IGNORE WARNINGS FORCE; RELOAD",
    );
    let ours = Pooler {
        host: lab.demo.host(1),
        port: 6133,
        console: "port=6132 user=stats password=stats".into(),
    };
    steps!(nodes = serve_all(&ours).await);
    step!(a_reset_leaves_only_names_of_settings(&ours).await);
}

/// PgBouncer's reset leaves the names of custom settings and the random seed. The import allows
/// only the names.
async fn a_reset_leaves_only_names_of_settings(ours: &Pooler) {
    for (sql, is_reused) in [("SET app.tenant = 'a'", true), ("SELECT setseed(0)", false)] {
        let first = ours.client("demo", "jobs").await;
        first.batch_execute(sql).await.unwrap();
        let used = pid(&first).await;
        drop(first);
        let next = ours.client("demo", "jobs").await;
        assert_eq!(pid(&next).await == used, is_reused, "{sql}");
        let tenant = "SELECT 1 WHERE current_setting('app.tenant', true) <> ''";
        assert!(next.query(tenant, &[]).await.unwrap().is_empty(), "{sql}");
    }
}

#[has_steps]
async fn serve_all(pooler: &Pooler) {
    step!(names_are_resolved(pooler).await);
    step!(each_pair_has_its_pool(pooler).await);
    step!(session_mode_cleans_and_reuses(pooler).await);
}

async fn names_are_resolved(pooler: &Pooler) {
    for (user, database, expected) in [
        ("ann", "shop", "ann in demo"),
        ("ann", "Shop", "ann in sbtest"),
        // A looked-up user would wait at PgBouncer for two minutes.
        ("demo", "SHOP", "refused"),
        // PgBouncer 1.18 would log in there with the SCRAM keys of a looked-up client.
        ("far", "forced", "keeper in demo"),
        ("keeper", "shop", "keeper in demo"),
        ("far", "shop", "refused"),
        ("far", "demo", "far in demo"),
        ("solo", "forced", "refused"),
        ("demo", "demo", "refused"),
        ("demo", "sbtest", "demo in sbtest"),
    ] {
        let who = "SELECT session_user || ' in ' || current_database()";
        let found = match pooler.login(user, database).await {
            Ok(client) => value(&client, who).await,
            Err(_) => "refused".into(),
        };
        assert_eq!(found, expected, "{user} at {database} on {}", pooler.port);
    }
}

/// All pools are full at once, and one more client of each gets a connection of its own pool.
async fn each_pair_has_its_pool(pooler: &Pooler) {
    let mut pools = Vec::new();
    for (users, database) in [
        (&["ann"; 3][..], "demo"),
        (&["far"; 3], "demo"),
        (&["ann"; 3], "sbtest"),
        (&["ann"; 2], "shop"),
        (&["demo"; 2], "Shop"),
        (&["far", "demo"], "forced"),
    ] {
        let mut clients = Vec::new();
        for user in users {
            clients.push(pooler.client(user, database).await);
        }
        pools.push((clients, database));
    }
    let mut full = Vec::new();
    for (mut clients, database) in pools {
        let last = clients.pop().unwrap();
        let mut pids = Vec::new();
        for client in &clients {
            client.batch_execute("BEGIN").await.unwrap();
            pids.push(pid(client).await);
        }
        let last = tokio::spawn(async move { pid(&last).await });
        full.push((clients, pids, last, database));
    }
    pooler.await_waiters(full.len());
    for (clients, pids, last, database) in full {
        assert!(!last.is_finished(), "{database} on {}", pooler.port);
        clients[0].batch_execute("COMMIT").await.unwrap();
        let last = last.await.unwrap();
        // A node gives no connection of one user to another.
        assert!(
            last == pids[0] || database == "forced",
            "{database} on {}",
            pooler.port
        );
    }
}

async fn session_mode_cleans_and_reuses(pooler: &Pooler) {
    for (user, database) in [("demo", "jobs"), ("solo", "demo")] {
        // A node closes the connections of sessions that have come before it has read the stored code.
        let new_pid = async || pid(&pooler.client(user, database).await).await;
        eventually("a reused connection", LIMIT, async || {
            new_pid().await == new_pid().await
        })
        .await;
        let mut client = pooler.client(user, database).await;
        let first = value(&client, "SELECT pg_backend_pid()").await;
        for sql in [LITTER, "SET work_mem = '9MB'", "SELECT 1"] {
            client.batch_execute(sql).await.unwrap();
            drop(client);
            client = pooler.client(user, database).await;
            let found = [pid(&client).await, value(&client, TRACES).await];
            assert_eq!(found, [&first, "4MB"], "{sql} on {}", pooler.port);
        }
        let next = pooler.client(user, database).await;
        let next = tokio::spawn(async move { pid(&next).await });
        pooler.await_waiters(1);
        assert!(pid(&client).await == first && !next.is_finished());
        drop(client);
        assert_eq!(next.await.unwrap(), first);
    }
    // The user's pool mode wins over that of the database.
    let clients = [
        pooler.client("far", "jobs").await,
        pooler.client("far", "jobs").await,
    ];
    assert_eq!(pid(&clients[0]).await, pid(&clients[1]).await);
}

impl Pooler {
    fn await_waiters(&self, count: usize) {
        let login = format!("host={} dbname=pgbouncer {}", self.host, self.console);
        wait_for(
            &format!("{count} waiting clients on {}", self.port),
            LIMIT,
            || {
                let clients = run(&["psql", "-XAt", "-c", "SHOW CLIENTS", &login]);
                clients.matches("|waiting|").count() == count
            },
        );
    }

    async fn login(&self, user: &str, database: &str) -> Result<Client, tokio_postgres::Error> {
        let (client, connection) = tokio_postgres::Config::new()
            .host(&self.host)
            .port(self.port)
            .user(user)
            .password(if matches!(user, "demo" | "keeper") {
                user
            } else {
                &user[..1]
            })
            .dbname(database)
            .connect(NoTls)
            .await?;
        tokio::spawn(connection);
        Ok(client)
    }

    async fn client(&self, user: &str, database: &str) -> Client {
        self.login(user, database).await.unwrap()
    }
}
