//! Idle clients that have run dynamic SQL or read their connection's id, on a pool that is too small
//! for all of them.

use std::cell::Cell;
use std::collections::BTreeSet;

use futures::future::join_all;
use quorumsql_config::HostgroupId;
use quorumsql_harness::servers::Postgres;
use quorumsql_harness::wait::eventually;

use crate::stored_code::row;
use crate::support::{POLLING, Plane, Setup, one, run, sqlstate};

const SCHEMA: &str = "CREATE TABLE docs (tenant text); INSERT INTO docs VALUES ('t0'), ('t1'), ('t1');
    ALTER TABLE docs ENABLE ROW LEVEL SECURITY;
    CREATE POLICY own ON docs USING (tenant = current_setting('app.tenant', true));
    CREATE TABLE jobs (name text, command text);
    INSERT INTO jobs VALUES ('t0', 'SET app.tenant = t0'), ('t1', 'SET app.tenant = t1'), ('mark', 'SET app.mark = mine');
    GRANT ALL ON docs, jobs TO PUBLIC; GRANT ALL ON SCHEMA public TO demo; ALTER ROLE demo NOSUPERUSER;
    CREATE FUNCTION runs(command text) RETURNS void LANGUAGE plpgsql AS 'BEGIN EXECUTE command; END'";

fn job(name: &str) -> String {
    format!("SELECT runs(command) FROM jobs WHERE name = '{name}'")
}

#[test]
async fn idle_clients_shut_nobody_out_and_keep_their_settings() {
    let server = Postgres::start(&[]);
    let _made = server.root("demo", SCHEMA);
    let plane = Setup::writer(&server, 1).start();
    step!(settings_follow(&plane).await);
    step!(an_id_names_one_client(&plane).await);
    step!(a_setting_that_was_not_asked_for_is_an_error(&plane).await);
    step!(answered_questions_and_definitions_keep_nothing(&plane).await);
    step!(a_client_that_never_pauses_lets_others_in(&plane).await);
    step!(a_question_after_a_commit_is_learned(&plane).await);
    step!(another_domain_is_reached(&server).await);
    step!(a_library_costs_a_login(&server).await);
}

/// A policy names one setting, and an argument the other.
async fn settings_follow(plane: &Plane) {
    let mut clients = Vec::new();
    for number in 0..6 {
        let client = plane.client().await;
        run(&client, &job(&format!("t{}", number % 2))).await;
        let set = format!("SET app.number = {number}; SET lock_timeout = 100{number}");
        client.execute("SELECT runs($1)", &[&set]).await.unwrap();
        clients.push(client);
    }
    let state = "SELECT concat_ws(' ', count(*), current_setting('app.number'), current_setting('lock_timeout')) FROM docs";
    for (number, client) in clients.iter().enumerate() {
        let expected = format!("{} {number} 100{number}ms", number % 2 + 1);
        assert_eq!(one(client, state).await, expected.replace("1000ms", "1s"));
    }
    assert_eq!(
        one(&plane.client().await, "SELECT count(*) FROM docs").await,
        "0"
    );
}

async fn an_id_names_one_client(plane: &Plane) {
    let mut clients = Vec::new();
    let mut ids = BTreeSet::new();
    for _ in 0..4 {
        let client = plane.client().await;
        let id = one(&client, "SELECT pg_backend_pid()").await;
        assert_eq!(one(&client, "SELECT pg_backend_pid()").await, id);
        assert!(ids.insert(id));
        clients.push(client);
    }
    for client in &clients {
        assert_eq!(one(client, "SELECT 1").await, "1");
    }
}

async fn a_setting_that_was_not_asked_for_is_an_error(plane: &Plane) {
    const MARK: &str = "SELECT current_setting('app.mark', true)";
    let (first, untouched) = (plane.client().await, plane.client().await);
    run(&first, &job("mark")).await;
    plane.await_used(0, "the idle client gives way").await;
    assert_eq!(sqlstate(&first, MARK).await, "55000");
    assert_ne!(one(&untouched, MARK).await, "mine");

    run(&first, &job("mark")).await;
    assert_ne!(one(&untouched, MARK).await, "mine");
    assert_eq!(one(&first, MARK).await, "mine");
}

