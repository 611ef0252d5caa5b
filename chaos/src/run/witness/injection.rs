//! Begins and ends each fault.

use quorumsql_harness::process::Process;
use quorumsql_harness::wait::try_eventually;
use tokio::sync::OwnedRwLockWriteGuard;
use tokio::task::JoinSet;

use super::Scenario;
use super::accounts::AccountFault;
use super::faults::Fault;
use super::neighbours::{self, Endless};
use crate::site::{Host, NODES, POLLING, SERVERS, Site, nodes_besides};

const CLONE: Host = Host("clone");
const RESTORED: Host = Host("restored");

/// The hosts that a round's faults aim at.
#[derive(Clone, Copy)]
pub(super) struct Victims {
    pub(super) leader: Host,
    pub(super) primary: Host,
    pub(super) replica: Host,
}

/// The things that keep faults alive.
#[derive(Default)]
pub(super) struct Running {
    neighbours: JoinSet<Endless>,
    copies: Vec<Process>,
    quiet_hour: Option<OwnedRwLockWriteGuard<()>>,
    /// The functions that end faults, with their hosts.
    repairs: Vec<(Host, Vec<String>)>,
}

/// Adds the hosts for copies of a node. The servers admit them, as they would a whole subnet.
pub(super) async fn add_hosts(site: &Site) -> anyhow::Result<()> {
    for host in [CLONE, RESTORED] {
        site.network.add(host, ". node.sh").await?;
        for server in SERVERS {
            server.call(&["admit_node", host.0]).await?;
        }
    }
    Ok(())
}

impl Running {
    async fn call(&mut self, hosts: &[Host], begin: &[&str], end: &[&str]) -> anyhow::Result<()> {
        for &host in hosts {
            host.call(begin).await?;
            self.repairs
                .push((host, end.iter().map(|word| (*word).into()).collect()));
        }
        Ok(())
    }

    fn spawn(&mut self, neighbour: impl Future<Output = Endless> + Send + 'static) {
        self.neighbours.spawn(neighbour);
    }

    pub(super) async fn end(mut self, site: &mut Site) -> anyhow::Result<()> {
        if let Some(ended) = self.neighbours.try_join_next() {
            ended?.map_err(|error| error.context("a fault has ended early"))?;
        }
        self.neighbours.shutdown().await;
        self.copies.iter_mut().for_each(Process::kill);
        site.heal().await?;
        for (host, words) in self.repairs.iter().rev() {
            host.call(&Vec::from_iter(words.iter().map(String::as_str)))
                .await?;
        }
        Ok(())
    }
}

impl Scenario {
    pub(super) async fn begin(
        &mut self,
        fault: Fault,
        victims: Victims,
        running: &mut Running,
    ) -> anyhow::Result<()> {
        let Victims {
            leader,
            primary,
            replica,
        } = victims;
        let product = self.site.product();
        let protocol = product.protocol();
        let follower = nodes_besides(leader)[0];
        match fault {
            Fault::DiskPause => {
                running
                    .call(&[leader], &["pause", "disk"], &["resume", "disk"])
                    .await?
            }
            Fault::AllDisksPause => {
                running
                    .call(&NODES, &["pause", "disk"], &["resume", "disk"])
                    .await?
            }
            Fault::NamePause => {
                running
                    .call(&NODES, &["pause", "names"], &["resume", "names"])
                    .await?
            }
            Fault::NodePause => self.site.cluster.pause(leader),
            Fault::NodeClone => {
                leader.call(&["copy_machine", "/run/site/clone"]).await?;
                running.copies.push(CLONE.spawn("run", ""));
            }
            Fault::NodeRevert => {
                leader.call(&["copy_machine", "/run/host/snapshot"]).await?;
                self.change_configuration().await?;
                self.site.cluster.kill(leader)?;
                leader.call(&["revert"]).await?;
                self.site.cluster.heal()?;
            }
            Fault::RestoredBackup => {
                RESTORED.call(&["restore", follower.0]).await?;
                running.copies.push(RESTORED.spawn("run", ""));
            }
            Fault::PrimaryFull => running.spawn(neighbours::fill(product, primary)),
            Fault::ReplicaFull => running.spawn(neighbours::fill(product, replica)),
            Fault::Backup => {
                let locks = protocol.pick(
                    "FLUSH TABLES WITH READ LOCK",
                    "BEGIN; LOCK ledger, tenant1.visits IN ACCESS SHARE MODE",
                );
                running.spawn(neighbours::hold(product, replica, "report", vec![locks]));
            }
            Fault::LongTransaction => {
                let scripts = vec![
                    "BEGIN; INSERT INTO tenant0.visits (id) VALUES (0)",
                    "TRUNCATE tenant0.visits",
                ];
                running.spawn(neighbours::hold(product, primary, "demo", scripts));
            }
            Fault::Migration => {
                let lock = protocol.pick(
                    "LOCK TABLES tenant0.visits WRITE",
                    "BEGIN; ALTER TABLE tenant0.visits ADD more int",
                );
                running.spawn(neighbours::hold(product, primary, "demo", vec![lock]));
                running.spawn(neighbours::migrate(product, follower, self.tenants));
            }
            Fault::ReplicaPause => self.site.freeze_server(replica).await?,
            Fault::ReplicaRestart => running.call(&[replica], &["stop"], &["start"]).await?,
            Fault::LoginFlood => running.spawn(neighbours::flood(product, follower)),
            Fault::Errors => NODES
                .into_iter()
                .for_each(|node| running.spawn(neighbours::raise_all(product, node))),
            Fault::FalseFullDisk => {
                running.quiet_hour = Some(self.clients.rest().await);
                NODES
                    .into_iter()
                    .for_each(|node| running.spawn(neighbours::raise_full_disk(product, node)));
            }
            _ => {}
        }
        if let Some(AccountFault { user, begin, end }) = AccountFault::of(fault, protocol) {
            running
                .call(&[primary], &["sql", &begin], &["sql", &end])
                .await?;
            end_sessions(primary, user).await?;
        }
        Ok(())
    }
}

/// A change of an account affects only new sessions, and reaches the replicas a moment later.
async fn end_sessions(primary: Host, user: &str) -> anyhow::Result<()> {
    let count = "SELECT count(*) FROM bulk";
    let rows = primary
        .query(&format!(
            "INSERT INTO bulk (filler) VALUES ('mark'); {count}"
        ))
        .await?;
    for server in SERVERS {
        try_eventually("the account's change", POLLING, async || {
            anyhow::ensure!(server.query(count).await? == rows);
            Ok(())
        })
        .await?;
        server.call(&["end_sessions", user]).await?;
    }
    Ok(())
}
