//! A database that is pointed elsewhere between PAUSE and RESUME.

use quorumsql_harness::client::{Client, Form, Protocol};
use quorumsql_harness::nodes::Nodes;
use quorumsql_harness::servers::Postgres;
use quorumsql_harness::wait::eventually;

use crate::lab::{LIMIT, Lab};

const WRITE: &str =
    "INSERT INTO moved VALUES (1) RETURNING inet_server_port() || '/' || current_database()";
const DEMO: (&str, &str) = ("demo", "demo");
const FAST: (&str, &str) = ("fast", "fast");

fn load(lab: &Lab, change: &str) {
    lab.console(
        1,
        &format!("{change}; LOAD ALL TO RUNTIME FORCE WAIT ALL 60000"),
    );
}

#[has_steps]
pub(crate) async fn check(lab: &Lab) {
    let nodes = &Nodes::of(&lab.demo, Protocol::Pgsql);
    let second = Postgres::start(&[]);
    for server in [&lab.server, &second] {
        for database in ["demo", "sbtest"] {
            let _ = server.root(database, "CREATE TYPE mood AS ENUM ('ok'); CREATE TABLE moved (n int); GRANT ALL ON moved TO demo");
        }
    }
    let one = lab.server.port;
    let two = second.port;
    load(lab, &format!(
        "INSERT INTO pgsql_servers (hostgroup_id, hostname, port) VALUES (40, '127.0.0.1', {one}), (41, '127.0.0.1', {two}), (42, '127.0.0.1', {one});
         INSERT INTO pgsql_databases (name, dbname, hostgroup) VALUES ('moving', 'demo', 40);
         INSERT INTO pgsql_users (username, password, fast_forward, attributes) VALUES ('fast', 'fast', 1, json_object('backend_user', 'demo'))"
    ));
    stage!(no_write_goes_to_the_old_place(lab, nodes, [one, two]).await);
    step!(clients_under_a_limit_follow(lab, nodes, &format!("{one}/sbtest")).await);
    stage!(a_dedicated_login_follows(lab, nodes, &format!("{one}/demo")).await);
    step!(sessions_that_cannot_follow_end(lab, nodes).await);
    load(lab,
        "DELETE FROM pgsql_databases; DELETE FROM pgsql_servers WHERE hostgroup_id >= 40;
         DELETE FROM pgsql_users WHERE username = 'fast'; UPDATE pgsql_users SET default_hostgroup = 10",
    );
}

async fn no_write_goes_to_the_old_place(lab: &Lab, nodes: &Nodes, [one, two]: [u16; 2]) {
    let new_port = format!("UPDATE pgsql_servers SET port = {two} WHERE hostgroup_id = 42");
    for (change, port, database) in [
        (
            "UPDATE pgsql_databases SET hostgroup = 41; DELETE FROM pgsql_servers WHERE hostgroup_id = 40",
            two,
            "demo",
        ),
        (
            "UPDATE pgsql_databases SET dbname = 'sbtest'",
            two,
            "sbtest",
        ),
        (
            "UPDATE pgsql_databases SET hostgroup = NULL; UPDATE pgsql_users SET default_hostgroup = 42",
            one,
            "sbtest",
        ),
        (new_port.as_str(), two, "sbtest"),
    ] {
        clients_follow(lab, nodes, change, &format!("{port}/{database}"), false).await;
    }
}

/// Under a limit, statements wait before the pool, and a BEGIN takes no connection.
async fn clients_under_a_limit_follow(lab: &Lab, nodes: &Nodes, place: &str) {
    load(
        lab,
        "INSERT INTO workload_limits (protocol, class, max_concurrency) VALUES ('pgsql', 'oltp', 100)",
    );
    let rule = "INSERT INTO pgsql_query_rules (rule_id, active, destination_hostgroup, apply) VALUES (1, 1, 10, 1)";
    clients_follow(lab, nodes, rule, place, true).await;
    load(
        lab,
        "DELETE FROM workload_limits; DELETE FROM pgsql_query_rules",
    );
}

/// Makes `change` in a pause, while a query and a prepared statement wait and a session is idle.
async fn clients_follow(lab: &Lab, nodes: &Nodes, change: &str, place: &str, has_begun: bool) {
    let open = async |node| {
        let mut client = nodes.login(node, DEMO, "moving").await.unwrap();
        let write = client.prepare(WRITE).await.unwrap();
        assert_ne!(client.execute(&write, &[]).await.unwrap(), [[place]]);
        if has_begun {
            client.query("BEGIN").await.unwrap();
        }
        (client, write)
    };
    let (mut idle, _) = open(1).await;
    let (mut text, _) = open(2).await;
    let (mut bound, write) = open(3).await;
    lab.console(1, "PAUSE moving");
    let waiting = [
        tokio::spawn(async move { (text.query(WRITE).await, text) }),
        tokio::spawn(async move { (bound.execute(&write, &[]).await, bound) }),
    ];
    lab.await_row(
        1,
        "SHOW POOLS",
        &[("database", "moving"), ("cl_waiting", "2")],
    );
    load(lab, change);
    lab.console(1, "RESUME moving");
    for waited in waiting {
        let (answer, mut client) = waited.await.unwrap();
        assert_eq!(answer.expect(change), [[place]], "{change}");
        assert_eq!(
            client.values(Form::Prepared, WRITE).await,
            place,
            "{change}"
        );
    }
    assert_eq!(idle.values(Form::Text, WRITE).await, place, "{change}");
}

async fn a_dedicated_login_follows(lab: &Lab, nodes: &Nodes, place: &str) {
    lab.console(1, "PAUSE moving");
    let moving = async {
        let logins = "SELECT frontend_connections FROM stats_pgsql_users WHERE username = 'fast'";
        nodes.await_admin(2, logins, "1").await;
        load(
            lab,
            "UPDATE pgsql_databases SET hostgroup = 10, dbname = 'demo'",
        );
        lab.console(1, "RESUME moving");
    };
    let (client, ()) = tokio::join!(nodes.login(2, FAST, "moving"), moving);
    assert_eq!(client.unwrap().values(Form::Text, WRITE).await, place);
}

async fn sessions_that_cannot_follow_end(lab: &Lab, nodes: &Nodes) {
    let assert_ends = async |mut client: Client, why| {
        let error = client.query(WRITE).await.unwrap_err();
        assert!(error.code == "57P01" && error.contains(why), "{error:?}");
    };
    let dedicated = lab.login(1, FAST, "moving").await.unwrap();
    let listener = lab.client(2, "moving").await;
    listener.batch_execute("LISTEN news").await.unwrap();
    let mut typed = nodes.login(3, DEMO, "moving").await.unwrap();
    let _statement = typed.prepare("SELECT $1::mood").await.unwrap();
    load(lab, "UPDATE pgsql_databases SET dbname = 'sbtest'");
    assert_ends(typed, "user-defined type").await;
    for idle in [dedicated, listener] {
        eventually("the end of an idle session", LIMIT, async || {
            idle.is_closed()
        })
        .await;
    }
    let refused = nodes.login(3, DEMO, "moving").await.unwrap();
    load(lab, "UPDATE pgsql_databases SET active = 0");
    assert_ends(refused, "does not exist").await;
}
