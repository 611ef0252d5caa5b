//! Results, routing, limits and failures, with real servers behind.

use std::time::Duration;

use mysql_async::prelude::Queryable;
use quorumsql_config::Protocol;
use quorumsql_config::rules::RuleRow;
use quorumsql_harness::servers::{MariaDb, Mysql9};
use quorumsql_harness::wait::eventually;
use quorumsql_harness::wire::mysql::{Client, PLAIN};
use quorumsql_wire::mysql::command::byte;

use crate::fixtures::block_on;
use crate::support::{Proxy, READER, Setup, WRITER, error, rule, run, text};

/// The `server_id` of the writer.
const WRITER_ID: &str = "1";
/// The `server_id` of the reader.
const READER_ID: &str = "2";

#[test]
fn results_of_any_size_and_number_stream_through() {
    let server = MariaDb::start(1, &["--max-allowed-packet=128M"]);
    let proxy = Setup::pool(server.port, 5).start();
    block_on(async {
        step!(in_text(&proxy).await);
    });
    step!(
        prepared_on_a_new_connection =
            crate::large::prepared_statements_run_on_a_new_connection(&server)
    );
}

async fn in_text(proxy: &Proxy) {
    let mut client = proxy.client().await;
    assert_eq!(
        text(&mut client, "SELECT LENGTH(REPEAT('x', 20000000))").await,
        "20000000"
    );
    assert_eq!(
        text(&mut client, "SELECT REPEAT('y', 17000000)")
            .await
            .len(),
        17_000_000
    );
    assert_eq!(
        text(
            &mut client,
            &format!("SELECT LENGTH('{}')", "z".repeat(17_000_000))
        )
        .await,
        "17000000"
    );
    let rows: Vec<String> = client
        .query("SELECT REPEAT('r', 1000 + seq) FROM seq_1_to_20000")
        .await
        .unwrap();
    assert_eq!((rows.len(), rows[19_999].len()), (20_000, 21_000));
    let mut results = client
        .query_iter("SELECT 1; SELECT 2, 3; DO 0; SELECT 4")
        .await
        .unwrap();
    let mut sets = 0;
    while !results.is_empty() || sets < 4 {
        let _rows: Vec<mysql_async::Row> = results.collect().await.unwrap();
        sets += 1;
    }
    assert_eq!(sets, 4);
    drop(results);
    assert_eq!(error(&mut client, "SELECT 1 FROM nowhere").await, 1146);
    assert_eq!(error(&mut client, "").await, 1065);
    assert_eq!(text(&mut client, "SELECT 5").await, "5");
    client.disconnect().await.unwrap();
}

