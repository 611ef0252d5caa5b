//! The work of a DBA, in the steps that the manual gives.

use std::time::Instant;

use anyhow::ensure;

use super::Scenario;
use super::checks::MISTAKE;
use super::faults::cut_from_servers;
use crate::site::{Host, Product, SERVERS, SPARE, servers_besides};

impl Scenario {
    async fn failover(&self, command: &str) -> anyhow::Result<()> {
        println!("FAILOVER {command}");
        self.site
            .cluster
            .execute(&format!("FAILOVER {command}"))
            .await
    }

    pub(super) async fn begin_downtime(&self, server: Host) -> anyhow::Result<()> {
        let address = self.site.address(server);
        self.failover(&format!(
            "DOWNTIME '{address}' FOR 3600 REASON 'maintenance'"
        ))
        .await
    }

    pub(super) async fn end_downtime(&self, server: Host) -> anyhow::Result<()> {
        self.failover(&format!("END DOWNTIME '{}'", self.site.address(server)))
            .await
    }

    /// Runs a function on a replica, in a downtime.
    pub(super) async fn maintain(&self, replica: Host, work: &[&str]) -> anyhow::Result<()> {
        self.begin_downtime(replica).await?;
        self.wait_status("the replica to leave", |status| {
            !status.text("ackers").contains(replica.0)
        })
        .await?;
        replica.call(work).await?;
        self.end_downtime(replica).await
    }

    pub(super) async fn set_executor_timeout(&self, millis: u32) -> anyhow::Result<()> {
        let sql = format!(
            "SET failover-executor_timeout_ms = {millis}; LOAD FAILOVER VARIABLES TO RUNTIME"
        );
        self.site.cluster.execute(&sql).await
    }

    /// Raises the timeout meanwhile, as the manual says for a slow archive.
    pub(super) async fn switch_over(&self, target: Host) -> anyhow::Result<()> {
        self.set_executor_timeout(10_000).await?;
        let address = self.site.address(target);
        self.failover(&format!("SWITCHOVER HOSTGROUP 10 TO '{address}'"))
            .await?;
        let writer = self.site.wait_writer().await?;
        ensure!(writer == target, "the primary is {writer}");
        self.set_executor_timeout(3000).await
    }

    pub(super) async fn rejoin_by_hand(
        &mut self,
        writer: Host,
        target: Host,
    ) -> anyhow::Result<()> {
        self.site.kill_service(writer);
        self.switch_over(target).await?;
        if self.site.product() == Product::Postgresql {
            let source = self.site.address(target);
            let advice = format!("--source {source}");
            self.wait_status("the advice to rejoin", |status| {
                status.text("alerts").contains(&advice)
            })
            .await?;
            writer.call(&["rejoin", &source]).await?;
        }
        self.wait_until_whole(false).await?;
        self.site.heal().await
    }

    /// The writer keeps its role, and takes writes again before the downtime ends.
    pub(super) async fn restart_writer(&self, writer: Host) -> anyhow::Result<()> {
        self.begin_downtime(writer).await?;
        writer.call(&["restart"]).await?;
        self.wait_for_writes().await?;
        let next = self.site.wait_writer().await?;
        ensure!(
            next == writer,
            "{next} has replaced a primary in maintenance mode (downtime)"
        );
        self.end_downtime(writer).await
    }

    /// Only a copy of `replica` confirms commits, which must end the protection.
    pub(super) async fn run_copy(&mut self, replica: Host, writer: Host) -> anyhow::Result<()> {
        SPARE.call(&["impersonate", replica.0, writer.0]).await?;
        cut_from_servers(&self.site, writer).await?;
        self.wait_status("the copy to end the protection", |status| {
            status.text("protected") == "0"
        })
        .await?;
        SPARE.call(&["wipe"]).await?;
        self.site.heal().await
    }

    /// Undoes a mistake by the manual's runbook.
    pub(super) async fn restore_domain(&mut self, writer: Host) -> anyhow::Result<()> {
        let point = Instant::now();
        let name = format!("point{}", self.discarded.len());
        writer.call(&["mark", &name]).await?;
        writer
            .query(&format!("INSERT INTO ledger VALUES ({MISTAKE})"))
            .await?;
        self.consumer = None;
        self.failover("FREEZE HOSTGROUP 10").await?;
        for server in [writer].into_iter().chain(servers_besides(writer)) {
            server.call(&["stop"]).await?;
        }
        self.discarded.push(point..Instant::now());
        writer.call(&["restore_to", &name]).await?;
        if self.site.product() == Product::Postgresql {
            self.wait_status("the new timeline's alert", |status| {
                status.text("alerts").contains("no promotion has begun")
            })
            .await?;
        }
        // After the adoption, commits wait for a replica, and MySQL's clone would wait for them.
        for replica in servers_besides(writer) {
            replica.call(&["clone", writer.0]).await?;
        }
        let address = self.site.address(writer);
        self.failover(&format!("PROMOTE '{address}' IN HOSTGROUP 10 FORCE"))
            .await?;
        self.failover("UNFREEZE HOSTGROUP 10").await?;
        self.wait_until_whole(false).await?;
        self.start_consumer(writer).await
    }

    /// Afterwards the replicas must be able to connect again.
    pub(super) async fn change_password(&mut self, writer: Host) -> anyhow::Result<()> {
        let password = format!("new secret {}", self.dice.below(1_000_000));
        writer
            .call(&["change_password", "executor", &password])
            .await?;
        for server in SERVERS.into_iter().chain([SPARE]) {
            server.call(&["store_password", &password]).await?;
        }
        let module = self.site.product().module();
        let sql = format!(
            "SET {module}-executor_password = '{password}'; LOAD {module} VARIABLES TO RUNTIME"
        );
        self.site.cluster.execute(&sql).await?;
        writer.call(&["end_senders"]).await
    }
}
