//! A session keeps its state when others use its connection, or when that is lost. If the session
//! cannot, it gets an error.

use mysql_async::Conn;
use mysql_async::consts::StatusFlags;
use mysql_async::prelude::Queryable;
use quorumsql_config::Protocol;
use quorumsql_harness::wait::{PATIENCE, eventually};
use quorumsql_harness::wire::mysql::{Client, PLAIN};
use quorumsql_wire::mysql::Capabilities;
use quorumsql_wire::mysql::command::byte;

use crate::isolation::{close, direct, kill, outcome};
use crate::support::{Proxy, Setup, error, own_id, run, text};

const OBJECTS: [&str; 6] = [
    "CREATE TABLE owned (id INT AUTO_INCREMENT PRIMARY KEY, v VARCHAR(3), n INT DEFAULT 0)",
    "INSERT INTO owned (v) VALUES ('a'), ('b'), ('c')",
    "CREATE FUNCTION affected() RETURNS INT NO SQL RETURN ROW_COUNT()",
    "CREATE PROCEDURE total() SELECT FOUND_ROWS()",
    "CREATE PROCEDURE unescapes() SET sql_mode = 'NO_BACKSLASH_ESCAPES'",
    "CREATE TABLE transfers (a INT)",
];
/// Takes the only connection, and replaces its warnings and counts.
const CROWD: &str = "SELECT COUNT(*) FROM owned";

#[has_steps]
pub(super) async fn check(server: u16) {
    let mut admin = direct(server).await;
    run(&mut admin, &OBJECTS).await;
    let proxy = Setup::sharing(server).start();
    step!(warnings_outlast_a_full_pool(&proxy, server).await);
    step!(a_routine_reads_the_counts_of_its_caller(&proxy).await);
    step!(a_prepared_statement_keeps_its_meaning(&proxy, server).await);
    step!(a_procedure_leaves_no_wrong_flag(&proxy).await);
    step!(a_lost_transaction_stays_lost(&proxy, &mut admin).await);
    step!(a_transaction_is_lost_with_its_first_statement(&mut admin, server).await);
    step!(a_told_id_kills_no_other_client(&proxy).await);
    step!(a_listed_id_kills_no_later_client(server).await);
    step!(ignore_space_is_the_clients_own(&proxy));
    close(admin).await;
}

async fn warnings_outlast_a_full_pool(proxy: &Proxy, server: u16) {
    let mut other = proxy.client().await;
    let mut own = proxy.client().await;
    let mut directly = direct(server).await;
    for statements in [
        &["INSERT IGNORE INTO owned (v) VALUES ('abcdef')"][..],
        &["SELECT missing FROM owned"],
        &["USE absent"],
        // MariaDB keeps the warning through the second statement, and MySQL does not.
        &["SELECT CAST('x' AS SIGNED)", "SELECT 1"],
        &["SELECT CAST('x' AS SIGNED)", CROWD],
    ] {
        for sql in statements {
            outcome(&mut own, sql).await;
            outcome(&mut directly, sql).await;
        }
        run(&mut other, &[CROWD]).await;
        let expected = outcome(&mut directly, "SHOW WARNINGS").await;
        for sql in ["SHOW WARNINGS", "show /* again */ warnings;"] {
            assert_eq!(outcome(&mut own, sql).await, expected, "{statements:?}");
        }
        for sql in [
            "SHOW COUNT(*) WARNINGS",
            "show count(*) errors",
            "SELECT @@error_count, @@SESSION.warning_count",
        ] {
            let expected = outcome(&mut directly, sql).await;
            assert_eq!(
                outcome(&mut own, sql).await,
                expected,
                "{statements:?}: {sql}"
            );
        }
    }
    let many = format!("DO {}", ["CAST('x' AS SIGNED)"; 64].join(", "));
    run(&mut own, &[&many]).await;
    run(&mut other, &[CROWD]).await;
    assert_eq!(text(&mut own, "SELECT @@warning_count").await, "64");
    assert_eq!(error(&mut own, "SELECT @@warning_count + 0").await, 1105);
    let rows = own.query::<mysql_async::Row, _>("SHOW WARNINGS").await;
    assert_eq!(rows.unwrap().len(), 64);
    run(&mut own, &[CROWD]).await;
    assert_eq!(text(&mut own, "SELECT @@warning_count").await, "0");
}

