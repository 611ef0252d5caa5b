//! Rebuilds by the hosts' services, with the faults that they must survive.

use anyhow::ensure;
use quorumsql_harness::wait::try_eventually;

use super::Scenario;
use super::faults::cut_from_servers;
use crate::site::{Host, NODES, POLLING, Product};

impl Scenario {
    pub(super) async fn order_rebuild(&self, server: Host, options: &[&str]) -> anyhow::Result<()> {
        let address = self.site.address(server);
        let words = [&["ctl", "failover", "rebuild", &address], options].concat();
        try_eventually("the order", POLLING, async || NODES[0].call(&words).await).await
    }

    pub(super) async fn wait_alert(&self, text: &str) -> anyhow::Result<()> {
        let status = self
            .wait_status(text, |status| status.text("alerts").contains(text))
            .await?;
        println!("{}", status.text("alerts"));
        Ok(())
    }

    /// Waits until the order has ended, the server confirms commits, and its old data is gone.
    pub(super) async fn wait_rebuilt(&self, server: Host) -> anyhow::Result<()> {
        self.wait_status("a complete copy", |status| {
            ["stage ordered", "stage copy"]
                .iter()
                .all(|it| !status.text("alerts").contains(it))
        })
        .await?;
        self.wait_status("the end of the rebuild", |status| {
            status.text("ackers").contains(server.0) && !status.text("alerts").contains(", stage ")
        })
        .await?;
        let left = server.run(&["old_data"]).await?;
        ensure!(left.is_empty(), "{server} still has {left}");
        self.require_replica_rows(server).await
    }

    async fn require_replica_rows(&self, server: Host) -> anyhow::Result<()> {
        let writes = self.ledger.writes();
        try_eventually("the copy's rows", POLLING, async || {
            self.require_rows(server, writes.clone()).await
        })
        .await
    }

    /// Restarts the service with further keys in its section `[rebuild]`.
    pub(super) async fn configure_rebuilds(
        &mut self,
        server: Host,
        keys: &str,
    ) -> anyhow::Result<()> {
        self.site.kill_service(server);
        server.write("etc/rebuild.toml", keys)?;
        self.site.heal().await
    }

    pub(super) async fn set_min_copies(&self, count: u8) -> anyhow::Result<()> {
        let sql =
            format!("UPDATE failover_domains SET min_copies = {count}; LOAD FAILOVER TO RUNTIME");
        self.site.cluster.execute(&sql).await
    }

    /// Orders a rebuild, and returns in the middle of its copy.
    async fn begin_stalled_copy(&self, replica: Host, writer: Host) -> anyhow::Result<()> {
        self.site.network.cut_soon(writer, replica).await?;
        self.order_rebuild(replica, &[]).await?;
        self.wait_alert(&format!("copying from {}: ", self.site.address(writer)))
            .await
    }

    /// Data that may be wanted outlasts the rebuild, and kill -9 of the service.
    pub(super) async fn rebuild_wanted(
        &mut self,
        replica: Host,
        writer: Host,
    ) -> anyhow::Result<()> {
        let sql = format!("FAILOVER REBUILD '{}' DISCARD", self.site.address(writer));
        try_eventually("a refusal", POLLING, async || {
            let answer = format!("{:?}", self.site.cluster.ask(&sql).await);
            ensure!(answer.contains("it is the primary"), "{answer}");
            Ok(())
        })
        .await?;
        self.maintain(replica, &["diverge"]).await?;
        let is_postgresql = self.site.product() == Product::Postgresql;
        let reason = if is_postgresql {
            "system identifier"
        } else {
            "errant"
        };
        self.wait_alert(reason).await?;
        self.begin_stalled_copy(replica, writer).await?;
        self.site.kill_service(replica);
        self.site.heal().await?;
        self.wait_alert("Its old data is kept").await?;
        self.wait_alert(reason).await?;
        replica.call(&["delete_old_data"]).await?;
        self.wait_rebuilt(replica).await
    }

    pub(super) async fn rebuild_empty(&mut self, replica: Host) -> anyhow::Result<()> {
        self.maintain(replica, &["wipe"]).await?;
        self.configure_rebuilds(replica, &replica.run(&["restore_keys"]).await?)
            .await?;
        self.order_rebuild(replica, &[]).await?;
        self.wait_rebuilt(replica).await?;
        self.configure_rebuilds(replica, "").await
    }

