//! A `pgbouncer.ini` with all that leads a client to another database or account.

use std::fs;

use quorumsql_harness::wait::wait_for;

use crate::lab::{Answer, LIMIT, Lab, value};

pub(crate) async fn aliases_forced_users_and_lookups_work(lab: &Lab) {
    let _ = lab.server.root(
        "postgres",
        "CREATE ROLE reader LOGIN PASSWORD 'r'; CREATE ROLE lookup LOGIN SUPERUSER PASSWORD 'l';
         CREATE ROLE ann LOGIN PASSWORD 'a'; CREATE ROLE far LOGIN PASSWORD 'f'",
    );
    let directory = lab.demo.node_dir(1).join("data/import");
    let port = lab.server.port;
    let ini = format!(
        "[databases]
         shop = host=127.0.0.1 port={port} dbname=demo
         shop_ro = host=127.0.0.1 port={port} dbname=demo user=reader password=r min_pool_size=2 reserve_pool=1
         jobs = host=127.0.0.1 port={port} dbname=demo pool_mode=session
         [pgbouncer]
         pool_mode = transaction
         auth_type = hba
         auth_hba_file = hba.conf
         auth_file = users.txt
         auth_dbname = shop_ro
         auth_user = lookup"
    );
    let hba = "host all far 127.0.0.0/8 reject\nhost all all 0.0.0.0/0 scram-sha-256\n";
    let users = "\"demo\" \"demo\"\n\"lookup\" \"l\"\n\"far\" \"f\"\n";
    fs::create_dir_all(&directory).unwrap();
    for (name, text) in [
        ("pgbouncer.ini", &*ini),
        ("hba.conf", hba),
        ("users.txt", users),
    ] {
        fs::write(directory.join(name), text).unwrap();
    }
    lab.console(
        1,
        "IMPORT PGBOUNCER CONFIG FROM 'pgbouncer.ini' IGNORE WARNINGS FORCE; RELOAD",
    );

    let who = "SELECT session_user || ' in ' || current_database()";
    let looked_up = lab.login(2, ("ann", "a"), "shop").await.unwrap();
    assert_eq!(value(&looked_up, who).await, "ann in demo");
    let forced = lab.client(3, "shop_ro").await;
    assert_eq!(value(&forced, who).await, "reader in demo");
    for (account, database) in [
        (("demo", "demo"), "sbtest"),
        (("far", "f"), "shop"),
        (("reader", "wrong"), "shop"),
    ] {
        assert!(
            lab.login(2, account, database).await.is_err(),
            "{account:?} in {database}"
        );
    }
    let entry = [
        ("name", "shop_ro"),
        ("database", "demo"),
        ("force_user", "reader"),
        ("reserve_pool", "3"),
    ];
    lab.await_row(1, "SHOW DATABASES", &entry);
    lab.await_row(
        1,
        "SHOW POOLS",
        &[("database", "shop_ro"), ("user", "demo"), ("sv_idle", "2")],
    );

    // The console goes by the clients' names.
    lab.try_console(1, "PAUSE shpo")
        .assert_fails("no such database: shpo");
    lab.console(1, "PAUSE shop_ro");
    let forced = tokio::spawn(async move { value(&forced, "SELECT 1").await });
    let is_waiting = || {
        lab.console(1, "SHOW CLIENTS")
            .into_iter()
            .find(|row| row["state"] == "waiting")
    };
    assert_eq!(
        wait_for("a waiting client", LIMIT, is_waiting)["database"],
        "shop_ro"
    );
    assert_eq!(value(&looked_up, "SELECT 1").await, "1");
    lab.console(2, "RESUME shop_ro");
    assert_eq!(forced.await.unwrap(), "1");
}

pub(crate) async fn a_pause_waits_for_the_end_of_a_pooled_session(lab: &Lab) {
    let session = lab.client(3, "jobs").await;
    value(&session, "SELECT 1").await;
    let mut pause = lab.psql(1, "admin", "pgbouncer", "PAUSE jobs");
    let paused = [("name", "jobs"), ("pool_mode", "session"), ("paused", "1")];
    lab.await_row(3, "SHOW DATABASES", &paused);
    assert_eq!(value(&session, "SELECT 2").await, "2");
    assert!(pause.try_wait().unwrap().is_none());
    drop(session);
    assert!(Answer::of(pause).is_ok);

    lab.console(1, "SET pgsql-ignore_pause = true; RELOAD");
    assert_eq!(value(&lab.client(2, "jobs").await, "SELECT 3").await, "3");
}
