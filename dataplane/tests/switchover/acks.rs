//! Statements that do not end: timeouts, cancels and stalls.

use std::time::{Duration, Instant};

use quorumsql_config::Protocol;
use quorumsql_harness::wait::{equal, eventually};
use quorumsql_servers::pool::StallCause;

use crate::client::{Client, POLLING, answered};
use crate::database::Database;
use crate::moves::unknown;
use crate::proxy::Proxy;

pub(crate) async fn a_rules_timeout_ends_reads_and_writes(server: &Database) {
    let proxy = Proxy::start(server);
    let mut lock = server.lock(200).await;
    let mut client = proxy.client(&[]).await;
    let sleep = server.pick("SLEEP", "pg_sleep");
    let expected = format!(
        "{} Query execution was interrupted, query_timeout exceeded",
        server.pick("1907", "57014")
    );
    assert_eq!(
        client
            .execute(&format!("SELECT {sleep}(60) AS hurried"))
            .await,
        expected
    );
    client
        .gets("INSERT INTO t VALUES (200) /* hurried */", &expected)
        .await;
    lock.run(&["ROLLBACK"]).await;
    client.run(&[&format!("SELECT {sleep}(0.8)")]).await;
    assert_eq!(server.ids(200), "");
}

pub(crate) async fn stalls_are_told_with_their_cause(server: &Database) {
    let proxy = Proxy::start(server);
    let mut lock = server.lock(210).await;
    let limit = Duration::from_millis(300);
    let cause = || {
        proxy
            .plane
            .write_stalls(limit)
            .first()
            .map(|stall| stall.cause)
    };
    let writer = proxy
        .client(&[])
        .await
        .will_get("INSERT INTO t VALUES (210)", "ok");
    eventually("a stall", POLLING, async || {
        cause() == Some(StallCause::Stalled)
    })
    .await;
    lock.run(&["ROLLBACK"]).await;
    answered(writer).await;
    server.require_acks(true);
    let writer = proxy
        .client(&[])
        .await
        .will_get("INSERT INTO t VALUES (211)", "ok");
    eventually("missing acknowledgements", POLLING, async || {
        cause() == Some(StallCause::AcksMissing)
    })
    .await;
    server.require_acks(false);
    let mut writer = answered(writer).await;
    writer
        .run(&["BEGIN", "INSERT INTO t VALUES (212)", "SELECT 1"])
        .await;
    assert_eq!(cause(), None, "an answer ends the stall");
    writer.run(&["COMMIT"]).await;
    if server.protocol() == Protocol::Mysql {
        server.root("SET max_heap_table_size = 16384; CREATE TABLE small (v CHAR(255)) ENGINE = MEMORY; INSERT INTO small VALUES ('')");
        while writer.ask("INSERT INTO small SELECT * FROM small").await == "ok" {}
        // Each sample lets the node ask once about the table. The samples span more than the limit.
        let start = Instant::now();
        while start.elapsed() < 2 * limit {
            writer
                .gets("INSERT INTO small SELECT * FROM small", "1114")
                .await;
            assert_ne!(cause(), Some(StallCause::StorageFull), "a table in memory");
        }
        server.root("CREATE TABLE large (v INT) ENGINE = InnoDB; CREATE TRIGGER no_room BEFORE INSERT ON large FOR EACH ROW \
            SIGNAL SQLSTATE 'HY000' SET MYSQL_ERRNO = 1114, MESSAGE_TEXT = 'The table ''large'' is full'");
        while cause() != Some(StallCause::StorageFull) {
            writer.gets("INSERT INTO large VALUES (1)", "1114").await;
        }
    }
}

