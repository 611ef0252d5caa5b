//! Two clients take turns, directly and through a data plane that gives each the connection which the other has just had.

use mysql_async::Conn;
use mysql_async::prelude::Queryable;
use quorumsql_config::rules::RuleRow;

use super::{close, direct, direct_options, kill, outcome};
use crate::support::{Setup, WRITER, error, own_id, rule, run, text};

/// Statements, each behind the name of its client. C has no schema. RESET is COM_RESET_CONNECTION.
const SCRIPTS: &[&[&str]] = &[
    &["A SELECT 1", "C USE nowhere", "C SELECT DATABASE()"],
    &[
        "C SET autocommit = 0",
        "A SELECT 1",
        "C USE nowhere",
        "C SELECT DATABASE()",
    ],
    &[
        "A USE demo; SET foreign_key_checks = 0",
        "B SELECT @@foreign_key_checks",
        "A SELECT @@foreign_key_checks",
    ],
    &[
        "A BEGIN",
        "A SET net_write_timeout = 1",
        "A COMMIT",
        "B SELECT @@net_write_timeout",
    ],
    &[
        "A SET time_zone = DEFAULT, session_track_state_change = OFF",
        "A SET unique_checks = 0; DO 1",
        "B SELECT @@unique_checks",
    ],
    &[
        "B SET SESSION TRANSACTION READ ONLY",
        "A SET @@tx_read_only = 1",
        "A BEGIN",
        "A COMMIT",
        "B DELETE FROM turns",
    ],
    &[
        "B SET SESSION TRANSACTION READ ONLY",
        "A SET @@transaction_read_only = 1",
        "A BEGIN",
        "A COMMIT",
        "B DELETE FROM turns",
    ],
    &[
        "A START TRANSACTION READ ONLY",
        "A SET autocommit = 0",
        "A SET autocommit = 1",
        "B DELETE FROM turns",
    ],
    &[
        "A SET TRANSACTION READ ONLY",
        "A SET autocommit = 0",
        "A SELECT * FROM turns",
        "A SET autocommit = 1",
        "B DELETE FROM turns",
    ],
    &[
        "B SET SESSION TRANSACTION READ WRITE",
        "A SET SESSION TRANSACTION READ ONLY",
        "A SET autocommit = 0",
        "A SELECT * FROM turns",
        "A SET SESSION TRANSACTION READ WRITE",
        "A SET autocommit = 1",
        "B DELETE FROM turns",
    ],
    &[
        "A /*!99999 GRANT */ SELECT @x := 'A'",
        "B SELECT @x",
        "A SELECT @x",
    ],
    &[
        "A /*!99999 SELECT */ CREATE TEMPORARY TABLE own SELECT 1",
        "B SELECT * FROM own",
        "A SELECT * FROM own",
    ],
    &[
        "A /*!99999 CREATE PROCEDURE */ SET @x = 'A'; SELECT nonsense",
        "B SELECT @x",
        "A SELECT @x",
    ],
    &[
        "A /*!99999 SHOW */ LOCK TABLES turns READ",
        "B SELECT * FROM beside",
        "A UNLOCK TABLES",
    ],
    &[
        "A SET collation_connection = DEFAULT",
        "B SELECT @@collation_connection",
    ],
    &[
        "A CREATE PROCEDURE turn() DO 1; LOCK TABLES turns READ",
        "B SELECT * FROM beside",
        "A UNLOCK TABLES",
        "A DROP PROCEDURE turn",
    ],
    &[
        "A DELETE FROM turns WHERE id = LAST_INSERT_ID(88)",
        "B SELECT LAST_INSERT_ID()",
        "A SELECT LAST_INSERT_ID()",
    ],
    &[
        "A INSERT INTO turns VALUES ()",
        "A BEGIN",
        "A INSERT INTO turns (id) VALUES (77)",
        "A SELECT LAST_INSERT_ID()",
        "A COMMIT",
    ],
    &[
        "A INSERT INTO turns VALUES ()",
        "A BEGIN",
        "A INSERT INTO turns VALUES ()",
        "A SELECT LAST_INSERT_ID()",
        "A COMMIT",
    ],
    &[
        "B SELECT 1",
        "A SELECT 1 UNION SELECT 2",
        "B BEGIN",
        "B SELECT FOUND_ROWS()",
        "B COMMIT",
    ],
    &[
        "A INSERT INTO turns (row_count) VALUES (1)",
        "A SELECT COUNT(*) AS found_rows FROM turns",
    ],
    &[
        "A CREATE TABLE found_rows (row_count INT, KEY row_count (row_count))",
        "B INSERT INTO found_rows (row_count) VALUES (1)",
        "A DROP TABLE found_rows",
    ],
    &[
        "B SELECT 1",
        "A SELECT 1 UNION SELECT 2",
        "B SELECT FOUND_ROWS(/*!99999 x */) + 0",
    ],
    &[
        "A CREATE PROCEDURE turn() SELECT ROW_COUNT(), FOUND_ROWS()",
        "A DROP PROCEDURE turn",
    ],
    &[
        "A SELECT 1 UNION SELECT 2",
        "B BEGIN",
        "B SELECT 1",
        "B SELECT FOUND_ROWS() + 0",
        "B COMMIT",
    ],
    &[
        "A BEGIN",
        "A SET foreign_key_checks = DEFAULT",
        "A COMMIT",
        "B SELECT @@foreign_key_checks",
        "A SELECT @@foreign_key_checks",
    ],
    &[
        "A SET session_track_state_change = OFF; SET sql_mode = 'ANSI'; DO 1",
        "B SELECT @@sql_mode",
    ],
    &[
        "A SET autocommit = 0",
        "A SET TRANSACTION READ ONLY",
        "A SELECT x",
        "A SELECT 1",
        "B SET autocommit = 0",
        "B DELETE FROM turns",
    ],
    &[
        "A SELECT CAST('secret' AS SIGNED); SELECT 1",
        "B SHOW WARNINGS",
    ],
    &[
        "A INSERT INTO turns VALUES () RETURNING id; DELETE FROM beside",
        "B SELECT LAST_INSERT_ID()",
        "A SELECT LAST_INSERT_ID()",
    ],
    &[
        "A LOAD DATA INFILE '/etc/shells' IGNORE INTO TABLE turns (line)",
        "B SELECT LAST_INSERT_ID()",
        "A SELECT LAST_INSERT_ID()",
    ],
    &[
        "A SET @a = 5 + 0",
        "A SELECT 1 AS multiplex_1",
        "B SELECT @a",
        "A SELECT @a",
    ],
    &[
        "A CREATE TEMPORARY TABLE own SELECT 5",
        "A SELECT 1 AS multiplex_1",
        "B SELECT * FROM own",
    ],
    &[
        "A CREATE TEMPORARY TABLE own SELECT @a AS multiplex_2",
        "B SELECT * FROM own",
    ],
    &[
        "A INSERT INTO multiplex_0 VALUES ()",
        "A SELECT 1",
        "B SELECT @who",
        "A SELECT @who",
    ],
    &[
        "A LOCK TABLES turns READ",
        "A DO x; UNLOCK TABLES",
        "A SELECT 1",
        "B SELECT * FROM beside",
        "A UNLOCK TABLES",
    ],
    &[
        "A DO GET_LOCK('l', 0)",
        "A DO x; DO RELEASE_ALL_LOCKS()",
        "A SELECT 1",
        "B SELECT RELEASE_LOCK('l')",
        "A DO RELEASE_ALL_LOCKS()",
    ],
    &[
        "A SET sql_select_limit = 0",
        "A DO GET_LOCK('l', 0)",
        "A SELECT RELEASE_ALL_LOCKS()",
        "B SELECT RELEASE_LOCK('l')",
        "A DO RELEASE_ALL_LOCKS()",
    ],
    &[
        "A SET profiling = 1",
        "A SELECT 'secret'",
        "A RESET",
        "B SHOW PROFILES",
    ],
    &[
        "A SET @@optimizer_trace = 'enabled=on'",
        "A SELECT * FROM turns",
        "A RESET",
        "B SELECT query FROM information_schema.optimizer_trace",
    ],
    // B, on a connection of its own, is locked out if the COMMIT does not reach A's.
    &[
        "B SET @b = 1 + 0, lock_wait_timeout = 9",
        "A SET autocommit = 0",
        "A SELECT * FROM plain",
        "A COMMIT",
        "B TRUNCATE plain",
    ],
    &[
        "B SET @b = 1 + 0, lock_wait_timeout = 9",
        "A SET autocommit = 0",
        "A TABLE plain",
        "A COMMIT",
        "B TRUNCATE plain",
    ],
    &[
        "B SET @b = 1 + 0, lock_wait_timeout = 9",
        "A SET autocommit = 0",
        "A SELECT x FROM turns",
        "A SELECT 1",
        "A COMMIT",
        "B TRUNCATE turns",
    ],
];

