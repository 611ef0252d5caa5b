//! Plays scripts against a cluster under load, and collects what is left in the end.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use quorumsql_harness::process::Signal;
use quorumsql_harness::wait::try_eventually;

use super::cluster::Cluster;
use super::control::{POLLING, status};
use super::fault::Fault;
use super::fill::fill_log;
use super::history::{Episode, History, Resources, Sample, Scope};
use super::invariants::resources;
use super::links::PROTOCOLS;
use super::node::Node;
use super::recorder::Recorder;
use super::scenario::{Schedule, Script, ScriptStep};
use super::workloads::Workloads;

/// A client counts as served after so many transactions in a row.
const SERVED: usize = 3;

pub(super) struct ScriptDriver {
    workloads: Workloads,
    cluster: Cluster,
    recorder: Arc<Recorder>,
    /// The faults in force, and since when.
    faults: Vec<(Fault, Duration)>,
    /// The nodes whose clients may see errors, and since when.
    outages: BTreeMap<usize, Duration>,
}

impl ScriptDriver {
    /// Starts the workloads; each client waits for about `pause` between two operations.
    pub(super) fn start(cluster: Cluster, seed: u64, pause: Duration) -> Self {
        let recorder = Arc::new(Recorder::new());
        let mut workloads =
            Workloads::start(&cluster.template.layout, recorder.clone(), seed, pause);
        if let Some(access) = &cluster.access {
            workloads.start_features(access);
        }
        Self {
            workloads,
            cluster,
            recorder,
            faults: Vec::new(),
            outages: BTreeMap::new(),
        }
    }

    /// Plays the first round, and further scripts until `length` has passed or the cluster does not recover.
    pub(super) async fn run(
        mut self,
        schedule: Schedule,
        length: Duration,
        scope: Scope,
    ) -> History {
        let recorder = self.recorder.clone();
        recorder.failure(self.play_all(schedule, length, scope).await);
        // Heal also after a failure, because the other invariants may show the cause.
        recorder.failure(self.heal().await);
        recorder.failure(self.workloads.stop().await);
        self.end_outages();
        recorder.history().length = recorder.now();
        recorder.failure(
            self.cluster
                .ledger()
                .map(|rows| recorder.history().ledger = rows),
        );
        recorder.failure(
            self.cluster
                .final_states()
                .await
                .map(|states| recorder.history().final_states = states),
        );
        for node in &mut self.cluster.nodes {
            recorder.failure(node.end(Signal::KILL));
        }
        std::mem::take(&mut *recorder.history())
    }

    async fn play_all(
        &mut self,
        mut schedule: Schedule,
        mut length: Duration,
        scope: Scope,
    ) -> anyhow::Result<()> {
        self.recover().await?;
        let before = self.resources().await?;
        self.workloads.start_guests(self.cluster.template.clone());
        self.play_each(schedule.first_round()).await?;
        if scope == Scope::Soak {
            length += self.reach_caps().await?;
        }
        let recorder = self.recorder.clone();
        let further = std::iter::repeat_with(|| schedule.next_round())
            .flatten()
            .take_while(|_| recorder.now() < length);
        self.play_each(further).await?;
        self.workloads.stop_guests().await?;
        if self.cluster.features.is_some() {
            return Ok(());
        }
        // Idle connections and freed pages are given back with a delay. If they never are, the invariant reports the last sample.
        let _judged_later = try_eventually("resources to be released", POLLING, async || {
            let after = self.resources().await?;
            let mut history = recorder.history();
            history.resources = before.iter().copied().zip(after).collect();
            resources::check(&history)
        })
        .await;
        Ok(())
    }

    /// Follows the first round, which restarts all nodes and so empties their caches. Returns the time taken.
    async fn reach_caps(&self) -> anyhow::Result<Duration> {
        let start = self.recorder.now();
        self.recorder.event("== filling the Raft log".into());
        fill_log(&self.cluster.nodes[0].host).await?;
        self.recorder.history().samples.clear();
        Ok(self.recorder.now() - start)
    }

    async fn play_each(&mut self, scripts: impl IntoIterator<Item = Script>) -> anyhow::Result<()> {
        for script in scripts {
            self.play(&script)
                .await
                .with_context(|| format!("in scenario {}", script.scenario))?;
            self.sample().await?;
        }
        Ok(())
    }

    async fn play(&mut self, script: &Script) -> anyhow::Result<()> {
        let term = self.cluster.transfer_leadership(script.leader).await?;
        let start = self.recorder.now();
        self.recorder.event(format!(
            "== {}, with node {} as the leader",
            script.scenario, script.leader
        ));
        for step in &script.steps {
            match step {
                ScriptStep::Inject(fault) => self.inject(fault).await?,
                ScriptStep::Hold(length) => tokio::time::sleep(*length).await,
                ScriptStep::AwaitTraffic => self.await_traffic().await?,
                ScriptStep::AwaitWrite => self.await_write(None, self.recorder.now()).await?,
                ScriptStep::Heal => self.heal().await?,
                ScriptStep::Transfer(node) => drop(self.cluster.transfer_leadership(*node).await?),
            }
        }
        self.recover().await?;
        let elections = status(&self.cluster.node(script.leader).host)
            .await?
            .term
            .saturating_sub(term);
        self.recorder.event(format!(
            "all nodes work; elections in {}: {elections}",
            script.scenario
        ));
        self.recorder.history().episodes.push(Episode {
            scenario: script.scenario.to_string(),
            time: start..self.recorder.now(),
            elections,
        });
        Ok(())
    }

