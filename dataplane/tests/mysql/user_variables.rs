//! User variables follow their session: all clients here share one connection.

use mysql_async::prelude::Queryable;
use mysql_async::{Conn, Row};

use crate::holds::await_pin;
use crate::isolation::{close, direct, outcome, outcomes};
use crate::support::{Proxy, Setup, run, text};

const SHOWN: &str = "SELECT @a, HEX(@a), COLLATION(@a), COERCIBILITY(@a), @b, \
    @@collation_connection, @@character_set_client, @@character_set_results";

const SCRIPTS: &[&[&str]] = &[
    &["SET @a = 42, @B := 'it''s'"],
    &["SET @a = -1.50"],
    &["SET @a = 1e3"],
    &["SET @a = 18446744073709551615"],
    &["SET @a = X'e9', @b = TRUE"],
    &["SET @a = _latin1 X'e9' COLLATE latin1_bin"],
    &["SET @`a` = \"ü\" COLLATE utf8mb4_bin"],
    &["SET @a = NULL"],
    &["SET @a = 1.5", "SET @a = NULL"],
    &["SET @a = ''", "SET @a = NULL, @b = N'x'"],
    &["SET @a = 1", "SET @a = 'one'"],
    &[
        "SET NAMES latin1",
        "SET @a = 'ü'",
        "SET NAMES utf8mb4 COLLATE utf8mb4_bin",
        "SET @b = 'ü'",
    ],
    &["SET NAMES latin1, @a = 'ü'"],
    &[
        r"SET @a = 'corp\\ann\n\'\\'",
        "SET sql_mode = 'NO_BACKSLASH_ESCAPES'",
        r"SET @b = 'corp\'",
    ],
    &["SET sql_mode = 'ANSI_QUOTES'", "SET @a = \"column\""],
    &["SET @a = 1", "SET @a = 2, time_zone = 'bad'"],
    &["SET @a = '+01:00'", "SET time_zone = @a"],
    &["BEGIN", "SET @a = 3", "ROLLBACK"],
    &["SET @a = 4, @user_id = 'eve'; INSERT INTO signed VALUES (@a + 1, NULL)"],
    // Only the server knows these values.
    &["SET @a = CAST('2020-02-03 04:05:06.7' AS DATETIME(1)), @b = 1"],
    &["SET @a = 1 / 3, @b = CAST(5 AS DECIMAL)"],
    &["SET @a = CAST(-5 AS DECIMAL), @b = 0.1e0 + 0.2e0"],
    &["SET @a = SQRT(4), @b = 1e308 / 3"],
    &["SELECT CAST(5 AS UNSIGNED), -9223372036854775807 - 1 INTO @a, @b"],
    &["SELECT @a := CONVERT('é' USING utf16), @b := UNHEX('00ff')"],
    &["DO @a := CONCAT('it''s \\\\ü') COLLATE utf8mb4_bin"],
    &["SET @a = JSON_OBJECT('a', 1); SET @b = SPACE(0); SELECT @a"],
    &["SET @a = CAST(NULL AS SIGNED), @b = NULL + 1"],
    &[
        "SET @a = 'text', @b = 2",
        "SET @a = (SELECT NULL), @b = @b + 1",
    ],
    &[
        "SET NAMES latin1",
        "SET @a = UPPER('ü')",
        "SET NAMES utf8mb4",
    ],
    &[
        "SET sql_select_limit = 1, character_set_results = NULL",
        "SET @a = 1 + 1, @b = LOWER('B')",
    ],
    &["BEGIN", "SET @a = 3 + 0", "ROLLBACK"],
];

#[has_steps]
pub(crate) async fn check(server: u16) {
    let proxy = Setup::sharing(server).start();
    let mut admin = direct(server).await;
    let objects = [
        "CREATE TABLE signed (n INT, who TEXT)",
        "CREATE TRIGGER signs BEFORE INSERT ON signed FOR EACH ROW SET NEW.who = @user_id",
    ];
    run(&mut admin, &objects).await;
    step!(scripts_show_what_they_show_directly(&proxy, server).await);
    step!(a_trigger_reads_each_clients_value(&proxy, &mut admin).await);
    step!(a_prepared_statement_has_each_clients_type(&proxy).await);
    step!(what_cannot_follow_pins(&proxy).await);
    run(&mut admin, &["DROP TABLE signed"]).await;
    close(admin).await;
}