pub(crate) async fn a_commit_that_waits_for_its_replica_is_not_cancelled(server: &Database) {
    let hides_warnings = server.pick("DO 0", "SET client_min_messages = error");
    let cases: [(&[&str], &str); 4] = [
        (&[], "INSERT INTO t VALUES (220)"),
        (&[hides_warnings], "INSERT INTO t VALUES (221)"),
        (&["BEGIN", "INSERT INTO t VALUES (222)"], "COMMIT"),
        (
            &[hides_warnings],
            "INSERT INTO t VALUES (223) /* hurried */",
        ),
    ];
    for (before, sql) in cases {
        server.require_acks(true);
        let proxy = Proxy::start(server);
        let client = proxy.client(before).await;
        let cancel = client.cancel(proxy.port);
        let client = client.will_get(sql, unknown(server));
        server.until_a_commit_waits().await;
        if !sql.contains("hurried") {
            cancel.await;
        }
        answered(client).await.gets("SELECT 1", "closed").await;
        assert_ne!(server.ack_waiters(), "", "{sql}: the commit still waits");
        server.require_acks(false);
        eventually("the commit to end", POLLING, async || {
            server.ack_waiters().is_empty()
        })
        .await;
    }

    // A write that waits for something else is cancelled as ever.
    server.require_acks(true);
    let proxy = Proxy::start(server);
    let _lock = server.lock(224).await;
    let client = proxy.client(&[]).await;
    let cancel = client.cancel(proxy.port);
    let client = client.will_get("INSERT INTO t VALUES (224)", server.pick("1317", "57014"));
    // A server ignores a cancel that comes before the statement.
    server.until_an_insert_runs(224).await;
    cancel.await;
    let client = answered(client).await;
    if server.protocol() == Protocol::Pgsql {
        let client = client.will_get("INSERT INTO t VALUES (225)", unknown(server));
        server.until_a_commit_waits().await;
        server.root(&format!(
            "SELECT pg_cancel_backend({})",
            server.ack_waiters()
        ));
        answered(client).await;

        // The server's own timeout still runs while a procedure commits, and ends the wait too.
        let client = proxy.client(&["SET statement_timeout = 1000"]).await;
        let commits = "DO 'BEGIN INSERT INTO t VALUES (226); COMMIT; END'";
        answered(client.will_get(commits, unknown(server))).await;

        // The same holds for a session that hides warnings. The timeout is the role's.
        let alter_role = |change: &str| {
            server.root(&format!(
                "SET synchronous_commit = local; ALTER ROLE demo {change}"
            ))
        };
        alter_role("SET statement_timeout = '1s'");
        let proxy = Proxy::start(server);
        let mut client = proxy.client(&[hides_warnings]).await;
        client.gets("DO 'BEGIN COMMIT; END'", "ok").await;
        alter_role("RESET statement_timeout");
        let commits = "DO 'BEGIN INSERT INTO t VALUES (219); COMMIT; END'";
        answered(client.will_get(commits, unknown(server))).await;
    }
    server.require_acks(false);
}

/// Only a warning tells that somebody has cancelled the wait for a standby on the server.
pub(crate) async fn a_cancelled_wait_is_noticed_although_warnings_are_off(server: &Database) {
    const OFF: &str = "SET client_min_messages = error";
    const INSERT: &str = "INSERT INTO t SELECT max(id) + 1 FROM t WHERE id BETWEEN 740 AND 749";
    server.root("INSERT INTO t VALUES (740)");
    let proxy = Proxy::start(server);
    let mut client = proxy.client(&[OFF, INSERT]).await;
    assert_eq!(client.execute(INSERT).await, "ok");
    client.gets("SHOW client_min_messages", "ok error").await;

    server.require_acks(true);
    let alter_role = |change: &str| {
        server.root(&format!(
            "SET synchronous_commit = local; ALTER ROLE demo {change}"
        ))
    };
    let local = "SET LOCAL client_min_messages = error";
    let cases: [(&str, &[&str], &str); 4] = [
        (OFF, &[], INSERT),
        ("RESET client_min_messages", &[OFF], INSERT),
        (
            "RESET client_min_messages",
            &[OFF, "BEGIN", INSERT],
            "COMMIT",
        ),
        (
            "RESET client_min_messages",
            &["BEGIN", local, INSERT],
            "COMMIT",
        ),
    ];
    for (of_role, before, sql) in cases {
        alter_role(of_role);
        let proxy = Proxy::start(server);
        let client = proxy.client(before).await.will_get(sql, unknown(server));
        server.until_a_commit_waits().await;
        server.root(&format!(
            "SELECT pg_cancel_backend({})",
            server.ack_waiters()
        ));
        answered(client).await;
    }
    server.require_acks(false);
}

/// Cancels each wait for a standby on the server, until `client` has the unknown outcome of `sql`.
async fn cancel_every_wait(server: &Database, client: Client, sql: &'static str) {
    let client = client.will_get(sql, unknown(server));
    eventually(sql, POLLING, async || {
        server.root(
            "SELECT pg_cancel_backend(pid) FROM pg_stat_activity WHERE wait_event = 'SyncRep'",
        );
        client.is_finished()
    })
    .await;
    answered(client).await;
}

