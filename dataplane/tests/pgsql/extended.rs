//! Prepared statements, pipelining, portals.

use quorumsql_harness::wire::pgsql::{Target, close, parse, run_prepared, sync};

use crate::phases::outcome;
use crate::support::{in_front_of_server, one, run, told, value};

#[test]
async fn statements_of_two_clients_share_one_connection() {
    let (_server, plane) = in_front_of_server(1);
    let first = plane.client().await;
    let second = plane.client().await;
    let add = first.prepare("SELECT $1::int + 1").await.unwrap();
    let twice = second.prepare("SELECT $1::int * 2").await.unwrap();
    let again = second.prepare("SELECT $1::int + 1").await.unwrap();
    for i in 0..20 {
        assert_eq!(value::<i32>(&first, &add, &[&i]).await, i + 1);
        assert_eq!(value::<i32>(&second, &twice, &[&i]).await, i * 2);
        assert_eq!(value::<i32>(&second, &again, &[&i]).await, i + 1);
    }
    assert_eq!(plane.opened(), 1);
}

#[test]
async fn one_text_is_another_statement_in_another_encoding() {
    let (_server, plane) = in_front_of_server(1);
    let mut latin = plane.raw_client().await;
    let mut utf8 = plane.raw_client().await;
    assert_eq!(
        outcome(&mut latin, "SET client_encoding TO 'LATIN1'")
            .await
            .0,
        "CSZI"
    );
    for (is_latin, length) in [(false, b'1'), (true, b'2'), (false, b'1')] {
        let raw = if is_latin { &mut latin } else { &mut utf8 };
        raw.send(&[
            parse("named", "SELECT length('\u{e9}')::text"),
            run_prepared("named", &[]),
            close(Target::Statement, "named"),
            sync(),
        ])
        .await;
        let mut row = None;
        for (tag, body) in raw.messages().await {
            if tag == b'D' {
                row = body.last().copied();
            }
        }
        assert_eq!(row, Some(length));
    }
    assert_eq!(plane.opened(), 1);
}

#[test]
async fn statements_are_prepared_again_on_another_connection() {
    let (_server, plane) = in_front_of_server(2);
    let first = plane.client().await;
    let second = plane.client().await;
    let statement = first.prepare("SELECT $1::int + 1").await.unwrap();
    // The other client takes the connection that has the statement.
    run(&second, "BEGIN").await;
    assert_eq!(value::<i32>(&first, &statement, &[&1]).await, 2);
    run(&second, "ROLLBACK").await;
    assert_eq!(value::<i32>(&first, &statement, &[&2]).await, 3);
}

#[test]
async fn pipelined_batches_are_answered_in_order() {
    let (_server, plane) = in_front_of_server(2);
    let client = plane.client().await;
    let statement = client.prepare("SELECT $1::int").await.unwrap();
    let bad = client.prepare("SELECT 1 / $1::int").await.unwrap();
    let answers = futures::future::join_all((0..200).map(|i| {
        let client = &client;
        let statement = &statement;
        let bad = &bad;
        async move {
            if i % 10 == 9 {
                told(&client.query_one(bad, &[&0]).await.unwrap_err()).0
            } else {
                value::<i32>(client, statement, &[&i]).await.to_string()
            }
        }
    }))
    .await;
    let expected: Vec<String> = (0..200)
        .map(|i| {
            if i % 10 == 9 {
                "22012".into()
            } else {
                i.to_string()
            }
        })
        .collect();
    assert_eq!(answers, expected);
}

#[test]
async fn errors_in_transactions_and_unknown_statements() {
    let (_server, plane) = in_front_of_server(1);
    let mut client = plane.client().await;
    run(&client, "CREATE TABLE e (i int PRIMARY KEY)").await;
    let insert = client.prepare("INSERT INTO e VALUES ($1)").await.unwrap();
    let transaction = client.transaction().await.unwrap();
    transaction.execute(&insert, &[&1]).await.unwrap();
    assert_eq!(
        told(&transaction.execute(&insert, &[&1]).await.unwrap_err()).0,
        "23505"
    );
    assert_eq!(
        told(&transaction.execute(&insert, &[&2]).await.unwrap_err()).0,
        "25P02"
    );
    transaction.rollback().await.unwrap();
    assert_eq!(
        value::<i64>(&client, "SELECT count(*) FROM e", &[]).await,
        0
    );
    assert_eq!(
        told(&client.prepare("SELECT nonsense").await.unwrap_err()).0,
        "42703"
    );
    assert_eq!(one(&client, "SELECT 1").await, "1");
    run(&client, "DEALLOCATE ALL").await;
    let (code, text) = told(&client.execute(&insert, &[&3]).await.unwrap_err());
    assert!(
        code == "26000"
            && text.starts_with("prepared statement \"s")
            && text.ends_with("does not exist"),
        "{code} {text}"
    );
}

