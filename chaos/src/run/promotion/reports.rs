//! Reports and backups, which hold up the replicas' replay unless the executor ends them.

use std::time::Duration;

use anyhow::ensure;
use quorumsql_harness::demo_client::DemoClient;
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::site::{Host, Product, servers_besides};

/// The pause before a job that has failed or was ended runs again.
const RETRY: Duration = Duration::from_secs(10);
/// The time between two statements of a job.
const PACE: Duration = Duration::from_millis(500);

/// The jobs of one round, which run until this value is dropped.
pub(super) struct Reports {
    _jobs: JoinSet<()>,
}

impl Reports {
    /// Returns when each replica has its report. `backup` is the server that is backed up.
    pub(super) async fn start(
        product: Product,
        writer: Host,
        backup: Host,
    ) -> anyhow::Result<Self> {
        let mut jobs = JoinSet::new();
        for server in servers_besides(writer) {
            let lock = match product {
                Product::Postgresql => "BEGIN; SELECT count(*) FROM sales",
                // The lock that backup tools take.
                _ if server == backup => "FLUSH TABLES WITH READ LOCK",
                _ => "BEGIN; SELECT count(*) FROM ledger LOCK IN SHARE MODE",
            };
            let mut session = take_lock(product, server, lock).await;
            jobs.spawn(async move {
                loop {
                    if let Ok(mut client) = session {
                        while require_replica(product, &mut client).await.is_ok() {
                            sleep(PACE).await;
                        }
                    }
                    sleep(RETRY).await;
                    session = take_lock(product, server, lock).await;
                }
            });
        }
        if product == Product::Postgresql {
            // The replay of this lock waits for the reports.
            writer.query("TRUNCATE sales").await?;
            jobs.spawn(back_up(backup));
        }
        Ok(Self { _jobs: jobs })
    }
}

async fn take_lock(product: Product, server: Host, lock: &str) -> anyhow::Result<DemoClient> {
    let mut client = DemoClient::connect_as(
        product.protocol(),
        server.0,
        product.server_port(),
        "report",
    )
    .await?;
    require_replica(product, &mut client).await?;
    for sql in lock.split("; ") {
        client.read(sql).await?;
    }
    Ok(client)
}

/// A lock that has outlasted a promotion would block the ledger's writes.
async fn require_replica(product: Product, client: &mut DemoClient) -> anyhow::Result<()> {
    let sql = match product {
        Product::Postgresql => "SELECT 1 WHERE pg_is_in_recovery()",
        Product::Mariadb | Product::Mysql => {
            "SELECT 1 FROM DUAL WHERE @@read_only NOT IN ('0', 'OFF')"
        }
    };
    ensure!(client.read(sql).await? > 0, "the server is no replica");
    Ok(())
}

/// A slow `pg_basebackup`, whose output nobody keeps.
async fn back_up(server: Host) {
    loop {
        let _may_fail = server.call(&["slow_backup"]).await;
        sleep(RETRY).await;
    }
}
