//! Composite keys, times, metadata and Chinese words, read by an account whose clock goes back from
//! UTC-4 to UTC-5 in twenty minutes.

use std::time::UNIX_EPOCH;

use serde_json::{Value, json};

use super::super::watch::await_equal;
use super::{CLEAR, Content, EVERY_PASS, add_targets, await_content, remove_targets, source};
use crate::lab::{Lab, NODES};

/// More rows than the first page has.
const ROWS: usize = 150;
/// Id, target, table, key and watermark; without one, the binary log.
const SOURCES: [(i64, &str, &str, &str, &str); 7] = [
    (91, "zoned_my", "visits", "site, at", ""),
    (92, "zoned_my", "visits", "site, at", "changed"),
    (93, "zoned_pg", "visits", "site, at", "changed"),
    (94, "zoned_my", "visits", "at", "wall"),
    (95, "zoned_pg", "visits", "at", "wall"),
    (96, "zoned_my", "offers", "shop, code, day", ""),
    (97, "zoned_pg", "offers", "shop, code, day", "price"),
];
const OFFERS: &str = "\
    CREATE TABLE offers (shop VARCHAR(9), code VARCHAR(9), day DATE, body TEXT, \
        price DECIMAL(6,2), team CHAR(5), PRIMARY KEY (shop, code, day)); \
    INSERT INTO offers VALUES ('a:b', 'c', '2026-01-02', '请检查网络设置', 5, 'dba'), \
        ('a', 'b:c', '2026-01-02', '网络故障', 5.5, 'web'), ('o''x', '\",', '2026-01-02', 'odd', 1, '')";

#[has_steps]
pub(in super::super) fn check(lab: &mut Lab) {
    let change = UNIX_EPOCH.elapsed().unwrap().as_secs() + 1200;
    create_tables(lab, change);
    add_targets(lab, "zoned");
    let sources = SOURCES.map(|(id, target, table, key, mark)| {
        let mut columns = json!({
            "pk_column": key, "fetch_columns": "body",
            "watermark_json": if mark.is_empty() { json!({"mode": "binlog"}) } else { json!({"column": mark, "reconcile_hours": EVERY_PASS}) },
            "doc_map_json": {"body": {"concat": [{"col": "body"}]}, "metadata": {"pick": ["price", "team"]}},
        });
        if table == "visits" {
            columns["doc_map_json"]["title"] = json!({"concat": [{"col": "at"}]});
            columns["doc_map_json"]["metadata"] = json!({"pick": ["at"], "rename": {"at": "created_at"}});
            // In UTC, no row would meet this condition.
            columns["where_sql"] = "wall > LOCALTIMESTAMP - INTERVAL '3' HOUR".into();
        }
        source(id, target, table, &columns)
    });
    lab.load_rag(&sources.join("; "));
    for id in 91..=95 {
        await_content(lab, (1, id), &ROWS, |it| it.documents.len());
    }
    step!(ids_are_in_utc_and_texts_in_local_time(lab));
    step!(offers_are_filtered_and_fetched(lab));
    step!(changes_are_found_in_the_repeated_hour(lab));
    step!(hits_and_sql_tools_show_values_that_filters_find(lab));
    lab.load_rag(CLEAR);
    remove_targets(lab, "zoned");
    lab.on_mariadb("SET GLOBAL time_zone = DEFAULT");
}

/// `visits` has a row for each minute. The clock goes back at row 100, so 60 of its times repeat.
fn create_tables(lab: &Lab, change: u64) {
    let visits = |moment: &str, local: &str, from_seconds: &str| {
        format!(
            "CREATE TABLE visits (site INT, at {moment}(3), body TEXT, changed {moment} NULL, \
                 wall {local}, PRIMARY KEY (site, at), UNIQUE (at)); \
             CREATE INDEX by_change ON visits (changed); \
             INSERT INTO visits SELECT id % 2, {from_seconds}({change}.125 + (id - 100) * 60), \
                 concat('v', id), now() - INTERVAL '5' SECOND, now() - INTERVAL '14405' SECOND \
                 FROM orders WHERE id <= {ROWS}; {OFFERS}"
        )
    };
    lab.on_mariadb(&format!(
        "SET time_zone = '+00:00'; {}; CREATE USER zoned IDENTIFIED BY 'zoned'; \
         GRANT SELECT ON demo.* TO zoned; GRANT REPLICATION SLAVE ON *.* TO zoned; USE mysql; \
         INSERT INTO time_zone VALUES (9000, 'N'); INSERT INTO time_zone_name VALUES ('Autumn', 9000); \
         INSERT INTO time_zone_transition_type VALUES (9000, 0, -18000, 0, 'W'), (9000, 1, -14400, 1, 'S'); \
         INSERT INTO time_zone_transition VALUES (9000, {change} - 9000000, 1), (9000, {change}, 0); \
         SET GLOBAL time_zone = 'Autumn'",
        visits("TIMESTAMP", "DATETIME", "FROM_UNIXTIME")
    ));
    // A POSIX zone counts the days of a year from 0.
    let zone = in_utc(
        lab,
        &format!(
            "SELECT format('WWW5SSS,%s,%s/%s', (extract(doy FROM t)::int + 180) % 365, \
         extract(doy FROM t) - 1, t::time) FROM to_timestamp({change} - 14400) t"
        ),
    );
    lab.on_postgres(&format!(
        "SET TimeZone = 'UTC'; {}; CREATE ROLE zoned LOGIN PASSWORD 'zoned'; \
         GRANT SELECT ON visits, offers TO zoned; ALTER ROLE zoned SET TimeZone = '{zone}'",
        visits("TIMESTAMPTZ", "TIMESTAMP", "to_timestamp")
    ));
}

