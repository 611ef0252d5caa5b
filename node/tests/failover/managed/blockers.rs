//! Reports, backups and a slow archive, which must not keep writes waiting.

use quorumsql_harness::servers::{ManagedServer, Product};

use super::lab::{Client, Lab, PATIENT_MS};

const ENDED: &str = "SELECT group_concat(json_extract(evidence, '$.summary')) \
    FROM failover_decisions WHERE action = 'end_sessions'";

/// A session on a replica that has run some statements, and waits.
struct Session {
    client: Client,
    /// The session's name in the history and in alerts.
    name: String,
}

impl Session {
    async fn open(lab: &Lab, replica: usize, user: &str, statements: &[&str]) -> Self {
        let client = lab.connect("127.0.0.1", lab[replica].port(), user).await;
        let mut client = client.expect("a login on the replica");
        let id = match lab.product {
            Product::Postgres => client.query("SELECT pg_backend_pid()").await,
            _ => client.query("SELECT CONNECTION_ID()").await,
        };
        for statement in statements {
            client.query(statement).await;
        }
        let name = format!("session {id} of {user}@");
        Self { client, name }
    }

    async fn assert_ended(mut self, lab: &Lab) {
        let history = lab.cluster.ask(ENDED).await;
        assert!(history.contains(&self.name), "{}: {history}", self.name);
        assert!(self.client.try_query("SELECT 1").await.is_err());
    }
}

/// Runs statements on the writer, and waits until the replicas have caught up.
async fn replicate(lab: &Lab, sql: &str) {
    lab[lab.writer].query(&format!("{sql}; INSERT INTO ledger VALUES (-5, 0)"));
    lab.wait_whole().await;
    lab[lab.writer].query("DELETE FROM ledger WHERE id = -5");
    lab.wait_whole().await;
}

/// Waits until `FAILOVER PREPARE` does or does not ask for `grant`.
async fn wait_asked(lab: &Lab, grant: &str, is_asked: bool) {
    let prepare = format!("FAILOVER PREPARE {}", lab.domain());
    let is_so = |rows: &str| rows.contains(grant) == is_asked;
    (lab.cluster
        .wait_node(lab.cluster.nodes[0], &prepare, grant, is_so))
    .await;
}

fn set_on_standbys(lab: &Lab, standbys: &[usize], name: &str, value: &str) {
    for &standby in standbys {
        let ManagedServer::Postgres(server) = &lab[standby] else {
            panic!("only PostgreSQL has standbys");
        };
        server.set(name, value);
    }
}

/// The first standby waits for a snapshot and then for a lock; the second waits for a superuser.
pub(super) async fn reports_on_standbys_are_ended(lab: &mut Lab) {
    const SNAPSHOT: [&str; 2] = ["BEGIN ISOLATION LEVEL REPEATABLE READ", "TABLE sales"];
    const CONFLICTS: [&str; 3] = [
        "UPDATE sales SET k = k + 1",
        "VACUUM sales",
        "TRUNCATE stock",
    ];
    let [old, first, second] = lab.roles();
    let conflict = |lab: &Lab| CONFLICTS.map(|sql| lab[old].query(sql));
    set_on_standbys(lab, &[first, second], "max_standby_streaming_delay", "-1");
    let setup = "CREATE TABLE sales AS SELECT generate_series(1, 1000) AS k; CREATE TABLE stock (); \
        CREATE ROLE report LOGIN PASSWORD 'report' IN ROLE pg_read_all_data; \
        CREATE ROLE boss LOGIN SUPERUSER PASSWORD 'boss'";
    replicate(lab, setup).await;
    let early = Session::open(lab, first, "report", &SNAPSHOT).await;
    conflict(lab);
    wait_asked(lab, "GRANT pg_signal_backend", true).await;
    drop(early);
    wait_asked(lab, "GRANT pg_signal_backend", false).await;
    replicate(lab, "GRANT pg_signal_backend TO executor").await;

    let mut idle = Session::open(lab, first, "report", &[]).await;
    let report = Session::open(lab, first, "report", &SNAPSHOT).await;
    let lock = Session::open(
        lab,
        first,
        "report",
        &["BEGIN", "LOCK stock IN ACCESS SHARE MODE"],
    )
    .await;
    let mut boss = Session::open(lab, second, "boss", &SNAPSHOT).await;
    conflict(lab);
    let ledger = lab.start_ledger().await;
    lab.servers[old].kill();
    lab.wait_state("step", "revoke").await;
    lab.set_timeout(1000).await;
    (lab.wait_alert(&["promotion_waits", &boss.name, "may not end"])).await;
    boss.client.query("COMMIT").await;
    lab.wait_writer(&[first, second]).await;
    lab.set_timeout(PATIENT_MS).await;
    lab.check(ledger).await;
    report.assert_ended(lab).await;
    lock.assert_ended(lab).await;
    idle.client.query("SELECT 1").await;
    lab.rejoin(old).await;
}

