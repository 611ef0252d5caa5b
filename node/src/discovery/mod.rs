//! Keeps the rows of `*_servers` in step with the discovery sources, on the leader only.
//!
//! `answer` asks a source, `quorumsql_topology::discovery` says which rows may be removed, and
//! `change` commits the difference in one transaction. The other nodes see an ordinary revision.

mod answer;
mod change;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::{StreamExt as _, stream};
use quorumsql_config::ServerAddress;
use quorumsql_monitor::Monitor;
use quorumsql_raft::Consensus;
use quorumsql_runtime::{DiscoveryFault, Effective, Runtime};
use quorumsql_store::discovery::comment;
use quorumsql_topology::discovery::{Absences, MAX_SERVERS, Source, SourceKind, may_remove};

use self::answer::Listed;
use self::change::Difference;

/// How often a node with sources checks whether it leads, and whether a source is due.
const TICK: Duration = Duration::from_millis(100);
/// The longest interval for an Aurora source. The monitor already asks Aurora, so reading the
/// answer here costs nothing.
const AURORA_INTERVAL: Duration = Duration::from_secs(1);
/// The most concurrent DNS lookups. Clients' connections also need the resolver.
const LOOKUPS: usize = 4;

/// The task of discovery.
pub(crate) struct Discovery {
    consensus: Consensus,
    runtime: Arc<Runtime>,
    monitor: Monitor,
    /// The sources in force, while this node leads.
    watched: BTreeMap<Source, Watch>,
}

/// The state of a source between two lookups.
#[derive(Default)]
struct Watch {
    asked_at: Option<Instant>,
    /// The last answer; empty if the source has failed.
    listed: Listed,
    absences: Absences,
    fault: Option<DiscoveryFault>,
}

impl Discovery {
    pub(crate) fn new(consensus: Consensus, runtime: Arc<Runtime>, monitor: Monitor) -> Self {
        Self {
            consensus,
            runtime,
            monitor,
            watched: BTreeMap::new(),
        }
    }

    /// Runs until the node ends.
    pub(crate) async fn run(mut self) {
        let mut changes = self.runtime.watch();
        loop {
            let effective = Arc::clone(&changes.borrow_and_update());
            let sources = &effective.committed.sources;
            let leads = !sources.is_empty() && self.leads();
            self.watched
                .retain(|source, _| leads && sources.contains(source));
            if leads {
                self.follow_due_sources(&effective).await;
            }
            let faults = (self.watched.iter())
                .filter_map(|(source, watch)| Some((source.clone(), watch.fault.clone()?)));
            self.runtime.set_discovery_faults(faults.collect());
            if !sources.is_empty() {
                tokio::time::sleep(TICK).await;
            } else if changes.changed().await.is_err() {
                return;
            }
        }
    }

    fn leads(&self) -> bool {
        let term = self.consensus.status().term;
        self.consensus.confirmed_leader(term).is_some()
    }

    async fn follow_due_sources(&mut self, effective: &Effective) {
        let mut questions = Vec::new();
        for source in &effective.committed.sources {
            let interval = match source.kind {
                SourceKind::Dns => source.interval,
                SourceKind::Aurora => source.interval.min(AURORA_INTERVAL),
            };
            let watch = self.watched.entry(source.clone()).or_default();
            if watch.asked_at.is_none_or(|at| at.elapsed() >= interval) {
                watch.asked_at = Some(Instant::now());
                questions.push(answer::ask(source, effective, &self.monitor));
            }
        }
        let answers: Vec<_> = stream::iter(questions).buffered(LOOKUPS).collect().await;
        for (source, answer) in answers {
            let mut watch = self.watched.remove(source).unwrap_or_default();
            let silence = answer.as_ref().err().cloned().map(DiscoveryFault::NoAnswer);
            watch.listed = answer.unwrap_or_default();
            let fault = silence.or(self.follow(source, &mut watch).await.err());
            if fault.is_some() && fault != watch.fault {
                tracing::warn!(source = source.name, ?fault, "discovery fails");
            }
            watch.fault = fault;
            self.watched.insert(source.clone(), watch);
        }
    }

    /// Commits the changes that follow from the source's last answer.
    async fn follow(&self, source: &Source, watch: &mut Watch) -> Result<(), DiscoveryFault> {
        // The previous source may have changed the rows.
        let effective = self.runtime.current().await;
        if !effective.committed.sources.contains(source) {
            return Ok(());
        }
        let mark = comment(&source.name);
        let rows = effective.committed.rows_of(source).into_iter();
        let own: BTreeSet<ServerAddress> = rows
            .filter(|row| row.comment == mark && row.address.port == source.port)
            .map(|row| row.address.clone())
            .collect();
        let mut removed = (watch.absences).overdue(source, &own, &watch.listed, Instant::now());
        removed.retain(|server| self.may_remove(&effective, source, server));
        let mut added = self.unknown(&effective, source, &watch.listed);
        let room = MAX_SERVERS.saturating_sub(own.len() - removed.len());
        let is_full = added.len() > room;
        added.truncate(room);
        if !added.is_empty() || !removed.is_empty() {
            let difference = Difference {
                source: source.clone(),
                effective,
                added,
                removed,
            };
            let committed = difference.commit(&self.consensus).await;
            committed.map_err(DiscoveryFault::Refused)?;
        }
        if is_full {
            return Err(DiscoveryFault::TooManyServers);
        }
        Ok(())
    }

    /// The listed servers that have no row, either by address or by a name that resolves to that
    /// address.
    fn unknown(
        &self,
        effective: &Effective,
        source: &Source,
        listed: &Listed,
    ) -> Vec<ServerAddress> {
        let mut known = BTreeSet::new();
        for row in effective.committed.rows_of(source) {
            let ServerAddress { host, port } = &row.address;
            known.insert((host.to_ascii_lowercase(), *port));
            // The source's own name can resolve to any of the source's servers.
            if !host.eq_ignore_ascii_case(&source.name) {
                let seen = (self.monitor).observation(&(source.protocol, row.address.clone()));
                let address = seen.and_then(|seen| seen.local.probed_at);
                known.extend(address.map(|address| (address.to_string(), *port)));
            }
        }
        let is_new =
            |it: &&ServerAddress| !known.contains(&(it.host.to_ascii_lowercase(), it.port));
        listed.iter().filter(is_new).cloned().collect()
    }

    fn may_remove(&self, effective: &Effective, source: &Source, server: &ServerAddress) -> bool {
        let hostgroups = effective.committed.hostgroups_of(source);
        // A promoted replica moves from the readers' name to the writer's.
        let is_listed_elsewhere = self.watched.iter().any(|(other, watch)| {
            other.protocol == source.protocol
                && hostgroups.contains(&other.hostgroup)
                && watch.listed.contains(server)
        });
        let takes_writes = |writer: &ServerAddress| {
            let seen = self.monitor.observation(&(source.protocol, writer.clone()));
            seen.is_some_and(|it| it.fresh_facts().and_then(|it| it.read_only()) == Some(false))
        };
        let domain = effective.committed.domain_of(source);
        !is_listed_elsewhere
            && domain.is_none_or(|it| may_remove(effective.states.of(it), server, takes_writes))
    }
}