    /// Takes the steps of docs/operate/rebuild-a-server.md#add-a-database-host.
    pub(super) async fn add_new_host(&mut self, host: Host) -> anyhow::Result<()> {
        let module = self.site.product().module();
        self.site.kill_service(host);
        self.maintain(host, &["become_new_host"]).await?;
        let removal = format!(
            "DELETE FROM {module}_servers WHERE hostname = '{host}'; LOAD {module} SERVERS TO RUNTIME"
        );
        self.site.cluster.execute(&removal).await?;

        let command = self.site.list_empty_host().await?;
        let sql = format!(
            "SELECT count(DISTINCT hostname) || ' ' || count(DISTINCT use_ssl || '/' || max_connections) \
             || ' ' || min(use_ssl) AS kinds FROM {module}_servers"
        );
        let rows = self.site.cluster.row(&sql).await?;
        ensure!(rows.text("kinds") == "3 1 1", "the rows differ: {rows:?}");

        let wrong = format!("{command} --user nobody");
        let refusal = format!("{:?}", host.run(&["set_up_service", &wrong]).await);
        ensure!(refusal.contains("nothing was changed"), "{refusal}");
        let set_up = async || host.run(&["set_up_service", &command]).await;
        let printed = try_eventually("the service's files", POLLING, set_up).await?;
        println!("{printed}");
        ensure!(printed.contains("ctl failover rebuild"), "{printed}");
        self.site.heal().await?;

        self.order_rebuild(host, &[]).await?;
        self.wait_rebuilt(host).await?;
        host.call(&["forget_setup"]).await
    }

    /// MySQL's clone waits for unconfirmed commits, so the manual lowers `min_copies` first.
    pub(super) async fn rebuild_all(&self, replicas: &[Host]) -> anyhow::Result<()> {
        for &replica in replicas {
            replica.call(&["wipe"]).await?;
        }
        self.wait_alert("Commits wait").await?;
        self.set_min_copies(1).await?;
        for &replica in replicas {
            self.order_rebuild(replica, &[]).await?;
            self.wait_rebuilt(replica).await?;
        }
        self.set_min_copies(2).await
    }

    pub(super) async fn rebuild_without_room(&self, replica: Host) -> anyhow::Result<()> {
        self.maintain(replica, &["mount_small_disk"]).await?;
        self.order_rebuild(replica, &[]).await?;
        self.wait_alert("stage ordered: no room").await?;
        self.require_replica_rows(replica).await?;
        self.order_rebuild(replica, &["--discard"]).await?;
        self.wait_rebuilt(replica).await?;
        self.maintain(replica, &["unmount_small_disk"]).await
    }

    pub(super) async fn fill_disk_during_rebuild(
        &mut self,
        replica: Host,
        writer: Host,
    ) -> anyhow::Result<()> {
        self.maintain(replica, &["mount_small_disk"]).await?;
        replica.call(&["leave_room", "1000"]).await?;
        self.wait_until_whole(false).await?;
        self.begin_stalled_copy(replica, writer).await?;
        replica.call(&["leave_room", "1"]).await?;
        self.site.heal().await?;
        self.wait_alert("stage copy: no room").await?;
        replica.call(&["leave_room", "1000"]).await?;
        self.wait_rebuilt(replica).await?;
        self.maintain(replica, &["unmount_small_disk"]).await
    }

    /// The old data returns, and the server catches up with it.
    pub(super) async fn withdraw_rebuild(
        &mut self,
        replica: Host,
        writer: Host,
    ) -> anyhow::Result<()> {
        self.begin_stalled_copy(replica, writer).await?;
        let release = format!("FAILOVER RELEASE '{}'", self.site.address(replica));
        self.site.cluster.execute(&release).await?;
        replica.call(&["retry", "has_no_old_data"]).await?;
        self.site.heal().await?;
        replica.call(&["start"]).await?;
        self.wait_rebuilt(replica).await
    }

    pub(super) async fn crash_during_rebuild(
        &mut self,
        replica: Host,
        writer: Host,
    ) -> anyhow::Result<()> {
        self.set_min_copies(1).await?;
        self.begin_stalled_copy(replica, writer).await?;
        self.site.kill_host(writer).await?;
        self.wait_rebuilt(replica).await?;
        self.set_min_copies(2).await?;
        self.site.heal().await
    }

    /// A writer that cannot rejoin returns without an operator, and keeps its extra commit aside.
    pub(super) async fn crash_beyond_rejoin(&mut self, writer: Host) -> anyhow::Result<()> {
        // A longer stall than the timeout would end the protection.
        let timeout = |ms: u32| {
            format!("SET failover-executor_timeout_ms = {ms}; LOAD FAILOVER VARIABLES TO RUNTIME")
        };
        self.site.cluster.execute(&timeout(30_000)).await?;
        self.site.kill_service(writer);
        cut_from_servers(&self.site, writer).await?;
        writer.call(&["crash_with_extra_commit"]).await?;
        self.wait_for_writes().await?;
        self.site.cluster.execute(&timeout(3000)).await?;
        writer.call(&["prevent_rejoin"]).await?;
        let sql = "SELECT count(*) AS orders FROM failover_decisions WHERE evidence LIKE '%rebuilt by its host%'";
        let before = self.site.cluster.row(sql).await?;
        self.configure_rebuilds(writer, "automatic_per_day = 10")
            .await?;
        try_eventually("the host's own order", POLLING, async || {
            ensure!(
                self.site.cluster.row(sql).await? != before,
                "{}",
                writer.service_log(1)
            );
            Ok(())
        })
        .await?;
        self.wait_alert("Its old data is kept").await?;
        writer.call(&["delete_old_data"]).await?;
        self.wait_rebuilt(writer).await
    }
}