async fn a_routine_reads_the_counts_of_its_caller(proxy: &Proxy) {
    let mut other = proxy.client().await;
    eventually("the first verdict", PATIENCE, async || {
        run(&mut other, &[CROWD]).await;
        let rows = proxy.plane.sharing(Protocol::Mysql);
        !rows.is_empty() && rows.iter().all(|row| row.verdict != "never read")
    })
    .await;
    for rows in ["2", "0"] {
        let mut own = proxy.client().await;
        let update = format!("UPDATE owned SET n = n + 1 LIMIT {rows}");
        run(&mut own, &["INSERT INTO owned VALUES ()", &update]).await;
        assert_eq!(text(&mut own, "SELECT affected()").await, rows);
        close(own).await;
    }
    for (first, reads) in [
        ("UPDATE owned SET n = n + 1 LIMIT 2", "SELECT affected()"),
        ("SELECT id FROM owned LIMIT 2", "CALL total()"),
    ] {
        let mut own = proxy.client().await;
        run(&mut own, &[first]).await;
        run(&mut other, &[CROWD]).await;
        assert_eq!(error(&mut own, reads).await, 1235, "{reads}");
        close(own).await;
    }
}

async fn a_prepared_statement_keeps_its_meaning(proxy: &Proxy, server: u16) {
    const SQL: &str = "SELECT CONCAT('a' || 'b'), CHARSET('x'), CONCAT(@@sql_mode)";
    for (before, after) in [
        ("SET sql_mode = 'PIPES_AS_CONCAT'", "SET sql_mode = ''"),
        ("DO 1", "SET sql_mode = 'PIPES_AS_CONCAT'"),
        ("SET NAMES latin1", "SET NAMES utf8mb4"),
    ] {
        let mut seen = Vec::new();
        for port in [server, proxy.port] {
            let mut own = direct(port).await;
            let mut other = direct(port).await;
            run(&mut own, &[before]).await;
            let statement = own.prep(SQL).await.unwrap();
            run(&mut own, &[after]).await;
            let mut rows: Vec<(String, String, String)> = Vec::new();
            for _ in 0..2 {
                rows.push(own.exec_first(&statement, ()).await.unwrap().unwrap());
                rows.push(other.exec_first(SQL, ()).await.unwrap().unwrap());
            }
            seen.push(rows);
        }
        assert_eq!(seen[1], seen[0], "{before}; {after}");
    }
}

/// Drivers would escape values for a mode that the server has left again.
async fn a_procedure_leaves_no_wrong_flag(proxy: &Proxy) {
    let mut own = proxy.client().await;
    run(&mut own, &["CALL unescapes()", "DO 1"]).await;
    let status = own.last_ok_packet().unwrap().status_flags();
    assert!(!status.contains(StatusFlags::SERVER_STATUS_NO_BACKSLASH_ESCAPES));
    close(own).await;
}

/// The client sends the rest of its transaction whatever the answers are.
async fn a_lost_transaction_stays_lost(proxy: &Proxy, admin: &mut Conn) {
    const ADD: &str = "INSERT INTO transfers VALUES (1)";
    for (begin, end, code) in [
        ("BEGIN", "COMMIT", Some(1213)),
        ("BEGIN", "COMMIT WORK", Some(1213)),
        ("BEGIN", "ROLLBACK", None),
        ("BEGIN", "BEGIN", None),
        ("SET autocommit = 0", "COMMIT", Some(1213)),
    ] {
        let mut own = proxy.client().await;
        run(&mut own, &[begin, ADD]).await;
        kill(admin, &own_id(&mut own).await).await;
        for (sql, code) in [
            (ADD, 1213),
            (ADD, 1105),
            ("ROLLBACK TO s", 1105),
            ("COMMIT AND CHAIN", 1213),
            (ADD, 1105),
        ] {
            assert_eq!(error(&mut own, sql).await, code, "{begin}: {sql}");
        }
        match code {
            Some(code) => assert_eq!(error(&mut own, end).await, code),
            None => run(&mut own, &[end]).await,
        }
        run(&mut own, &[ADD, "COMMIT"]).await;
        run(admin, &["DELETE FROM transfers"]).await;
        assert_eq!(admin.affected_rows(), 1, "{begin}: {end}");
        close(own).await;
    }
}

