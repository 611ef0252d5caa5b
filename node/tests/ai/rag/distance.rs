//! `DISTANCE()` on port 6033, in front of a MariaDB that has no such function.
//!
//! The row `n` of `points` has the vector `[n, 0]` and the key `BASE + n`, which no double holds.

use mysql_async::prelude::Queryable as _;
use mysql_async::{Conn, Params};
use quorumsql_harness::client::rows;
use quorumsql_harness::depth;
use quorumsql_harness::process::signal_pid;
use quorumsql_harness::servers::Embeddings;
use quorumsql_harness::wait::{equal, wait_for};
use rustix::process::Signal;
use serde_json::json;

use super::lab::insert;
use crate::lab::{Lab, PATIENCE};

const BASE: u64 = 18_000_000_000_000_000_000;
/// Tables whose keys are awkward as literals: their type, and the keys of the rows 1 to 3.
const KEYED: [(&str, &str, [&str; 3]); 3] = [
    (
        "by_text",
        "VARCHAR(9) CHARSET latin1",
        ["'o''x'", "'é\\\\'", "''"],
    ),
    (
        "by_char",
        "CHAR(9) CHARSET utf8mb4",
        ["'07'", "'7'", "'表'"],
    ),
    ("by_bytes", "BINARY(3)", ["0xFF27", "0x5C", "0x00"]),
];
const SETUP: &str = "BEGIN; \
    INSERT INTO mysql_users (username, password, default_hostgroup) VALUES ('nosy', 'nosy', 10); \
    INSERT INTO mysql_hostgroup_attributes (hostgroup_id, hostgroup_settings) \
        VALUES (10, '{\"vector_mode\": \"emulate\"}'), (20, '{\"vector_mode\": \"emulate\"}'); \
    LOAD MYSQL USERS TO RUNTIME; LOAD MYSQL SERVERS TO RUNTIME; COMMIT";

const FORM: &str = "ORDER BY DISTANCE(column, ";

/// A session on port 6033.
struct Client<'a> {
    lab: &'a Lab,
    connection: Conn,
}

impl<'a> Client<'a> {
    fn new(lab: &'a Lab, node: usize, user: &str) -> Self {
        let connection = lab.runtime.block_on(lab.connect(node, 6033, user)).unwrap();
        let mut client = Self { lab, connection };
        client.gives("USE demo", "");
        client
    }

    /// The values of all rows, or the error.
    fn ask(&mut self, sql: &str) -> String {
        told(self.lab.runtime.block_on(rows(&mut self.connection, sql)))
    }

    /// Like [`Self::ask`], for a prepared statement that selects a whole number and a double.
    fn execute(&mut self, sql: &str, values: impl Into<Params> + Send) -> String {
        let texts = |(n, distance): (i64, f64)| vec![n.to_string(), distance.to_string()];
        told(
            self.lab
                .runtime
                .block_on(self.connection.exec_map(sql, values, texts)),
        )
    }

    #[track_caller]
    fn gives(&mut self, sql: &str, expected: &str) {
        assert_eq!(self.ask(sql), expected, "{sql}");
    }

    #[track_caller]
    fn fails(&mut self, sql: &str, code: u16, text: &str) {
        let error = self.ask(sql);
        let is_it = error.starts_with(&format!("error {code}:")) && error.contains(text);
        assert!(is_it, "{sql}: {error}");
    }
}

fn told(answer: mysql_async::Result<Vec<Vec<String>>>) -> String {
    match answer {
        Ok(rows) => rows.concat().join(" "),
        Err(mysql_async::Error::Server(error)) => {
            format!("error {}: {}", error.code, error.message)
        }
        Err(error) => panic!("{error}"),
    }
}

fn call(vector: &str, metric: &str) -> String {
    format!("DISTANCE(embedding, STRING_TO_VECTOR('{vector}'), '{metric}')")
}

/// Selects `n` of the rows nearest to `[0, 0]`.
fn nearest(from: &str, limit: &str) -> String {
    let call = call("[0, 0]", "EUCLIDEAN");
    format!("SELECT n FROM {from} ORDER BY {call} LIMIT {limit}")
}

