//! The next session cannot see, by any query, the state that a statement has left on a connection.

use mysql_async::ChangeUserOpts;
use quorumsql_config::Protocol;
use quorumsql_harness::servers::MariaDb;

use super::{close, direct, outcomes};
use crate::fixtures::block_on;
use crate::support::{Proxy, Setup, run, text};

/// Statements that leave an error or a warning behind, and free the connection. The second of a pair has no table, so that
/// MariaDB forgets nothing.
const LEFT: &[&[&str]] = &[
    &["SELECT nonsense"],
    &["SELECT CAST('x' AS SIGNED)", "SELECT 1"],
    &["SIGNAL SQLSTATE '45000'"],
];

/// The queries of the next session.
const SEEN: &[&[&str]] = &[
    &["SELECT 1"],
    &["SHOW WARNINGS"],
    &["SHOW ERRORS LIMIT 5"],
    &["SHOW COUNT(*) WARNINGS"],
    &["SELECT @@warning_count + 0, @@error_count + 0"],
    &["GET DIAGNOSTICS @number = NUMBER", "SELECT @number"],
    &["CALL counts()"],
    &["EXECUTE IMMEDIATE 'SHOW WARNINGS'"],
    &["BEGIN NOT ATOMIC DECLARE n INT; GET DIAGNOSTICS n = NUMBER; SELECT n; END"],
    // Nothing here has a table: on MariaDB the area is as the session found it.
    &[
        "BEGIN",
        "SHOW WARNINGS",
        "SHOW COUNT(*) ERRORS",
        "SELECT @@warning_count",
        "ROLLBACK",
    ],
    &["SET @a = 1 + 0", "SHOW ERRORS"],
    &[
        "SELECT GET_LOCK('l', 0)",
        "SHOW WARNINGS",
        "GET DIAGNOSTICS @number = NUMBER",
        "SELECT @number",
    ],
    &["LOCK TABLES ids READ", "SHOW WARNINGS"],
    &["XA START 'x'", "SHOW WARNINGS"],
    // The session's own error replaces the previous session's.
    &[
        "SELECT nothing",
        "SHOW WARNINGS",
        "BEGIN",
        "SELECT something",
        "SHOW WARNINGS",
        "ROLLBACK",
    ],
];

pub(crate) async fn diagnostics_are_ones_own(proxy: &Proxy, server: u16) {
    let mut wrong = Vec::new();
    for seen in SEEN {
        let mut fresh = direct(server).await;
        let expected = outcomes(&mut fresh, seen).await;
        close(fresh).await;
        for left in LEFT {
            let mut a = proxy.client().await;
            let mut b = proxy.client().await;
            let mut c = proxy.client().await;
            outcomes(&mut a, left).await;
            let got = outcomes(&mut b, seen).await;
            if got != expected {
                wrong.push(format!(
                    "{left:?}, then {seen:?}\n    {got}\n    direct: {expected}"
                ));
            }
            // The other way round: what is left by the second for the first.
            b.reset().await.expect("a session can be reset");
            outcomes(&mut c, left).await;
            let got = outcomes(&mut b, seen).await;
            if got != expected {
                wrong.push(format!(
                    "after a reset: {left:?}, then {seen:?}\n    {got}\n    direct: {expected}"
                ));
            }
            for client in [a, b, c] {
                close(client).await;
            }
        }
    }
    assert!(
        wrong.is_empty(),
        "{} of {}:\n{}",
        wrong.len(),
        2 * SEEN.len() * LEFT.len(),
        wrong.join("\n")
    );
}

