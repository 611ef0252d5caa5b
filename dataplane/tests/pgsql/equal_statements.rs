//! Equal statements of a batch are forwarded in one step, and behave as if sent one by one.

use quorumsql_config::Protocol;
use quorumsql_config::rules::RuleRow;
use quorumsql_harness::servers::Postgres;
use quorumsql_harness::wire::pgsql::{
    Connection, Target, bind, copy_data, copy_done, describe, execute, flush, parse, query,
    run_unnamed, sync,
};

use crate::support::{Setup, directly, in_front_of_server};

const TABLE: &str = "CREATE TABLE t (v int); ALTER TABLE t OWNER TO demo";
const INSERT: &str = "INSERT INTO t VALUES ($1)";

/// Executes `sql` once for each of the `values`, as libpq does.
fn run_each(sql: &str, values: &[&str]) -> Vec<u8> {
    let run = |value: &&str| {
        [
            parse("", sql),
            bind("", "", &[value]),
            describe(Target::Portal, ""),
            execute("", 0),
        ]
        .concat()
    };
    values.iter().flat_map(run).collect()
}

/// Sends a batch with its Sync, and returns the tags of the answer and its rows' only column.
async fn batch(raw: &mut Connection, messages: &[u8]) -> (String, String) {
    raw.send(&[messages.to_vec(), sync()]).await;
    let messages = raw.messages().await;
    let rows = messages.iter().filter(|(tag, _)| *tag == b'D');
    let rows = rows.map(|(_, row)| String::from_utf8_lossy(&row[6..]));
    let tags = messages.iter().map(|(tag, _)| char::from(*tag));
    (tags.collect(), rows.collect::<Vec<_>>().join(" "))
}

#[test]
async fn each_execution_is_answered_and_counted() {
    let (server, plane) = in_front_of_server(1);
    directly(&server, TABLE);
    let mut raw = plane.raw_client().await;

    // More responses than a connection queues at a time.
    let (tags, _) = batch(&mut raw, &run_each(INSERT, &["1"; 600])).await;
    assert_eq!(tags, "12nC".repeat(600) + "Z");
    let (tags, _) = batch(&mut raw, &run_each(INSERT, &["1", "2", "x", "4"])).await;
    assert_eq!(tags, "12nC12nC1EZ");
    assert_eq!(directly(&server, "SELECT count(*) FROM t"), "600");
    let digests = plane.plane.digests(Protocol::Pgsql, false).await;
    let counts: Vec<_> = digests
        .iter()
        .map(|it| (it.count, it.rows_affected))
        .collect();
    assert_eq!(counts, [(603, 602)]);

    // A text that is too long to be shared is planned once too.
    let long = format!("SELECT 1{}", " ".repeat(70_000));
    let before = plane.queries();
    assert_eq!(batch(&mut raw, &run_unnamed(&long)).await.1, "1");
    assert_eq!(plane.queries() - before, 1);

    raw.send(&[
        query("COPY t FROM STDIN"),
        copy_data("7\n").repeat(10_000),
        copy_done(),
        query("COPY t TO STDOUT"),
    ])
    .await;
    assert_eq!(raw.tags().await, "GCZI");
    assert_eq!(raw.tags().await, format!("H{}cCZI", "d".repeat(10_600)));
}

#[test]
async fn settings_between_and_in_equal_statements_stay_with_their_session() {
    const SHOW: &str = "SELECT $1 || current_setting('work_mem')";
    let (_server, plane) = in_front_of_server(2);
    let mut raw = plane.raw_client().await;
    let mut other = plane.raw_client().await;
    let show = run_each(SHOW, &["a", "b"]);
    let default = batch(&mut other, &show).await.1;

    let messages = [
        show.clone(),
        run_unnamed("SET work_mem = '7MB'"),
        show.clone(),
        run_each("SELECT set_config('work_mem', $1, false)", &["8MB", "9MB"]),
    ];
    let (_, rows) = batch(&mut raw, &messages.concat()).await;

    assert_eq!(rows, format!("{default} a7MB b7MB 8MB 9MB"));
    assert_eq!(batch(&mut other, &show).await.1, default);
    assert_eq!(batch(&mut raw, &show).await.1, "a9MB b9MB");
}

#[test]
async fn rules_apply_between_equal_statements() {
    const OLD: &str = "SELECT $1 || 'old'";
    let server = Postgres::start(&[]);
    directly(&server, TABLE);
    let rule = |rule_id, pattern: &str| RuleRow {
        rule_id,
        match_pattern: Some(pattern.into()),
        ..RuleRow::default()
    };
    let refusal = |pattern| RuleRow {
        error_msg: Some("no".into()),
        ..rule(1, pattern)
    };
    let plane = Setup::writer(&server, 1).rule(refusal("odd")).start();
    let mut raw = plane.raw_client().await;
    let twice = run_each(OLD, &["a", "b"]);

    let odd = run_each("SELECT $1 || 'odd'", &["c", "d"]);
    let (tags, _) = batch(&mut raw, &[&twice[..], &odd, &twice].concat()).await;
    assert_eq!(tags, "12TDC12TDCEZ");

    raw.send(&[twice.clone(), flush()]).await;
    for _ in 0..2 {
        assert_eq!(raw.tags_until(b'C').await, "12TDC");
    }
    plane.load_rules(vec![RuleRow {
        replace_pattern: Some("new".into()),
        ..rule(2, "old")
    }]);
    assert_eq!(batch(&mut raw, &twice).await.1, "anew bnew");

    // A transaction keeps its connection, but not the plan of its last batch.
    let insert = run_each(INSERT, &["1", "2"]);
    assert_eq!(raw.ask("BEGIN").await, "CZT");
    assert_eq!(batch(&mut raw, &insert).await.0, "12nC12nCZ");
    plane.load_rules(vec![refusal("INSERT")]);
    assert_eq!(batch(&mut raw, &insert).await.0, "EZ");
}