#[has_steps]
pub(super) fn check(lab: &mut Lab) {
    let points = depth(300, 10_100);
    add_tables(lab, points);
    for node in lab.nodes() {
        let mut client = Client::new(lab, node, "demo");
        let tables = KEYED.map(|(table, ..)| table);
        for table in tables.into_iter().chain(["points"]) {
            let is_indexed = |found: &String| found == "1 2 3";
            let mut last = String::new();
            wait_for(table, PATIENCE, || {
                let found = client.ask(&nearest(table, "3"));
                if !is_indexed(&found) && found != last {
                    println!("node {node} answers {found}");
                }
                last = found;
                is_indexed(&last)
            });
        }
    }
    let mut client = Client::new(lab, lab.last, "demo");
    let last = nearest(&format!("points WHERE n = {points}"), "1");
    wait_for("the last row", PATIENCE, || {
        client.ask(&last) == points.to_string()
    });
    step!(answers_are_exact(&mut client));
    step!(the_forms_of_orms_get_the_same_answer(&mut client));
    step!(mistakes_are_named(&mut client));
    step!(parameters_are_bound(&mut client));
    step!(questions_are_embedded(lab, &mut client));
    step!(keys_are_safe_in_any_session(lab));
    step!(distances_need_the_right_to_the_text(lab));
    step!(a_transaction_goes_on(lab));
    step!(a_worker_that_hangs_fails_only_searches(lab, &mut client));
    step!(rows_count_as_they_are_now(lab, &mut client, points));
    step!(a_locked_account_hides_the_source(lab, &mut client));

    lab.load_rag(
        "DELETE FROM vector_columns; DELETE FROM rag_sources; DELETE FROM genai_endpoints",
    );
    client.fails(&nearest("points", "1"), 1235, FORM);
    lab.runtime
        .block_on(client.connection.disconnect())
        .unwrap();
    lab.admin(
        1,
        "DELETE FROM mysql_users WHERE username = 'nosy'; LOAD MYSQL USERS TO RUNTIME; \
         DELETE FROM mysql_hostgroup_attributes; LOAD MYSQL SERVERS TO RUNTIME FORCE WAIT ALL",
    );
}

fn a_locked_account_hides_the_source(lab: &Lab, client: &mut Client<'_>) {
    lab.on_mariadb("ALTER USER indexer ACCOUNT LOCK");
    super::control::ctl(&lab.demo, 2, "ingest --source points");
    wait_for("the denial", PATIENCE, || {
        client
            .ask(&nearest("points", "1"))
            .contains("the source is hidden")
    });
    lab.on_mariadb("ALTER USER indexer ACCOUNT UNLOCK");
}

fn add_tables(lab: &Lab, points: usize) {
    let columns = "n INT, body VARCHAR(9) DEFAULT 'text', v VARCHAR(20)";
    let mut sql = format!(
        "CREATE TABLE points (id BIGINT UNSIGNED PRIMARY KEY, {columns}); \
         INSERT INTO points (id, n, v) \
             SELECT {BASE} + seq, seq, CONCAT('[', seq, ',0]') FROM seq_1_to_{points}; \
         CREATE USER nosy@'%' IDENTIFIED BY 'nosy'; GRANT SELECT (id, n) ON points TO nosy@'%'; \
         GRANT CREATE TEMPORARY TABLES ON demo.* TO nosy@'%'"
    );
    for (table, key_type, [one, two, three]) in KEYED {
        sql += &format!(
            "; CREATE TABLE {table} (id {key_type} PRIMARY KEY, {columns}); \
             INSERT INTO {table} (id, n, v) \
                 VALUES ({one}, 1, '[1,0]'), ({two}, 2, '[0,2]'), ({three}, 3, '[-3,0]')"
        );
    }
    lab.on_mariadb(&sql);
    let tables = KEYED.map(|(table, ..)| table).into_iter().chain(["points"]);
    let statements = tables.zip(41..).flat_map(|(table, id)| {
        let source = json!({
            "source_id": id, "name": table, "target_id": "docs", "table_name": table,
            "pk_column": "id", "doc_map_json": {"body": {"concat": [{"col": "body"}]}},
            "embedding_json": {"column": "v", "dim": 2},
            "watermark_json": {"mode": "hash"}, "refresh_sec": 3600,
        });
        let column = json!({
            "schemaname": "demo", "tablename": table, "pk_column": "id",
            "vector_column": "embedding", "source_id": id, "dim": 2, "metric": "MANHATTAN",
        });
        [
            insert("rag_sources", &source),
            insert("vector_columns", &column),
        ]
    });
    lab.admin(1, SETUP);
    lab.load_rag(&statements.collect::<Vec<_>>().join("; "));
}