/// A session that has been reset has nothing open any more, and nobody waits for its rows.
pub(crate) async fn a_reset_has_ended_what_was_open(proxy: &Proxy, server: u16) {
    let mut direct = direct(server).await;
    outcomes(
        &mut direct,
        &[
            "CREATE TABLE held (a INT PRIMARY KEY)",
            "INSERT INTO held VALUES (1)",
        ],
    )
    .await;
    for round in 0..20 {
        let mut client = proxy.client().await;
        for _ in 0..2 {
            assert_eq!(
                outcomes(&mut client, &["XA START 'r'"]).await,
                "[] affected 0 warnings 0",
                "round {round}"
            );
            client.reset().await.expect("a session can be reset");
        }
        outcomes(
            &mut client,
            &["BEGIN", "SELECT a FROM held WHERE a = 1 FOR UPDATE"],
        )
        .await;
        client.reset().await.expect("a session can be reset");
        // MySQL 5.7 has no NOWAIT. MySQL 8 runs the first comment, and MariaDB the second.
        let free = outcomes(
            &mut direct,
            &["SELECT a FROM held WHERE a = 1 FOR UPDATE /*!80001 NOWAIT */ /*M! NOWAIT */"],
        )
        .await;
        assert!(free.contains("Bytes"), "round {round}: {free}");
        close(client).await;
    }
    close(direct).await;
}

/// A reset also frees locks where the server connection is closed instead, because the client has
/// learnt the connection's id. A server first closes the socket and then rolls back, so the
/// transaction is large enough to lose that race.
#[test]
fn a_reset_has_freed_the_locks_of_a_connection_that_is_not_used_again() {
    let server = MariaDb::start(1, &[]);
    let proxy = Setup::sharing(server.port).start();
    block_on(async {
        let mut direct = direct(server.port).await;
        run(&mut direct, &["CREATE TABLE numbers (a INT PRIMARY KEY)"]).await;
        // MariaDB undoes an insert into an empty table in one step.
        run(&mut direct, &["INSERT INTO numbers VALUES (0)"]).await;
        for changes_user in [false, true] {
            let mut client = proxy.client().await;
            let statements = [
                "SELECT GET_LOCK('mine', 0)",
                "SELECT IS_USED_LOCK('mine') = CONNECTION_ID()",
                "BEGIN",
                "INSERT INTO numbers SELECT seq FROM seq_1_to_2000",
            ];
            run(&mut client, &statements).await;
            if changes_user {
                client.change_user(ChangeUserOpts::new()).await.unwrap();
            } else {
                client.reset().await.unwrap();
            }
            let is_free = text(&mut direct, "SELECT IS_FREE_LOCK('mine')").await;
            assert_eq!(is_free, "1", "COM_CHANGE_USER: {changes_user}");
            close(client).await;
        }
        close(direct).await;
    });
}

/// MariaDB: the last value from a sequence belongs to the session, however the session got the
/// value.
pub(crate) async fn sequences_are_ones_own(proxy: &Proxy) {
    const LAST: &[&str] = &["SELECT LASTVAL(sq)", "SELECT PREVIOUS VALUE FOR sq"];
    // Through the node: a default that is made elsewhere is found late on a slow server.
    let mut owner = proxy.client().await;
    outcomes(
        &mut owner,
        &[
            "CREATE SEQUENCE sq",
            "CREATE TABLE numbered (a INT DEFAULT NEXTVAL(sq), b INT)",
        ],
    )
    .await;
    close(owner).await;
    let is_kept = || {
        let rows = proxy.plane.sharing(Protocol::Mysql);
        rows.iter().any(|row| row.verdict == "kept after a write")
    };
    let none = outcomes(&mut proxy.client().await, LAST).await;
    while !is_kept() {
        tokio::task::yield_now().await;
    }
    for take in [
        "SELECT NEXTVAL(sq)",
        "SELECT NEXT VALUE FOR sq",
        "INSERT INTO numbered (b) VALUES (1)",
        "INSERT INTO numbered VALUES (NEXTVAL(sq), 2)",
    ] {
        let mut a = proxy.client().await;
        let mut b = proxy.client().await;
        outcomes(&mut a, &[take]).await;
        assert_ne!(outcomes(&mut a, LAST).await, none, "{take}: its own");
        close(a).await;
        assert_eq!(outcomes(&mut b, LAST).await, none, "{take}: another's");
        close(b).await;
    }
    // While the default exists, every write pins the session.
    let mut owner = proxy.client().await;
    outcomes(&mut owner, &["DROP TABLE numbered"]).await;
    close(owner).await;
    while is_kept() {
        tokio::task::yield_now().await;
    }
}
