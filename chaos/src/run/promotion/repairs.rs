//! Broken replicas. Each action causes one kind of fault. The cluster must name that kind and refuse
//! `ready`, and the printed remedy or the host's service must mend the replica.

use anyhow::{Context as _, ensure};
use quorumsql_harness::wait::try_eventually;

use super::Scenario;
use crate::site::{Host, POLLING, Product, Record};

/// The state of a standby that is past the fork when its service finds it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Standby {
    Running,
    Crashed,
}

/// The text of the alerts from `problem` on.
fn alerts_from<'a>(status: &'a Record, problem: &str) -> Option<&'a str> {
    Some(status.text("alerts").split_once(problem)?.1)
}

impl Scenario {
    fn is_postgresql(&self) -> bool {
        self.site.product() == Product::Postgresql
    }

    /// Waits for an alert that says "it `problem`", and returns the text from its remedy on.
    async fn wait_diagnosis(&self, problem: &str) -> anyhow::Result<String> {
        let is_named = |status: &Record| {
            alerts_from(status, problem).is_some() && status.text("rehearsal") != "ready"
        };
        let status = self.wait_status(problem, is_named).await?;
        let alerts = status.text("alerts");
        println!("{alerts}");
        ensure!(
            !alerts.contains("was writable") && !alerts.contains("FAILOVER RELEASE"),
            "the replica is taken for a former primary"
        );
        let rest = alerts_from(&status, problem).unwrap_or_default();
        let (_, remedy) = rest.split_once("To do: ").context("no remedy")?;
        Ok(remedy.to_owned())
    }

    /// Orders the rebuild that `remedy` names.
    async fn follow_rebuild(&self, replica: Host, remedy: &str) -> anyhow::Result<()> {
        let command = format!("failover rebuild {}", self.site.address(replica));
        ensure!(remedy.contains(&command), "the remedy is {remedy}");
        self.order_rebuild(replica, &[]).await
    }

    /// Like [`Self::follow_rebuild`], where the old data must be kept.
    async fn follow_rebuild_that_keeps(&self, replica: Host, remedy: &str) -> anyhow::Result<()> {
        self.follow_rebuild(replica, remedy).await?;
        self.wait_alert("Its old data is kept").await?;
        replica.call(&["remove_old_data"]).await?;
        self.wait_rebuilt(replica).await
    }

    pub(super) async fn break_connection(&self, replica: Host, writer: Host) -> anyhow::Result<()> {
        writer.call(&["refuse_replica", replica.0]).await?;
        writer.call(&["end_senders"]).await?;
        let remedy = self.wait_diagnosis("it cannot connect to").await?;
        let cause = if self.is_postgresql() {
            "pg_hba.conf"
        } else {
            "the failover user"
        };
        ensure!(remedy.contains(cause), "the remedy is {remedy}");
        writer.call(&["admit_replica", replica.0]).await
    }

    pub(super) async fn break_applier(&self, replica: Host, writer: Host) -> anyhow::Result<()> {
        if self.is_postgresql() {
            return self.drift(replica, "drift_replay").await;
        }
        let insert = "INSERT INTO demo.bulk VALUES (4000000, 'twice')";
        replica.call(&["unlogged", insert]).await?;
        writer.call(&["sql", insert]).await?;
        self.wait_status("the replica to leave", |status| {
            !status.text("ackers").contains(replica.0)
        })
        .await?;
        let remedy = self.wait_diagnosis("it cannot apply").await?;
        let (_, sql) = (remedy.split_once("run on the replica: ")).context("no statement")?;
        let delete = "DELETE FROM demo.bulk WHERE id = 4000000";
        replica.call(&["unlogged", delete]).await?;
        let sql = sql.split(". ").next().unwrap_or(sql);
        replica.call(&["sql", sql]).await?;
        writer.call(&["sql", delete]).await
    }

    /// Returns the remedy for a replica that was stopped while the writer removed its log.
    async fn outrun(&self, replica: Host, writer: Host) -> anyhow::Result<String> {
        self.maintain(replica, &["miss_log", writer.0]).await?;
        self.wait_diagnosis("is quarantined: it lacks").await
    }

    pub(super) async fn break_log(&self, replica: Host, writer: Host) -> anyhow::Result<()> {
        let remedy = self.outrun(replica, writer).await?;
        self.follow_rebuild(replica, &remedy).await?;
        self.wait_rebuilt(replica).await
    }

    /// A host that has opted in rebuilds its replica without an operator.
    pub(super) async fn break_log_and_wait(
        &mut self,
        replica: Host,
        writer: Host,
    ) -> anyhow::Result<()> {
        self.outrun(replica, writer).await?;
        self.configure_rebuilds(replica, "automatic_per_day = 10")
            .await?;
        self.wait_rebuilt(replica).await?;
        self.configure_rebuilds(replica, "").await
    }

    /// The writer dies with commits that only `replica` has, as in a zone that is cut off.
    pub(super) async fn break_by_fork(
        &mut self,
        [writer, replica, acker]: [Host; 3],
        standby: Standby,
    ) -> anyhow::Result<()> {
        self.set_min_copies(1).await?;
        self.begin_downtime(replica).await?;
        self.wait_status("the replica to leave", |status| {
            !status.text("ackers").contains(replica.0)
        })
        .await?;
        // A longer stall than the timeout would end the protection.
        self.set_executor_timeout(30_000).await?;
        self.site.kill_service(writer);
        self.site.kill_service(replica);
        self.site.network.cut(&[acker], &[writer]).await?;
        writer.call(&["crash_with_extra_commit"]).await?;
        self.site.kill_host(writer).await?;
        self.wait_for_writes().await?;
        self.set_executor_timeout(3000).await?;
        if standby == Standby::Crashed {
            // The restartpoint writes the pages that the standby could otherwise forget.
            replica.call(&["restart_and_crash"]).await?;
        }
        self.end_downtime(replica).await?;

        if standby == Standby::Running {
            let problem = "is quarantined: it is past the fork";
            let remedy = self.wait_diagnosis(problem).await?;
            if !self.is_postgresql() {
                self.site.heal().await?;
                self.follow_rebuild_that_keeps(replica, &remedy).await?;
                return self.set_min_copies(2).await;
            }
            ensure!(remedy.starts_with("the agent on its host rewinds it"));
        }
        self.site.heal().await?;
        self.wait_until_whole(false).await?;
        try_eventually("the report of the rewind", POLLING, async || {
            let log = replica.service_log(20);
            ensure!(log.contains("discarded the WAL"), "{log}");
            Ok(())
        })
        .await?;
        self.set_min_copies(2).await
    }

    /// A former PostgreSQL primary, or a MySQL or MariaDB replica with a transaction of its own.
    pub(super) async fn break_by_writes(
        &mut self,
        replica: Host,
        writer: Host,
    ) -> anyhow::Result<()> {
        if self.is_postgresql() {
            self.rejoin_by_hand(writer, replica).await
        } else {
            self.drift(replica, "drift_leftover").await
        }
    }

    pub(super) async fn break_identity(&self, replica: Host) -> anyhow::Result<()> {
        self.maintain(replica, &["join_other_cluster"]).await?;
        let problem = "it belongs to another cluster than the primary (";
        let remedy = self.wait_diagnosis(problem).await?;
        self.follow_rebuild_that_keeps(replica, &remedy).await
    }
}