/// Each replica has a locked table and a backup. Leaves a former primary of MySQL down.
pub(super) async fn locks_on_replicas_are_ended(lab: &mut Lab) {
    const LOCK: [&str; 1] = ["LOCK TABLES ledger READ"];
    let old = lab.writer;
    let replicas = lab.replicas();
    let (backup, to_back_up, to_kill) = match lab.product {
        Product::Mysql => (
            "LOCK INSTANCE FOR BACKUP",
            "BACKUP_ADMIN",
            "CONNECTION_ADMIN",
        ),
        _ => ("FLUSH TABLES WITH READ LOCK", "RELOAD", "CONNECTION ADMIN"),
    };
    let setup = format!(
        "CREATE USER report IDENTIFIED BY 'report'; GRANT SELECT, LOCK TABLES, {to_back_up} ON *.* TO report"
    );
    replicate(lab, &setup).await;
    let grant = format!("GRANT PROCESS, {to_kill} ON *.* TO");
    let early = Session::open(lab, replicas[0], "report", &LOCK).await;
    lab.check(lab.start_ledger().await).await;
    // MySQL shows only a backlog, which counts after the timeout.
    lab.set_timeout(3000).await;
    wait_asked(lab, &grant, true).await;
    lab.set_timeout(PATIENT_MS).await;
    drop(early);
    wait_asked(lab, &grant, false).await;
    replicate(lab, &format!("{grant} executor")).await;

    let mut sessions = Vec::new();
    for &replica in &replicas {
        sessions.push((
            replica,
            Session::open(lab, replica, "report", &[backup]).await,
        ));
        sessions.push((replica, Session::open(lab, replica, "report", &LOCK).await));
    }
    let ledger = lab.start_ledger().await;
    lab.wait_alert(&["failover_at_risk", "would end it"]).await;
    lab.servers[old].kill();
    lab.wait_state("step", "revoke").await;
    lab.set_timeout(1000).await;
    lab.wait_writer(&replicas).await;
    lab.check(ledger).await;
    lab.set_timeout(PATIENT_MS).await;
    for (replica, session) in sessions {
        // A MySQL replica changes the source without stopping the applier.
        if replica == lab.writer || lab.product == Product::MariaDb {
            session.assert_ended(lab).await;
        }
    }
    if lab.product == Product::MariaDb {
        lab.rejoin(old).await;
    }
}

/// MySQL has no backlog, so the lock holds up nothing but the clients of the new writer. Ends the test.
pub(super) async fn a_read_lock_on_the_target_is_ended(lab: &mut Lab) {
    let old = lab.writer;
    let replicas = lab.replicas();
    let setup = "CREATE USER report IDENTIFIED BY 'report'; GRANT SELECT, RELOAD ON *.* TO report; \
        GRANT PROCESS, CONNECTION_ADMIN ON *.* TO executor";
    replicate(lab, setup).await;
    let mut sessions = Vec::new();
    for &replica in &replicas {
        sessions
            .push(Session::open(lab, replica, "report", &["FLUSH TABLES WITH READ LOCK"]).await);
    }
    lab.servers[old].kill();
    lab.wait_state("step", "promote").await;
    lab.set_timeout(3000).await;
    lab.wait_writer(&replicas).await;
    lab.check(lab.start_ledger().await).await;
    let target = replicas.iter().position(|replica| *replica == lab.writer);
    sessions
        .swap_remove(target.expect("a replica is the writer"))
        .assert_ended(lab)
        .await;
}

/// The archive takes longer than `wal_retrieve_retry_interval`, so the standbys never sleep.
pub(super) async fn a_slow_archive_holds_up_no_failover(lab: &mut Lab) {
    let old = lab.writer;
    let standbys = lab.replicas();
    let ledger = lab.start_ledger().await;
    set_on_standbys(lab, &standbys, "wal_retrieve_retry_interval", "100ms");
    set_on_standbys(lab, &standbys, "restore_command", "sleep 0.3; exit 1");
    lab.servers[old].kill();
    lab.wait_writer(&standbys).await;
    lab.check(ledger).await;
    set_on_standbys(lab, &standbys, "restore_command", "");
    lab.rejoin(old).await;
}