/// A value from PostgreSQL.
fn in_utc(lab: &Lab, sql: &str) -> String {
    let printed = lab
        .postgres
        .root("demo", &format!("SET TimeZone = 'UTC'; {sql}"));
    printed.lines().last().unwrap().into()
}

fn search(lab: &Lab, source: i64, query: &str, mut filters: Value) -> Result<Vec<String>, String> {
    filters["source_ids"] = json!([source]);
    let found = lab.call(
        1,
        &lab.ann,
        "rag.search_fts",
        json!({"query": query, "filters": filters}),
    )?;
    let hits = found["results"].as_array().unwrap().iter();
    Ok(hits
        .map(|hit| hit["doc_id"].as_str().unwrap().into())
        .collect())
}

fn fetch(lab: &Lab, id: &str) -> Value {
    let found = lab.call(
        1,
        &lab.ann,
        "rag.fetch_from_source",
        json!({"doc_ids": [id]}),
    );
    found.unwrap()["rows"][0]["row"]["body"].take()
}

/// The ids are those that builds have stored which read every table in UTC.
fn ids_are_in_utc_and_texts_in_local_time(lab: &Lab) {
    for (body, west) in [("v70", 4), ("v130", 5)] {
        let [utc, local] = [0, west].map(|hours| {
            in_utc(
                lab,
                &format!(
                    "SELECT at::timestamp - interval '{hours} h' FROM visits WHERE body = '{body}'"
                ),
            )
        });
        for (source, key, title) in [
            (94, utc.clone(), local.clone()),
            (95, format!("{utc}+00"), format!("{local}-0{west}")),
        ] {
            let content = Content::of(lab, 1, source).unwrap();
            assert_eq!(content.documents[&key].title, title);
            let moment = json!({"created_after": utc, "created_before": utc});
            let ids = search(lab, source, "v70 v130", moment).unwrap();
            assert_eq!(ids, [format!("s{source}:{key}")]);
            assert_eq!(fetch(lab, &ids[0]), body);
        }
    }
}

fn offers_are_filtered_and_fetched(lab: &Lab) {
    for source in [96, 97] {
        let find = |metadata| search(lab, source, "网络", json!({"metadata": metadata}));
        let [first, second] =
            ["a%3Ab:c", "a:b%3Ac"].map(|key| format!("s{source}:{key}:2026-01-02"));
        await_equal("an offer", &Ok(vec![first]), || {
            find(json!({"price": 5, "team": "dba"}))
        });
        assert_eq!(fetch(lab, &second), "网络故障");
        assert_eq!(find(json!({"price": "5.5"})).unwrap(), [second]);
        assert_eq!(fetch(lab, &format!("s{source}:o'x:\",:2026-01-02")), "odd");
        let refusal = find(json!({"created_at": 5})).unwrap_err();
        assert!(refusal.starts_with("INVALID_ARGUMENT"), "{refusal}");
    }
}