/// No monitor runs, so the first client of each proxy is greeted with a guess.
pub(crate) async fn default_ansi_quotes_hide_no_name(server: u16) {
    const HIDDEN: &str = r#"SELECT "hidden" FROM (SELECT 1 AS hidden) t"#;
    let login = crate::fixtures::mysql_login(server, "demo", "demo");
    let mut admin = mysql_async::Conn::new(login).await.unwrap();
    run(&mut admin, &["SET GLOBAL sql_mode = ANSI_QUOTES"]).await;
    let guarded = Setup {
        rules: vec![RuleRow {
            rule_id: 1,
            match_digest: Some("^SELECT .?hidden".into()),
            error_msg: Some("no".into()),
            ..RuleRow::default()
        }],
        ..Setup::sharing(server)
    }
    .start();
    let connect = async |proxy: &Proxy| {
        let options = proxy.quiet_options("demo");
        mysql_async::Conn::new(options).await.unwrap()
    };
    let mut first = connect(&guarded).await;
    assert_eq!(error(&mut first, HIDDEN).await, 1105);
    assert_eq!(error(&mut first, HIDDEN).await, 1148);
    assert_eq!(error(&mut connect(&guarded).await, HIDDEN).await, 1148);
    run(&mut first, &["SET sql_mode = ''"]).await;
    assert_eq!(text(&mut first, HIDDEN).await, "hidden");

    // Without a guard, a wrong guess costs no error and shows no value.
    let proxy = Setup::pool(server, 2).start();
    let mut holder = connect(&proxy).await;
    assert_eq!(text(&mut holder, HIDDEN).await, "1");
    run(&mut holder, &["SET rand_seed1 = 1"]).await;
    let mut client = connect(&proxy).await;
    run(&mut admin, &["SET GLOBAL sql_mode = DEFAULT"]).await;
    assert_eq!(text(&mut client, r#"SELECT "secret""#).await, "secret");
    let rows = counted(&proxy, false).await;
    let is_shown = |part: &str| rows.iter().any(|(text, ..)| text.contains(part));
    assert!(is_shown(r#""hidden""#) && !is_shown("secret"));

    if text(&mut admin, "SELECT @@version").await.contains("Maria") {
        let mut client = connect(&guarded).await;
        run(&mut client, &["SET sql_mode = ''", "SET sql_mode = ORACLE"]).await;
        assert_eq!(error(&mut client, HIDDEN).await, 1148);
    }
}

/// Each list of statements runs in a session of its own.
async fn no_mode_shows_values(proxy: &Proxy) {
    for statements in [
        &["SELECT 1 AS `Owner's`, 'secret', 'secret'"][..],
        &[
            "SET sql_mode = 'NO_BACKSLASH_ESCAPES'",
            "SELECT 'C:\\', 'secret', 'D:\\'",
        ],
        &["SET sql_mode = 'NO_BACKSLASH_ESCAPES'; SELECT 'C:\\', 'secret' -- '"],
        &[
            "SET sql_mode = 'ANSI_QUOTES'",
            "SELECT 1 AS \"a\\\", 'secret', 2 AS \"b\\\"",
        ],
        &[
            "SET sql_mode = 'ANSI_QUOTES'",
            "SET @a = 1 + 0, sql_mode = ''",
            "SELECT \"secret\"",
        ],
        &[
            "SET @a = 1 + 0, NAMES gbk",
            "SELECT _binary'€\\', 'secret', _binary'€\\'",
        ],
    ] {
        run(&mut proxy.client().await, statements).await;
    }
    let rows = counted(proxy, false).await;
    let texts: Vec<_> = rows.iter().map(|(text, ..)| text.as_str()).collect();
    assert!(
        texts.iter().all(|text| !text.contains("secret")),
        "{texts:?}"
    );
    for text in [
        "SELECT ? AS `Owner's`,?,?",
        "SELECT ?,?,?",
        "SELECT _binary?,?,_binary?",
    ] {
        assert!(texts.contains(&text), "{text}: {texts:?}");
    }
}

#[test]
fn rules_and_the_guard_decide_where_statements_go() {
    let writer = MariaDb::start(1, &[]);
    let reader = MariaDb::start(2, &["--read-only=1"]);
    let denied = RuleRow {
        rule_id: 1,
        match_digest: Some("^DELETE".into()),
        error_msg: Some("no".into()),
        apply: true,
        ..RuleRow::default()
    };
    let ok = RuleRow {
        rule_id: 2,
        match_pattern: Some("^PLEASE".into()),
        ok_msg: Some("done".into()),
        apply: true,
        ..RuleRow::default()
    };
    let elsewhere = rule(3, "FROM elsewhere", 77);
    let by_schema = RuleRow {
        schemaname: Some("far".into()),
        match_digest: None,
        ..rule(4, "", READER)
    };
    let setup = Setup {
        reader: Some(reader.port),
        connections: 5,
        rules: vec![denied, ok, elsewhere, by_schema],
        variables: quorumsql_config::Variables {
            connect_timeout_server_max: Duration::from_millis(300),
            ..quorumsql_config::Variables::default()
        },
        ..Setup::sharing(writer.port)
    };
    let proxy = setup.start();
    block_on(async {
        stage!(rules_route_refuse_and_answer(&proxy).await);
        step!(no_mode_shows_values(&proxy).await);
        step!(a_kept_connection_takes_only_its_own_statements(&proxy, &writer).await);
        step!(prepared_statements_and_other_character_sets_are_routed(&proxy).await);
    });
    // Each schema exists only on the servers of one hostgroup.
    let _made = (
        writer.root("CREATE DATABASE near"),
        reader.root("CREATE DATABASE far"),
    );
    step!(a_schema_is_checked_where_its_rule_leads(&proxy));
    let _everywhere = writer.root("CREATE DATABASE far");
    block_on(async {
        step!(a_prepared_statement_keeps_its_schema(&proxy).await);
    });
    let stats = proxy.plane.stats();
    assert!(stats.sessions(Protocol::Mysql).guarded >= 2);
    assert!(
        stats
            .pool
            .iter()
            .any(|row| row.hostgroup.0 == WRITER && row.queries > 0)
    );
}

async fn rules_route_refuse_and_answer(proxy: &Proxy) {
    let mut client = proxy.client().await;
    assert_eq!(text(&mut client, "SELECT @@server_id").await, READER_ID);
    assert_eq!(
        text(&mut client, "SELECT @@server_id FOR UPDATE").await,
        WRITER_ID
    );
    run(&mut client, &["CREATE TABLE t (a INT)", "BEGIN"]).await;
    assert_eq!(
        text(&mut client, "SELECT @@server_id").await,
        WRITER_ID,
        "in a transaction"
    );
    run(&mut client, &["COMMIT"]).await;
    assert_eq!(text(&mut client, "SELECT @@server_id").await, READER_ID);
    run(&mut proxy.client().await, &["CREATE TABLE ids (a INT)"]).await;
    let limited = "/* a */ SET STATEMENT max_statement_time=60 FOR";
    for (statement, server) in [
        ("SELECT @@server_id", READER_ID),
        ("SELECT @@server_id FOR UPDATE", WRITER_ID),
        ("SELECT @@server_id + LAST_INSERT_ID()", WRITER_ID),
        (
            "INSERT INTO ids VALUES (@@server_id) RETURNING a",
            WRITER_ID,
        ),
        ("SELECT @@server_id", READER_ID),
    ] {
        let mut client = proxy.client().await;
        let sql = format!("{limited} {statement}");
        assert_eq!(text(&mut client, &sql).await, server, "{sql}");
    }
    for sql in [
        "DELETE FROM t",
        "SET STATEMENT max_statement_time=60 FOR DELETE FROM t",
        "/*!99999 x */ DELETE FROM t",
        "/*!99999 ' */ DELETE FROM t -- '",
    ] {
        assert_eq!(error(&mut client, sql).await, 1148, "{sql}");
    }
    run(&mut client, &["PLEASE"]).await;
    assert_eq!(error(&mut client, "SELECT 1 FROM elsewhere").await, 9001);
    assert_eq!(text(&mut client, "SELECT @ü := 4").await, "4");
    assert_eq!(
        text(&mut client, "SELECT @@server_id").await,
        WRITER_ID,
        "pinned by a user variable that cannot follow"
    );
    assert_eq!(error(&mut client, "SELECT 1 FROM elsewhere").await, 9006);
    let id: u32 = client
        .exec_first("SELECT @@server_id", ())
        .await
        .unwrap()
        .unwrap();
    assert_eq!(id, 1);
    client.disconnect().await.unwrap();
}

async fn a_kept_connection_takes_only_its_own_statements(proxy: &Proxy, writer: &MariaDb) {
    let mut client = proxy.client().await;
    run(&mut client, &["CREATE FUNCTION next_no() RETURNS INT BEGIN UPDATE t SET a = a + 1; RETURN (SELECT a FROM t); END"]).await;
    run(&mut client, &["INSERT INTO t VALUES (1)"]).await;
    assert_eq!(
        text(&mut client, "SELECT next_no()").await,
        "2",
        "a function that writes"
    );
    assert_eq!(
        client.exec_first("SELECT next_no()", ()).await.unwrap(),
        Some(3)
    );
    // The connection that is kept behind a call or a warning takes nothing that is meant for other servers.
    for far in [
        "SELECT next_no() FROM elsewhere",
        "INSERT INTO t SELECT LAST_INSERT_ID() FROM elsewhere",
        "/* hostgroup=77 */ BEGIN",
    ] {
        let mut client = proxy.client().await;
        run(&mut client, &["SELECT next_no()"]).await;
        assert_eq!(error(&mut client, far).await, 9001, "{far}");
    }
    // A reader that is kept for a warning gets no statement that would pin the session or
    // change the server.
    for behind in [
        &[
            "SET TRANSACTION ISOLATION LEVEL READ COMMITTED",
            "START TRANSACTION",
        ][..],
        &["SET @ü = LAST_INSERT_ID()"],
        &["SELECT GET_LOCK('k', 0), LAST_INSERT_ID()"],
    ] {
        let mut client = proxy.client().await;
        run(
            &mut client,
            &[&["SELECT CAST('x' AS SIGNED)"], behind].concat(),
        )
        .await;
        assert_eq!(
            text(&mut client, "SELECT @@server_id").await,
            WRITER_ID,
            "{behind:?}"
        );
        client.disconnect().await.unwrap();
    }
    let mut tied = proxy.client().await;
    assert_eq!(error(&mut tied, "SET @rows = FOUND_ROWS()").await, 1235);
    run(
        &mut tied,
        &["SELECT CAST('x' AS SIGNED)", "SET @ü = @@warning_count"],
    )
    .await;
    for sql in [
        "SELECT GET_LOCK('k', 0)",
        "SET GLOBAL max_connect_errors = 66",
    ] {
        assert_eq!(error(&mut tied, sql).await, 9006, "{sql}");
    }
    tied.disconnect().await.unwrap();
    run(
        &mut client,
        &[
            "SELECT CAST('x' AS SIGNED)",
            "SET GLOBAL max_connect_errors = 77",
        ],
    )
    .await;
    assert_eq!(writer.root("SELECT @@max_connect_errors").trim(), "77");
    run(&mut client, &["SELECT CAST('x' AS SIGNED)"]).await;
    assert_eq!(
        text(&mut client, "SHOW WARNINGS").await,
        "Warning",
        "of the reader"
    );
    run(&mut client, &["UPDATE t SET a = LAST_INSERT_ID(a + 1)"]).await;
    client.disconnect().await.unwrap();
}

async fn prepared_statements_and_other_character_sets_are_routed(proxy: &Proxy) {
    let mut client = proxy.client().await;
    let id: u32 = client
        .exec_first("SELECT @@server_id", ())
        .await
        .unwrap()
        .unwrap();
    assert_eq!(id, READER / 10, "prepared statements are routed, too");
    // A backslash may be half of a character, and a blank no ASCII.
    let locking: [(&str, &[u8]); 3] = [
        ("SET NAMES sjis", b"SELECT @@server_id, '\x95\\' FOR UPDATE"),
        ("SET NAMES latin1", b"SELECT @@server_id FOR\xa0UPDATE"),
        ("SET NAMES utf8mb4", b"SELECT @@server_id, 1.0FOR UPDATE"),
    ];
    for (names, sql) in locking {
        run(&mut client, &[names]).await;
        let row: mysql_async::Row = client.query_first(sql).await.unwrap().unwrap();
        assert_eq!(row.get::<u32, _>(0), Some(1), "{names}");
    }
    client.disconnect().await.unwrap();
}

fn a_schema_is_checked_where_its_rule_leads(proxy: &Proxy) {
    let mut client = Client::log_in(proxy.port, PLAIN);
    for (command, body) in [
        (byte::INIT_DB, "far"),
        (byte::QUERY, "USE near"),
        (byte::QUERY, "USE far"),
        (byte::INIT_DB, "near"),
    ] {
        client.command(command, body.as_bytes());
        client.ok();
    }
}

async fn a_prepared_statement_keeps_its_schema(proxy: &Proxy) {
    let mut client = proxy.client().await;
    let sql = "(SELECT 'id', @@server_id)";
    let statement = client.prep(sql).await.unwrap();
    run(&mut client, &["USE far"]).await;
    let id = |row: Option<(String, u32)>| row.unwrap().1;
    assert_eq!(id(client.query_first(sql).await.unwrap()), 2);
    assert_eq!(
        id(client.exec_first(&statement, ()).await.unwrap()),
        1,
        "by the schema in which it was prepared"
    );
    client.disconnect().await.unwrap();
}

#[test]
fn stored_password_forms_and_both_plugins() {
    let server = Mysql9::start(1, &[]);
    let _made = server
        .root("CREATE USER hashed@'%' IDENTIFIED BY 'secret'; GRANT ALL ON *.* TO hashed@'%';");
    let hash = quorumsql_wire::mysql::auth::native_hash_text(b"demo");
    let sha2 =
        quorumsql_wire::mysql::auth::Sha2Hash::new(b"secret", *b"0123456789abcdefghij").text();
    let users = vec![
        ("native".to_owned(), hash),
        ("hashed".to_owned(), String::from_utf8(sha2).unwrap()),
        ("unknown_there".to_owned(), "pw".to_owned()),
    ];
    for plugin in ["mysql_native_password", "caching_sha2_password"] {
        let mut setup = Setup {
            users: users.clone(),
            ..Setup::sharing(server.port)
        };
        setup.variables.default_authentication_plugin = plugin.into();
        let proxy = setup.start();
        block_on(async {
            let mut client = proxy.client().await;
            assert_eq!(text(&mut client, "SELECT 1").await, "1");
            client.disconnect().await.unwrap();
            for (name, password) in [("demo", "wrong"), ("nobody", "x"), ("hashed", "wrong")] {
                let refused = proxy.login(name, password).await.unwrap_err();
                let mysql_async::Error::Server(refused) = refused else {
                    panic!("{name}: {refused}")
                };
                assert_eq!((refused.code, refused.state.as_str()), (1045, "28000"));
            }
            // Without TLS, the password comes encrypted with the node's RSA key.
            let mut client = proxy.login("hashed", "secret").await.unwrap();
            assert_eq!(text(&mut client, "SELECT CURRENT_USER()").await, "hashed@%");
            // The server's refusal of the account is passed on when a statement needs it.
            let mut client = proxy.login("unknown_there", "pw").await;
            if let Ok(client) = &mut client {
                assert_eq!(error(client, "SELECT 1 + 0").await, 1045);
            }
        });
    }
}

#[test]
fn a_server_that_goes_away_costs_one_statement_at_most() {
    let mut server = MariaDb::start(1, &[]);
    let proxy = Setup::pool(server.port, 3).start();
    block_on(async {
        let mut idle = proxy.client().await;
        let mut busy = proxy.client().await;
        assert_eq!(text(&mut idle, "SELECT 1").await, "1");
        let running = tokio::spawn(async move {
            let code = error(&mut busy, "SELECT SLEEP(60)").await;
            (busy, code)
        });
        eventually(
            "the statement to run",
            Duration::from_secs(30),
            async || proxy.plane.stats().pool.iter().any(|row| row.used == 1),
        )
        .await;
        server.process.kill();
        let (mut busy, code) = running.await.unwrap();
        assert_eq!(code, 2013);
        tokio::task::spawn_blocking(move || {
            server.restart();
            server
        })
        .await
        .map(|server| {
            tokio::spawn(async move {
                // Neither session has lost state, so both go on. The idle connection that died is
                // replaced.
                assert_eq!(text(&mut idle, "SELECT 2").await, "2");
                assert_eq!(text(&mut busy, "SELECT 3").await, "3");
                drop(server);
            })
        })
        .unwrap()
        .await
        .unwrap();
    });
}

#[test]
fn a_client_that_goes_away_stops_its_statement() {
    let server = MariaDb::start(1, &[]);
    let proxy = Setup::pool(server.port, 3).start();
    block_on(async {
        let mut other = proxy.client().await;
        // A separate runtime can be dropped; mysql_async alone would wait for the answer before
        // closing.
        let doomed = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .enable_all()
            .build()
            .unwrap();
        let gone = proxy.login_options("demo", "demo");
        let _running = doomed.spawn(async move {
            let mut gone = mysql_async::Conn::new(gone).await.unwrap();
            let _ = gone.query_drop("SELECT SLEEP(100)").await;
        });
        let count =
            "SELECT COUNT(*) FROM information_schema.processlist WHERE info LIKE 'SELECT SLEEP%'";
        while text(&mut other, count).await != "1" {
            tokio::task::yield_now().await;
        }
        doomed.shutdown_background();
        while text(&mut other, count).await != "0" {
            tokio::task::yield_now().await;
        }
        // KILL by another session of the same user.
        let mut victim = proxy.client().await;
        let id = text(&mut victim, "SELECT CONNECTION_ID()").await;
        let running = tokio::spawn(async move { error(&mut victim, "SELECT SLEEP(100)").await });
        while text(&mut other, count).await != "1" {
            tokio::task::yield_now().await;
        }
        run(&mut other, &[&format!("KILL QUERY {id}")]).await;
        assert_eq!(running.await.unwrap(), 1317);
        other.disconnect().await.unwrap();
    });
}

/// The counts of each digest text, summed over the rows.
async fn counted(proxy: &Proxy, take: bool) -> Vec<(String, u64, u64, u64)> {
    let rows = proxy.plane.digests(Protocol::Mysql, take).await;
    for row in &rows {
        assert!(
            row.min_time <= row.max_time
                && row.sum_time >= row.max_time
                && row.sum_time <= row.max_time * row.count,
            "{row:?}"
        );
        let p99 = row.percentiles.get(990);
        assert!(
            p99 * 9 / 8 >= row.min_time && p99 <= row.max_time * 9 / 8 + 1,
            "{row:?}"
        );
    }
    rows.into_iter()
        .map(|row| {
            (
                String::from_utf8(row.text).unwrap(),
                row.count,
                row.rows_affected,
                row.rows_sent,
            )
        })
        .collect()
}

#[test]
fn digests_are_exact_under_sixteen_clients() {
    let server = MariaDb::start(1, &[]);
    let proxy = Setup {
        threads: 2,
        ..Setup::pool(server.port, 8)
    }
    .start();
    block_on(async {
        run(
            &mut proxy.client().await,
            &["CREATE TABLE demo.counted (id INT PRIMARY KEY AUTO_INCREMENT, v INT)"],
        )
        .await;
        let one = |client: usize| {
            let proxy = &proxy;
            async move {
                let mut conn = proxy.client().await;
                for turn in 0..50 {
                    run(
                        &mut conn,
                        &[&format!(
                            "INSERT INTO counted (v) VALUES ({client}), ({turn})"
                        )],
                    )
                    .await;
                    let rows: Vec<u32> = conn
                        .query(format!(
                            "SELECT seq FROM seq_1_to_10 WHERE seq > {}",
                            turn % 3
                        ))
                        .await
                        .unwrap();
                    assert_eq!(rows.len(), 10 - turn % 3);
                    let _: Vec<u32> = conn
                        .exec("SELECT seq FROM seq_1_to_3 WHERE seq > ?", (1,))
                        .await
                        .unwrap();
                }
                assert_eq!(error(&mut conn, "SELECT missing FROM counted").await, 1054);
                conn.disconnect().await.unwrap();
            }
        };
        // A count that is read during the traffic never exceeds the statements that have run.
        let watch = async {
            let mut last = 0;
            while last < 16 * 50 {
                let now = counted(&proxy, false)
                    .await
                    .into_iter()
                    .find(|row| row.0.starts_with("INSERT"))
                    .map_or(0, |row| row.1);
                assert!(now >= last && now <= 16 * 50, "{last} then {now}");
                last = now;
                tokio::task::yield_now().await;
            }
        };
        futures::future::join(futures::future::join_all((0..16).map(one)), watch).await;
        let rows = counted(&proxy, true).await;
        let of = |text: &str| {
            let row = rows
                .iter()
                .find(|row| row.0 == text)
                .unwrap_or_else(|| panic!("{text}: {rows:?}"));
            (row.1, row.2, row.3)
        };
        assert_eq!(of("INSERT INTO counted (v) VALUES (?),(?)"), (800, 1600, 0));
        let sent: u64 = (0..50).map(|turn| 10 - turn % 3).sum::<u64>() * 16;
        assert_eq!(
            of("SELECT seq FROM seq_1_to_10 WHERE seq > ?"),
            (800, 0, sent)
        );
        assert_eq!(
            of("SELECT seq FROM seq_1_to_3 WHERE seq > ?"),
            (800, 0, 1600)
        );
        assert_eq!(of("SELECT missing FROM counted"), (16, 0, 0));
        let left = counted(&proxy, false).await;
        assert!(
            !left.iter().any(|row| row.0.starts_with("INSERT")),
            "taken once: {left:?}"
        );
    });
}
