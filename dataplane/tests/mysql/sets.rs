//! An ordinary SET is followed, and keeps no connection: all clients here share one.

use std::time::Duration;

use mysql_async::prelude::Queryable;
use mysql_async::{Conn, Row};
use quorumsql_wire::sql::optional_setting;

use crate::isolation::{close, direct, outcome};
use crate::support::{Proxy, Setup, run, text};

/// The statements that drivers send after login, and a query that shows the effect.
const OPENINGS: [(&[&str], &str); 3] = [
    // DBD::MariaDB.
    (
        &[
            "SET NAMES 'utf8mb4'",
            "SET character_set_server = 'utf8mb4'",
            "SET collation_connection = 'utf8mb4_unicode_ci'",
            "SET collation_server = 'utf8mb4_unicode_ci'",
        ],
        "SELECT @@collation_connection, @@collation_server",
    ),
    // Sequelize over mysql2.
    (
        &["SET time_zone = '+00:00'", "SELECT VERSION() as `version`"],
        "SELECT @@time_zone",
    ),
    // `mysql --safe-updates`.
    (
        &["SET SQL_SAFE_UPDATES=1,SQL_SELECT_LIMIT=1000,MAX_JOIN_SIZE=1000000"],
        "SELECT @@sql_safe_updates, @@sql_select_limit, @@max_join_size",
    ),
];

#[has_steps]
pub(crate) async fn check(server: u16) {
    let mut setup = Setup::sharing(server);
    // The warning of a deprecated variable would keep the connection for a moment.
    setup.variables.auto_increment_delay_multiplex_timeout = Duration::from_millis(100);
    let proxy = setup.start();
    for (statements, shown) in OPENINGS {
        step!(
            openings_of_drivers_are_followed = is_followed(&proxy, server, statements, shown).await
        );
    }
    step!(every_variable_is_followed(&proxy, server).await);
    step!(sets_among_other_statements_are_followed(&proxy, server).await);
}

/// The other client would get no connection if a text pinned the first session.
async fn sets_among_other_statements_are_followed(proxy: &Proxy, server: u16) {
    const SHOWN: &str = "SELECT @@time_zone, @@sql_mode, @@max_sort_length, @@autocommit, \
        @@character_set_client, @@sql_safe_updates, DATABASE()";
    let mut admin = direct(server).await;
    let objects = [
        "CREATE TABLE saved (n INT)",
        "CREATE PROCEDURE two() BEGIN SELECT 1; SELECT 2; END",
    ];
    run(&mut admin, &objects).await;
    for statements in [
        // Entity Framework Core, and MySqlConnector's start of a transaction.
        &["SET AUTOCOMMIT = 1; INSERT INTO saved VALUES (1); SELECT ROW_COUNT();"][..],
        &[
            "set session transaction isolation level serializable;start transaction;",
            "commit",
        ],
        &[
            "SET TRANSACTION ISOLATION LEVEL SERIALIZABLE; START TRANSACTION",
            "COMMIT",
        ],
        &["SET NAMES utf8mb4; DO 'ü'; SET sql_mode = 'ANSI'; USE sbtest"],
        &[
            "SET sql_mode = 'ANSI'; SELECT CAST('x' AS SIGNED)",
            "SHOW WARNINGS",
        ],
        &["CALL two(); SET max_sort_length = 2 * 512, time_zone = '+01:00'"],
        &["SET time_zone = '+01:00'; DO missing; SET sql_safe_updates = 1"],
        &["DO 1; SET max_sort_length = 500 + 1; SET sql_mode = 'ANSI'; SET time_zone = 'bad'"],
        &["SET sql_safe_updates = 1; SET time_zone = 'bad'; SET max_sort_length = 99"],
        &["SET time_zone = '+02:00'; CALL two(); SELECT missing"],
        &["SELECT missing; SET time_zone = '+01:00'"],
        &[
            "SET autocommit = 0; INSERT INTO saved VALUES (2); DO missing",
            "ROLLBACK",
        ],
    ] {
        let mut seen = Vec::new();
        for port in [server, proxy.port] {
            let mut one = direct(port).await;
            let mut other = direct(port).await;
            let mut results = Vec::new();
            for sql in statements {
                results.push(all_results(&mut one, sql).await);
            }
            results.extend([
                outcome(&mut other, SHOWN).await,
                outcome(&mut one, SHOWN).await,
            ]);
            seen.push(results);
            close(one).await;
            close(other).await;
        }
        assert_eq!(seen[1], seen[0], "{statements:?}");
    }
    run(&mut admin, &["DROP TABLE saved", "DROP PROCEDURE two"]).await;
    close(admin).await;
}

/// The rows of all results of a text, up to the first error.
async fn all_results(client: &mut Conn, sql: &str) -> String {
    let mut all = String::new();
    let read = async {
        let mut results = client.query_iter(sql).await?;
        while !results.is_empty() {
            let rows = results.collect::<Row>().await?.into_iter().map(Row::unwrap);
            all += &format!("{:?}", rows.collect::<Vec<_>>());
        }
        Ok::<_, mysql_async::Error>(())
    };
    let end = read.await;
    // The driver reports an error after an empty result only at the next command.
    let late = client.ping().await;
    format!("{all} {end:?} {late:?}")
}

async fn is_followed(proxy: &Proxy, server: u16, statements: &[&str], shown: &str) {
    let mut with = direct(server).await;
    let mut without = direct(server).await;
    let mut one = proxy.client().await;
    let mut other = proxy.client().await;
    run(&mut with, statements).await;
    run(&mut one, statements).await;
    for (through, directly) in [(&mut other, &mut without), (&mut one, &mut with)] {
        let seen = outcome(through, shown).await;
        assert_eq!(seen, outcome(directly, shown).await, "{statements:?}");
    }
    for client in [with, without, one, other] {
        close(client).await;
    }
}

/// Each variable is set by an expression, so the node reads the value back and replays a literal.
async fn every_variable_is_followed(proxy: &Proxy, server: u16) {
    /// The values of these variables cannot be read back.
    const LITERAL_ONLY: [&str; 2] = ["timestamp", "sql_auto_is_null"];
    let mut admin = direct(server).await;
    let mut client = proxy.client().await;
    let variables: Vec<(String, Option<String>)> =
        admin.query("SHOW SESSION VARIABLES").await.unwrap();
    let mut followed = Vec::new();
    let mut others = Vec::new();
    for (name, _) in variables {
        let name = name.to_ascii_lowercase();
        let set = format!("SET SESSION {name} = @@SESSION.{name}");
        if admin.query_drop(&set).await.is_err() {
            continue;
        }
        if optional_setting(&name).is_none() || LITERAL_ONLY.contains(&name.as_str()) {
            others.push(name);
            continue;
        }
        run(&mut client, &[&set]).await;
        followed.push(format!("@@SESSION.{name}"));
    }
    assert!(followed.len() > 3 * others.len(), "{others:?}");
    let mut other = proxy.client().await;
    assert_eq!(text(&mut other, "SELECT 1").await, "1");
    let shown = format!("SELECT CONCAT_WS(' ', {})", followed.join(", "));
    assert_eq!(
        text(&mut client, &shown).await,
        text(&mut admin, &shown).await
    );
}
