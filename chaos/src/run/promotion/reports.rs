//! Reports and backups, which hold up the replicas' replay unless the executor ends them.

use std::process::Stdio;
use std::time::Duration;

use anyhow::ensure;
use quorumsql_harness::servers::{Postgres, Product};
use tokio::process::Command;
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::bench::clients::Client;
use crate::bench::rig::Protocol;

/// The pause before a job that has failed or was ended runs again.
const RETRY: Duration = Duration::from_secs(10);
/// The time between two statements of a job.
const PACE: Duration = Duration::from_millis(500);

/// The jobs of one round, which run until this value is dropped.
pub(super) struct Reports {
    _jobs: JoinSet<()>,
}

impl Reports {
    /// Returns when each replica has its report. `backup` is the port of the server that is backed up.
    pub(super) async fn start(
        product: Product,
        writer: u16,
        replicas: &[u16],
        backup: u16,
    ) -> anyhow::Result<Self> {
        let mut jobs = JoinSet::new();
        for &port in replicas {
            let lock = match product {
                Product::Postgres => "BEGIN; SELECT count(*) FROM sales",
                // The lock that backup tools take.
                _ if port == backup => "FLUSH TABLES WITH READ LOCK",
                _ => "BEGIN; SELECT count(*) FROM ledger LOCK IN SHARE MODE",
            };
            let mut session = take_lock(product, port, lock).await;
            jobs.spawn(async move {
                loop {
                    if let Ok(mut client) = session {
                        while require_replica(product, &mut client).await.is_ok() {
                            sleep(PACE).await;
                        }
                    }
                    sleep(RETRY).await;
                    session = take_lock(product, port, lock).await;
                }
            });
        }
        if product == Product::Postgres {
            // The replay of this lock waits for the reports.
            let mut client = Client::connect(Protocol::Pgsql, "127.0.0.1", writer).await?;
            client.read("TRUNCATE sales").await?;
            jobs.spawn(back_up(backup));
        }
        Ok(Self { _jobs: jobs })
    }
}

async fn take_lock(product: Product, port: u16, lock: &str) -> anyhow::Result<Client> {
    let protocol = match product {
        Product::Postgres => Protocol::Pgsql,
        Product::MariaDb | Product::Mysql => Protocol::Mysql,
    };
    let mut client = Client::connect_as(protocol, "127.0.0.1", port, "report").await?;
    require_replica(product, &mut client).await?;
    for sql in lock.split("; ") {
        client.read(sql).await?;
    }
    Ok(client)
}

/// A lock that has outlasted a promotion would block the ledger's writes.
async fn require_replica(product: Product, client: &mut Client) -> anyhow::Result<()> {
    let sql = match product {
        Product::Postgres => "SELECT 1 WHERE pg_is_in_recovery()",
        Product::MariaDb | Product::Mysql => {
            "SELECT 1 FROM DUAL WHERE @@read_only NOT IN ('0', 'OFF')"
        }
    };
    ensure!(client.read(sql).await? > 0, "the server is no replica");
    Ok(())
}

/// A slow `pg_basebackup`, whose output nobody keeps.
async fn back_up(port: u16) {
    loop {
        let source = format!("host=127.0.0.1 port={port} user=report password=report");
        let mut command = Command::new(Postgres::client_program("pg_basebackup"));
        command.args(["-d", &source, "-D-", "-Ft", "-Xnone", "-cfast", "-r512k"]);
        command.stdout(Stdio::null()).stderr(Stdio::null());
        let _may_fail = command.kill_on_drop(true).status().await;
        sleep(RETRY).await;
    }
}
