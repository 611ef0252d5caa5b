//! KILL, `pg_terminate_backend` and cancel requests that reach a different node than the session's,
//! as happens behind a load balancer.

use std::sync::Arc;
use std::time::Duration;

use mysql_async::prelude::Queryable;
use parking_lot::Mutex;
use quorumsql_harness::client::pgsql_login;
use quorumsql_harness::cluster::{Demo, PATIENT};
use quorumsql_harness::servers::{MariaDb, Postgres};
use quorumsql_harness::wait::equal;
use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};

use super::lock_holders;
use super::support::{
    MYSQL, PGSQL, admin, eventually, execute, mysql, one, pg_one, pgsql, python, try_mysql,
    try_pgsql,
};

/// More than any test waits for.
const LONG: u32 = 120;
const PATIENCE: Duration = Duration::from_secs(30);

fn pairs() -> impl Iterator<Item = (usize, usize)> {
    (1..=3).flat_map(|owner| {
        (1..=3)
            .filter(move |other| *other != owner)
            .map(move |other| (owner, other))
    })
}

pub(super) fn code(error: mysql_async::Error) -> u16 {
    match error {
        mysql_async::Error::Server(error) => error.code,
        other => panic!("{other}"),
    }
}

#[test(flavor = "multi_thread", worker_threads = 2)]
async fn a_kill_finds_its_session_on_every_node() {
    let server = MariaDb::start(1, &[]);
    let _guest = server.root("CREATE USER guest@'%' IDENTIFIED BY 'guest'");
    let demo = Demo::start_with(3, &["--mysql", &server.address()], &PATIENT);
    let mut operator = admin(&demo.host(1)).await;
    let guest = "INSERT INTO mysql_users (username, password, default_hostgroup) VALUES ('guest', 'guest', 10)";
    execute(
        &mut operator,
        &[guest, "LOAD MYSQL USERS TO RUNTIME WAIT ALL 60000"],
    )
    .await;
    step!(every_form_of_kill_is_forwarded(&demo, &server).await);
    step!(lock_holders::ids_agree_and_kill_takes_them(&demo).await);
    step!(lock_holders::only_a_lock_keeps_the_connection(&demo).await);
    step!(lock_holders::an_id_of_two_servers_is_refused(&demo).await);
}

async fn every_form_of_kill_is_forwarded(demo: &Demo, server: &MariaDb) {
    for (owner, other) in pairs() {
        let mut victim = mysql(&demo.host(owner)).await;
        let mut killer = mysql(&demo.host(other)).await;
        let id = victim.id();
        let sleeping = tokio::spawn(async move {
            let ended = victim.query_drop(format!("SELECT SLEEP({LONG})")).await;
            (victim, ended)
        });
        let running =
            "SELECT COUNT(*) FROM information_schema.processlist WHERE info LIKE 'SELECT SLEEP%'";
        eventually("the statement to run", PATIENCE, async || {
            equal(server.root(running).trim(), "1")
        })
        .await;
        killer
            .query_drop(format!("KILL QUERY {id}"))
            .await
            .expect("the session is there");
        let (mut victim, ended) = sleeping.await.expect("no panic");
        assert_eq!(ended.map_err(code), Err(1317), "{owner} by way of {other}");
        victim
            .query_drop("SELECT 1")
            .await
            .expect("the session goes on");

        let mut guest = try_mysql(&demo.host(other), MYSQL, "guest", "guest", None)
            .await
            .expect("a login");
        assert_eq!(
            guest.query_drop(format!("KILL {id}")).await.map_err(code),
            Err(1095),
            "another user"
        );
        assert_eq!(
            killer
                .query_drop(format!("KILL {}", id ^ 1 << 23))
                .await
                .map_err(code),
            Err(1094),
            "nobody"
        );
        assert_eq!(
            killer
                .query_drop(format!("KILL {}", id | 64 << 24))
                .await
                .map_err(code),
            Err(1094),
            "no member has that slot"
        );
        killer
            .query_drop(format!("KILL {id}"))
            .await
            .expect("the session is there");
        assert!(
            victim.query_drop("SELECT 1").await.is_err(),
            "{owner} by way of {other}"
        );

        let mut victim = mysql(&demo.host(owner)).await;
        command_kill(&demo.host(other), victim.id());
        assert!(
            victim.query_drop("SELECT 1").await.is_err(),
            "COM_PROCESS_KILL: {owner} by way of {other}"
        );
    }
}

