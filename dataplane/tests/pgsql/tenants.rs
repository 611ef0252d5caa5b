//! Applications keep tenants apart by settings. A statement runs under the client's latest
//! settings, which no other client gets.

use std::sync::Arc;
use std::time::Duration;

use quorumsql_config::{HostgroupAttributes, Server, Variables};
use quorumsql_harness::servers::Postgres;
use quorumsql_harness::wait::{equal, eventually};
use quorumsql_harness::wire::pgsql::{
    Connection, bind, parse, query, run_prepared, run_unnamed, sync,
};

use crate::support::{POLLING, Setup, in_front_of_server, one, quick, run, try_run};

/// Sends statements as one batch, where `prepared` is the statement of that name; the last value that comes back.
async fn batch(raw: &mut Connection, statements: &[&str]) -> String {
    let messages = statements.iter().flat_map(|sql| match *sql {
        "prepared" => run_prepared(sql, &[]),
        _ => run_unnamed(sql),
    });
    raw.send(&[messages.collect(), sync()]).await;
    let mut last = String::new();
    loop {
        match raw.next().await.expect("an answer") {
            (b'D' | b'E', body) => last = String::from_utf8_lossy(&body[6..]).into(),
            (b'Z', _) => return last,
            _ => {}
        }
    }
}

#[test]
async fn a_statement_that_is_parsed_again_brings_back_no_earlier_setting() {
    let server = Postgres::start(&[]);
    for (parameter, before, is_pipelined) in [
        ("search_path", &["SET search_path = 'cet'"][..], true),
        (
            "search_path",
            &["BEGIN", "SET LOCAL search_path = 'cet'"],
            true,
        ),
        (
            "search_path",
            &["BEGIN", "SET LOCAL search_path = 'cet'"],
            false,
        ),
        ("timezone", &["SET timezone = 'cet'"], true),
        (
            "timezone",
            &["BEGIN", "SAVEPOINT s", "SET timezone = 'cet'"],
            false,
        ),
    ] {
        let plane = Setup::writer(&server, 2).start();
        let mut raw = plane.raw_client().await;
        let other = &mut plane.raw_client().await;
        batch(&mut raw, &[&format!("SET {parameter} = 'utc'")]).await;
        raw.send(&[parse(
            "prepared",
            format!("SELECT lower(current_setting('{parameter}'))"),
        )])
        .await;
        assert_eq!(batch(&mut raw, &["prepared"]).await, "utc");
        batch(&mut raw, &[&format!("SET {parameter} = 'gmt'")]).await;
        // The connection that knows the statement is taken.
        batch(other, &["BEGIN"]).await;
        let all = [before, &["prepared"]].concat();
        let mut seen = String::new();
        for statements in all.chunks(if is_pipelined { all.len() } else { 1 }) {
            seen = batch(&mut raw, statements).await;
        }
        assert_eq!(seen, "cet", "{before:?}");
    }
}

#[test]
async fn settings_with_odd_names_or_committed_by_a_procedure_are_ones_own() {
    let (server, plane) = in_front_of_server(4);
    let _made = server.root(
        "demo",
        "CREATE PROCEDURE commits() LANGUAGE plpgsql AS 'BEGIN COMMIT; END'",
    );
    // From 18 on, a pipeline is a transaction block, in which no procedure commits.
    let commits = server.root("demo", "SHOW server_version_num").trim() < "180000";
    for (name, behind) in [
        ("transaction_context.tenant", &[][..]),
        ("transaction.tenant", &[]),
        ("local.tenant", &[]),
        ("constraints.tenant", &[]),
        ("app.tenant", &["CALL commits()", "SELECT 1/0"]),
    ] {
        let mut raw = plane.raw_client().await;
        let mut other = plane.raw_client().await;
        batch(
            &mut raw,
            &[&[&*format!("SET {name} = 'mine'")], behind].concat(),
        )
        .await;
        let look = format!("SELECT coalesce(current_setting('{name}', true), '')");
        assert_eq!(
            [
                batch(&mut other, &[&look]).await,
                batch(&mut raw, &[&look]).await
            ],
            [
                "",
                if behind.is_empty() || commits {
                    "mine"
                } else {
                    ""
                }
            ],
            "{name}"
        );
    }
}

