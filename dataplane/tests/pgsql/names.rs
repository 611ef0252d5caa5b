//! Names of prepared statements in text and protocol: DEALLOCATE, which drivers send, and that nobody reaches another session's.

use quorumsql_harness::servers::Postgres;
use quorumsql_harness::wire::pgsql::{
    Connection, ErrorFields, Target, bind, close, describe, execute, flush, parse, query,
    run_prepared, run_unnamed, sync,
};

use crate::support::{Plane, Setup, in_front_of_server, raw_client_at};

/// Everything up to ReadyForQuery: tags, errors, rows and the status.
async fn answer(raw: &mut Connection) -> Vec<String> {
    let mut seen = Vec::new();
    for (tag, body) in raw.messages().await {
        match tag {
            b'S' | b'N' => {}
            b'E' => {
                let fields = ErrorFields::decode(&body).expect("a well-formed error");
                seen.push(format!("E {} {}", fields.code, fields.message));
            }
            b'D' | b'C' | b'Z' => seen.push(format!(
                "{} {}",
                tag as char,
                String::from_utf8_lossy(&body)
            )),
            _ => seen.push((tag as char).to_string()),
        }
    }
    seen
}

/// A step of a dialogue.
enum Step {
    Query(&'static str),
    Parse(&'static str, &'static str),
    /// Bind without parameters, Describe and Execute of a statement.
    Run(&'static str),
    Close(&'static str),
}

fn encode(step: &Step) -> Vec<u8> {
    let batch = match step {
        Step::Query(sql) => return query(sql),
        Step::Parse(name, sql) => parse(name, sql),
        Step::Run(name) => [
            bind("", name, &[]),
            describe(Target::Statement, name),
            execute("", 0),
        ]
        .concat(),
        Step::Close(name) => close(Target::Statement, name),
    };
    [batch, sync()].concat()
}

/// Sends the same steps to a server directly and through a plane: the answers are equal.
async fn compare(server: &Postgres, plane: &Plane, steps: &[Step]) {
    let mut direct = raw_client_at(server.port).await;
    let mut through = plane.raw_client().await;
    for step in steps {
        let text = String::from_utf8_lossy(&encode(step)).into_owned();
        let mut answers = Vec::new();
        for raw in [&mut direct, &mut through] {
            raw.send(&[encode(step)]).await;
            answers.push(answer(raw).await);
        }
        assert_eq!(
            answers[1], answers[0],
            "through the proxy, and directly: {text:?}"
        );
    }
}

#[test]
async fn statements_of_the_protocol_are_forgotten_by_text() {
    use Step::{Close, Parse, Query, Run};
    let (server, plane) = in_front_of_server(1);
    let steps = [
        Parse("a", "SELECT 'a'::text"),
        Parse("B c", "SELECT 'two'::text"),
        Run("B c"),
        Query("DEALLOCATE /* by text */ \"B c\""),
        Run("B c"),
        Query("DEALLOCATE missing"),
        Query("BEGIN"),
        Query("DEALLOCATE a"),
        Query("ROLLBACK"),
        Run("a"),
        // psycopg does this in a pipeline.
        Parse("e", "SELECT 'e'::text"),
        Parse("", "DEALLOCATE e"),
        Run("e"),
        Run(""),
        Run("e"),
        Parse("e", "SELECT 'once more'::text"),
        Run("e"),
        Query("DEALLOCATE ALL"),
        Run("e"),
        // A Query ends the unnamed statement, on whichever connection the Query runs.
        Parse("", "SELECT 'unnamed'::text"),
        Run(""),
        Query("SELECT 1"),
        Run(""),
        Parse("", "SELECT 'unnamed'::text"),
        Query(""),
        Run(""),
        // PREPARE as text pins the session.
        Query("PREPARE t AS SELECT 'text'::text"),
        Run("t"),
        Query("EXECUTE t"),
        Close("t"),
        Query("EXECUTE t"),
        Query("PREPARE t AS SELECT 'again'::text"),
        Parse("p", "SELECT 'protocol'::text"),
        Query("EXECUTE t"),
        Query("DEALLOCATE t"),
        Query("DEALLOCATE p"),
        Run("t"),
        Run("p"),
        Parse("bad", "SELECT nothing"),
        Run("bad"),
    ];
    compare(&server, &plane, &steps).await;
}

/// A statement that is parsed after DISCARD ALL or DEALLOCATE ALL in the same batch survives, for
/// the parsing client and for others.
#[test]
async fn what_is_parsed_behind_a_discard_stays() {
    let (server, plane) = in_front_of_server(1);
    let mut direct = raw_client_at(server.port).await;
    let mut through = plane.raw_client().await;
    let batches: [&[(&str, &str)]; 4] = [
        &[
            ("gone", "SELECT nothing"),
            ("", "SELECT pg_sleep(0.1)"),
            ("gone", ""),
        ],
        &[
            ("k", "SELECT nothing"),
            ("k", "SELECT 1"),
            ("k", "SELECT nothing"),
        ],
        &[("", "DEALLOCATE ALL"), ("k", "SELECT 2"), ("k", "")],
        &[("", "DISCARD ALL"), ("k", "SELECT 3"), ("k", "")],
    ];
    for (batch, synced) in batches
        .iter()
        .flat_map(|batch| [(batch, false), (batch, true)])
    {
        let mut messages = Vec::new();
        for (name, sql) in *batch {
            if !sql.is_empty() {
                messages.push(parse(name, sql));
            }
            messages.push(run_prepared(name, &[]));
            if synced {
                messages.push(sync());
            }
        }
        messages.push(sync());
        let mut answers = Vec::new();
        for raw in [&mut direct, &mut through] {
            raw.send(&messages).await;
            let mut all = answer(raw).await;
            for _ in 0..if synced { batch.len() } else { 0 } {
                all.append(&mut answer(raw).await);
            }
            answers.push(all);
        }
        assert_eq!(answers[1], answers[0], "{batch:?} {synced}");
    }
    drop(through);
    let mut another = plane.raw_client().await;
    for sql in ["SELECT 2", "SELECT 3"] {
        another.send(&[encode(&Step::Parse("k", sql))]).await;
        another.send(&[encode(&Step::Run("k"))]).await;
        another.send(&[encode(&Step::Close("k"))]).await;
        let mut all = Vec::new();
        for _ in 0..3 {
            all.append(&mut answer(&mut another).await);
        }
        assert!(
            all.iter().all(|line| !line.starts_with('E')),
            "{sql}: {all:?}"
        );
    }
}

#[test]
async fn the_view_of_prepared_statements_has_none_of_other_sessions() {
    let server = Postgres::start(&[]);
    // Dynamic SQL counts as reaching every view and trigger, so it goes first.
    let _made = server.root(
        "demo",
        "CREATE FUNCTION reads(place text) RETURNS SETOF text LANGUAGE plpgsql
           AS $$ BEGIN RETURN QUERY EXECUTE format('SELECT statement FROM %I', place); END $$",
    );
    let computed = [
        "SELECT reads('pg_prepared_statements')",
        "SELECT query_to_xml('TABLE pg_prepared' || '_statements', false, true, '')",
        "SELECT table_to_xml('pg_prepared_statements', false, true, '')",
        "DO $$ BEGIN EXECUTE format('SELECT array_agg(statement)::text::int FROM %I', 'pg_prepared_statements'); END $$",
    ];
    list_only_own_statements(&server, &computed).await;

    let _made = server.root(
        "demo",
        "CREATE VIEW listed AS SELECT statement FROM pg_prepared_statements;
         CREATE FUNCTION lists() RETURNS SETOF text LANGUAGE sql AS 'SELECT statement FROM pg_prepared_statements';
         CREATE TABLE notes (seen text);
         CREATE FUNCTION notes() RETURNS trigger LANGUAGE plpgsql
           AS $$ BEGIN new.seen := ARRAY(SELECT statement FROM pg_prepared_statements); RETURN new; END $$;
         CREATE TRIGGER notes BEFORE INSERT ON notes FOR EACH ROW EXECUTE FUNCTION notes()",
    );
    let written = [
        "SELECT statement FROM pg_prepared_statements",
        "SELECT pg_prepared_statement()",
        "SELECT lists()",
        "TABLE listed",
        "INSERT INTO notes DEFAULT VALUES RETURNING seen",
    ];
    list_only_own_statements(&server, &written).await;
}

async fn list_only_own_statements(server: &Postgres, listings: &[&str]) {
    let plane = Setup::writer(server, 1).start();
    let mut owner = plane.raw_client().await;
    let mut other = plane.raw_client().await;
    owner
        .send(&[encode(&Step::Parse("mine", "SELECT 'secret'::text"))])
        .await;
    assert_eq!(answer(&mut owner).await, ["1", "Z I"]);
    for sql in listings {
        owner.send(&[encode(&Step::Run("mine"))]).await;
        answer(&mut owner).await;
        for (client, is_shown) in [(&mut owner, true), (&mut other, false)] {
            client.query(sql).await;
            let listed = answer(client).await.concat();
            assert_eq!(listed.contains("secret"), is_shown, "{sql}: {listed}");
        }

        // The statement arrives after its batch has begun.
        owner.send(&[encode(&Step::Run("mine"))]).await;
        answer(&mut owner).await;
        other.send(&[run_unnamed("SELECT 1"), flush()]).await;
        while other.next().await.expect("an answer").0 != b'C' {}
        other.send(&[run_unnamed(sql), sync()]).await;
        let listed = answer(&mut other).await.concat();
        assert!(listed.starts_with("12"), "{sql}: {listed}");
        assert!(!listed.contains("secret"), "{sql}: {listed}");
    }
}

#[test]
async fn nobody_reaches_the_statement_of_another_session() {
    let (_server, plane) = in_front_of_server(1);
    let mut owner = plane.raw_client().await;
    let mut other = plane.raw_client().await;
    owner
        .send(&[encode(&Step::Parse("mine", "SELECT 'secret'::text"))])
        .await;
    assert_eq!(answer(&mut owner).await, ["1", "Z I"]);
    owner.query("SELECT name FROM pg_prepared_statements").await;
    let listed = answer(&mut owner).await;
    let name = listed[1]
        .split_once("__qsql_")
        .map(|(_, id)| format!("__qsql_{id}"))
        .expect("it is on the shared connection");
    let unknown = format!("E 26000 prepared statement \"{name}\" does not exist");
    let reserved =
        "E 0A000 names of prepared statements that begin with \"__qsql_\" are reserved".to_owned();
    for sql in [
        format!("EXECUTE {name}"),
        format!("SELECT 1; EXECUTE {name}"),
        format!("DEALLOCATE {name}"),
        format!("EXPLAIN EXECUTE \"{name}\""),
        format!("PREPARE {name} AS SELECT 1"),
    ] {
        other.query(&sql).await;
        assert_eq!(
            answer(&mut other).await,
            [reserved.clone(), "Z I".into()],
            "{sql}"
        );
    }
    // The session has statements as text, so that names that the proxy does not know are the server's.
    other.query("PREPARE t AS SELECT 1").await;
    assert_eq!(answer(&mut other).await, ["C PREPARE\0", "Z I"]);
    other.send(&[bind("", &name, &[]), sync()]).await;
    assert_eq!(answer(&mut other).await, [unknown, "Z I".into()]);
    other.send(&[close(Target::Statement, &name), sync()]).await;
    assert_eq!(answer(&mut other).await, ["3", "Z I"]);
    other.query("DEALLOCATE ALL").await;
    assert_eq!(answer(&mut other).await, ["C DEALLOCATE ALL\0", "Z I"]);
    owner.send(&[encode(&Step::Run("mine"))]).await;
    let ran = answer(&mut owner).await;
    assert!(ran.iter().any(|line| line.ends_with("secret")), "{ran:?}");
}
