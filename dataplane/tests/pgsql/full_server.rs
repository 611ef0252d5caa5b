//! A server that admits no new login: open sessions go on, and the catalog is read on their connections.

use quorumsql_config::Protocol;
use quorumsql_harness::servers::Postgres;
use quorumsql_harness::wait::{equal, eventually};

use crate::support::{POLLING, Setup, directly, one, run};

#[test]
async fn open_sessions_need_no_login_for_a_new_verdict() {
    let server = Postgres::start(&[]);
    // The role's setting would change the meaning of the catalog's queries.
    let setup =
        "ALTER ROLE demo NOSUPERUSER; ALTER ROLE demo SET standard_conforming_strings = off;
        CREATE TABLE visits (n int); GRANT ALL ON visits TO demo";
    directly(&server, setup);
    let plane = Setup::writer(&server, 5).start_on(2);
    let clients = [plane.client().await, plane.client().await];
    let row = || plane.plane.sharing(Protocol::Pgsql).pop();
    let write_until = async |routines: usize| {
        let has_verdict = async || {
            for client in &clients {
                run(client, "INSERT INTO visits VALUES (1)").await;
            }
            let found = row().map(|row| (row.verdict, row.routines.len()));
            equal(found, Some(("shared", routines))).map_err(|text| format!("{text}: {:?}", row()))
        };
        eventually("the verdict", POLLING, has_verdict).await;
    };
    write_until(0).await;
    let pins = |name: &str| {
        format!(
            "CREATE FUNCTION {name}() RETURNS void LANGUAGE plpgsql AS 'BEGIN SET app.x = 1; END'"
        )
    };
    directly(&server, &pins("first"));
    write_until(1).await;

    directly(
        &server,
        "ALTER DATABASE demo CONNECTION LIMIT 0;
         SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = 'monitor'",
    );
    let opened = plane.opened();
    directly(&server, &pins("second"));
    write_until(2).await;

    // Each session keeps its connection until the verdict on the new function, so the pool has none.
    let harmless = "CREATE FUNCTION seven() RETURNS int LANGUAGE sql AS 'SELECT 7'";
    directly(&server, &format!("{harmless}; {}", pins("third")));
    for client in &clients {
        assert_eq!(one(client, "SELECT seven()").await, "7");
    }
    write_until(3).await;
    let setting = one(&clients[0], "SHOW standard_conforming_strings").await;
    assert_eq!((&*setting, plane.opened()), ("off", opened));
}