#[test]
async fn nothing_runs_that_is_pipelined_behind_a_begin_or_set_without_a_connection() {
    let server = Postgres::start(&[]);
    let _made = server.root("demo", "CREATE TABLE t (i int)");
    let variables = Variables {
        connect_timeout_server_max: Duration::from_secs(2),
        ..quick()
    };
    let plane = Setup::writer(&server, 1).variables(variables).start();
    let [mut holder, mut begins, mut sets] = [
        plane.raw_client().await,
        plane.raw_client().await,
        plane.raw_client().await,
    ];
    batch(&mut holder, &["BEGIN"]).await;
    for (raw, first) in [
        (&mut begins, "BEGIN"),
        (&mut sets, "SELECT set_config('role', 'demo', false)"),
    ] {
        raw.send(&[first, "INSERT INTO t VALUES (1)", "COMMIT"].map(query))
            .await;
    }
    assert_eq!(
        [begins.tags().await, sets.tags().await],
        ["E", "E"],
        "the sessions end"
    );

    // The rest of the pipeline may still be on the network, which looks like a client that has read the error.
    let plane = Setup::writer(&server, 1).start();
    let mut raw = plane.raw_client().await;
    let mut holder = plane.raw_client().await;
    batch(&mut holder, &["BEGIN"]).await;
    raw.query("BEGIN").await;
    eventually("the BEGIN waits", POLLING, async || {
        equal(plane.queries(), 2)
    })
    .await;
    raw.cancel().await;
    assert_eq!(raw.tags().await, "E", "the session ends");
    batch(&mut holder, &["COMMIT"]).await;
    assert_eq!(
        one(&plane.client().await, "SELECT count(*) FROM t").await,
        "0"
    );
}

#[test]
async fn a_setting_that_the_server_reads_otherwise_than_it_is_written_reaches_nobody_else() {
    let (_server, plane) = in_front_of_server(4);
    let mut seen = Vec::new();
    for (set, change, look) in [
        (
            "SET app.tenant = '007'",
            "SET app.tenant = 007",
            "SHOW app.tenant",
        ),
        ("SET ROLE demo", "RESET session_authorization", "SHOW role"),
    ] {
        let mut raw = plane.raw_client().await;
        let mut other = plane.raw_client().await;
        batch(&mut raw, &[set]).await;
        batch(&mut other, &[set, change]).await;
        seen.push([
            batch(&mut raw, &[look]).await,
            batch(&mut other, &[look]).await,
        ]);
    }
    assert_eq!(seen, [["007", "7"], ["demo", "none"]]);
}

/// lib/pq prepares the unnamed statement in one batch and executes it in the next.
#[test]
async fn a_syntax_error_ends_the_unnamed_statement_of_its_own_client_only() {
    let (_server, plane) = in_front_of_server(1);
    let mut raw = plane.raw_client().await;
    let mut other = plane.raw_client().await;
    for client in [&mut other, &mut raw] {
        client.send(&[parse("", "SELECT 1")]).await;
        batch(client, &[]).await;
    }
    batch(&mut other, &["SELEC"]).await;
    for (client, expected) in [(&mut raw, "2ZI"), (&mut other, "EZI")] {
        client.send(&[bind("", "", &[])]).await;
        client.send(&[sync()]).await;
        assert_eq!(client.tags().await, expected);
    }
}

/// An application's pool hands the session to the next user after DISCARD ALL.
#[test]
async fn discard_all_reaches_connections_that_the_session_does_not_hold_now() {
    let server = Postgres::start(&[]);
    let plane = Setup::writer(&server, 4).reader(&server, 4).start();
    let client = plane.client().await;
    let schema = "CREATE TABLE t (i serial); CREATE VIEW sets AS SELECT set_config('app.tenant', 'mine', false)";
    run(&plane.client().await, schema).await;
    plane.await_used(0, "the verdict on the view").await;
    for sql in ["INSERT INTO t DEFAULT VALUES", "DISCARD ALL"] {
        run(&client, sql).await;
    }
    let last = try_run(&client, "SELECT lastval()").await;

    let attributes = Arc::new(HostgroupAttributes {
        multiplex: false,
        ..HostgroupAttributes::default()
    });
    plane.change_servers(|server| Server {
        attributes: Arc::clone(&attributes),
        ..server
    });
    let client = plane.client().await;
    let mut seen = Vec::new();
    for hostgroup in [10, 20] {
        let look = format!(
            "/* hostgroup={hostgroup} */ SELECT coalesce(current_setting('app.tenant', true), 'new connection')"
        );
        one(&client, &format!("/* hostgroup={hostgroup} */ TABLE sets")).await;
        assert_eq!(one(&client, &look).await, "mine");
        run(&client, "DISCARD ALL").await;
        seen.push(one(&client, &look).await);
    }
    assert_eq!(
        (last, seen),
        (Err("55000".into()), vec!["new connection".to_owned(); 2])
    );
}