/// Sends COM_PROCESS_KILL, which our Rust client does not have.
fn command_kill(host: &str, id: u32) {
    let text = format!(
        "import pymysql; pymysql.connect(host='{host}', port={MYSQL}, user='demo', password='demo').kill({id})"
    );
    python(&text, &[]);
}

#[test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cancel_request_finds_its_session_on_every_node() {
    let server = Postgres::start(&[]);
    let demo = Demo::start_with(3, &["--pgsql", &server.address()], &PATIENT);
    let node = Arc::new(Mutex::new(String::new()));
    let balancer = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let port = balancer.local_addr().expect("it is bound").port();
    let chosen = Arc::clone(&node);
    tokio::spawn(async move {
        while let Ok((mut client, _)) = balancer.accept().await {
            let host = chosen.lock().clone();
            tokio::spawn(async move {
                let mut server = TcpStream::connect((host, PGSQL)).await?;
                copy_bidirectional(&mut client, &mut server).await
            });
        }
    });
    for (owner, other) in pairs() {
        *node.lock() = demo.host(owner);
        let settings = format!("host=127.0.0.1 port={port} user=demo password=demo dbname=demo");
        let client = pgsql_login(&settings).await.expect("a login");
        let cancel = client.cancel_token();
        let sleeping = tokio::spawn(async move {
            let ended = client
                .simple_query(&format!("SELECT pg_sleep({LONG})"))
                .await;
            (client, ended.map(drop))
        });
        *node.lock() = demo.host(other);
        let running = "SELECT count(*) FROM pg_stat_activity WHERE state = 'active' AND query LIKE 'SELECT pg_sleep%'";
        eventually("the statement to run", PATIENCE, async || {
            equal(server.root("postgres", running).trim(), "1")
        })
        .await;
        cancel
            .cancel_query(tokio_postgres::NoTls)
            .await
            .expect("it is taken");
        let (client, ended) = sleeping.await.expect("no panic");
        let error = ended.expect_err("it was cancelled");
        assert_eq!(
            error.code(),
            Some(&tokio_postgres::error::SqlState::QUERY_CANCELED),
            "{owner} by way of {other}: {error}"
        );
        client
            .simple_query("SELECT 1")
            .await
            .expect("the session goes on");

        let mut operator = admin(&demo.host(owner)).await;
        let killer = pgsql(&demo.host(other)).await;
        let victim = try_pgsql(&demo.host(owner), PGSQL, "demo", "sbtest")
            .await
            .expect("a login");
        let id = one(
            &mut operator,
            "SELECT SessionID FROM stats_pgsql_processlist WHERE database = 'sbtest'",
        )
        .await;
        assert_eq!(
            pg_one(&killer, &format!("SELECT pg_cancel_backend({id})")).await,
            "t",
            "{owner} by way of {other}"
        );
        victim
            .simple_query("SELECT 1")
            .await
            .expect("the session goes on");
        let mut namesake = mysql(&demo.host(other)).await;
        assert_eq!(
            namesake
                .query_drop(format!("KILL {id}"))
                .await
                .map_err(code),
            Err(1094),
            "a MySQL user is another account"
        );
        assert_eq!(
            pg_one(&killer, &format!("SELECT pg_terminate_backend({id})")).await,
            "t",
            "{owner} by way of {other}"
        );
        assert!(
            victim.simple_query("SELECT 1").await.is_err(),
            "{owner} by way of {other}"
        );
    }
}
