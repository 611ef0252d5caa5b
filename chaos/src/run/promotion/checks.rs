//! The invariants of the scenario.

use std::time::{Duration, Instant};

use anyhow::{Context as _, bail, ensure};
use quorumsql_harness::ledger::{self, Write};
use quorumsql_harness::wait::try_eventually;
use tokio::time::sleep;

use super::Scenario;
use crate::site::{Host, NODES, POLLING, Product, Record, SERVERS, SPARE, set_archive_delays};

/// Longer than a cycle of the executor's timeout and a retry.
const QUIET_TIME: Duration = Duration::from_secs(6);

/// The key of the row that a point-in-time restore is to undo. The clients' keys begin at 1.
pub(super) const MISTAKE: u64 = 0;

impl Scenario {
    /// Makes all checks that follow an action, and returns the writer.
    pub(super) async fn check_healed(&mut self, may_rebuild: bool) -> anyhow::Result<Host> {
        set_archive_delays(Duration::from_millis(100), Duration::ZERO)?;
        self.wait_for_writes().await?;
        self.check_ledger().await?;
        // MySQL cannot drop the commits that waited.
        self.wait_until_whole(may_rebuild || self.site.product() == Product::Mysql)
            .await?;
        self.check_quiet().await?;
        let writer = self.check_ledger().await?;
        self.check_consumer(writer).await?;
        writer.call(&["collect_logs"]).await?;
        println!("whole and quiet; the primary is {writer}");
        Ok(writer)
    }

    pub(super) async fn wait_for_writes(&self) -> anyhow::Result<()> {
        let since = Instant::now();
        try_eventually("writes to resume", POLLING, async || {
            for (node, client) in NODES.iter().zip(1..) {
                ensure!(
                    self.ledger.has_written(client, since),
                    "none through {node}"
                );
            }
            Ok(())
        })
        .await
    }

    /// Waits for a status that is `wanted`.
    pub(super) async fn wait_status(
        &self,
        what: &str,
        wanted: impl Fn(&Record) -> bool,
    ) -> anyhow::Result<Record> {
        try_eventually(what, POLLING, async || {
            let status = self.site.status().await?;
            ensure!(wanted(&status), "{status:?}");
            Ok(status)
        })
        .await
    }

    /// Waits until both replicas protect the domain, and no alert is left. The operator steps in
    /// only if the product asks for a rebuild.
    pub(super) async fn wait_until_whole(&mut self, may_rebuild: bool) -> anyhow::Result<()> {
        let mut rebuilt = Vec::new();
        loop {
            let hopeless = try_eventually("a whole domain", POLLING, async || {
                let status = self.site.status().await?;
                let mut servers = SERVERS
                    .into_iter()
                    .filter(|server| !rebuilt.contains(server));
                match servers.find(|server| self.asks_for_rebuild(&status, *server)) {
                    None => self.site.require_whole(&status).await.map(|()| None),
                    found => Ok(found),
                }
            });
            let Some(server) = hopeless.await? else {
                return Ok(());
            };
            ensure!(may_rebuild, "{server} needs a rebuild");
            println!("an operator rebuilds {server}");
            let writer = self.site.wait_writer().await?;
            self.maintain(server, &["clone", writer.0]).await?;
            self.rebuilds += 1;
            rebuilt.push(server);
        }
    }

    /// The first periods may still see the end of the healing, such as a new slot.
    async fn check_quiet(&self) -> anyhow::Result<()> {
        try_eventually("a quiet domain", POLLING, async || {
            let outcome = self.require_quiet().await;
            outcome.inspect_err(|error| println!("not quiet yet: {error:#}"))
        })
        .await
    }

    /// For a while the history gets no entry, and no statement changes a server.
    async fn require_quiet(&self) -> anyhow::Result<()> {
        // The Raft log is no measure: an idle leader appends empty entries.
        let sql = "SELECT max(seq) AS entry FROM failover_decisions";
        for server in SERVERS {
            server.call(&["watch"]).await?;
        }
        let before = self.site.cluster.row(sql).await?;
        sleep(QUIET_TIME).await;
        for server in SERVERS {
            let changes = server.run(&["changes"]).await?;
            ensure!(changes.is_empty(), "{server} has run {changes}");
        }
        let after = self.site.cluster.row(sql).await?;
        let before = before.text("entry");
        let after = after.text("entry");
        ensure!(
            before == after,
            "the history has grown from entry {before} to {after}"
        );
        self.site.require_whole(&self.site.status().await?).await
    }

    /// The writer, which is returned, has every acknowledged write.
    async fn check_ledger(&self) -> anyhow::Result<Host> {
        loop {
            let writer = self.site.wait_writer().await?;
            let outcome = self.require_rows(writer, self.ledger.writes()).await;
            // A server that has lost the writer's role meanwhile lacks the successor's writes.
            if self.site.wait_writer().await? == writer {
                return outcome.map(|()| writer);
            }
        }
    }

    /// The first backup and the archive have every acknowledged write.
    pub(super) async fn check_restore(&self, writer: Host) -> anyhow::Result<()> {
        set_archive_delays(Duration::ZERO, Duration::ZERO)?;
        let writes = self.ledger.writes();
        writer.call(&["flush_archive"]).await?;
        SPARE.call(&["restore"]).await?;
        self.require_rows(SPARE, writes)
            .await
            .context("the restore is incomplete")
    }

    pub(super) async fn require_rows(
        &self,
        server: Host,
        mut writes: Vec<Write>,
    ) -> anyhow::Result<()> {
        for period in &self.discarded {
            writes.retain(|write| !period.contains(&write.answered));
        }
        let rows = server.query(ledger::SELECT).await?;
        if let lost @ [first, ..] = &ledger::missing(&writes, &rows)[..] {
            bail!(
                "{server} lacks {} acknowledged writes, first {first:?}",
                lost.len()
            );
        }
        let is_undone = ledger::ids(&rows).contains(&MISTAKE);
        ensure!(
            !is_undone,
            "{server} has the row that a restore had removed"
        );
        Ok(())
    }
}
