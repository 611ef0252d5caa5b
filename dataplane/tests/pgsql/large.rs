//! Statements and settings at the protocol's limits, each used on a connection that has not seen them.

use quorumsql_config::{User, UserSharing};
use quorumsql_harness::servers::Postgres;
use quorumsql_harness::wire::pgsql::{
    Target, bind, close, describe, execute, parse, run_unnamed, sync,
};

use crate::support::{Setup, directly, user};

#[test]
async fn what_one_connection_has_accepted_works_on_a_new_one() {
    let server = Postgres::start(&[]);
    let mut setup = Setup::writer(&server, 1);
    setup.users.push(User {
        sharing: UserSharing::Always,
        ..user("demo", "demo")
    });
    let plane = setup.start();
    let mut raw = plane.raw_client().await;

    let parameters: Vec<_> = (1..=u16::MAX).map(|number| format!("${number}")).collect();
    let most_parameters = format!("SELECT cardinality(ARRAY[{}])", parameters.join(","));
    let values = vec!["7"; parameters.len()];
    let columns: Vec<_> = (0..1664).map(|at| format!("1 AS c{at:062}")).collect();
    let most_columns = format!("SELECT {}", columns.join(","));
    let long_text = format!("SELECT length('{}')", "x".repeat(2 << 20));
    for (name, sql, values) in [
        ("p", most_parameters, &values[..]),
        ("c", most_columns, &[]),
        ("t", long_text, &[]),
    ] {
        raw.send(&[parse(name, sql), sync()]).await;
        assert_eq!(raw.tags().await, "1ZI");
        end_connections(&server);
        raw.send(&[
            describe(Target::Statement, name),
            bind("", name, values),
            execute("", 0),
            close(Target::Statement, name),
            sync(),
        ])
        .await;
        assert_eq!(raw.tags().await, "tT2DC3ZI");
    }

    let value = "v".repeat(16_000);
    for number in 0..250 {
        let set = format!("SET app.v{number} = '{value}'");
        assert_eq!(raw.ask(&set).await, "CZI");
    }
    end_connections(&server);
    let check = "SELECT WHERE length(current_setting('app.v249')) = 16000";
    assert_eq!(raw.ask(check).await, "TDCZI");

    // The unnamed statement needs no room among the named ones.
    let mut raw = plane.raw_client().await;
    let statements = (0..10_001).flat_map(|at| parse(&format!("s{at}"), "END"));
    raw.send(&[statements.collect(), sync()]).await;
    assert!(raw.tags().await.ends_with("1EZI"));
    raw.send(&[run_unnamed("SELECT 1"), sync()]).await;
    assert_eq!(raw.tags().await, "12DCZI");
}

fn end_connections(server: &Postgres) {
    let sql = "SELECT bool_and(pg_terminate_backend(pid, 20000)) FROM pg_stat_activity \
        WHERE usename = 'demo' AND pid <> pg_backend_pid()";
    assert_eq!(directly(server, sql), "t");
}
