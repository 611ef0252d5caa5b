//! The rounds of `--lose-quorum`. The nodes lose their quorum, and nothing else fails, so any error
//! of a surviving node's client is a violation.

use std::time::{Duration, Instant};

use anyhow::Context as _;
use quorumsql_basics::random::SeededRandom;
use quorumsql_harness::wait::try_eventually;
use quorumsql_wire::sql::quote;
use tokio::time::sleep;

use super::Scenario;
use crate::site::{Host, NODES, POLLING, Product, nodes_besides};

/// The default of `route_lease_ms`, after which only the servers prove the primary.
const LEASE: Duration = Duration::from_secs(3);

#[derive(Clone, Copy, Debug)]
pub(super) struct QuorumLoss {
    /// The one node that is not killed; `None` if all nodes run, and only lose each other.
    survivor: Option<Host>,
    chore: Chore,
}

/// What a DBA has done before the quorum is lost.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Chore {
    Nothing,
    /// No replica receives, as during a backup.
    StopReplicas,
    TurnMonitorOff,
}

impl QuorumLoss {
    /// One round for each chore. With automatic failover, a replica that does not receive stops
    /// commits anyway.
    pub(super) fn each_chore(has_other_tool: bool, dice: &mut SeededRandom) -> Vec<Self> {
        let chores = [Chore::StopReplicas, Chore::TurnMonitorOff, Chore::Nothing];
        let round = |chore| Self {
            survivor: dice.once_in(2).then(|| dice.of(&NODES)),
            chore,
        };
        let is_possible = |chore: &Chore| has_other_tool || *chore != Chore::StopReplicas;
        chores.into_iter().filter(is_possible).map(round).collect()
    }
}

impl Scenario {
    /// Returns the number of violations. After an error, the site is of no further use.
    pub(super) async fn lose_quorum(
        &mut self,
        loss: QuorumLoss,
        length: Duration,
    ) -> anyhow::Result<usize> {
        let began = Instant::now();
        let restarts = match loss.chore {
            Chore::StopReplicas => self.stop_replicas().await?,
            Chore::Nothing | Chore::TurnMonitorOff => Vec::new(),
        };
        if loss.chore == Chore::TurnMonitorOff {
            self.enable_monitor(false).await?;
        }
        let survivors = match loss.survivor {
            Some(survivor) => {
                for node in nodes_besides(survivor) {
                    self.site.cluster.kill(node)?;
                }
                vec![survivor]
            }
            None => {
                for node in &NODES[1..] {
                    self.site.cut_from_nodes(*node).await?;
                }
                NODES.to_vec()
            }
        };
        sleep(LEASE + length).await;
        let mut violations = Vec::new();
        if let Err(error) = self.await_service(&survivors).await {
            violations.push(format!("all work without a quorum: {error:#}"));
        }

        self.site.heal().await?;
        for (replica, sql) in restarts {
            replica.call(&["sql", &sql]).await?;
        }
        if loss.chore == Chore::TurnMonitorOff {
            self.enable_monitor(true).await?;
        }
        let healed = self.await_health().await;
        let errors = self.clients.errors(&survivors, began).into_iter();
        violations.extend(errors.map(|text| format!("no error: {text}")));
        let stale_reads = self.clients.take_stale_reads(|_| false).into_iter();
        violations.extend(stale_reads.map(|text| format!("no stale read: {text}")));
        for violation in &violations {
            println!("BROKEN: {violation}");
        }
        (self.check_writes(|_| false).await).context("no lost write")?;
        healed.context("it heals")?;
        Ok(violations.len())
    }

    /// Returns each replica with the SQL that lets it receive again.
    async fn stop_replicas(&self) -> anyhow::Result<Vec<(Host, String)>> {
        let primary = self.site.wait_writer().await?;
        let mut restarts = Vec::new();
        for &replica in (self.site.servers().iter()).filter(|server| **server != primary) {
            let (stop, start) = if self.site.product() == Product::Postgresql {
                let source = replica.query("SHOW primary_conninfo").await?;
                let set = |conninfo| {
                    let conninfo = quote::pgsql_string(conninfo);
                    format!(
                        "ALTER SYSTEM SET primary_conninfo = {conninfo}; SELECT pg_reload_conf()"
                    )
                };
                (set(""), set(source.trim()))
            } else {
                ("STOP SLAVE".into(), "START SLAVE".into())
            };
            replica.call(&["sql", &stop]).await?;
            restarts.push((replica, start));
        }
        Ok(restarts)
    }

    /// Returns when the change is in force on every node.
    async fn enable_monitor(&self, is_enabled: bool) -> anyhow::Result<()> {
        let module = self.site.product().module();
        let variable = format!("{module}-monitor_enabled");
        let change = format!("SET {variable} = {is_enabled}; LOAD {module} VARIABLES TO RUNTIME");
        self.site.cluster.execute(&change).await?;
        let sql = format!(
            "SELECT 1 FROM runtime_global_variables WHERE variable_name = '{variable}' \
             AND variable_value = '{is_enabled}'"
        );
        for node in NODES {
            try_eventually(&variable, POLLING, async || {
                let rows = crate::site::admin(node, &sql).await?;
                rows.first().map(drop).context("not in force")
            })
            .await?;
        }
        Ok(())
    }
}