#[test]
async fn plans_are_made_anew_when_tables_change() {
    let (server, plane) = in_front_of_server(1);
    let client = plane.client().await;
    run(&client, "CREATE TABLE s (a int); INSERT INTO s VALUES (1)").await;
    let old = client.prepare("SELECT * FROM s").await.unwrap();
    assert_eq!(client.query_one(&old, &[]).await.unwrap().len(), 1);
    run(&client, "ALTER TABLE s ADD b int").await;
    let newcomer = plane.client().await;
    assert_eq!(
        newcomer
            .query_one("SELECT * FROM s", &[])
            .await
            .unwrap()
            .len(),
        2,
        "changed through the proxy"
    );
    for _ in 0..2 {
        assert_eq!(
            told(&client.query_one(&old, &[]).await.unwrap_err()).1,
            "cached plan must not change result type"
        );
    }
    let _changed = server.root("demo", "ALTER TABLE s ADD c int");
    assert_eq!(
        newcomer
            .query_one("SELECT * FROM s", &[])
            .await
            .unwrap()
            .len(),
        3,
        "changed behind the proxy"
    );
    assert_eq!(
        plane
            .client()
            .await
            .query_one("SELECT * FROM s", &[])
            .await
            .unwrap()
            .len(),
        3
    );
    assert_eq!(plane.opened(), 1);
}

#[test]
async fn nobody_gets_other_rows_than_he_was_told_of_on_another_connection() {
    let (_server, plane) = in_front_of_server(2);
    let first = plane.client().await;
    let second = plane.client().await;
    run(&first, "CREATE TABLE s (a int); INSERT INTO s VALUES (1)").await;
    let all = first.prepare("SELECT * FROM s").await.unwrap();
    let a = first.prepare("SELECT a FROM s").await.unwrap();
    let insert = first
        .prepare("INSERT INTO s (a) VALUES (2) RETURNING *")
        .await
        .unwrap();
    run(&second, "ALTER TABLE s ADD b int").await;
    // The other client takes the connection that has the statements.
    run(&second, "BEGIN").await;
    for _ in 0..2 {
        for changed in [&all, &insert] {
            let (code, text) = told(&first.query_one(changed, &[]).await.unwrap_err());
            assert_eq!(
                (code.as_str(), text.as_str()),
                ("0A000", "cached plan must not change result type")
            );
        }
        assert_eq!(value::<i32>(&first, &a, &[]).await, 1);
    }
    assert_eq!(
        one(&first, "SELECT count(*) FROM s").await,
        "1",
        "nothing was executed"
    );
    let anew = first.prepare("SELECT * FROM s").await.unwrap();
    assert_eq!(first.query_one(&anew, &[]).await.unwrap().len(), 2);
    run(&second, "ROLLBACK").await;
    assert_eq!(plane.opened(), 2);
}

#[test]
async fn portals_are_read_in_parts_inside_a_transaction() {
    let (_server, plane) = in_front_of_server(2);
    let mut client = plane.client().await;
    let transaction = client.transaction().await.unwrap();
    let portal = transaction
        .bind("SELECT i FROM generate_series(1, 10) i", &[])
        .await
        .unwrap();
    let mut seen = Vec::new();
    loop {
        let rows = transaction.query_portal(&portal, 4).await.unwrap();
        seen.push(rows.len());
        if rows.len() < 4 {
            break;
        }
    }
    assert_eq!(seen, [4, 4, 2]);
    transaction.commit().await.unwrap();
    assert_eq!(plane.opened(), 1);
}

#[test]
async fn a_long_parameter_is_streamed() {
    let (_server, plane) = in_front_of_server(1);
    let client = plane.client().await;
    let length = client.prepare("SELECT length($1::bytea)").await.unwrap();
    let long = vec![7_u8; 5_000_000];
    for _ in 0..3 {
        assert_eq!(value::<i32>(&client, &length, &[&long]).await, 5_000_000);
    }
    assert_eq!(one(&client, "SELECT 1").await, "1");
}