fn answers_are_exact(client: &mut Client<'_>) {
    client.gives(&nearest("points", "2 OFFSET 3"), "4 5");
    client.gives(&nearest("demo.points p WHERE p.n = 9 OR n = 7", "5"), "7 9");
    client.gives(&nearest("points WHERE MOD(n, 2) = 0", "3"), "2 4 6");
    // No matching row is among the first candidates.
    client.gives(&nearest("points WHERE n > 250", "1, 2"), "252 253");
    client.gives(&nearest("points WHERE n < 0", "3"), "");
    client.gives(&nearest("points", "0"), "");
    for (metric, expected) in [
        ("euclidean", "3 4"),
        ("EUCLIDEAN_SQUARED", "3 16"),
        ("MANHATTAN", "3 4"),
        ("DOT", "3 -9"),
        ("COSINE", "3 0.4"),
    ] {
        let call = call("[3, 4]", metric);
        let sql = format!("SELECT n, {call} AS d FROM points WHERE n = 3 ORDER BY d LIMIT 1");
        client.gives(&sql, expected);
    }
    let own_metric = "VECTOR_DISTANCE(TO_VECTOR('[7, 1]'), points.embedding)";
    client.gives(
        &format!("SELECT id, {own_metric} FROM points ORDER BY {own_metric} LIMIT 3"),
        &format!("{} 1 {} 2 {} 2", BASE + 7, BASE + 6, BASE + 8),
    );
}

fn the_forms_of_orms_get_the_same_answer(client: &mut Client<'_>) {
    let forms = "\
        SELECT n, @ AS d FROM points WHERE n <> 7 ORDER BY d LIMIT 1, 2
        SELECT `points`.`n`, (@) AS `d` FROM `points` WHERE NOT (n = 7) ORDER BY 2 ASC LIMIT 2 OFFSET 1
        SELECT n, (@) FROM points WHERE n <> 7 ORDER BY (@) ASC LIMIT 1, 2
        SELECT n, @ d FROM points WHERE n <> 7 ORDER BY (d) OFFSET 1 ROW FETCH NEXT 2 ROWS ONLY";
    let calls = [
        call("[7.25, 0]", "MANHATTAN"),
        "distance((demo.points.embedding), (_binary X'0000e84000000000'), ('MANHATTAN'))".into(),
    ];
    for form in forms.lines() {
        for call in &calls {
            client.gives(&form.replace('@', call), "6 1.25 9 1.75");
        }
        let sql = form.replace('@', "DISTANCE((embedding), (?), 'MANHATTAN')");
        let values = vec!["[7.25, 0]"; form.matches('@').count()];
        assert_eq!(client.execute(&sql, values), "6 1.25 9 1.75", "{sql}");
    }
}

fn mistakes_are_named(client: &mut Client<'_>) {
    for (vector, metric, text) in [
        ("[1, 2, 3]", "DOT", "dimension 3"),
        ("[1, x]", "DOT", "a list of numbers"),
        ("[1, 2]", "HAMMING", "must be one of COSINE"),
        ("[0, 0]", "COSINE", "zeros"),
    ] {
        let sql = format!(
            "SELECT n FROM points ORDER BY {} LIMIT 1",
            call(vector, metric)
        );
        client.fails(&sql, 1210, text);
    }
    client.fails(&nearest("points", "1000 OFFSET 1"), 1235, "up to 1000 rows");
    client.fails(&nearest("points WHERE nothing", "1"), 1054, "nothing");
    assert!(client.ask("SHOW WARNINGS").contains("1054"));
    for (old, new, part) in [
        (" LIMIT", " DESC LIMIT", "with DESC"),
        ("SELECT n", "SELECT MAX(n)", "with an aggregate"),
        ("embedding", "v", "runtime_vector_columns lacks"),
        (", 'EUCLIDEAN'", "", "without a constant metric"),
        ("LIMIT 1", "LIMIT 1 FOR UPDATE", "FOR UPDATE"),
    ] {
        let other = nearest("points", "1").replace(old, new);
        client.fails(&other, 1235, part);
        let error = client.execute(&other, ());
        assert!(error.contains(part) && error.contains(FORM), "{error}");
    }
    client.fails("SELECT no_distance(1)", 1305, "does not exist");
}