#[has_steps]
pub(crate) async fn check(server: u16) {
    let mut admin = direct(server).await;
    run(
        &mut admin,
        &["CREATE TABLE turns (id INT PRIMARY KEY AUTO_INCREMENT, row_count INT, line TEXT)"],
    )
    .await;
    run(
        &mut admin,
        &[
            "CREATE TABLE beside (a INT)",
            "CREATE TABLE plain (a INT) ENGINE = MyISAM",
        ],
    )
    .await;
    run(&mut admin, &["CREATE TABLE multiplex_0 (a INT)"]).await;
    step!(scripts_show_what_they_show_directly(&mut admin, server).await);
    step!(a_lost_transaction_is_told_to_a_statement(&mut admin, server).await);
    let rows = "INSERT INTO turns (id) VALUES (1), (2), (3), (4)";
    run(&mut admin, &["TRUNCATE turns", rows]).await;
    step!(a_transaction_that_an_error_has_ended_is_not_lost_later(&mut admin, server).await);
    step!(the_isolation_level_of_a_deadlock_s_victim_is_its_own(&mut admin, server).await);
    step!(a_ping_asks_the_connection_that_holds_a_lock(&mut admin, server).await);
    step!(the_login_of_mariadbs_java_driver_keeps_no_connection(server).await);
}

