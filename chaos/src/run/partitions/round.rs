//! One round: the leader is placed, the fault strikes and ends, and the invariants are checked.

use std::time::{Duration, Instant};

use anyhow::{Context as _, bail};
use quorumsql_harness::ledger;
use quorumsql_harness::wait::{Polling, try_eventually};
use tokio::time::sleep;

use super::faults::{Fault, Kind, Place};
use super::{Scenario, other_tool};
use crate::site::{Host, NODES, POLLING, SERVERS};

/// The longest outage of the majority's clients: several times a failover with an election.
const OUTAGE: Polling = Polling::every_ms(100, Duration::from_secs(45));

/// The node and the server of one host. The site gives each an address, and cuts them off together.
#[derive(Clone, Copy)]
struct Zone {
    node: Host,
    /// `None` on the witness.
    server: Option<Host>,
}

/// The zones in the order of [`Place`].
struct Places(Vec<Zone>);

impl Places {
    fn new(servers: &[Host], primary: Host) -> Self {
        let zone = |(node, server)| Zone {
            node,
            server: servers.contains(&server).then_some(server),
        };
        let mut zones: Vec<_> = NODES.into_iter().zip(SERVERS).map(zone).collect();
        zones.sort_by_key(|zone| zone.server != Some(primary));
        Self(zones)
    }

    fn zone(&self, place: Place) -> Zone {
        self.0[place as usize]
    }

    fn hosts(&self, places: impl IntoIterator<Item = Place>) -> Vec<Host> {
        let zones = places.into_iter().map(|place| self.zone(place));
        let hosts = zones.flat_map(|zone| [Some(zone.node), zone.server]);
        hosts.flatten().collect()
    }
}

impl Scenario {
    /// Returns the number of violations. After an error, the site is of no further use.
    pub(super) async fn play(&mut self, fault: Fault, length: Duration) -> anyhow::Result<usize> {
        let primary = self.site.wait_writer().await?;
        let places = Places::new(self.site.servers(), primary);
        let leader = places.zone(fault.leader).node;
        self.place_leader(leader).await?;
        println!("the primary is {primary}, and {leader} leads");

        self.strike(fault, &places).await?;
        if let Some(tool) = &mut self.other_tool
            && (fault.victim, fault.peer) == (Place::Primary, None)
        {
            let replica = places.zone(Place::Replica).server;
            tool.promote(replica.context("no replica")?).await?;
        }
        let spared: Vec<_> = fault
            .spared()
            .map(|place| places.zone(place).node)
            .collect();
        let mut violations = Vec::new();
        if let Err(error) = self.watch_majority(&spared, length).await {
            print!("{}", self.site.describe().await);
            violations.push(format!("a majority works: {error:#}"));
        }

        self.site.heal().await?;
        let ended = Instant::now();
        if let Some(tool) = &mut self.other_tool {
            tool.repair(&self.site).await?;
        }
        let healed = self.await_health().await;
        let is_excused = |at| self.other_tool.as_ref().is_some_and(|it| it.may_lose(at));
        let stale_reads = self.clients.take_stale_reads(is_excused).into_iter();
        violations.extend(stale_reads.map(|text| format!("no stale read: {text}")));
        for violation in &violations {
            println!("BROKEN: {violation}");
        }
        self.check_writes(is_excused)
            .await
            .context("no lost write")?;
        healed.context("it heals")?;
        println!("whole after {} s", ended.elapsed().as_secs());
        Ok(violations.len())
    }

    async fn place_leader(&self, node: Host) -> anyhow::Result<()> {
        try_eventually("the leader's transfer", POLLING, async || {
            if self.site.cluster.leader().await != Some(node) {
                node.call(&["ctl", "transfer-leadership", "--to", node.0])
                    .await?;
            }
            Ok(())
        })
        .await?;
        self.await_health().await
    }

    async fn strike(&mut self, fault: Fault, places: &Places) -> anyhow::Result<()> {
        let site = &mut self.site;
        let victim = places.hosts([fault.victim]);
        let lost = places.hosts(fault.lost());
        match fault.kind {
            Kind::Mute | Kind::OneWay => site.network.cut_one_way(&victim, &lost).await?,
            Kind::Deafen => site.network.cut_one_way(&lost, &victim).await?,
            Kind::Isolate | Kind::Link | Kind::PowerOff | Kind::Pause => {
                site.network.cut(&victim, &lost).await?;
            }
        }
        for place in [Some(fault.victim), fault.peer].into_iter().flatten() {
            site.cluster.avoid(places.zone(place).node);
        }
        let Zone { node, server } = places.zone(fault.victim);
        if fault.kind == Kind::PowerOff {
            site.cluster.kill(node)?;
            if let Some(server) = server {
                site.kill_host(server).await?;
            }
        } else if fault.kind == Kind::Pause {
            site.cluster.pause(node);
            if let Some(server) = server {
                site.freeze_server(server).await?;
            }
        }
        Ok(())
    }

    /// The clients of `nodes` are served again, and still are after `length`.
    async fn watch_majority(&self, nodes: &[Host], length: Duration) -> anyhow::Result<()> {
        let outage = self.await_service(nodes).await?;
        println!("served after {:.1} s", outage.as_secs_f32());
        sleep(length).await;
        self.await_service(nodes).await.map(drop)
    }

    pub(super) async fn await_service(&self, nodes: &[Host]) -> anyhow::Result<Duration> {
        let since = Instant::now();
        let is_served = async || self.clients.require_service(nodes, since);
        try_eventually("writes and reads", OUTAGE, is_served).await?;
        Ok(since.elapsed())
    }

    /// Waits until all clients are served, and the domain is ready for the next fault.
    pub(super) async fn await_health(&self) -> anyhow::Result<()> {
        let since = Instant::now();
        try_eventually("a whole domain", POLLING, async || {
            match self.other_tool {
                Some(_) => other_tool::require_whole(&self.site).await?,
                None => self.site.require_whole(&self.site.status().await?).await?,
            }
            self.clients.require_service(&NODES, since)
        })
        .await
    }

    pub(super) async fn check_writes(
        &self,
        is_excused: impl Fn(Instant) -> bool,
    ) -> anyhow::Result<()> {
        let mut writes = self.clients.ledger.writes();
        writes.retain(|write| !is_excused(write.answered));
        let writer = self.site.wait_writer().await?;
        let rows = writer.query(ledger::SELECT).await?;
        if let lost @ [first, ..] = &ledger::missing(&writes, &rows)[..] {
            bail!(
                "{writer} lacks {} acknowledged writes, first {first:?}",
                lost.len()
            );
        }
        if let lost @ [first, ..] = &self.marks.lost(writer, is_excused).await?[..] {
            bail!(
                "{writer} lacks {} acknowledged writes, first {first}",
                lost.len()
            );
        }
        Ok(())
    }
}
