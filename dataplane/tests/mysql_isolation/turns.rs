//! Two clients take turns, directly and through a data plane that gives each the connection which the other has just had.

use mysql_async::Conn;
use mysql_async::prelude::Queryable;

use crate::mysql_support::{Setup, error, run, text};
use crate::{close, direct, direct_options, outcome};

/// Statements, each behind the name of its client. C has no schema.
const SCRIPTS: &[&[&str]] = &[
    &["A SELECT 1", "C USE nowhere", "C SELECT DATABASE()"],
    &["C SET autocommit = 0", "A SELECT 1", "C USE nowhere", "C SELECT DATABASE()"],
    &["A USE demo; SET foreign_key_checks = 0", "B SELECT @@foreign_key_checks", "A SELECT @@foreign_key_checks"],
    &["A BEGIN", "A SET net_write_timeout = 1", "A COMMIT", "B SELECT @@net_write_timeout"],
    &["A SET time_zone = DEFAULT, session_track_state_change = OFF", "A SET unique_checks = 0; DO 1", "B SELECT @@unique_checks"],
    &["B SET SESSION TRANSACTION READ ONLY", "A SET @@tx_read_only = 1", "A BEGIN", "A COMMIT", "B DELETE FROM turns"],
    &["B SET SESSION TRANSACTION READ ONLY", "A SET @@transaction_read_only = 1", "A BEGIN", "A COMMIT", "B DELETE FROM turns"],
    &["A SET collation_connection = DEFAULT", "B SELECT @@collation_connection"],
    &["A CREATE PROCEDURE turn() DO 1; LOCK TABLES turns READ", "B SELECT * FROM beside", "A UNLOCK TABLES", "A DROP PROCEDURE turn"],
    &["A DELETE FROM turns WHERE id = LAST_INSERT_ID(88)", "B SELECT LAST_INSERT_ID()", "A SELECT LAST_INSERT_ID()"],
    &["A INSERT INTO turns VALUES ()", "A BEGIN", "A INSERT INTO turns (id) VALUES (77)", "A SELECT LAST_INSERT_ID()", "A COMMIT"],
    &["A INSERT INTO turns VALUES ()", "A BEGIN", "A INSERT INTO turns VALUES ()", "A SELECT LAST_INSERT_ID()", "A COMMIT"],
    &["B SELECT 1", "A SELECT 1 UNION SELECT 2", "B BEGIN", "B SELECT FOUND_ROWS()", "B COMMIT"],
    &["A INSERT INTO turns (row_count) VALUES (1)", "A SELECT COUNT(*) AS found_rows FROM turns"],
];

pub(crate) async fn all(server: u16) {
    let mut admin = direct(server).await;
    run(&mut admin, &["CREATE TABLE turns (id INT PRIMARY KEY AUTO_INCREMENT, row_count INT)", "CREATE TABLE beside (a INT)"]).await;
    let mut wrong = Vec::new();
    for script in SCRIPTS {
        let proxy = Setup { connections: 3, ..Setup::sharing(server) }.start();
        let (wanted, seen) = (play(&mut admin, server, script).await, play(&mut admin, proxy.port, script).await);
        wrong.extend(wanted.iter().zip(&seen).filter(|(wanted, seen)| wanted != seen).map(|both| format!("{script:?}: {both:?}")));
    }
    assert!(wrong.is_empty(), "directly and through the data plane:\n{}", wrong.join("\n"));
    a_lost_transaction_is_told_to_a_statement(&mut admin, server).await;
    a_ping_asks_the_connection_that_holds_a_lock(&mut admin, server).await;
}

async fn play(admin: &mut Conn, port: u16, script: &[&str]) -> Vec<String> {
    run(admin, &["TRUNCATE turns"]).await;
    let mut clients = [direct(port).await, direct(port).await, Conn::new(direct_options(port).db_name(None::<&str>)).await.unwrap()];
    let mut seen = Vec::new();
    for (name, sql) in script.iter().map(|step| step.split_once(' ').unwrap()) {
        let client = &mut clients["ABC".find(name).unwrap()];
        // Without warnings: MySQL calls FOUND_ROWS() deprecated, and an answer from memory does not.
        seen.extend(outcome(client, sql).await.split(" warnings ").next().map(str::to_owned));
        // It is answered when the session has given its connection back, if it does.
        client.ping().await.unwrap();
    }
    for client in clients {
        close(client).await;
    }
    seen
}

/// Connector/J swallows the error of a prepare and goes on, as pools do with that of a ping: half a transaction would be committed.
async fn a_lost_transaction_is_told_to_a_statement(admin: &mut Conn, server: u16) {
    const OWN_ID: &str = "SELECT id FROM information_schema.processlist WHERE info LIKE '%this very text%'";
    let proxy = Setup::sharing(server).start();
    let mut client = proxy.client().await;
    run(&mut client, &["SET autocommit = 0", "INSERT INTO beside VALUES (1)"]).await;
    kill(admin, &text(&mut client, OWN_ID).await).await;
    let _swallowed = client.prep("INSERT INTO beside VALUES (?)").await;
    client.prep("SELECT ?").await.unwrap();
    client.ping().await.unwrap();
    let status = client.last_ok_packet().unwrap().status_flags();
    assert!(status.contains(mysql_async::consts::StatusFlags::SERVER_STATUS_IN_TRANS), "else drivers leave their COMMIT out");
    assert_eq!(error(&mut client, "INSERT INTO beside VALUES (2)").await, 1213);
    close(client).await;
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

async fn kill(admin: &mut Conn, id: &str) {
    run(admin, &[&format!("KILL {id}")]).await;
    while text(admin, &format!("SELECT COUNT(*) FROM information_schema.processlist WHERE id = {id}")).await != "0" {}
}