async fn answered_questions_and_definitions_keep_nothing(plane: &Plane) {
    let author = plane.client().await;
    run(&author, "CREATE TABLE orders (id serial)").await;
    let function = "CREATE FUNCTION safe() RETURNS int LANGUAGE sql SET search_path = pg_catalog, pg_temp AS 'SELECT 1'";
    run(&author, function).await;
    let mut clients = Vec::new();
    for id in 1..=6 {
        let client = plane.client().await;
        for sql in ["BEGIN", "INSERT INTO orders DEFAULT VALUES", "COMMIT"] {
            run(&client, sql).await;
        }
        assert_eq!(
            one(&client, "SELECT lastval()").await,
            (2 * id - 1).to_string()
        );
        run(&client, "INSERT INTO orders DEFAULT VALUES").await;
        assert_eq!(one(&client, "SELECT lastval()").await, (2 * id).to_string());
        clients.push(client);
    }
}

/// Each write renews the reason to keep the only connection.
async fn a_client_that_never_pauses_lets_others_in(plane: &Plane) {
    const INSERT: &str = "INSERT INTO orders DEFAULT VALUES";
    const ASK: &str = "SELECT currval('orders_id_seq')";
    for script in [
        &[INSERT, "SELECT 1", ASK][..],
        &["BEGIN", INSERT, ASK, INSERT, "COMMIT"],
        &["BEGIN", INSERT, "COMMIT", ASK],
        &[INSERT],
        &["SELECT nextval('orders_id_seq')"],
    ] {
        let (busy, other) = (plane.client().await, plane.client().await);
        run(&busy, &format!("{INSERT}; {ASK}")).await;
        let is_served = Cell::new(false);
        let repeat = async {
            while !is_served.get() {
                for sql in script {
                    run(&busy, sql).await;
                }
            }
        };
        tokio::join!(repeat, async {
            for _ in 0..3 {
                run(&other, "TABLE jobs").await;
            }
            is_served.set(true);
        });
    }
}

/// Each client asks only once, while others wait for the only connection.
async fn a_question_after_a_commit_is_learned(plane: &Plane) {
    let insert_and_ask = async || {
        let client = plane.client().await;
        for sql in ["BEGIN", "INSERT INTO orders VALUES (DEFAULT)", "COMMIT"] {
            run(&client, sql).await;
        }
        one(&client, "SELECT lastval()").await
    };
    insert_and_ask().await;
    let ids = join_all((0..8).map(|_| insert_and_ask())).await;
    assert_eq!(BTreeSet::from_iter(ids).len(), 8);
}

async fn another_domain_is_reached(server: &Postgres) {
    const PORT: &str = "/* hostgroup=30 */ SELECT inet_server_port()";
    let shard = Postgres::start(&[]);
    let mut setup = Setup::writer(server, 1);
    setup.servers.push((HostgroupId(30), shard.port, 1));
    let plane = setup.start();
    let client = plane.client().await;
    for sql in [&job("t1"), "SELECT pg_backend_pid()"] {
        run(&client, sql).await;
        assert_eq!(one(&client, PORT).await, shard.port.to_string());
    }
    assert_eq!(one(&client, "SELECT count(*) FROM docs").await, "2");
}

/// No reset ends a connection of `dblink`, which any dynamic SQL may have opened.
async fn a_library_costs_a_login(server: &Postgres) {
    let _made = server.root("demo", "CREATE EXTENSION dblink");
    let plane = Setup::writer(server, 1).start();
    let (first, second) = (plane.client().await, plane.client().await);
    let id = "SELECT pid FROM pg_stat_activity WHERE pid = pg_backend_pid()";
    run(&first, &job("t1")).await;
    let before = one(&first, id).await;
    assert_ne!(one(&second, id).await, before);
    assert_eq!(one(&first, "SELECT count(*) FROM docs").await, "2");
    eventually("no pin", POLLING, async || plane.used() == 0).await;

    // A visible call of the library pins, and the verdict says so while it does.
    assert_eq!(row(&plane).verdict, "shared");
    run(&first, "SELECT dblink_get_connections()").await;
    let is_told = async || row(&plane).verdict == "kept after a call";
    eventually("the verdict", POLLING, is_told).await;
}
