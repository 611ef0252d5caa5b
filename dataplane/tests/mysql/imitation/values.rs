//! `FOUND_ROWS()`, `ROW_COUNT()` and `LAST_INSERT_ID()` after another client has used the connection.

use std::time::Duration;

use mysql_async::prelude::Queryable;
use mysql_async::{Conn, Row};

use crate::isolation::{close, direct};
use crate::support::{Setup, error, run, text};

const ANEW: [&str; 5] = [
    "DROP TABLE IF EXISTS ten, signed_ids, large_ids",
    "CREATE TABLE ten (a INT PRIMARY KEY)",
    "INSERT INTO ten VALUES (1), (2), (3), (4), (5), (6), (7), (8), (9), (10)",
    "CREATE TABLE signed_ids (id BIGINT PRIMARY KEY AUTO_INCREMENT, a INT) AUTO_INCREMENT = 5000000000",
    "CREATE TABLE large_ids (id BIGINT UNSIGNED PRIMARY KEY AUTO_INCREMENT) AUTO_INCREMENT = 18446744073709550000",
];

/// Each runs as a query and as a prepared statement, in which a `?` is 2.
const STATEMENTS: [&str; 20] = [
    "SELECT a FROM ten LIMIT 3",
    "SELECT a FROM ten LIMIT ?, 3",
    "SELECT a + ? FROM ten LIMIT 5 OFFSET 8",
    "SELECT a FROM ten LIMIT 4294967296, 1",
    "SELECT a FROM ten UNION SELECT 0",
    "SELECT a FROM ten UNION SELECT 0 LIMIT ?",
    "(SELECT a FROM ten LIMIT 4, 2)",
    "SELECT SQL_CALC_FOUND_ROWS a FROM ten LIMIT 1",
    "SELECT nothing FROM ten",
    "SHOW COLUMNS FROM signed_ids",
    "SHOW CREATE TABLE ten",
    "CHECKSUM TABLE ten",
    "DO 1",
    "CALL pages()",
    "INSERT INTO signed_ids (a) SELECT a FROM ten LIMIT 4",
    "INSERT INTO signed_ids VALUES (-5, 1) ON DUPLICATE KEY UPDATE a = a + 1",
    "INSERT INTO large_ids VALUES (), ()",
    "INSERT INTO signed_ids VALUES (-5, 1) ON DUPLICATE KEY UPDATE a = LAST_INSERT_ID(0)",
    "DELETE FROM signed_ids WHERE id = LAST_INSERT_ID(-7)",
    "SET time_zone = CONCAT('+01', ':00')",
];

/// Steps between which the session keeps the connection, while the node answers some steps locally
/// or sends internal commands.
const SCRIPTS: [&[&str]; 7] = [
    &[
        "BEGIN",
        "SELECT a FROM ten",
        "SELECT CONNECTION_ID()",
        "SELECT FOUND_ROWS()",
    ],
    &[
        "BEGIN",
        "SELECT a FROM ten",
        "SET time_zone = CONCAT('+01', ':00')",
        "SELECT FOUND_ROWS()",
    ],
    &[
        "BEGIN",
        "DO 1",
        "SET time_zone = CONCAT('+01', ':00')",
        "SELECT ROW_COUNT()",
    ],
    &["BEGIN", "DO 1", "CALL missing()", "SELECT ROW_COUNT()"],
    &[
        "BEGIN",
        "SELECT a FROM ten",
        "SELECT CONCAT(FOUND_ROWS(), ' ', LAST_INSERT_ID())",
    ],
    &[
        "SELECT 1 / 0 + CAST('x' AS SIGNED)",
        "COMMIT",
        "SELECT ROW_COUNT()",
    ],
    &["PREPARE s FROM 'SELECT LAST_INSERT_ID()'", "EXECUTE s"],
];

pub(super) async fn check(server: u16) {
    let mut admin = direct(server).await;
    run(
        &mut admin,
        &["CREATE PROCEDURE pages() SELECT a FROM ten LIMIT 2, 3"],
    )
    .await;
    let mut setup = Setup::sharing(server);
    setup.variables.auto_increment_delay_multiplex_timeout = Duration::from_millis(100);
    let proxy = setup.start();
    let expected = observe(&mut admin, server).await;
    for (seen, expected) in observe(&mut admin, proxy.port).await.iter().zip(&expected) {
        assert_eq!(seen, expected);
    }

    let mut client = proxy.client().await;
    run(
        &mut client,
        &["SELECT a FROM ten", "DELETE ten FROM ten, ten AS b WHERE 0"],
    )
    .await;
    assert_eq!(error(&mut client, "SELECT FOUND_ROWS()").await, 1235);

    // The usual statements cost no question, which would count among the connection's SELECTs.
    let selects = async |client: &mut Conn| {
        let status = client.query_first::<(String, u64), _>("SHOW STATUS LIKE 'Com_select'");
        status.await.unwrap().unwrap().1
    };
    let before = selects(&mut client).await;
    let usual = [
        "SELECT 1",
        "SELECT a FROM ten LIMIT 2, 3",
        "UPDATE ten SET a = a",
    ];
    run(&mut client, &usual).await;
    assert_eq!(selects(&mut client).await, before + 2);
    close(client).await;
    close(admin).await;
}

async fn observe(admin: &mut Conn, port: u16) -> Vec<String> {
    run(admin, &ANEW).await;
    let mut own = direct(port).await;
    let mut other = direct(port).await;
    let mut seen = Vec::new();
    for sql in STATEMENTS {
        for (is_prepared, count) in [
            (false, "FOUND_ROWS()"),
            (true, "FOUND_ROWS()"),
            (false, "ROW_COUNT()"),
        ] {
            run(&mut own, &["SELECT a FROM ten LIMIT 7"]).await;
            let _may_fail = if is_prepared {
                own.exec_drop(sql, vec![2; sql.matches('?').count()]).await
            } else {
                own.query_drop(sql.replace('?', "2")).await
            };
            run(&mut other, &["SELECT a FROM ten LIMIT 9"]).await;
            for question in [count, "LAST_INSERT_ID()"] {
                let value = text(&mut own, &format!("SELECT {question}")).await;
                seen.push(format!("{sql}; {question} = {value}"));
            }
        }
    }
    for script in SCRIPTS {
        run(&mut own, &["INSERT INTO large_ids VALUES ()"]).await;
        run(&mut other, &["SELECT a FROM ten LIMIT 9"]).await;
        let (question, steps) = script.split_last().unwrap();
        for sql in steps {
            let _may_fail = own.query_drop(*sql).await;
        }
        seen.push(format!("{script:?}: {}", text(&mut own, question).await));
        own.reset().await.unwrap();
        seen.push(text(&mut own, "SELECT ROW_COUNT()").await);
    }
    own.ping().await.unwrap();
    seen.push(text(&mut own, "SELECT ROW_COUNT()").await);
    for function in ["CONNECTION_ID", "FOUND_ROWS", "ROW_COUNT"] {
        let row = own.exec_first::<Row, _, _>(format!("SELECT {function}()"), ());
        let row = row.await.unwrap().unwrap();
        let column = &row.columns_ref()[0];
        let definition = (column.column_type(), column.column_length(), column.flags());
        seen.push(format!("{function}: {definition:?}"));
    }
    close(own).await;
    close(other).await;
    seen
}