async fn scripts_show_what_they_show_directly(admin: &mut Conn, server: u16) {
    let trigger = "CREATE TRIGGER refuses BEFORE INSERT ON multiplex_0 FOR EACH ROW BEGIN SET @who = 'A'; SIGNAL SQLSTATE '45000'; END";
    let multiplex = |value: u8| RuleRow {
        multiplex: Some(i64::from(value).try_into().unwrap()),
        ..rule(value.into(), &format!("multiplex_{value}"), WRITER)
    };
    let mut wrong = Vec::new();
    for script in SCRIPTS {
        // With the trigger, every write pins the session.
        run(admin, &["DROP TRIGGER IF EXISTS refuses"]).await;
        if script.iter().any(|step| step.contains("INTO multiplex_0")) {
            run(admin, &[trigger]).await;
        }
        let proxy = Setup {
            connections: 3,
            rules: [0, 1, 2].map(multiplex).into(),
            ..Setup::sharing(server)
        }
        .start();
        let wanted = play(admin, server, script).await;
        let seen = play(admin, proxy.port, script).await;
        wrong.extend(
            wanted
                .iter()
                .zip(&seen)
                .filter(|(wanted, seen)| wanted != seen)
                .map(|both| format!("{script:?}: {both:?}")),
        );
    }
    assert!(
        wrong.is_empty(),
        "directly and through the data plane:\n{}",
        wrong.join("\n")
    );
    run(admin, &["DROP TRIGGER IF EXISTS refuses"]).await;
}

async fn play(admin: &mut Conn, port: u16, script: &[&str]) -> Vec<String> {
    run(admin, &["TRUNCATE turns"]).await;
    let mut clients = [
        direct(port).await,
        direct(port).await,
        Conn::new(direct_options(port).db_name(None::<&str>))
            .await
            .unwrap(),
    ];
    let mut seen = Vec::new();
    for (name, sql) in script.iter().map(|step| step.split_once(' ').unwrap()) {
        let client = &mut clients["ABC".find(name).unwrap()];
        if sql == "RESET" {
            client.reset().await.unwrap();
            continue;
        }
        // Without warnings: MySQL calls FOUND_ROWS() deprecated, and an answer from memory does not.
        seen.extend(
            outcome(client, sql)
                .await
                .split(" warnings ")
                .next()
                .map(str::to_owned),
        );
        // The ping is answered only after the session has released the connection, if there is a
        // release.
        client.ping().await.unwrap();
    }
    for client in clients {
        close(client).await;
    }
    seen
}

/// Connector/J swallows the error of a prepare and goes on, as pools do with that of a ping: half a transaction would be committed.
async fn a_lost_transaction_is_told_to_a_statement(admin: &mut Conn, server: u16) {
    let proxy = Setup::sharing(server).start();
    let mut client = proxy.client().await;
    run(
        &mut client,
        &["SET autocommit = 0", "INSERT INTO beside VALUES (1)"],
    )
    .await;
    kill(admin, &own_id(&mut client).await).await;
    let _swallowed = client.prep("INSERT INTO beside VALUES (?)").await;
    client.prep("SELECT ?").await.unwrap();
    client.ping().await.unwrap();
    let status = client.last_ok_packet().unwrap().status_flags();
    assert!(
        status.contains(mysql_async::consts::StatusFlags::SERVER_STATUS_IN_TRANS),
        "else drivers leave their COMMIT out"
    );
    assert_eq!(
        error(&mut client, "INSERT INTO beside VALUES (2)").await,
        1213
    );
    close(client).await;
}

