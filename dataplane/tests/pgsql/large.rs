//! Statements and settings at the protocol's limits, each used on a connection that has not seen them.

use quorumsql_config::{User, UserSharing};
use quorumsql_harness::servers::Postgres;
use quorumsql_wire::pgsql::frontend::{self, Target};

use crate::bytes::{NO_VALUES, Raw, run_unnamed};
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
    let mut raw = Raw::login(&plane).await;

    let parameters: Vec<_> = (1..=u16::MAX).map(|number| format!("${number}")).collect();
    let most_parameters = format!("SELECT cardinality(ARRAY[{}])", parameters.join(","));
    let values = b"\0\0\0\x017".repeat(parameters.len());
    let values = [b"\0\0\xff\xff", &values[..], b"\0\0"].concat();
    let columns: Vec<_> = (0..1664).map(|at| format!("1 AS c{at:062}")).collect();
    let most_columns = format!("SELECT {}", columns.join(","));
    let long_text = format!("SELECT length('{}')", "x".repeat(2 << 20));
    for (name, sql, values) in [
        (b"p", most_parameters, &values[..]),
        (b"c", most_columns, NO_VALUES),
        (b"t", long_text, NO_VALUES),
    ] {
        raw.send(|out| {
            frontend::parse(out, name, sql.as_bytes(), b"");
            frontend::sync(out);
        })
        .await;
        assert_eq!(raw.tags().await, "1ZI");
        end_connections(&server);
        raw.send(|out| {
            frontend::describe(out, Target::Statement, name);
            frontend::bind(out, b"", name, values);
            frontend::execute(out, b"", 0);
            frontend::close(out, Target::Statement, name);
            frontend::sync(out);
        })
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
    raw.send(|out| {
        (0..10_001).for_each(|at| frontend::parse(out, format!("s{at}").as_bytes(), b"END", b""));
        frontend::sync(out);
    })
    .await;
    assert!(raw.tags().await.ends_with("1EZI"));
    raw.send(|out| {
        run_unnamed(out, "SELECT 1");
        frontend::sync(out);
    })
    .await;
    assert_eq!(raw.tags().await, "12DCZI");
}

fn end_connections(server: &Postgres) {
    let sql = "SELECT bool_and(pg_terminate_backend(pid, 20000)) FROM pg_stat_activity \
        WHERE usename = 'demo' AND pid <> pg_backend_pid()";
    assert_eq!(directly(server, sql), "t");
}
