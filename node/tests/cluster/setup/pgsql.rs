//! A primary and a standby whose `pg_hba.conf` does not admit the nodes yet.

use std::fs;

use quorumsql_harness::own_file;
use quorumsql_harness::servers::Postgres;
use quorumsql_harness::wait::{PATIENCE, wait_for};
use tokio_postgres::{Client, Config, NoTls};

use super::lab::{Lab, PASSWORD};
use crate::support::{PGSQL, eventually, pg_one, run};

const HBA: &str = "local all all trust\nhost replication demo 127.0.0.1/32 scram-sha-256\n";

fn set_hba(server: &Postgres, text: &str) {
    let loaded = server.root("postgres", "SELECT pg_conf_load_time()");
    fs::write(server.root("postgres", "SHOW hba_file").trim(), text).unwrap();
    let _signalled = server.root("postgres", "SELECT pg_reload_conf()");
    server.wait_true(&format!("SELECT pg_conf_load_time() > '{}'", loaded.trim()));
}

pub(super) fn add_to_hba(server: &Postgres, lines: &[&str]) {
    let file = server.root("postgres", "SHOW hba_file");
    let present = own_file::read_to_string(file.trim()).unwrap();
    set_hba(server, &format!("{present}{}\n", lines.join("\n")));
}

/// Waits for a node that has not applied the revision yet.
pub(super) async fn connect(mut config: Config) -> Client {
    let mut login = None;
    eventually("a login", PATIENCE, async || {
        login = config.password(PASSWORD).connect(NoTls).await.ok();
        login.is_some()
    })
    .await;
    let (client, connection) = login.unwrap();
    tokio::spawn(connection);
    client
}

#[has_steps]
pub(super) fn set_up(lab: &Lab) -> [Postgres; 2] {
    // The domain is later handed to the executor, which needs `fsync`.
    let primary = Postgres::start(&["fsync=on"]);
    let _dropped = primary.root("postgres", "DROP ROLE monitor");
    let standby = primary.standby();
    let servers = [primary, standby];
    let [primary, standby] = &servers;
    servers.iter().for_each(|server| set_hba(server, HBA));
    let setup = format!(
        "setup --pgsql {},{} --user app --split",
        standby.address(),
        primary.address()
    );
    let before = lab.revision();

    lab.ctl(&setup)
        .exits(2)
        .says("set QUORUMSQL_APP_PASSWORD, or add --password-file");
    let refused = lab
        .ctl_with(&setup, PASSWORD)
        .exits(8)
        .says("from n1, n2, n3: pg_hba.conf does not allow");
    let refused = refused.says("\nhost all app 127.0.0.1/32 scram-sha-256\n");
    let hba = format!("{HBA}{}\n", refused.lines(&["host "]).join("\n"));
    servers.iter().for_each(|server| set_hba(server, &hba));
    let refused = lab.ctl_with(&setup, PASSWORD).exits(8);
    for statement in refused.statements() {
        let _done = primary.root("postgres", statement);
    }
    let _made = primary.root("postgres", "CREATE DATABASE shop OWNER app");
    standby.catch_up(primary);
    let wrong = lab
        .ctl_with(&setup, "another")
        .exits(8)
        .says("the password of the user app is wrong");
    assert_eq!(wrong.statements(), [""; 0]);
    lab.ctl_with(&format!("{setup} --dry-run"), PASSWORD)
        .exits(0)
        .says("pgsql_servers: 2 added")
        .says("hot_standby_feedback is off");
    standby.set("hot_standby_feedback", "on");
    assert_eq!(lab.revision(), before);

    let done = lab
        .ctl_with(&setup, PASSWORD)
        .exits(0)
        .says("all checks passed");
    let done = done
        .says(&format!("writer   {}", primary.address()))
        .says("strong")
        .says("Cost: ");
    let done = done.says(&format!("http://{}:6080/", lab.host(1)));
    assert_eq!(lab.revision(), before + 1);
    lab.await_trial_read(&setup, &standby.address());
    let uri = done.lines(&["Connection string:"])[0]
        .rsplit(' ')
        .next()
        .unwrap();
    stage!(reads_see_writes = run(reads_see_writes(lab, uri, &servers)));
    lab.await_doctor(8, "replication is stopped");
    let _resumed = standby.root("postgres", "SELECT pg_wal_replay_resume()");

    step!(own_settings_stay(lab, &setup, primary, standby));
    let file = standby.root("postgres", "SHOW hba_file");
    let admitting = own_file::read_to_string(file.trim()).unwrap();
    set_hba(standby, &admitting.replace("host all app", "#"));
    lab.await_doctor(8, "\nhost shop app 127.0.0.1/32 scram-sha-256\n");
    set_hba(standby, &admitting);
    step!(doctor_has_one_opinion_of_the_monitor(lab, &servers));
    servers
}