/// Writes after such an error commit one by one. Error 1213 would make the client repeat the
/// writes.
async fn a_transaction_that_an_error_has_ended_is_not_lost_later(admin: &mut Conn, server: u16) {
    let proxy = Setup::sharing(server).start();
    let mut client = proxy.client().await;
    for (sql, code) in [
        ("UPDATE turns SET line = 'a' WHERE id = 2", 1213),
        ("CREATE TABLE beside (a INT)", 1050),
    ] {
        run(
            &mut client,
            &["BEGIN", "UPDATE turns SET line = 'a' WHERE id = 1"],
        )
        .await;
        let id = own_id(&mut client).await;
        assert_eq!(error_in_a_deadlock(admin, &mut client, sql).await, code);
        // This query is answered only after the node has asked the server about the error.
        text(&mut client, "SELECT CONNECTION_ID()").await;
        kill(admin, &id).await;
        assert_eq!(text(&mut client, "SELECT 1").await, "1", "{sql}");
    }
    close(client).await;
}

/// The error of `sql` while another transaction has row 2 of `turns` and wants row 1. That one has changed more, and is not the victim.
async fn error_in_a_deadlock(admin: &mut Conn, client: &mut Conn, sql: &str) -> u16 {
    run(
        admin,
        &[
            "BEGIN",
            "DELETE FROM turns WHERE id = 2",
            "DELETE FROM turns WHERE id = 3",
            "DELETE FROM turns WHERE id = 4",
        ],
    )
    .await;
    tokio::join!(
        error(client, sql),
        run(admin, &["DELETE FROM turns WHERE id = 1", "ROLLBACK"])
    )
    .0
}

/// Servers keep the level for the next transaction of the connection.
async fn the_isolation_level_of_a_deadlock_s_victim_is_its_own(admin: &mut Conn, server: u16) {
    let proxy = Setup::pool(server, 2).start();
    let mut victim = proxy.client().await;
    let mut other = proxy.client().await;
    run(
        &mut victim,
        &[
            "SET TRANSACTION ISOLATION LEVEL READ UNCOMMITTED",
            "BEGIN",
            "UPDATE turns SET line = 'b' WHERE id = 1",
        ],
    )
    .await;
    assert_eq!(
        error_in_a_deadlock(
            admin,
            &mut victim,
            "UPDATE turns SET line = 'b' WHERE id = 2"
        )
        .await,
        1213
    );
    run(
        &mut victim,
        &["SHOW WARNINGS", "DO 1", "SELECT CONNECTION_ID()"],
    )
    .await;
    run(admin, &["BEGIN", "INSERT INTO turns (id) VALUES (5)"]).await;
    let uncommitted = text(&mut other, "SELECT COUNT(*) FROM turns WHERE id = 5").await;
    run(admin, &["ROLLBACK"]).await;
    assert_eq!(uncommitted, "0");
}

async fn a_ping_asks_the_connection_that_holds_a_lock(admin: &mut Conn, server: u16) {
    let proxy = Setup::sharing(server).start();
    let mut client = proxy.client().await;
    assert_eq!(text(&mut client, "SELECT GET_LOCK('leader', 0)").await, "1");
    client.ping().await.unwrap();
    let holder = text(admin, "SELECT IS_USED_LOCK('leader')").await;
    kill(admin, &holder).await;
    assert!(client.ping().await.is_err());
}

/// The driver's SET changes `sql_mode`, and also turns off the report of that change.
async fn the_login_of_mariadbs_java_driver_keeps_no_connection(server: u16) {
    const LOGIN: &str = "set sql_mode=CONCAT(@@sql_mode,',PIPES_AS_CONCAT'),\
        session_track_system_variables = CONCAT(@@global.session_track_system_variables,',wait_timeout'),NAMES utf8mb4";
    let proxy = Setup::sharing(server).start();
    let mut java = proxy.client().await;
    let mut other = proxy.client().await;
    run(&mut java, &[LOGIN]).await;
    assert_eq!(text(&mut other, "SELECT 1 || 2").await, "1");
    assert_eq!(text(&mut java, "SELECT 1 || 2").await, "12");
}