async fn scripts_show_what_they_show_directly(proxy: &Proxy, server: u16) {
    for script in SCRIPTS {
        let directly = seen_by_all(server, script).await;
        assert_eq!(
            seen_by_all(proxy.port, script).await,
            directly,
            "{script:?}"
        );
    }
}

/// What the client with the `script` sees, and a client without variables, and one with other values.
async fn seen_by_all(port: u16, script: &[&str]) -> Vec<String> {
    let mut owner = direct(port).await;
    let mut plain = direct(port).await;
    let mut other = direct(port).await;
    run(&mut other, &["SET @a = 7, @b = 'other'"]).await;
    let mut seen = vec![outcomes(&mut owner, script).await];
    seen.push(described(&mut plain).await);
    seen.push(described(&mut owner).await);
    seen.push(described(&mut other).await);
    seen.push(described(&mut owner).await);
    owner.reset().await.unwrap();
    seen.push(described(&mut owner).await);
    for client in [owner, plain, other] {
        close(client).await;
    }
    seen
}

/// The values of [`SHOWN`], and the type of `@a`.
async fn described(client: &mut Conn) -> String {
    let row: Row = client.query_first(SHOWN).await.unwrap().unwrap();
    let column = row.columns()[0].clone();
    let kind = (column.column_type(), column.character_set(), column.flags());
    format!("{kind:?} {:?}", row.unwrap())
}

async fn a_trigger_reads_each_clients_value(proxy: &Proxy, admin: &mut Conn) {
    let mut clients = Vec::new();
    for name in ["'ann'", "'bob'", "NULL"] {
        let mut client = proxy.client().await;
        run(&mut client, &[&format!("SET @user_id = {name}")]).await;
        clients.push(client);
    }
    run(admin, &["DELETE FROM signed"]).await;
    for n in 0..6 {
        let insert = format!("INSERT INTO signed (n) VALUES ({n})");
        run(&mut clients[n % 3], &[&insert]).await;
    }
    let authors = "SELECT GROUP_CONCAT(IFNULL(who, '-') ORDER BY n) FROM signed";
    assert_eq!(text(admin, authors).await, "ann,bob,-,ann,bob,-");
}

async fn a_prepared_statement_has_each_clients_type(proxy: &Proxy) {
    let mut unset = proxy.client().await;
    let mut number = proxy.client().await;
    let mut name = proxy.client().await;
    run(&mut number, &["SET @a = 5"]).await;
    run(&mut name, &["SET @a = 'ann'"]).await;
    for _ in 0..2 {
        for (client, value) in [
            (&mut unset, mysql_async::Value::NULL),
            (&mut number, 5.into()),
            (&mut name, "ann".into()),
        ] {
            let row: Row = client.exec_first("SELECT @a", ()).await.unwrap().unwrap();
            assert_eq!(row.unwrap(), [value]);
        }
    }
}

async fn what_cannot_follow_pins(proxy: &Proxy) {
    let many: Vec<_> = (0..128).map(|n| format!("@v{n} = {n}")).collect();
    let too_many = format!("SET {}, @a = 2", many.join(", "));
    for sql in [
        "SET @a = 2, @b = REPEAT('x', 32 * 1024)",
        "SELECT 2, 3 INTO @a, @ü",
        "SET NAMES latin1; SET @a = 2",
        &too_many,
        &format!("{too_many} + 0"),
    ] {
        let mut client = proxy.client().await;
        run(&mut client, &["SET @a = 1", sql]).await;
        assert!(outcome(&mut client, "SELECT @a").await.contains("\"2\""));
        await_pin(proxy, "user variable").await;
        run(&mut client, &["SET @a = 1"]).await;
        assert_eq!(text(&mut client, "SELECT @a").await, "1", "{sql}");
        close(client).await;
    }
}