fn parameters_are_bound(client: &mut Client<'_>) {
    let sql = "SELECT n + ?, DISTANCE(embedding, STRING_TO_VECTOR(?), ?) AS d FROM points \
               WHERE n > ? AND body <> ? ORDER BY d LIMIT ? OFFSET ?";
    for (vector, above, expected) in [
        ("[7.25, 0]", 0, "1008 0.75 1006 1.25"),
        ("[0, 0]", 250, "1252 252 1253 253"),
        ("[0, 0]", 1_000_000, ""),
    ] {
        let values = (1000, vector, "manhattan", above, "') OR ('", 2, 1);
        assert_eq!(client.execute(sql, values), expected);
    }
    let call = "DISTANCE(embedding, ?, 'MANHATTAN')";
    let sql = format!("SELECT n, {call} FROM points ORDER BY {call} LIMIT 1");
    let bytes = [3.0, 0.5].map(f32::to_le_bytes).concat();
    assert_eq!(client.execute(&sql, (&bytes, &bytes)), "3 0.5");
    for (one, other, expected) in [
        (Some("[1, 0]"), Some("[2, 0]"), "arguments differ"),
        (None, None, "a list of numbers"),
        (Some("why"), Some("why"), "no endpoint"),
    ] {
        let error = client.execute(&sql, (one, other));
        assert!(error.contains(expected), "{error}");
    }
    // The statement keeps the schema in which it was prepared.
    let runtime = &client.lab.runtime;
    let prepared = runtime.block_on(client.connection.prep(&*sql)).unwrap();
    client.gives("USE information_schema", "");
    for (vector, n) in [("[4, 1]", 4), ("[5, 1]", 5)] {
        let found = client.connection.exec(&prepared, (vector, vector));
        let found: Vec<(i64, f64)> = runtime.block_on(found).unwrap();
        assert_eq!(found, [(n, 1.0)]);
    }
    client.gives("USE demo", "");
    for (table, ..) in KEYED {
        let sql = format!("SELECT n, {call} d FROM {table} WHERE n > ? ORDER BY d LIMIT 5");
        assert_eq!(client.execute(&sql, ("[0, 0]", 1)), "2 2 3 3");
    }
}

fn questions_are_embedded(lab: &Lab, client: &mut Client<'_>) {
    let model = Embeddings::start();
    lab.on_mariadb(
        "CREATE TABLE facts (id INT PRIMARY KEY, body TEXT); \
         INSERT INTO facts VALUES (1, 'Cats purr'), (2, 'The disk is full')",
    );
    let endpoint = json!({
        "endpoint_id": "facts", "base_url": model.base_url(), "model": Embeddings::MODEL,
        "is_cloud": 0,
    });
    let source = json!({
        "source_id": 49, "name": "facts", "target_id": "docs", "table_name": "facts",
        "pk_column": "id", "doc_map_json": {"body": {"concat": [{"col": "body"}]}},
        "embedding_json": {"endpoint": "facts", "dim": Embeddings::DIM},
        "watermark_json": {"mode": "hash"},
    });
    let column = json!({
        "schemaname": "demo", "tablename": "facts", "pk_column": "id",
        "vector_column": "embedding", "source_id": 49, "dim": Embeddings::DIM,
    });
    let inserts = [
        insert("genai_endpoints", &endpoint),
        insert("rag_sources", &source),
        insert("vector_columns", &column),
    ];
    lab.load_rag(&inserts.join("; "));
    let sql = "SELECT id, 0e0 FROM facts ORDER BY DISTANCE(embedding, ?, 'COSINE') LIMIT 2";
    let as_text = sql.replace('?', "'There''s no storage space left'");
    wait_for("the vectors", PATIENCE, || {
        equal(client.ask(&as_text), "2 0 1 0")
    });
    assert_eq!(client.execute(sql, ("a kitten",)), "1 0 2 0");
    let error = client.execute(sql, ("a".repeat(8193),));
    assert!(error.contains("genai-rag_query_max_bytes"), "{error}");
}

fn keys_are_safe_in_any_session(lab: &Lab) {
    for setting in [
        "sql_mode = 'ANSI_QUOTES,NO_BACKSLASH_ESCAPES,PAD_CHAR_TO_FULL_LENGTH'",
        "NAMES gbk",
        "NAMES binary",
        "sql_select_limit = 1",
    ] {
        let mut client = Client::new(lab, lab.last, "demo");
        client.gives(&format!("SET {setting}"), "");
        for (table, ..) in KEYED {
            client.gives(&nearest(table, "5"), "1 2 3");
            client.gives(&nearest(&format!("{table} WHERE n > 1"), "1"), "2");
        }
    }
}