/// The two rows of `kinds` differ as little as each type allows.
fn hits_and_sql_tools_show_values_that_filters_find(lab: &Lab) {
    const COLUMNS: [&str; 10] = [
        "id", "part", "big", "amount", "ratio", "uid", "wall", "flags", "owner", "extra",
    ];
    let table = |bytes: &str, big: &str, local: &str, flags: &str, json: &str, rows: [&str; 2]| {
        format!(
            "CREATE TABLE kinds (id {bytes}, part BIGINT, big {big}, flags {flags}, owner {bytes}, \
                 amount DECIMAL(30,10), ratio DOUBLE PRECISION, uid UUID, wall {local}(6), extra {json}, \
                 body TEXT, PRIMARY KEY (id, part)); \
             INSERT INTO kinds VALUES \
                 ({}, 12345678901234567890.0123456789, 25.641025641025642, \
                  '123e4567-e89b-12d3-a456-426614174000', '2026-01-02 03:04:05.000001', \
                  '{{\"id\": [9007199254740993]}}', 'kind'), \
                 ({}, 12345678901234567890.0123456788, 25.64102564102564, \
                  '123e4567-e89b-12d3-a456-426614174001', '2026-01-02 03:04:05.000002', \
                  '{{\"id\": [9007199254740992]}}', 'kind'); \
             GRANT SELECT ON kinds TO zoned",
            rows[0], rows[1]
        )
    };
    lab.on_mariadb(&table(
        "VARBINARY(16)",
        "BIGINT UNSIGNED",
        "DATETIME",
        "BIT(64)",
        "JSON",
        [
            "0x00FF, 9007199254740993, 18446744073709551615, 0xFFFFFFFFFFFFFFFF, 0xFF00",
            "0x00FE, 9007199254740992, 18446744073709551614, 0xFFFFFFFFFFFFFFFE, 0xFF01",
        ],
    ));
    lab.on_postgres(&table(
        "BYTEA",
        "BIGINT",
        "TIMESTAMP",
        "BOOLEAN",
        "JSONB",
        [
            r"'\x00ff', 9007199254740993, -9223372036854775807, true, '\xff00'",
            r"'\x00fe', 9007199254740992, -9223372036854775806, false, '\xff01'",
        ],
    ));
    let settings = json!({
        "pk_column": "id, part", "fetch_columns": COLUMNS.join(","),
        "doc_map_json": {"body": {"concat": [{"col": "body"}]}, "metadata": {"pick": COLUMNS}},
    });
    let sources = [(98, "zoned_my"), (99, "zoned_pg")];
    let inserts = sources.map(|(id, target)| source(id, target, "kinds", &settings));
    lab.load_rag(&inserts.join("; "));
    for (id, target) in sources {
        await_content(lab, (1, id), &2, |content| content.documents.len());
        let call = |tool, arguments| lab.call(1, &lab.ann, tool, arguments).unwrap();
        let filters = json!({"source_ids": [id], "metadata": {"part": "9007199254740993"}});
        let hit = call(
            "rag.search_fts",
            json!({"query": "kind", "filters": filters}),
        )["results"][0]
            .take();
        let doc_id = hit["doc_id"].as_str().unwrap();
        let sql = "SELECT * FROM kinds WHERE part = 9007199254740993";
        let arguments =
            json!({"target_id": target, "sql": sql, "format": "objects", "json": "parsed"});
        let row = call("run_sql_readonly", arguments)["rows"][0].take();
        let fetched =
            call("rag.fetch_from_source", json!({"doc_ids": [doc_id]}))["rows"][0]["row"].take();
        assert_eq!(row["part"], "9007199254740993");
        // `serde_json` reads this double as that of the other row, also in the test's own client.
        let ratio = json!({"metadata": {"ratio": 25.641_025_641_025_642}});
        assert_eq!(search(lab, id, "kind", ratio).unwrap(), [doc_id]);
        assert_eq!(hit["metadata"]["ratio"], row["ratio"]);
        for name in COLUMNS.into_iter().filter(|name| *name != "ratio") {
            // A hit has a binary key as the document's id has it.
            assert!(
                name == "id" || hit["metadata"][name] == row[name],
                "{name}: {hit} {row}"
            );
            for shown in [&hit["metadata"], &row, &fetched] {
                let filters = json!({"metadata": {name: shown[name]}});
                assert_eq!(
                    search(lab, id, "kind", filters).unwrap(),
                    [doc_id],
                    "{name}: {shown}"
                );
            }
        }
    }
}

fn changes_are_found_in_the_repeated_hour(lab: &Lab) {
    // `wall` is what the clock will show ten minutes after it has gone back.
    let changes = "UPDATE visits SET body = concat('new ', body), site = 7, changed = now(), \
            wall = wall - INTERVAL '30' MINUTE WHERE body IN ('v60', 'v130'); \
        DELETE FROM visits WHERE body IN ('v61', 'v131'); \
        UPDATE offers SET code = 'd', body = 'new', price = 9 WHERE body = 'odd'; \
        DELETE FROM offers WHERE shop = 'a'";
    lab.on_mariadb(&format!(
        "SET binlog_row_image = MINIMAL, time_zone = '+00:00'; {changes}"
    ));
    lab.on_postgres(changes);
    for (id, _, table, ..) in SOURCES {
        let bodies = lab
            .postgres
            .root("demo", &format!("SELECT body FROM {table}"));
        let mut expected: Vec<_> = bodies.lines().map(String::from).collect();
        expected.sort();
        await_content(lab, (1, id), &expected, |content| {
            let mut bodies: Vec<_> = content
                .documents
                .values()
                .map(|it| it.chunks.concat())
                .collect();
            bodies.sort();
            bodies
        });
        lab.await_error(&format!("s{id}"), "");
    }
    let logs = NODES.map(|node| lab.demo.logs(node)).concat();
    let is_pass = |line: &&str| line.contains("reads the whole table") && line.contains("\"s9");
    assert_eq!(logs.lines().find(is_pass), None);
}
