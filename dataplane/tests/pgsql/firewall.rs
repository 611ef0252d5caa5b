//! The firewall and the messages that pass the rules by. `node/tests/rules` has the statements.

use std::sync::Arc;

use quorumsql_config::whitelist::{Entry, Whitelist};
use quorumsql_config::{Protocol, Variables};
use quorumsql_harness::servers::Postgres;
use quorumsql_harness::wire::pgsql::{
    function_call, parse, query, run_prepared, run_unnamed, sync,
};
use quorumsql_wire::sql::spooky_hash64;

use crate::fixtures::ShownTexts;
use crate::support::{Plane, Setup};

const LEGACY_MODE: &str = "SET standard_conforming_strings = off";

#[test]
async fn no_message_runs_what_is_not_listed() {
    let server = Postgres::start(&[]);
    let _created = server.root("demo", "CREATE TABLE t (i int); GRANT ALL ON t TO demo");
    let entry = |text: &str| Entry {
        user: "demo".into(),
        client_address: String::new(),
        schema: "demo".into(),
        flag: 0,
        digest: spooky_hash64(text.as_bytes()),
    };
    let entries = [
        "INSERT INTO t VALUES (?)",
        "FunctionCall 177",
        LEGACY_MODE,
        "SELECT ? AS secret,?",
    ]
    .map(entry);
    let mut setup = Setup::writer(&server, 1);
    setup.firewall = Arc::new(Whitelist::new(Vec::new(), entries.into()).0);
    setup.variables = Some(Variables {
        firewall_enabled: true,
        ..Variables::default()
    });
    let plane = setup.start();
    step!(each_kind_of_message_is_checked(&plane).await);
    step!(a_batch_that_changes_its_mode_runs_and_shows_nothing_unseen(&plane).await);
    assert_eq!(server.root("demo", "SELECT i FROM t"), "");
}

async fn each_kind_of_message_is_checked(plane: &Plane) {
    let mut raw = plane.raw_client().await;
    let cases = [
        ("a function", function_call(181, &["1", "2"]), "EZI"),
        ("a ping", query("-- ping"), "IZI"),
        (
            "what is prepared without a server",
            [parse("b", "BEGIN"), run_prepared("b", &[]), sync()].concat(),
            "1EZI",
        ),
        (
            "the second statement of a batch",
            [
                run_unnamed("INSERT INTO t VALUES (1)"),
                run_unnamed("DROP TABLE t"),
                sync(),
            ]
            .concat(),
            "12CEZI",
        ),
        (
            "a Query that ends a batch",
            [
                run_unnamed("INSERT INTO t VALUES (2)"),
                query("DROP TABLE t"),
            ]
            .concat(),
            "12CEZI",
        ),
        // This case comes last, because the function pins the session.
        ("a listed function", function_call(177, &["1", "2"]), "VZI"),
    ];
    for (what, messages, answer) in cases {
        raw.send(&[messages]).await;
        assert_eq!(raw.tags().await, answer, "{what}");
    }
}

async fn a_batch_that_changes_its_mode_runs_and_shows_nothing_unseen(plane: &Plane) {
    let mut shown = ShownTexts::of(&plane.plane, Protocol::Pgsql);
    // The scan finds a listed text. The server would call a function.
    let hides_code = r"SELECT 'a\' AS secret, ', pg_backend_pid() -- '";
    // The scan finds a text that is not listed. The server would find two values.
    let has_values = r"SELECT 'it\' secret ', ' it\''";
    let cases = [
        (hides_code, false),
        (hides_code, true),
        (has_values, false),
        (has_values, true),
    ];
    for (sql, is_query) in cases {
        let mut raw = plane.raw_client().await;
        let statement = if is_query {
            query(sql)
        } else {
            [run_unnamed(sql), sync()].concat()
        };
        raw.send(&[run_unnamed(LEGACY_MODE), statement]).await;
        assert_eq!(raw.tags().await, "12CEZI", "{sql}, {is_query}");
    }
    let texts = shown.after_errors(2).await;
    assert!(
        texts.contains("SELECT ...") && !texts.contains("secret"),
        "{texts}"
    );
}
