//! The node's KILL on MariaDB, for a commit that is queued behind others while no replica answers.

use quorumsql_config::Protocol;
use quorumsql_harness::servers::MariaDb;
use quorumsql_harness::wait::{equal, eventually};

use crate::client::{Client, POLLING, answered};
use crate::database::Database;
use crate::proxy::Proxy;

/// The semi-sync settings of a managed domain.
const OPTIONS: [&str; 3] = [
    "--log-bin=binlog",
    "--rpl-semi-sync-master-timeout=1000000",
    "--rpl-semi-sync-master-wait-point=AFTER_SYNC",
];

/// Why the node kills a statement.
#[derive(Clone, Copy, Debug)]
enum Cause {
    ClientLeaves,
    Timeout,
    /// Another client sends this text, followed by the victim's id.
    Statement(&'static str),
    MirrorTimeout,
    Drain,
}

#[test]
async fn no_kill_acknowledges_a_commit_on_mariadb_11() {
    steps!(cases(MariaDb::start_newer(1, &OPTIONS)).await);
}

#[test]
async fn no_kill_acknowledges_a_commit_on_a_mariadb_that_greets_as_mysql() {
    let options = [&OPTIONS[..], &["--version=8.0.36"]].concat();
    steps!(cases(MariaDb::start(1, &options)).await);
}

#[has_steps]
async fn cases(server: MariaDb) {
    let server = Database::MariaDb(server);
    server.root("CREATE TABLE t (id INT PRIMARY KEY)");
    let causes = [
        Cause::ClientLeaves,
        Cause::Timeout,
        Cause::Statement("KILL QUERY"),
        Cause::Statement("KILL HARD"),
        Cause::Statement("KILL /*M! SOFT */ CONNECTION"),
        Cause::MirrorTimeout,
        Cause::Drain,
    ];
    for (cause, id) in causes.into_iter().zip((0..).step_by(10)) {
        step!(the_group_of_a_killed_commit_still_waits(&server, cause, id).await);
    }
    step!(a_kill_that_a_server_would_run_as_written_is_refused(&server).await);
}

/// The victim inserts `id`, and leads the group of a bystander's commit.
async fn the_group_of_a_killed_commit_still_waits(server: &Database, cause: Cause, id: u32) {
    let proxy = Proxy::start(server);
    let mut victim = proxy.client(&[]).await;
    let mut killer = proxy.client(&[]).await;
    let session = victim.mysql_id();
    server.require_acks(true);
    let blockers = block_the_binary_log(server).await;

    let kill_count = || server.root("SHOW GLOBAL STATUS LIKE 'Com_kill'");
    let insert = format!("INSERT INTO t VALUES ({id})");
    let kills_before = kill_count();
    let sql = match cause {
        Cause::Timeout => format!("{insert} /* hurried */"),
        Cause::MirrorTimeout => format!("SELECT {id} AS mirrored"),
        _ => insert.clone(),
    };
    let victim = tokio::spawn(async move { victim.ask(&sql).await });
    // On a busy machine, a timeout may come before the commit.
    eventually("the victim's commit", POLLING, async || {
        state_of(server, &insert) == "Commit" || kill_count() != kills_before
    })
    .await;
    let other_insert = format!("INSERT INTO t VALUES ({})", id + 1);
    let bystander = connect(server).await.will_get(&other_insert, "ok");
    eventually("the bystander's commit", POLLING, async || {
        equal(state_of(server, &other_insert), "Commit")
    })
    .await;

    match cause {
        Cause::ClientLeaves => victim.abort(),
        Cause::Statement(kill) => killer.run(&[&format!("{kill} {session}")]).await,
        Cause::Drain => proxy.plane.kill_sessions().await,
        Cause::Timeout | Cause::MirrorTimeout => {}
    }
    eventually("the node's KILL", POLLING, async || {
        kill_count() != kills_before
    })
    .await;
    // A hard kill stands in for a replica that confirms the earlier commits and no more.
    for blocker in blockers {
        server.root(&format!("KILL HARD {blocker}"));
    }
    eventually("the group's turn", POLLING, async || {
        bystander.is_finished() || state_of(server, "INSERT").contains("semi-sync")
    })
    .await;
    assert!(!bystander.is_finished(), "{cause:?}: acknowledged");
    assert_eq!(server.ids(id), "", "{cause:?}: visible");

    server.require_acks(false);
    answered(bystander).await;
    eventually("all commits to end", POLLING, async || {
        state_of(server, "INSERT").is_empty()
    })
    .await;
}

/// Starts a statement that waits for a replica, and one that holds the binary log's lock while it
/// waits for the first. Later commits queue up as one group. Returns the ids of both connections.
async fn block_the_binary_log(server: &Database) -> Vec<u32> {
    let mut ids = Vec::new();
    for (sql, state) in [
        ("FLUSH QUERY CACHE", "Waiting for semi-sync"),
        ("FLUSH USER_RESOURCES", "Writing to binlog"),
    ] {
        let mut client = connect(server).await;
        ids.push(client.mysql_id());
        tokio::spawn(async move { client.ask(sql).await });
        eventually(state, POLLING, async || {
            state_of(server, sql).starts_with(state)
        })
        .await;
    }
    ids
}

async fn a_kill_that_a_server_would_run_as_written_is_refused(server: &Database) {
    let proxy = Proxy::start(server);
    let mut victim = connect(server).await;
    let mut killer = proxy.client(&[]).await;
    let id = victim.mysql_id();
    for sql in [
        "KILL USER demo".to_owned(),
        format!("KILL QUERY ID {id}"),
        format!("DO 1; KILL {id}"),
        format!("BEGIN NOT ATOMIC KILL {id}; END"),
        format!("IF 1 THEN KILL {id}; END IF"),
        format!("EXECUTE IMMEDIATE 'KILL {id}'"),
        format!("PREPARE s FROM 'KILL {id}'; EXECUTE s"),
    ] {
        killer.gets(&sql, "1235").await;
        assert!(killer.execute(&sql).await.starts_with("1235"), "{sql}");
    }
    victim.run(&["DO 1"]).await;
}

async fn connect(server: &Database) -> Client {
    let client = Client::connect(Protocol::Mysql, server.port()).await;
    client.expect("demo logs in")
}

/// The states of the statements that begin with `sql`.
fn state_of(server: &Database, sql: &str) -> String {
    server.root(&format!(
        "SELECT STATE FROM information_schema.PROCESSLIST WHERE INFO LIKE '{sql}%'"
    ))
}
