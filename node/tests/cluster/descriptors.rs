//! Clients take every file descriptor that a node gives them. Further clients get errors, and Raft,
//! health checks and `ctl` go on.

use std::net::TcpStream;

use mysql_async::Conn;
use mysql_async::prelude::Queryable as _;
use quorumsql_harness::cluster::{Demo, PATIENT, binary};
use quorumsql_harness::process;
use quorumsql_harness::wait::PATIENCE;
use tokio_postgres::error::SqlState;

use super::bad_input::raise_descriptor_limit;
use super::support::{
    ADMIN_MYSQL, ADMIN_PGSQL, MYSQL, PGSQL, admin, eventually, execute, pgsql, try_mysql, try_pgsql,
};

const OPEN_FILES: usize = 512;

#[test(flavor = "multi_thread", worker_threads = 2)]
async fn clients_that_take_all_descriptors_stop_neither_raft_nor_ctl() {
    raise_descriptor_limit();
    let mut demo = Demo::start_with(3, &[], &PATIENT);
    let host = demo.host(1);
    let pid = demo.pid(1).to_string();
    let limit =
        |files: usize| process::run(&["prlimit", "--pid", &pid, &format!("--nofile={files}:")]);
    let config = demo
        .node_dir(1)
        .join("quorumsql.toml")
        .display()
        .to_string();
    let program = binary().display().to_string();
    let ctl = |sql: &str| process::run(&[&program, "ctl", "--config", &config, "sql", "-e", sql]);
    let _set = ctl("SET mysql-connect_timeout_server_max = 1000; LOAD MYSQL VARIABLES TO RUNTIME");
    let _set = limit(OPEN_FILES);
    let early = pgsql(&host).await;
    let mut clients = fill_mysql(&host, MYSQL, "demo").await;
    let _others = fill_pgsql(&host, PGSQL, "demo").await;
    let served = take_server_connections(&mut clients).await;
    assert!(served >= 10, "only {served} clients got a server");
    let _operators = (
        fill_mysql(&host, ADMIN_MYSQL, "admin").await,
        fill_pgsql(&host, ADMIN_PGSQL, "admin").await,
    );
    let ports = [MYSQL, PGSQL, ADMIN_MYSQL, ADMIN_PGSQL, 6034, 6035, 6070];
    let silent: Vec<_> = (ports.iter().cycle().take(ports.len() * 100))
        .map(|port| TcpStream::connect((&*host, *port)).expect("the port is open"))
        .collect();

    // Node 2 must connect anew, and without node 3 no change commits unless it has.
    demo.kill(3);
    demo.kill(2);
    demo.restart_with(2, &PATIENT);
    let mut other = admin(&demo.host(2)).await;
    eventually("a commit", PATIENCE, async || {
        let change = "UPDATE mysql_servers SET comment = 'from the other node'";
        other.query_drop(change).await.is_ok()
    })
    .await;
    assert!(ctl("SELECT comment FROM mysql_servers").contains("from the other node"));
    assert_eq!(demo.http(1, "/readyz").map(|(code, _)| code), Some(200));
    let logs = demo.logs(1);
    assert!(
        logs.contains("no file descriptors are left for clients"),
        "{logs}"
    );
    assert!(
        !logs.contains("cannot accept") && !logs.contains("Shunning"),
        "{logs}"
    );
    drop(silent);

    // Connections that have become idle are closed for a client that needs another kind.
    for client in &mut clients[..served] {
        execute(client, &["ROLLBACK"]).await;
    }
    eventually("an answer", PATIENCE, async || {
        early.simple_query("SELECT 1").await.is_ok()
    })
    .await;
}

/// Logs clients in until one is refused as a full MySQL server refuses it.
async fn fill_mysql(host: &str, port: u16, user: &str) -> Vec<Conn> {
    let mut clients = Vec::new();
    while clients.len() < OPEN_FILES {
        match try_mysql(host, port, user, user, None).await {
            Ok(client) => clients.push(client),
            Err(mysql_async::Error::Server(error)) if error.code == 1040 => return clients,
            Err(error) => panic!("client {} of port {port}: {error}", clients.len()),
        }
    }
    panic!("port {port} refuses nobody");
}

async fn fill_pgsql(host: &str, port: u16, user: &str) -> Vec<tokio_postgres::Client> {
    let mut clients = Vec::new();
    while clients.len() < OPEN_FILES {
        match try_pgsql(host, port, user, user).await {
            Ok(client) => clients.push(client),
            Err(error) if error.code() == Some(&SqlState::TOO_MANY_CONNECTIONS) => return clients,
            Err(error) => panic!("client {} of port {port}: {error:?}", clients.len()),
        }
    }
    panic!("port {port} refuses nobody");
}

/// Opens transactions until a client gets no server connection, and returns how many are open.
async fn take_server_connections(clients: &mut [Conn]) -> usize {
    for (served, client) in clients.iter_mut().enumerate() {
        let begun = async {
            client.query_drop("BEGIN").await?;
            client.query_drop("SELECT 1").await
        };
        if let Err(error) = begun.await {
            assert!(error.to_string().contains("Max connect timeout"), "{error}");
            return served;
        }
    }
    panic!("all {} clients got a server connection", clients.len());
}