    async fn inject(&mut self, fault: &Fault) -> anyhow::Result<()> {
        self.recorder.event(fault.to_string());
        self.begin_outage(fault.outage());
        self.faults.push((fault.clone(), self.recorder.now()));
        fault.inject(&mut self.cluster, &self.workloads).await
    }

    async fn heal(&mut self) -> anyhow::Result<()> {
        while let Some((fault, since)) = self.faults.pop() {
            self.begin_outage(fault.outage_at_healing());
            fault.heal(&mut self.cluster, &self.workloads).await?;
            self.recorder
                .history()
                .faults
                .push((since..self.recorder.now(), fault.to_string()));
            if self.faults.is_empty() {
                self.recorder.event("healed".into());
            }
        }
        Ok(())
    }

    /// Waits until every node takes admin writes and serves its clients. From then on no error is excused.
    async fn recover(&mut self) -> anyhow::Result<()> {
        let since = self.recorder.now();
        for node in 1..=self.cluster.nodes.len() {
            self.cluster.node(node).ensure_running()?;
            self.await_write(Some(node), since).await?;
        }
        self.await_traffic().await?;
        self.end_outages();
        Ok(())
    }

    /// Waits for an admin write that began after `since`, on `node` or on any.
    async fn await_write(&self, node: Option<usize>, since: Duration) -> anyhow::Result<()> {
        let place = node.map_or_else(|| "any node".into(), |node| format!("node {node}"));
        try_eventually(&format!("an admin write on {place}"), POLLING, async || {
            let history = self.recorder.history();
            let mut writes = history
                .admin_in(&(since..Duration::MAX))
                .iter()
                .filter(|write| write.is_acknowledged());
            ensure!(
                writes.any(
                    |write| write.invoked > since && node.is_none_or(|node| node == write.node)
                ),
                "none was acknowledged"
            );
            Ok(())
        })
        .await
    }

    async fn await_traffic(&self) -> anyhow::Result<()> {
        let since = self.recorder.now()..Duration::MAX;
        let serving = (1..=self.cluster.nodes.len()).filter(|node| {
            self.faults
                .iter()
                .all(|(fault, _)| fault.outage() != Some(*node))
        });
        for (node, protocol) in serving.flat_map(|node| PROTOCOLS.map(|protocol| (node, protocol)))
        {
            try_eventually(
                &format!("node {node} to serve its {protocol:?} client"),
                POLLING,
                async || {
                    let history = self.recorder.history();
                    let own = history
                        .traffic_in(&since)
                        .iter()
                        .rev()
                        .filter(|done| (done.node, done.protocol) == (node, protocol));
                    let last: Vec<_> = own.take(SERVED).map(|done| &done.result).collect();
                    ensure!(
                        last.iter().filter(|result| result.is_ok()).count() == SERVED,
                        "its last results are {last:?}"
                    );
                    Ok(())
                },
            )
            .await?;
        }
        Ok(())
    }

    fn begin_outage(&mut self, node: Option<usize>) {
        if let Some(node) = node {
            self.outages.entry(node).or_insert(self.recorder.now());
        }
    }

    fn end_outages(&mut self) {
        let now = self.recorder.now();
        self.recorder.history().outages.extend(
            std::mem::take(&mut self.outages)
                .into_iter()
                .map(|(node, since)| (node, since..now)),
        );
    }

    /// With all features, records the nodes' footprints, and the counters of the clients and of node 1.
    async fn sample(&self) -> anyhow::Result<()> {
        let Cluster {
            features: Some(features),
            nodes,
            ..
        } = &self.cluster
        else {
            return Ok(());
        };
        let mut sample = try_eventually("a sample", POLLING, async || {
            Ok(Sample {
                at: self.recorder.now(),
                footprints: nodes
                    .iter()
                    .map(Node::footprint)
                    .collect::<Result<_, _>>()?,
                counters: features.counters(&nodes[0].host).await?,
            })
        })
        .await?;
        for (node, footprint) in nodes.iter().zip(&sample.footprints) {
            self.recorder
                .event(format!("{} has {footprint}", node.name));
        }
        let mut history = self.recorder.history();
        sample.counters.extend(history.successes.clone());
        history.samples.push(sample);
        Ok(())
    }

    async fn resources(&self) -> anyhow::Result<Vec<Resources>> {
        let mut all = Vec::new();
        for node in &self.cluster.nodes {
            all.push(node.resources().await?);
        }
        Ok(all)
    }
}