pub(crate) async fn a_request_that_turns_warnings_off_is_confirmed(server: &Database) {
    server.root(
        "CREATE TABLE hushed (id int); GRANT ALL ON hushed TO demo; \
         CREATE FUNCTION hush() RETURNS int LANGUAGE plpgsql \
             AS 'BEGIN SET LOCAL client_min_messages = error; RETURN 1; END'; \
         CREATE FUNCTION hush_late() RETURNS trigger LANGUAGE plpgsql \
             AS 'BEGIN PERFORM hush(); RETURN NULL; END'; \
         CREATE CONSTRAINT TRIGGER late AFTER DELETE ON hushed INITIALLY DEFERRED \
             FOR EACH ROW EXECUTE FUNCTION hush_late()",
    );
    const CALLS: &str = "INSERT INTO hushed VALUES (hush())";
    let cases: [(&[&str], &str); 6] = [
        (&[], CALLS),
        (&["BEGIN", CALLS], "COMMIT"),
        (
            &[],
            "SET client_min_messages = error; INSERT INTO hushed VALUES (2)",
        ),
        (
            &[],
            "INSERT INTO hushed SELECT length(set_config('client_min_messages', 'error', true))",
        ),
        (
            &[],
            "DO 'BEGIN INSERT INTO hushed VALUES (3); SET LOCAL client_min_messages = error; COMMIT; END'",
        ),
        (&["BEGIN", CALLS, "DELETE FROM hushed"], "COMMIT"),
    ];
    for (before, sql) in cases {
        let proxy = Proxy::start(server);
        let mut client = proxy.client(before).await;
        client.run(&[sql]).await;
        assert_eq!(client.execute(CALLS).await, "ok");
        client.gets("SELECT 7", "ok 7").await;

        server.require_acks(true);
        cancel_every_wait(server, proxy.client(before).await, sql).await;
        server.require_acks(false);
    }

    // The confirmation waits like a commit, and then the client learns of its success.
    server.require_acks(true);
    let proxy = Proxy::start(server);
    let client = proxy.client(&[]).await.will_get(CALLS, "ok");
    server.until_a_commit_waits().await;
    server.root(&format!(
        "SELECT pg_cancel_backend({})",
        server.ack_waiters()
    ));
    eventually("the confirmation", POLLING, async || {
        let waits = "SELECT query FROM pg_stat_activity WHERE wait_event = 'SyncRep'";
        server.root(waits).contains("pg_logical_emit_message")
    })
    .await;
    server.require_acks(false);
    answered(client).await.gets("SELECT 7", "ok 7").await;
    server.root("DROP TABLE hushed; DROP FUNCTION hush, hush_late");
}

pub(crate) async fn a_default_without_warnings_counts_on_an_older_connection(server: &Database) {
    server.root("ALTER ROLE demo SET client_min_messages = error");
    let proxy = Proxy::start(server);
    let client = proxy.client(&["INSERT INTO t VALUES (760)"]).await;
    server.root("ALTER ROLE demo RESET client_min_messages");
    server.require_acks(true);
    cancel_every_wait(server, client, "INSERT INTO t VALUES (761)").await;
    server.require_acks(false);
}

/// On PostgreSQL, a cancel request would show the rows of a waiting commit to other clients.
pub(crate) async fn a_commit_is_not_cancelled_unless_it_is_known_not_to_wait(server: &Database) {
    let limit_logins = |limit: i32| {
        server.root(&format!(
            "SET synchronous_commit = local; ALTER ROLE demo CONNECTION LIMIT {limit}"
        ))
    };
    // A full server without synchronous standbys needs cancel requests more than ever.
    let proxy = Proxy::start(server);
    let _lock = server.lock(232).await;
    let client = proxy.client(&[]).await;
    let cancel = client.cancel(proxy.port);
    let client = client.will_get("INSERT INTO t VALUES (232)", "57014");
    server.until_an_insert_runs(232).await;
    limit_logins(0);
    cancel.await;
    answered(client).await;
    limit_logins(-1);

    server.require_acks(true);
    let proxy = Proxy::start(server);
    let client = proxy.client(&[]).await;
    let cancel = client.cancel(proxy.port);
    let client = client.will_get("INSERT INTO t VALUES (230)", unknown(server));
    server.until_a_commit_waits().await;
    limit_logins(0);
    cancel.await;
    answered(client).await;
    limit_logins(-1);
    assert_eq!(
        server.ids(230),
        "",
        "the server refused the node's question"
    );

    proxy.client(&["SELECT 231 AS mirrored"]).await;
    eventually("the copy's timeout", POLLING, async || {
        equal(proxy.failed_copies(), 1)
    })
    .await;
    assert_eq!(server.ids(230), "", "a mirrored write has timed out");
    server.require_acks(false);
}

/// The server has no synchronous standby, but rejects the node's question at each login.
pub(crate) async fn a_server_that_does_not_say_counts_as_synchronous(server: &Database) {
    const RIGHT: &str = "EXECUTE ON FUNCTION pg_postmaster_start_time()";
    server.root(&format!("REVOKE {RIGHT} FROM PUBLIC"));
    let proxy = Proxy::start(server);
    let mut lock = server.lock(600).await;
    let client = proxy.client(&[]).await;
    let cancel = client.cancel(proxy.port);
    let client = client.will_get("INSERT INTO t VALUES (600)", unknown(server));
    server.until_an_insert_runs(600).await;
    server.root("ALTER ROLE demo CONNECTION LIMIT 0");
    cancel.await;
    answered(client).await;
    // The INSERT was not cancelled. It now fails, and so leaves no commit to a later case.
    lock.run(&["COMMIT"]).await;
    server.root(&format!(
        "ALTER ROLE demo CONNECTION LIMIT -1; GRANT {RIGHT} TO PUBLIC"
    ));
}