async fn a_transaction_is_lost_with_its_first_statement(admin: &mut Conn, server: u16) {
    const ADD: &str = "INSERT INTO transfers VALUES (1)";
    let mut setup = Setup::sharing(server);
    setup.variables.connect_timeout_server_max = std::time::Duration::from_millis(700);
    let proxy = setup.start();
    let mut other = proxy.client().await;
    let mut own = proxy.client().await;
    run(&mut own, &["SET autocommit = 0"]).await;
    run(&mut other, &["BEGIN", CROWD]).await;
    assert_eq!(error(&mut own, ADD).await, 9001);
    run(&mut other, &["COMMIT"]).await;
    assert_eq!(error(&mut own, ADD).await, 1105);
    assert_eq!(error(&mut own, "COMMIT").await, 1213);
    assert_eq!(text(admin, "SELECT COUNT(*) FROM transfers").await, "0");
}

async fn a_told_id_kills_no_other_client(proxy: &Proxy) {
    let mut killer = proxy.client().await;
    let mut other = proxy.client().await;
    let mut own = proxy.client().await;
    run(&mut own, &["BEGIN", CROWD]).await;
    let told = text(&mut own, "SELECT CONNECTION_ID()").await;
    assert_eq!(told, own_id(&mut own).await);
    run(&mut own, &["COMMIT"]).await;
    run(&mut other, &["BEGIN", CROWD]).await;
    assert_eq!(error(&mut killer, &format!("KILL {told}")).await, 1094);
    // The connection of this transaction will serve other clients, so its id is not listed.
    let id_of = |row: mysql_async::Row| row.get::<u32, _>("Id").unwrap();
    let listed = killer.query_map("SHOW PROCESSLIST", id_of).await.unwrap();
    assert!(listed.contains(&other.id()), "{listed:?}");
    run(&mut other, &["COMMIT"]).await;
}

async fn a_listed_id_kills_no_later_client(server: u16) {
    const LOCK: &str = "DO GET_LOCK('job', 0)";
    const HOLDER: &str = "SELECT IS_USED_LOCK('job')";
    let proxy = Setup::pool(server, 2).start();
    let mut killer = proxy.client().await;
    let mut first = proxy.client().await;
    let mut second = proxy.client().await;
    let mut stranger = proxy.client().await;
    run(&mut killer, &["DO GET_LOCK('killer', 0)"]).await;
    run(&mut first, &[LOCK]).await;
    let listed = text(&mut killer, HOLDER).await;
    run(&mut first, &["SELECT RELEASE_LOCK('job')"]).await;
    run(&mut second, &[LOCK]).await;
    let kill = format!("KILL {listed}");
    let refusal = killer.query_drop(&kill).await.unwrap_err().to_string();
    let advice = format!("kill the session {}", second.id());
    assert!(refusal.contains(&advice), "{refusal}");
    assert_eq!(error(&mut stranger, &kill).await, 1094);
    run(&mut second, &[CROWD]).await;
    assert_eq!(text(&mut killer, HOLDER).await, listed);
    run(&mut killer, &[&kill]).await;
    while second.ping().await.is_ok() {}
}

/// Node's mysql2 asks for the mode at every login.
fn ignore_space_is_the_clients_own(proxy: &Proxy) {
    const SPACED: &str = "SELECT count (*) FROM transfers";
    let logins = || proxy.plane.stats().pool[0].ok;
    assert_eq!(Client::log_in(proxy.port, PLAIN).refusal(SPACED), 1064);
    let mut own = Client::log_in(proxy.port, PLAIN | Capabilities::IGNORE_SPACE);
    own.row(SPACED);
    let before = logins();
    // The variable makes the node reset the connection, which must not cost the mode or a login.
    own.run("SET @a = 1 + 0");
    own.command(byte::RESET_CONNECTION, b"");
    own.ok();
    own.row(SPACED);
    assert_eq!(logins(), before);
}
