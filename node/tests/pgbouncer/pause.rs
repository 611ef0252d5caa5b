//! PAUSE and the connections that no session holds.

use tokio_postgres::NoTls;

use crate::lab::{Answer, Lab, value};

const CONNECTIONS: &str = "SELECT count(*) FROM pg_stat_activity WHERE datname = 'quiet' AND backend_type = 'client backend'";

pub(crate) async fn nothing_is_left_in_a_paused_database(lab: &Lab) {
    let _ = lab.server.root("postgres", "CREATE DATABASE quiet");
    // The function runs for as long as a role exists, which needs no connection to its database.
    let _ = lab.server.root(
        "quiet",
        "CREATE ROLE copy; CREATE ROLE abandoned;
         CREATE FUNCTION outlast(who text) RETURNS int LANGUAGE plpgsql AS $$ BEGIN
           WHILE EXISTS (SELECT FROM pg_roles WHERE rolname = who) LOOP PERFORM pg_sleep(0.02); END LOOP;
           RETURN 1;
         END $$",
    );
    lab.console(
        1,
        "INSERT INTO pgsql_query_rules (rule_id, active, flagIN, match_pattern, mirror_flagOUT, replace_pattern, apply)
         VALUES (1, 1, 0, '^SELECT 41$', 7, NULL, 1), (2, 1, 7, '41', NULL, 'outlast(''copy'')', 1);
         SET pgsql-kill_backend_connection_when_disconnect = false; SET pgsql-routing_guard = 'off'; RELOAD",
    );
    let client = lab.client(2, "quiet").await;
    // Nothing is mirrored until the node has read the database's stored code.
    value(&client, "SELECT 1").await;
    lab.await_row(
        2,
        "SELECT database FROM stats_pgsql_sharing WHERE verdict NOT IN ('never read', 'outdated')",
        &[("database", "quiet")],
    );
    assert_eq!(value(&client, "SELECT 41").await, "41");
    await_start(lab, "copy");
    pause_waits_for(lab, "copy").await;

    let settings = format!(
        "host={} port=6133 user=demo password=demo dbname=quiet",
        lab.demo.host(3)
    );
    let (leaving, socket) = tokio_postgres::connect(&settings, NoTls).await.unwrap();
    let socket = tokio::spawn(socket);
    tokio::spawn(async move { leaving.batch_execute("SELECT outlast('abandoned')").await });
    await_start(lab, "abandoned");
    socket.abort();
    pause_waits_for(lab, "abandoned").await;
    lab.console(
        1,
        "DELETE FROM pgsql_query_rules; LOAD PGSQL QUERY RULES TO RUNTIME FORCE;
         SET pgsql-kill_backend_connection_when_disconnect = true; SET pgsql-routing_guard = 'redirect'; RELOAD",
    );
}

fn await_start(lab: &Lab, role: &str) {
    let running = format!("{CONNECTIONS} AND query LIKE '%outlast(_{role}_)%'");
    lab.server.wait_true(&format!("SELECT ({running}) = 1"));
}

/// Pauses while `outlast(role)` runs, and resumes.
async fn pause_waits_for(lab: &Lab, role: &str) {
    let late = lab.client(1, "quiet").await;
    let mut pause = lab.psql(1, "admin", "pgbouncer", "PAUSE quiet");
    lab.await_row(1, "SHOW DATABASES", &[("name", "quiet"), ("paused", "1")]);
    // A node keeps the catalog connection for as long as the pool has a connection.
    lab.server
        .wait_true(&format!("SELECT ({CONNECTIONS}) <= 2"));
    let late = tokio::spawn(async move { value(&late, "SELECT outlast('nobody')").await });
    lab.await_row(
        1,
        "SHOW POOLS",
        &[("database", "quiet"), ("cl_waiting", "1")],
    );
    assert!(pause.try_wait().unwrap().is_none(), "{role}");

    let _ = lab.server.root("postgres", &format!("DROP ROLE {role}"));
    let paused = Answer::of(pause);
    assert!(paused.is_ok, "{paused:?}");
    let _newcomer = lab.client(1, "quiet").await;
    assert_eq!(
        lab.server.root("postgres", CONNECTIONS).trim(),
        "0",
        "{role}"
    );
    lab.console(1, "RESUME quiet");
    assert_eq!(late.await.unwrap(), "1");
}
