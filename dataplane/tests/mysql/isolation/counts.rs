//! `FOUND_ROWS()` and `ROW_COUNT()`. The node answers a lone call from memory. A call within an
//! expression goes to the previous statement's connection, if the session has kept that connection.

use mysql_async::Conn;
use mysql_async::prelude::Queryable;

use super::close;
use crate::support::{Proxy, error, run, text};

const ASK: &str = "SELECT 0 + ROW_COUNT()";

/// Never a stranger's number: his, or an error.
pub(crate) async fn check(proxy: &Proxy) {
    let mut a = proxy.client().await;
    let mut b = proxy.client().await;
    // The question makes the connection of this digest wait longer, so no later step has that digest.
    run(&mut a, &["UPDATE ten SET a = 1 + a LIMIT 4"]).await;
    run(&mut b, &["UPDATE ten SET a = a + 1 LIMIT 2"]).await;
    assert_eq!(error(&mut a, ASK).await, 1235);
    run(&mut a, &["UPDATE ten SET a = a + 1 LIMIT 4"]).await;
    assert_eq!(error(&mut b, "SELECT nothing").await, 1054);
    assert_eq!(text(&mut a, "SELECT ROW_COUNT()").await, "4");
    assert_eq!(text(&mut b, "SELECT ROW_COUNT()").await, "-1");
    run(&mut a, &["SELECT a FROM ten LIMIT 3"]).await;
    run(&mut b, &["SELECT a FROM ten LIMIT 5"]).await;
    assert_eq!(text(&mut a, "SELECT FOUND_ROWS()").await, "3");
    assert!(a.prep("SELECT nothing").await.is_err());
    assert_eq!(text(&mut a, "SHOW ERRORS").await, "Error");
    let trimmed = "SELECT 1 AS ` a`";
    a.prep(trimmed).await.unwrap();
    assert_eq!(text(&mut a, "SHOW WARNINGS").await, "Warning");
    run(
        &mut a,
        &[
            "CREATE TABLE counted (id INT PRIMARY KEY AUTO_INCREMENT)",
            "INSERT INTO counted VALUES (NULL)",
        ],
    )
    .await;
    run(&mut a, &["SELECT 1"; 8]).await;
    run(&mut a, &["SELECT CAST('x' AS SIGNED)", "SELECT 1"]).await;
    assert_eq!(
        text(&mut a, "SELECT LAST_INSERT_ID()").await,
        "1",
        "behind a warning"
    );
    run(&mut a, &["SELECT 1"; 8]).await;
    run(&mut a, &["BEGIN"]).await;
    assert_eq!(
        text(&mut a, "SELECT LAST_INSERT_ID()").await,
        "1",
        "from another connection"
    );
    run(&mut a, &["UPDATE ten SET a = a + 1 LIMIT 6"]).await;
    assert_eq!(text(&mut a, ASK).await, "6");
    run(&mut a, &["COMMIT"]).await;
    // The statement that is meant is in the same text.
    let counted: Vec<String> = last_of(
        &mut a,
        "UPDATE ten SET a = a + 1 LIMIT 7; SELECT 0 + ROW_COUNT()",
    )
    .await;
    assert_eq!(counted, ["7"]);
    run(&mut a, &["SELECT SQL_CALC_FOUND_ROWS 1 FROM ten LIMIT 3"]).await;
    let found: Option<i64> = a
        .exec_first("SELECT FOUND_ROWS() + ?", (1,))
        .await
        .expect("the connection is kept");
    assert_eq!(found, Some(11));
    run(
        &mut a,
        &[
            "SELECT SQL_CALC_FOUND_ROWS 1 FROM ten LIMIT 3",
            "CREATE PROCEDURE idle() DO 1",
        ],
    )
    .await;
    assert_eq!(
        text(&mut a, "SELECT FOUND_ROWS()").await,
        "10",
        "read before the connection went"
    );
    assert_eq!(
        last_of(&mut a, "SELECT a FROM ten LIMIT 2; SELECT FOUND_ROWS()").await,
        ["2"]
    );
    assert_eq!(error(&mut b, "DO 1; SELECT FOUND_ROWS()").await, 1235);
    assert_eq!(error(&mut b, "SELECT @@last_gtid").await, 1235);
    for no_select in [
        "SAVEPOINT s",
        "SHOW WARNINGS",
        "EXPLAIN DELETE FROM ten",
        "CALL idle()",
    ] {
        run(&mut a, &["SELECT a FROM ten LIMIT 7"]).await;
        run(&mut b, &["BEGIN", no_select]).await;
        assert_eq!(
            error(&mut b, "SELECT FOUND_ROWS() + 0").await,
            1235,
            "{no_select}"
        );
        let alone = b.query_first::<u64, _>("SELECT FOUND_ROWS()").await;
        assert!(!matches!(alone, Ok(Some(7))), "{no_select}");
        run(&mut b, &["COMMIT"]).await;
    }
    close(a).await;
    close(b).await;
}

/// An explicit id leaves `LAST_INSERT_ID()` as it was, which the INSERT's connection may not know.
pub(crate) async fn an_id_beside_a_count_is_right_or_refused(proxy: &Proxy) {
    const BOTH: &str = "SELECT CONCAT(LAST_INSERT_ID(), ' ', ROW_COUNT())";
    let mut a = proxy.client().await;
    let mut b = proxy.client().await;
    let table = "CREATE TABLE numbered (id INT PRIMARY KEY AUTO_INCREMENT)";
    run(&mut a, &[table, "INSERT INTO numbered VALUES (NULL)"]).await;
    run(&mut b, &["SELECT 1 FROM numbered"]).await;
    run(&mut a, &["BEGIN", "INSERT INTO numbered VALUES (10)"]).await;
    assert_eq!(error(&mut a, BOTH).await, 1105);
    assert_eq!(text(&mut a, "SELECT LAST_INSERT_ID()").await, "1");
    // From now on, the session's writes get the id first.
    for (values, expected) in [("(20)", "1 1"), ("(NULL), (NULL)", "21 2")] {
        run(&mut a, &["COMMIT"]).await;
        run(&mut b, &["SELECT 1 FROM numbered"]).await;
        let insert = format!("INSERT INTO numbered VALUES {values}");
        run(&mut a, &["BEGIN", &insert]).await;
        assert_eq!(text(&mut a, BOTH).await, expected);
    }
    run(&mut a, &["COMMIT"]).await;
    close(a).await;
    close(b).await;
}

/// The rows of the last result.
async fn last_of(client: &mut Conn, sql: &str) -> Vec<String> {
    let mut results = client
        .query_iter(sql)
        .await
        .expect("the statements are good");
    let mut rows = Vec::new();
    while !results.is_empty() {
        rows = results.collect().await.expect("a result");
    }
    rows
}
