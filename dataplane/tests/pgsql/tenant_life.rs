//! A tenant's life, from its database's creation to its second: no connection of the node is in the way.

use futures::future::join_all;
use quorumsql_harness::servers::Postgres;
use quorumsql_harness::wait::eventually;

use crate::support::{POLLING, Setup, config_at, connect, directly, one, run, try_run};

const TRIGGER: &str = "CREATE FUNCTION remember() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN SET app.last = 1; RETURN new; END';
    CREATE TRIGGER remembers BEFORE INSERT ON visits FOR EACH ROW EXECUTE FUNCTION remember()";

/// The owner of the databases sends its commands to one port, and the tenant `name` uses another.
async fn live(name: &str, owner_port: u16, tenant_port: u16) {
    let owner = connect(&config_at(owner_port)).await.unwrap();
    // The node cannot know of a direct command in advance. So a forced drop can meet a read of the
    // catalog, and a slow machine can miss the server's 5 s. A connection that stays fails every try.
    let may_repeat = |state: &str| owner_port != tenant_port && matches!(state, "42501" | "55006");
    let command = async |sql: &str| {
        let sql = sql.replace('@', name);
        let attempt = async || match try_run(&owner, &sql).await {
            Err(state) if may_repeat(&state) => Err(state),
            outcome => Ok(outcome),
        };
        assert_eq!(eventually(&sql, POLLING, attempt).await, Ok(()), "{sql}");
    };
    let visit = async |database: &str, sql: &str| {
        let mut config = config_at(tenant_port);
        config.user(name).dbname(database.replace('@', name));
        let client = connect(&config).await.unwrap();
        run(&client, sql).await;
        run(&client, "INSERT INTO visits VALUES (1)").await;
        client
    };
    let create = async || {
        command("CREATE ROLE @ LOGIN PASSWORD 'demo' ROLE demo").await;
        command("CREATE DATABASE @ OWNER @ TEMPLATE template0").await;
    };
    create().await;
    visit("@", "CREATE TABLE visits (n int)").await;
    command("CREATE DATABASE @_copy TEMPLATE @").await;
    visit("@_copy", "ALTER TABLE visits ADD m int").await;
    command("ALTER DATABASE @_copy RENAME TO @_new").await;
    visit("@_new", "").await;
    command("DROP DATABASE @_new").await;

    let _staying = visit("@", "").await;
    command("DROP DATABASE @ WITH (FORCE)").await;
    command("DROP ROLE @").await;

    create().await;
    let writer = visit("@", &format!("CREATE TABLE visits (n int); {TRIGGER}")).await;
    assert_eq!(one(&writer, "SHOW app.last").await, "1");
}

#[test]
async fn a_tenants_life_is_that_of_a_direct_connection() {
    let server = Postgres::start(&["autovacuum=off"]);
    directly(
        &server,
        "ALTER ROLE demo NOSUPERUSER CREATEDB CREATEROLE; ALTER ROLE monitor CONNECTION LIMIT 1",
    );
    let plane = Setup::writer(&server, 20)
        .user("inside", "demo")
        .user("beside", "demo")
        .start();
    join_all([
        live("direct", server.port, server.port),
        live("inside", plane.port, plane.port),
        live("beside", server.port, plane.port),
    ])
    .await;
}
