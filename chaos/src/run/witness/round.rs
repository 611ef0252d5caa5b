//! One round: the faults, the verdict on their time, and the checks that the cluster has healed.

use std::collections::BTreeSet;
use std::time::{Duration, Instant, UNIX_EPOCH};

use anyhow::{Context as _, ensure};
use quorumsql_harness::ledger;
use quorumsql_harness::wait::try_eventually;
use tokio::time::{sleep, timeout};

use super::clients::Habit;
use super::faults::{Fault, Faults};
use super::injection::{Running, Victims};
use super::{Scenario, verdict};
use crate::site::{Host, NODES, POLLING, Record, admin, nodes_besides, servers_besides};

/// The writer's name is no evidence, because the role may move twice.
const LAST_REVOCATION: &str = "/* linearizable */ SELECT seq, reason FROM failover_decisions WHERE action = 'revoke' ORDER BY seq DESC LIMIT 1";
const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);
const ANSWER_LIMIT: Duration = Duration::from_secs(5);

impl Scenario {
    /// Returns the number of violations. After an error, the site is of no further use.
    pub(super) async fn play(
        &mut self,
        faults: &Faults,
        length: Duration,
    ) -> anyhow::Result<usize> {
        let primary = self.site.wait_writer().await?;
        let leader = try_eventually("a leader", POLLING, async || {
            self.site.cluster.leader().await.context("none")
        })
        .await?;
        let victims = Victims {
            leader,
            primary,
            replica: servers_besides(primary)[0],
        };
        let revocation = self.site.cluster.ask(LAST_REVOCATION).await?;
        let began = Instant::now();
        let mut running = Running::default();
        for &fault in &faults.0 {
            self.begin(fault, victims, &mut running).await?;
        }
        let watched = watch(nodes_besides(leader)[0], length);
        let alarms = if faults
            .0
            .iter()
            .any(|fault| matches!(fault, Fault::DiskPause | Fault::AllDisksPause))
        {
            // Without a change, nothing may need the disk.
            tokio::join!(watched, timeout(ANSWER_LIMIT, self.change_configuration())).0
        } else {
            watched.await
        };
        running.end(&mut self.site).await?;
        let ended = Instant::now();
        let healed = self.await_health().await;

        let rest = self.clients.rest().await;
        let mut requests = self.clients.requests(began);
        requests.retain(|request| !(faults.stop_victim() && request.node == Some(leader)));
        if faults.may_end_both_proofs() {
            let is_refusal = |error: &String| error.contains("strong read refused");
            requests.retain(|request| !request.error.as_ref().is_some_and(is_refusal));
        }
        let mut violations = verdict::harm(&requests);
        violations.extend(verdict::silence(&requests, &alarms, ended));
        if let Ok(last) = self.site.cluster.ask(LAST_REVOCATION).await
            && last != revocation
        {
            violations.push(format!("no harm: {primary} was deposed: {last:?}"));
        }
        violations
            .iter()
            .for_each(|text| println!("BROKEN: {text}"));
        healed.context("it heals")?;
        println!(
            "{}; healed after {} s",
            verdict::summary(&requests),
            ended.elapsed().as_secs()
        );

        self.fail_over().await.context("it heals")?;
        drop(rest);
        self.await_health().await.context("after a failover")?;
        Ok(violations.len())
    }

    /// Puts a change in force on all nodes.
    pub(super) async fn change_configuration(&self) -> anyhow::Result<()> {
        let module = self.site.product().module();
        let now = UNIX_EPOCH.elapsed()?.as_millis();
        let script = format!(
            "UPDATE {module}_users SET comment = '{now}'; LOAD {module} USERS TO RUNTIME WAIT ALL 10000"
        );
        self.site.cluster.execute(&script).await
    }

    /// Waits until writes work and no problem is left. A change of the configuration comes last,
    /// because it could help the nodes.
    pub(super) async fn await_health(&self) -> anyhow::Result<()> {
        let since = Instant::now();
        try_eventually(
            "writes, and a status without problems",
            POLLING,
            async || {
                for node in NODES {
                    let problems = problems(node).await?;
                    ensure!(problems.is_empty(), "{node} lists {problems:?}");
                }
                let status = self.site.status().await?;
                ensure!(
                    status.text("protected") == "1" && status.text("rehearsal") == "ready",
                    "{status:?}"
                );
                self.clients.set_primary(self.site.writer().await?);
                let mut requests = self.clients.requests(since);
                requests
                    .retain(|request| request.habit == Habit::Writer && request.error.is_none());
                let served: BTreeSet<_> = requests.iter().map(|request| request.node).collect();
                ensure!(served.len() > NODES.len(), "only {served:?} take writes");
                Ok(())
            },
        )
        .await?;
        self.change_configuration().await
    }

    /// Kills the primary, and checks that its successor has every acknowledged write.
    async fn fail_over(&mut self) -> anyhow::Result<()> {
        let old = self.site.wait_writer().await?;
        self.site.kill_host(old).await?;
        let new = try_eventually("a failover", POLLING, async || {
            let writer = self.site.writer().await?;
            ensure!(writer != old);
            Ok(writer)
        })
        .await?;

        let mut lost = self.clients.acknowledged();
        let stored = ledger::ids(&new.query(ledger::SELECT).await?);
        lost.retain(|id| !stored.contains(id));
        ensure!(
            lost.is_empty(),
            "{new} lacks the acknowledged writes {lost:?}"
        );
        self.clients.set_primary(new);
        self.site.heal().await
    }
}

async fn problems(node: Host) -> anyhow::Result<Vec<Record>> {
    let sql = "SELECT kind, summary, cause FROM stats_problems WHERE severity <> 'info'";
    timeout(ANSWER_LIMIT, admin(node, sql)).await?
}

/// Prints each kind of problem that `node` lists, and returns the times at which it has listed any.
async fn watch(node: Host, length: Duration) -> Vec<Instant> {
    let began = Instant::now();
    let mut kinds = BTreeSet::new();
    let mut alarms = Vec::new();
    while began.elapsed() < length {
        for problem in problems(node).await.unwrap_or_default() {
            alarms.push(Instant::now());
            let [kind, summary, cause] =
                ["kind", "summary", "cause"].map(|column| problem.text(column));
            if kinds.insert(kind.to_owned()) {
                println!(
                    "at {} s, {kind}: {summary} {cause}",
                    began.elapsed().as_secs()
                );
            }
        }
        sleep(SAMPLE_INTERVAL).await;
    }
    alarms
}
