//! State that procedures and functions leave unseen belongs to the calling client. Two clients take
//! turns.

use std::time::Duration;

use mysql_async::Conn;
use mysql_async::prelude::Queryable;
use quorumsql_config::rules::{Multiplex, RuleRow};

use super::{close, direct, kill, until_free};
use crate::support::{Proxy, Setup, error, run, text};

const MADE: &[&str] = &[
    "CREATE TABLE accounts (money INT)",
    "INSERT INTO accounts VALUES (100)",
    "CREATE TABLE entries (id INT PRIMARY KEY AUTO_INCREMENT, who TEXT)",
    "CREATE PROCEDURE begins() BEGIN START TRANSACTION; SIGNAL SQLSTATE '45000'; END",
    "CREATE PROCEDURE stops_autocommit() BEGIN SET autocommit = 0; SIGNAL SQLSTATE '45000'; END",
    "CREATE PROCEDURE transfer() BEGIN START TRANSACTION; UPDATE accounts SET money = 0; SIGNAL SQLSTATE '45000'; END",
    "CREATE PROCEDURE report(n INT) BEGIN CREATE TEMPORARY TABLE IF NOT EXISTS numbers (a INT); INSERT INTO numbers VALUES (n); \
     SIGNAL SQLSTATE '45000'; END",
    "CREATE PROCEDURE adds() INSERT INTO entries (who) VALUES ('p')",
    "CREATE PROCEDURE takes() SELECT GET_LOCK('job', 0)",
    "CREATE PROCEDURE also_takes() CALL takes()",
    "CREATE FUNCTION take() RETURNS INT NO SQL RETURN GET_LOCK('job', 0)",
];

const ADD: &str = "INSERT INTO entries (who) VALUES ('x')";
/// Needs nothing of what a call may have left.
const PLAIN: &str = "SELECT COUNT(*) >= 0 FROM entries";

/// The cases run on two connections, and then on one.
#[has_steps]
pub(crate) async fn check(server: u16) {
    let mut admin = direct(server).await;
    run(&mut admin, MADE).await;
    let two = Setup::pool(server, 2).start();
    step!(who_waits_gets_the_connection(server).await);
    step!(transactions_of_failed_procedures(&two, &mut admin).await);
    step!(temporary_tables_of_failed_procedures(&two).await);
    step!(savepoints_are_kept(&two).await);
    drop(two);
    step!(multiplex_1_does_not_vouch_for_a_routine(server).await);
    let mut setup = Setup::sharing(server);
    setup.variables.auto_increment_delay_multiplex_timeout = Duration::from_millis(100);
    setup.variables.connect_timeout_server_max = Duration::from_secs(60);
    let one = setup.start();
    step!(a_rollback_behind_a_failed_procedure(&one, &mut admin).await);
    step!(nothing_is_left_to_the_next(&one).await);
    step!(insert_ids(&one, &mut admin).await);
    step!(a_lock_of_a_routine_stays_with_its_caller(&one, &mut admin).await);
    step!(lost_transactions_are_told(&one, &mut admin).await);
    close(admin).await;
}

/// A client that may need its connection for ten seconds, and does not, keeps nobody waiting for so long.
async fn who_waits_gets_the_connection(server: u16) {
    let mut setup = Setup::sharing(server);
    setup.variables.auto_increment_delay_multiplex_timeout = Duration::ZERO;
    setup.variables.connect_timeout_server_max = Duration::from_secs(60);
    let proxy = setup.start();
    let mut a = proxy.client().await;
    let mut b = proxy.client().await;
    for call in ["CALL adds()", ADD] {
        run(&mut a, &[call]).await;
        run(&mut b, &[call]).await;
    }
    close(a).await;
    close(b).await;
}

async fn count(client: &mut Conn, who: &str) -> String {
    text(
        client,
        &format!("SELECT COUNT(*) FROM entries WHERE who = '{who}'"),
    )
    .await
}

async fn transactions_of_failed_procedures(proxy: &Proxy, admin: &mut Conn) {
    for (call, number) in [("CALL begins()", 1), ("CALL stops_autocommit()", 2)] {
        let mut a = proxy.client().await;
        let mut b = proxy.client().await;
        assert_eq!(error(&mut a, call).await, 1644);
        run(
            &mut b,
            &[&format!("INSERT INTO entries (who) VALUES ('b{number}')")],
        )
        .await;
        close(b).await;
        assert_eq!(
            count(admin, &format!("b{number}")).await,
            "1",
            "{call}: an acknowledged row"
        );
        run(
            &mut a,
            &["INSERT INTO entries (who) VALUES ('a')", "ROLLBACK"],
        )
        .await;
        close(a).await;
        assert_eq!(count(admin, "a").await, "0", "{call}: rolled back");
    }
}

async fn temporary_tables_of_failed_procedures(proxy: &Proxy) {
    const ROWS: &str = "SELECT GROUP_CONCAT(a) FROM numbers";
    let mut a = proxy.client().await;
    let mut b = proxy.client().await;
    assert_eq!(error(&mut a, "CALL report(1)").await, 1644);
    assert_eq!(error(&mut b, "CALL report(2)").await, 1644);
    assert_eq!(
        (text(&mut a, ROWS).await, text(&mut b, ROWS).await),
        ("1".into(), "2".into())
    );
    close(a).await;
    close(b).await;
}

