//! Read-only holds on real servers, also without the check of the text and without the account.
//! The check's own cases are beside it, in `node/ai/sql/src/read_only`.

use quorumsql_ai_sql::connection::Connection;
use quorumsql_proto::ai::{Protocol, Target};
use serde_json::json;

use super::Servers;
use crate::lab::PATIENCE;

/// Texts that reach the server unchecked, with the SQLSTATE of the refusal by the server or the
/// data plane.
const MYSQL_WRITES: &[(&str, &str)] = &[
    ("SELECT 1; RENAME TABLE buyers TO gone", "42000"),
    ("COMMIT; UPDATE buyers SET name = id; SELECT 1", "42000"),
    ("UPDATE buyers SET name = id", "25006"),
    ("/*!50000 UPDATE buyers SET name = id */", "25006"),
    ("RENAME TABLE buyers TO gone", "25006"),
    ("DROP VIEW late_sales", "25006"),
    ("CALL renames()", "25006"),
    ("SELECT writes()", "25006"),
    ("SET TRANSACTION READ WRITE", "25001"),
];

const PGSQL_WRITES: &[(&str, &str)] = &[
    (
        "/* read */ COMMIT; UPDATE buyers SET name = id; SELECT 1",
        "42501",
    ),
    ("SET TRANSACTION READ WRITE", "25001"),
    (
        "SELECT set_config('transaction_read_only', 'off', true)",
        "25001",
    ),
    ("UPDATE buyers SET name = id", "25006"),
    (
        "WITH x AS (UPDATE buyers SET name = id RETURNING *) SELECT * FROM x",
        "25006",
    ),
    ("EXPLAIN\r\nANALYZE\x0cUPDATE buyers SET name = id", "25006"),
    ("SELECT * INTO copy FROM buyers", "25006"),
    ("SELECT * FROM buyers FOR UPDATE", "25006"),
    ("SELECT writes()", "25006"),
];

#[has_steps]
pub(super) fn check(servers: &Servers<'_>, target: &str) {
    step!(ordinary_reads_pass(servers, target));
    step!(the_check_refuses(servers, target));
    step!(the_transaction_and_the_connection_refuse(servers, target));
    step!(rows_are_unchanged_and_current(servers, target));
}

fn rows_are_unchanged_and_current(servers: &Servers<'_>, target: &str) {
    let names = "SELECT name FROM buyers ORDER BY id";
    assert_eq!(
        servers.rows(target, names),
        json!([["Ann"], ["Bo"], ["Çem"]])
    );
    // No call sees the snapshot of an earlier one.
    servers.root(target, "UPDATE shop.buyers SET name = 'Al' WHERE id = 1");
    assert_eq!(servers.rows(target, names)[0], json!(["Al"]));
}

fn ordinary_reads_pass(servers: &Servers<'_>, target: &str) {
    for (sql, expected) in [
        (
            "SELECT count(created_at) FROM sales WHERE city <> 'drop table';",
            json!([[900]]),
        ),
        (
            "-- ranks\nWITH n AS (SELECT 1 AS k) SELECT rank() OVER (ORDER BY k), replace('a;b', ';', '') FROM n -- end",
            json!([[1, "ab"]]),
        ),
        ("(SELECT 1) UNION (SELECT 1)", json!([[1]])),
    ] {
        assert_eq!(servers.rows(target, sql), expected, "{sql}");
    }
    // The server must read quotes as the check does, whatever its own default is.
    let (set, reset, sql, expected) = match target {
        "pg" => (
            "CREATE EXTENSION pg_trgm; ALTER ROLE agent SET standard_conforming_strings = off",
            "DROP EXTENSION pg_trgm; ALTER ROLE agent RESET ALL",
            "SELECT '\\', similarity('a', 'a')",
            json!([["\\", 1.0]]),
        ),
        _ => (
            "SET GLOBAL sql_mode = 'ANSI_QUOTES,NO_BACKSLASH_ESCAPES'",
            "SET GLOBAL sql_mode = DEFAULT",
            "SELECT '\\', sleep(1), ', \"a\"",
            json!([["', sleep(1), ", "a"]]),
        ),
    };
    servers.root(target, set);
    assert_eq!(servers.rows(target, sql), expected);
    servers.root(target, reset);
    if target != "pg" {
        assert_eq!(
            servers.rows(target, "SHOW TABLES LIKE 'buy%'"),
            json!([["buyers"]])
        );
        assert_eq!(servers.rows(target, "DESCRIBE buyers")[1][0], "name");
    }
}

fn the_check_refuses(servers: &Servers<'_>, target: &str) {
    let own = match target {
        "pg" => [
            "SELECT pg_advisory_lock(1)",
            "COPY buyers TO PROGRAM 'true'",
        ],
        _ => ["SELECT GET_LOCK('a', 1)", "SELECT 1 INTO/**/OUTFILE 'x'"],
    };
    let all = [
        "SELECT 1; DELETE FROM sales",
        "ANALYZE\r\nDELETE\x0bFROM\x0csales",
    ];
    for sql in all.iter().chain(&own) {
        for tool in ["run_sql_readonly", "explain_sql"] {
            servers.assert_refused(target, tool, json!({"sql": sql}), "NOT_READ_ONLY");
        }
    }
}

/// Uses an account that may do everything with the tables.
fn the_transaction_and_the_connection_refuse(servers: &Servers<'_>, target: &str) {
    let (protocol, socket, writes, set_up) = match target {
        "pg" => (
            Protocol::Pgsql,
            "ai/pgsql.sock",
            PGSQL_WRITES,
            "GRANT ALL ON SCHEMA shop TO demo; GRANT ALL ON ALL TABLES IN SCHEMA shop TO demo; \
             CREATE FUNCTION shop.writes() RETURNS int LANGUAGE sql \
                AS 'UPDATE shop.buyers SET name = id RETURNING 1'",
        ),
        _ => (
            Protocol::Mysql,
            "ai/mysql.sock",
            MYSQL_WRITES,
            "GRANT ALL ON shop.* TO demo@'%'; USE shop;\nDELIMITER //\n\
             CREATE PROCEDURE renames() BEGIN COMMIT; UPDATE buyers SET name = id; END//\n\
             CREATE FUNCTION writes() RETURNS INT DETERMINISTIC \
                BEGIN UPDATE buyers SET name = id; RETURN 1; END//",
        ),
    };
    servers.root(target, set_up);
    let attributes = r#"attributes = '{"accept_writable_account": true}'"#;
    servers.add_target("owner", target, "demo", attributes);
    let call = json!({"sql": "SELECT writes()"});
    servers.assert_refused("owner", "run_sql_readonly", call, "NOT_READ_ONLY");
    let owner = Target {
        id: "owner".into(),
        protocol: protocol.into(),
        socket: servers.lab.data_dir(1).join(socket).display().to_string(),
        ..Target::default()
    };
    let unchecked = async |sql: &str| {
        let mut connection = Connection::open(&owner, Some("shop"), PATIENCE)
            .await
            .unwrap();
        connection.texts(sql, &[]).await.expect_err(sql)
    };
    // The end of this separate runtime closes the connections, which frees the locks.
    let runtime = tokio::runtime::Runtime::new().unwrap();
    runtime.block_on(async {
        for (sql, state) in writes {
            let error = unchecked(sql).await;
            assert_eq!(
                error.details.get("sqlstate"),
                Some(&json!(state)),
                "{sql}: {error}"
            );
        }
        let escape = unchecked("COMMIT").await;
        assert!(
            escape.message.contains("ended the read-only transaction"),
            "{escape}"
        );
    });
}
