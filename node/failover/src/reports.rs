//! The leader's copy of every node's observations.

use std::collections::{BTreeMap, HashMap};
use std::time::{Duration, Instant};

use quorumsql_topology::decide::Alert;
use quorumsql_topology::verdict::Survey;
use quorumsql_topology::{Domain, DomainId, Observation, ServerId};

use super::message::{Report, Stall};

/// The newest observations, by node id.
#[derive(Debug, Default)]
pub(super) struct Reports(BTreeMap<u64, Observer>);

#[derive(Debug)]
struct Observer {
    /// When the node's last complete report arrived.
    heard: Instant,
    /// The observations, each with its time of arrival.
    observations: HashMap<ServerId, (Instant, Observation)>,
    stalls: Vec<Stall>,
    /// The servers that the node's local overrides name as writers.
    overridden: Vec<ServerId>,
    /// The index from the node's last report, complete or not.
    in_force: u64,
    draining: Vec<(String, usize)>,
}

impl Reports {
    pub(super) fn on_report(&mut self, node: u64, report: Report, now: Instant) {
        let overridden = report.observations.iter().filter(|one| one.2.overridden);
        let overridden = overridden.map(|(server, ..)| server.id()).collect();
        let observations = report
            .observations
            .into_iter()
            .map(|(server, _, observation)| (server.id(), (now, observation)));
        if report.complete {
            self.0.insert(
                node,
                Observer {
                    heard: now,
                    observations: observations.collect(),
                    stalls: report.stalls,
                    overridden,
                    in_force: report.in_force,
                    draining: report.draining,
                },
            );
        } else if let Some(observer) = self.0.get_mut(&node) {
            observer.observations.extend(observations);
            (observer.in_force, observer.draining) = (report.in_force, report.draining);
        }
    }

    /// Whether every reporting node has applied the close at `index`, and has no work left on the
    /// old writer.
    pub(super) fn is_drained(&self, domain: DomainId, index: u64) -> bool {
        let done = (domain.to_string(), 0);
        (self.0.values()).all(|node| node.in_force >= index && node.draining.contains(&done))
    }

    /// The servers that some node's local override names as a writer.
    pub(super) fn overridden(&self) -> Vec<ServerId> {
        let named = self.0.values().flat_map(|observer| &observer.overridden);
        named.cloned().collect()
    }

    pub(super) fn has_heard(&self, node: u64) -> bool {
        self.0.contains_key(&node)
    }

    /// Drops the nodes that have missed three reports in a row and were silent for at least a
    /// second. Such nodes abstain.
    pub(super) fn forget_silent(&mut self, interval: Duration, now: Instant) {
        self.0.retain(|_, observer| {
            now.duration_since(observer.heard) < (3 * interval).max(Duration::from_secs(1))
        });
    }

    /// The voters' observations of a domain's members, with ages as of `now`.
    pub(super) fn survey(&self, domain: &Domain, voters: &[u64], now: Instant) -> Survey {
        let aged = |node: u64, server: &ServerId| {
            let (came, observation) = self.0.get(&node)?.observations.get(server)?;
            let waited = u64::try_from(now.duration_since(*came).as_millis()).unwrap_or(u64::MAX);
            Some((
                node,
                Observation {
                    age_ms: observation.age_ms.saturating_add(waited),
                    ..observation.clone()
                },
            ))
        };
        let servers = domain.servers().map(|server| {
            (
                server.1.clone(),
                voters
                    .iter()
                    .filter_map(|node| aged(*node, &server))
                    .collect(),
            )
        });
        Survey {
            observers: voters.len(),
            at: now,
            servers: servers.collect(),
        }
    }

    /// Returns an alert for each member and cause for which some node reports a write stall.
    pub(super) fn stalls(&self, domain: &Domain) -> Vec<Alert> {
        let alert = |stall: &Stall| {
            let (protocol, address) = stall.server.id();
            let kind =
                stall.cause.parse().ok().filter(|_| {
                    protocol == domain.id.protocol && domain.member(&address).is_some()
                })?;
            Some(Alert {
                kind,
                server: Some(address),
                text: stall.text.clone(),
            })
        };
        let mut alerts: Vec<Alert> = self
            .0
            .values()
            .flat_map(|observer| &observer.stalls)
            .filter_map(alert)
            .collect();
        alerts.sort();
        alerts.dedup_by(|a, b| a.kind == b.kind && a.server == b.server);
        alerts
    }
}