async fn multiplex_1_does_not_vouch_for_a_routine(server: u16) {
    let mut setup = Setup::pool(server, 2);
    setup.rules = vec![RuleRow {
        rule_id: 1,
        multiplex: Some(Multiplex::Unpin),
        ..RuleRow::default()
    }];
    temporary_tables_of_failed_procedures(&setup.start()).await;
}

/// With autocommit off a savepoint is there before the transaction is.
async fn savepoints_are_kept(proxy: &Proxy) {
    let mut a = proxy.client().await;
    let mut b = proxy.client().await;
    run(&mut a, &["SET autocommit = 0", "SAVEPOINT s"]).await;
    run(&mut b, &[PLAIN, "BEGIN", "COMMIT"]).await;
    run(&mut a, &["ROLLBACK TO s", "COMMIT"]).await;
    close(a).await;
    close(b).await;
}

async fn a_rollback_behind_a_failed_procedure(proxy: &Proxy, admin: &mut Conn) {
    let mut a = proxy.client().await;
    let mut b = proxy.client().await;
    assert_eq!(error(&mut a, "CALL transfer()").await, 1644);
    run(&mut a, &["ROLLBACK"]).await;
    run(&mut b, &["BEGIN", "COMMIT"]).await;
    assert_eq!(text(admin, "SELECT money FROM accounts").await, "100");
    close(a).await;
    close(b).await;
}

/// The connection is reused after the client leaves, and has no state left.
async fn nothing_is_left_to_the_next(proxy: &Proxy) {
    let mut a = proxy.client().await;
    let mut b = proxy.client().await;
    assert_eq!(error(&mut a, "CALL report(1)").await, 1644);
    close(a).await;
    assert_eq!(error(&mut b, "CALL report(2)").await, 1644);
    close(b).await;
    let mut a = proxy.client().await;
    let mut b = proxy.client().await;
    assert_eq!(error(&mut a, "SELECT * FROM numbers").await, 1146);
    run(&mut a, &["CALL adds()"]).await;
    run(&mut b, &[PLAIN]).await;
    close(a).await;
    close(b).await;
}

async fn insert_ids(proxy: &Proxy, admin: &mut Conn) {
    const LAST: &str = "SELECT LAST_INSERT_ID()";
    let mut a = proxy.client().await;
    let mut b = proxy.client().await;
    let has_returning = text(admin, "SELECT VERSION() LIKE '%MariaDB%'").await == "1";
    let returning = has_returning.then_some("INSERT INTO entries (who) VALUES ('r') RETURNING id");
    for add in ["CALL adds()", ADD].into_iter().chain(returning) {
        run(&mut a, &[add]).await;
        let id = text(admin, "SELECT MAX(id) FROM entries").await;
        assert_eq!(text(&mut a, LAST).await, id, "{add}");
        run(&mut a, &[add, PLAIN]).await;
        let id = text(admin, "SELECT MAX(id) FROM entries").await;
        run(&mut b, &[ADD, PLAIN]).await;
        assert_eq!(
            text(&mut a, LAST).await,
            id,
            "{add}, and others have used the connection"
        );
    }
    close(a).await;
    close(b).await;
}

/// No server tells that a routine has taken a lock.
async fn a_lock_of_a_routine_stays_with_its_caller(proxy: &Proxy, admin: &mut Conn) {
    for take in ["CALL takes()", "CALL also_takes()", "SELECT take()"] {
        let mut caller = proxy.client().await;
        assert_eq!(text(&mut caller, take).await, "1", "{take}");
        run(&mut caller, &[PLAIN, PLAIN]).await;
        assert_eq!(
            text(admin, "SELECT IS_FREE_LOCK('job')").await,
            "0",
            "{take}"
        );
        close(caller).await;
        until_free(admin, "job").await;
    }
}

/// No COMMIT succeeds whose transaction is gone.
async fn lost_transactions_are_told(proxy: &Proxy, admin: &mut Conn) {
    // A client that called `CONNECTION_ID()` would hold its connection beyond the transaction.
    run(admin, &["CREATE VIEW here AS SELECT id FROM information_schema.processlist WHERE info = 'SELECT id FROM here'"]).await;
    let mut client = proxy.client().await;
    for (end, heard) in [
        ("COMMIT", true),
        ("ROLLBACK", false),
        (ADD, true),
        ("BEGIN", true),
    ] {
        run(
            &mut client,
            &["BEGIN", "INSERT INTO entries (who) VALUES ('lost')"],
        )
        .await;
        let id = text(&mut client, "SELECT id FROM here").await;
        kill(admin, &id).await;
        match client.query_drop(end).await {
            Ok(()) => assert!(!heard, "{end}"),
            Err(mysql_async::Error::Server(error)) => assert_eq!(
                (error.code, &*error.state, heard),
                (1213, "40001", true),
                "{end}"
            ),
            Err(error) => panic!("{end}: {error}"),
        }
        if matches!(end, ADD | "BEGIN") {
            assert_eq!(error(&mut client, PLAIN).await, 1105, "{end}");
            run(&mut client, &["ROLLBACK"]).await;
        }
        assert_eq!(
            count(&mut client, "lost").await,
            "0",
            "{end}: the session goes on"
        );
    }
    close(client).await;
}