fn distances_need_the_right_to_the_text(lab: &Lab) {
    let mut nosy = Client::new(lab, 1, "nosy");
    let sql = nearest("points", "1");
    nosy.gives("SELECT MIN(n) FROM points", "1");
    nosy.fails(&sql, 1143, "body");
    let own = "CREATE TEMPORARY TABLE points (id BIGINT UNSIGNED, n INT, body TEXT, v TEXT)";
    nosy.gives(own, "");
    nosy.fails(&sql, 1235, "temporary table");
    nosy.gives("DROP TEMPORARY TABLE points", "");
    lab.on_mariadb("GRANT SELECT (body) ON points TO nosy@'%'");
    nosy.fails(&sql, 1143, "'v'");
    lab.on_mariadb("GRANT SELECT (v) ON points TO nosy@'%'");
    nosy.gives(&sql, "1");
    nosy.gives("BEGIN", "");
    nosy.gives(&sql, "1");
}

fn a_transaction_goes_on(lab: &Lab) {
    let mut client = Client::new(lab, 1, "demo");
    let mut other = Client::new(lab, 1, "demo");
    let id = client.connection.id();
    let sql = nearest("points WHERE n > 250", "2");
    client.gives("BEGIN", "");
    other.gives("LOCK TABLES points WRITE", "");
    let waiting = "SELECT COUNT(*) FROM information_schema.PROCESSLIST \
                   WHERE STATE LIKE '%metadata lock' AND INFO LIKE '%`demo`.`points`%'";
    let kill = async {
        while told(rows(&mut other.connection, waiting).await) == "0" {
            tokio::task::yield_now().await;
        }
        rows(&mut other.connection, &format!("KILL QUERY {id}")).await
    };
    let both = async { tokio::join!(rows(&mut client.connection, &sql), kill) };
    let in_time = async { tokio::time::timeout(PATIENCE, both).await };
    let (killed, kill) = lab.runtime.block_on(in_time).unwrap();
    assert_eq!(told(kill), "");
    assert!(told(killed).starts_with("error 1317"));
    other.gives("UNLOCK TABLES", "");
    client.gives(&sql, "251 252");
    client.gives("SELECT FOUND_ROWS(), @@in_transaction", "2 1");
    client.gives(&sql, "251 252");
    client.gives("UPDATE points SET n = 0 WHERE n = 251", "");
    client.fails(&sql, 1235, "a transaction that has written");
    client.gives("SELECT MIN(n) FROM points", "0");
    client.gives("ROLLBACK", "");
    client.gives("SET autocommit = 0", "");
    client.gives(&sql, "251 252");
    client.gives("ROLLBACK", "");
}

fn a_worker_that_hangs_fails_only_searches(lab: &Lab, client: &mut Client<'_>) {
    let limit = |millis: u32| {
        let load = "LOAD GENAI VARIABLES TO RUNTIME WAIT ALL";
        lab.admin(1, &format!("SET genai-rag_timeout_ms = {millis}; {load}"));
    };
    let worker = lab.worker(lab.last).unwrap();
    let sql = nearest("points", "1");
    signal_pid(worker, Signal::STOP);
    client.fails(&format!("/* query_timeout=100 */ {sql}"), 1907, "exceeded");
    signal_pid(worker, Signal::CONT);
    limit(100);
    signal_pid(worker, Signal::STOP);
    client.fails(&sql, 1105, "genai-rag_timeout_ms");
    client.gives("SELECT MIN(n) FROM points", "1");
    signal_pid(worker, Signal::CONT);
    limit(30_000);
    client.gives(&sql, "1");
}

/// No pass runs meanwhile, so the index does not know the changes.
fn rows_count_as_they_are_now(lab: &Lab, client: &mut Client<'_>, points: usize) {
    lab.on_mariadb("DELETE FROM points WHERE n < 150 AND n <> 2");
    client.gives(&nearest("points", "3"), "2 150 151");
    // Too many rows meet the conditions for a list of keys.
    lab.on_mariadb("INSERT INTO points (id, n) SELECT seq, 1000000 FROM seq_1_to_50001");
    client.gives(&nearest("points WHERE n > 250", "2"), "251 252");
    let far = nearest(&format!("points WHERE n >= {points}"), "2");
    if points > 10_000 {
        client.fails(&far, 1235, "needs a full scan");
    } else {
        client.gives(&far, &points.to_string());
    }
}
