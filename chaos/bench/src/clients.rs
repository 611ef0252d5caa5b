//! Clients of our own: admin connections, idle ones that have run one query, and readers of big results.

use std::sync::Arc;

use anyhow::Context as _;
use mysql_async::{Conn, SslOpts};
use quorumsql_harness::demo_client::{DemoClient, mysql_options};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;

use super::rig::{Protocol, Way};

/// Most logins at once: a server with one thread a connection is not to be measured while it drowns.
const LOGINS: usize = 32;

/// Logs in as demo. Only MySQL's client speaks TLS.
pub(crate) async fn connect_over(protocol: Protocol, way: &Way) -> anyhow::Result<DemoClient> {
    if way.tls.is_none() {
        return DemoClient::connect(protocol, &way.host, way.port).await;
    }
    let tls = SslOpts::default().with_danger_accept_invalid_certs(true);
    let options = mysql_options(&way.host, way.port, "demo", Some("demo")).ssl_opts(tls);
    Ok(DemoClient::Mysql(Box::new(Conn::new(options).await?)))
}

/// A client on the MySQL port of the node at `host`.
pub(crate) async fn traffic(host: &str) -> anyhow::Result<Conn> {
    Conn::new(mysql_options(host, 6033, "demo", Some("demo")))
        .await
        .with_context(|| format!("no login on the MySQL port of {host}"))
}

/// `count` connections that have run one query each.
pub(crate) async fn idle(
    protocol: Protocol,
    way: &Way,
    count: usize,
) -> anyhow::Result<Vec<DemoClient>> {
    let places = Arc::new(Semaphore::new(LOGINS));
    let mut logins = JoinSet::new();
    for _ in 0..count {
        let way = way.clone();
        let places = places.clone();
        logins.spawn(async move {
            let _place = places.acquire().await?;
            let mut client = connect_over(protocol, &way).await?;
            client.read("SELECT 1").await?;
            anyhow::Ok(client)
        });
    }
    let mut clients = Vec::with_capacity(count);
    while let Some(client) = logins.join_next().await {
        clients.push(client?.with_context(|| {
            format!(
                "idle client {} of {count} through {}",
                clients.len() + 1,
                way.name
            )
        })?);
    }
    Ok(clients)
}