/// The second hostgroup has no user, whose session could tell that the monitor's role exists.
fn doctor_has_one_opinion_of_the_monitor(lab: &Lab, [primary, standby]: &[Postgres; 2]) {
    let expire = |time: &str| {
        let _done = primary.root(
            "postgres",
            &format!("ALTER ROLE monitor VALID UNTIL '{time}'"),
        );
        standby.catch_up(primary);
    };
    let change = |sql: &str| lab.sql(&format!("{sql}; LOAD PGSQL SERVERS TO RUNTIME"));
    change(&format!(
        "INSERT INTO pgsql_servers (hostgroup_id, hostname, port) VALUES (99, '127.0.0.1', {})",
        primary.port
    ));
    expire("2000-01-01");
    lab.ctl("doctor")
        .exits(8)
        .says_once("The role exists")
        .does_not_say("does not exist");
    expire("infinity");
    change("DELETE FROM pgsql_servers WHERE hostgroup_id = 99");
}

/// Leaves the standby's replay paused.
async fn reads_see_writes(lab: &Lab, uri: &str, [_, standby]: &[Postgres; 2]) {
    let writer = connect(uri.parse().unwrap()).await;
    writer
        .batch_execute("CREATE TABLE stock AS SELECT 0 AS n")
        .await
        .unwrap();
    let other = format!("host={} port={PGSQL} user=app dbname=shop", lab.host(2));
    let reader = connect(other.parse().unwrap()).await;
    let read = "SELECT n || ' from ' || inet_server_port() FROM stock";
    eventually(
        "twenty reads in a row on the standby",
        PATIENCE,
        async || {
            let mut on_standby = true;
            for _ in 0..20 {
                on_standby &= pg_one(&reader, read).await == format!("0 from {}", standby.port);
            }
            on_standby
        },
    )
    .await;
    let _paused = standby.root("postgres", "SELECT pg_wal_replay_pause()");
    standby.wait_true("SELECT pg_get_wal_replay_pause_state() = 'paused'");
    writer
        .batch_execute("WITH w AS (UPDATE stock SET n = 1 RETURNING n) SELECT * FROM w")
        .await
        .unwrap();
    assert_eq!(pg_one(&reader, "SELECT n FROM stock").await, "1");
}

/// Further runs add only what is new.
fn own_settings_stay(lab: &Lab, setup: &str, primary: &Postgres, standby: &Postgres) {
    lab.sql(
        "UPDATE pgsql_servers SET weight = 7; UPDATE pgsql_users SET max_connections = 9; \
         UPDATE pgsql_query_rules SET match_digest = '^SELECT'; SET admin-web_enabled = false; \
         LOAD ALL TO RUNTIME",
    );
    let before = lab.revision();
    lab.ctl(setup)
        .exits(0)
        .says("Nothing to change")
        .says("Web console:       off");
    lab.ctl_with(setup, PASSWORD)
        .exits(0)
        .says("Nothing to change");
    assert_eq!(lab.revision(), before);

    let third = primary.standby();
    let file = lab.directory.path().join("password");
    fs::write(&file, "demo\n").unwrap();
    let mut more = format!(
        "setup --pgsql {},{} --user demo",
        standby.address(),
        third.address()
    );
    more += &format!(" --password-file {} --dry-run -o json", file.display());
    let refused = lab.ctl(&more).exits(8).json();
    assert!(
        refused["pg_hba"]
            .as_str()
            .unwrap()
            .contains("host all demo"),
        "{refused}"
    );
    let add = format!(
        "setup --pgsql {} --user app --dry-run -o json",
        third.address()
    );
    let plan = wait_for("the third server to stream", PATIENCE, || {
        Some(lab.ctl(&add).json()).filter(|plan| plan["blocked"] == false)
    });
    let tables = plan["changes"]["tables"].as_array().unwrap();
    let summary: Vec<_> = tables
        .iter()
        .map(|it| format!("{} {} {}", it["table"], it["inserted"], it["updated"]))
        .collect();
    assert_eq!(summary, [r#""pgsql_servers" 1 0"#]);
    third.promote();
    lab.ctl(&add).exits(8).says("two writers");
}
