//! The leader's copy of every node's observations.

use std::collections::{BTreeMap, HashMap};
use std::time::{Duration, Instant};

use quorumsql_servers::pool::StallCause;
use quorumsql_topology::decide::Alert;
use quorumsql_topology::leadership::Links;
use quorumsql_topology::verdict::Survey;
use quorumsql_topology::{Domain, DomainId, Observation, ServerId};

use super::drain::Waves;
use super::incidents::Incidents;
use super::message::{DrainOrder, Report, ReportedServer, Stall};
use super::sessions::unconfirmed;

/// The newest observations, by node id.
#[derive(Debug, Default)]
pub(super) struct Reports {
    observers: BTreeMap<u64, Observer>,
    /// Outlasts a node's silence, so that a short stall does not cost a known transaction.
    drains: BTreeMap<u64, Drains>,
    /// The first phases of drains, by the domain's display name.
    waves: BTreeMap<String, Waves>,
    pub(super) incidents: Incidents,
}

/// A node's last report about the cutovers that drain, and about the first phases of all drains.
#[derive(Debug)]
struct Drains {
    in_force: u64,
    blockers: Vec<(String, Option<String>)>,
    first_phases: Vec<String>,
    heard: Instant,
}

#[derive(Debug)]
struct Observer {
    /// When the node's last complete report arrived.
    heard: Instant,
    /// The observations, each with its time of arrival.
    observations: HashMap<ServerId, (Instant, Observation)>,
    stalls: Vec<Stall>,
    last_writes: Vec<(ReportedServer, Duration)>,
    /// The servers that the node's local overrides name as writers.
    overridden: Vec<ServerId>,
    /// The index from the node's last report, complete or not.
    in_force: u64,
    draining: Vec<(String, usize)>,
    reached_voters: Vec<u64>,
}

impl Reports {
    pub(super) fn on_report(&mut self, node: u64, report: Report, now: Instant) {
        let overridden = report
            .observations
            .iter()
            .filter(|(.., seen)| seen.overridden);
        let overridden = overridden.map(|(server, ..)| server.id()).collect();
        let observations = report
            .observations
            .into_iter()
            .map(|(server, _, observation)| (server.id(), (now, observation)));
        let in_force = report.in_force;
        let blockers = report.blockers;
        let names = report.transactions.iter().map(|(name, _)| name.clone());
        let first_phases: Vec<_> = names.collect();
        if blockers.is_empty() && first_phases.is_empty() {
            self.drains.remove(&node);
        } else {
            let drains = Drains {
                in_force,
                blockers,
                first_phases,
                heard: now,
            };
            self.drains.insert(node, drains);
        }
        if report.complete {
            self.observers.insert(
                node,
                Observer {
                    heard: now,
                    observations: observations.collect(),
                    stalls: report.stalls,
                    last_writes: report.last_writes,
                    overridden,
                    in_force: report.in_force,
                    draining: report.draining,
                    reached_voters: report.reached_voters,
                },
            );
        } else if let Some(observer) = self.observers.get_mut(&node) {
            observer.observations.extend(observations);
            (observer.in_force, observer.draining) = (report.in_force, report.draining);
        }
        self.waves.retain(|name, waves| {
            waves.forget_silent(|node| self.observers.contains_key(&node), now);
            waves.retain(|node| {
                let drains = self.drains.get(&node);
                drains.is_some_and(|drains| drains.first_phases.contains(name))
            })
        });
        for (name, transactions) in report.transactions {
            let waves = self.waves.entry(name).or_insert_with(|| Waves::new(now));
            waves.on_report(node, transactions, now);
        }
    }

    /// The orders for the answer to `node`. A node that has yet to learn of a drain still begins
    /// transactions, so the first phase waits for that node.
    pub(super) fn take_drain_orders(&mut self, node: u64) -> Vec<(String, DrainOrder)> {
        let is_known = |name: &String| {
            self.observers.iter().all(|(id, observer)| {
                let mut blockers = self
                    .drains
                    .get(id)
                    .into_iter()
                    .flat_map(|own| &own.blockers);
                observer.draining.iter().any(|(of, _)| of == name)
                    || blockers.any(|(of, _)| of == name)
            })
        };
        let order_of = |(name, waves): (&String, &mut Waves)| {
            let end = (waves.is_over() && is_known(name)).then_some(DrainOrder::End);
            Some((name.clone(), end.or_else(|| waves.take_order(node))?))
        };
        self.waves.iter_mut().filter_map(order_of).collect()
    }

    /// The newest report of any node, silent or not, whose last report had `domain` in the first
    /// phase of a drain.
    pub(super) fn last_in_first_phase(&self, domain: DomainId) -> Option<Instant> {
        self.in_first_phase(domain).map(|node| node.heard).max()
    }

    fn in_first_phase(&self, domain: DomainId) -> impl Iterator<Item = &Drains> {
        let name = domain.to_string();
        (self.drains.values()).filter(move |node| node.first_phases.contains(&name))
    }

    /// Whether every reporting node has applied the close at `index`, and has no work left on the
    /// old writer. A silent node counts if it may still start work there.
    pub(super) fn is_drained(&self, domain: DomainId, index: u64) -> bool {
        let done = (domain.to_string(), 0);
        (self.observers.values())
            .all(|node| node.in_force >= index && node.draining.contains(&done))
            && self
                .in_first_phase(domain)
                .all(|node| node.in_force < index)
    }

    /// Why a cutover that was draining at `index` must still wait; `None` if every reporting node
    /// holds the domain, and no node is known to have work left there.
    pub(super) fn blocker(&self, domain: DomainId, index: u64) -> Option<String> {
        let name = domain.to_string();
        let answer = |node: &u64| {
            let drains = self
                .drains
                .get(node)
                .filter(|drains| drains.in_force >= index)?;
            let (_, blocker) = drains.blockers.iter().find(|(of, _)| *of == name)?;
            Some(blocker.clone())
        };
        if self.observers.is_empty() {
            return Some("no node has confirmed the hold".into());
        }
        let unaware = self.observers.keys().find(|node| answer(node).is_none());
        self.drains
            .keys()
            .find_map(|node| answer(node)?)
            .or_else(|| unaware.map(|node| unconfirmed(*node)))
    }

    /// The servers that some node's local override names as a writer.
    pub(super) fn overridden(&self) -> Vec<ServerId> {
        let named = self
            .observers
            .values()
            .flat_map(|observer| &observer.overridden);
        named.cloned().collect()
    }

    /// The voters that each of `voters` reaches, if it reports.
    pub(super) fn links(&self, voters: &[u64]) -> Links {
        let reached =
            |voter: &u64| Some((*voter, self.observers.get(voter)?.reached_voters.clone()));
        voters.iter().filter_map(reached).collect()
    }

    pub(super) fn has_heard(&self, node: u64) -> bool {
        self.observers.contains_key(&node)
    }

    /// Drops the nodes that have missed three reports in a row and were silent for at least a
    /// second. Such nodes abstain. Returns whether there was one.
    pub(super) fn forget_silent(&mut self, interval: Duration, now: Instant) -> bool {
        let before = self.observers.len();
        self.observers.retain(|_, observer| {
            now.duration_since(observer.heard) < (3 * interval).max(Duration::from_secs(1))
        });
        self.observers.len() < before
    }

    /// The voters' observations of a domain's members, with ages as of `now`.
    pub(super) fn survey(&self, domain: &Domain, voters: &[u64], now: Instant) -> Survey {
        let aged = |node: u64, server: &ServerId| {
            let (came, observation) = self.observers.get(&node)?.observations.get(server)?;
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

    /// Whether the server has answered a write of any node since a stall of unknown cause began.
    /// Then only the stalled statements wait, as for a lock, and the server still takes writes.
    fn has_later_write(&self, stall: &Stall, heard: Instant) -> bool {
        /// The nodes sample their writes at different moments, so the last answer before a real
        /// stop can seem to follow its begin.
        const SAMPLING_ERROR: Duration = Duration::from_secs(2);
        if stall.cause != StallCause::Stalled.as_str() || stall.lasted.is_zero() {
            return false;
        }
        let server = stall.server.id();
        self.observers.values().any(|observer| {
            let writes = observer.last_writes.iter();
            let mut writes = writes.filter(|(writer, _)| writer.id() == server);
            writes.any(|(_, age)| observer.heard + stall.lasted > heard + *age + SAMPLING_ERROR)
        })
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
            .observers
            .values()
            .flat_map(|observer| {
                let stalls = observer.stalls.iter();
                stalls.filter(|stall| !self.has_later_write(stall, observer.heard))
            })
            .filter_map(alert)
            .collect();
        alerts.sort();
        alerts.dedup_by(|a, b| a.kind == b.kind && a.server == b.server);
        alerts
    }
}

#[cfg(test)]
mod tests {
    use quorumsql_config::{HostgroupId, Protocol};

    use super::*;
    use crate::message::Transactions;

    const DOMAIN: DomainId = DomainId {
        protocol: Protocol::Pgsql,
        writer: HostgroupId(10),
    };

    #[test]
    fn a_write_through_another_node_refutes_only_a_stall_that_began_before_it() {
        let address = quorumsql_config::ServerAddress {
            host: "a".into(),
            port: 1,
        };
        let server = ReportedServer::from(&(Protocol::Pgsql, address));
        for (cause, write_age_s, is_refuted) in [
            ("stalled", 0, true),
            ("stalled", 20, true),
            ("stalled", 29, false),
            ("stalled", 600, false),
            ("storage_full", 0, false),
        ] {
            let now = Instant::now();
            let mut reports = Reports::default();
            let writing = Report {
                last_writes: vec![(server.clone(), Duration::from_secs(write_age_s))],
                ..report(0, None)
            };
            reports.on_report(2, writing, now);
            let stall = Stall {
                server: server.clone(),
                cause: cause.into(),
                text: String::new(),
                lasted: Duration::from_secs(30),
            };
            let found = reports.has_later_write(&stall, now);
            assert_eq!(found, is_refuted, "{cause} {write_age_s}");
        }
    }

    fn report(in_force: u64, blocker: Option<&str>) -> Report {
        Report {
            in_force,
            complete: true,
            blockers: vec![(DOMAIN.to_string(), blocker.map(Into::into))],
            ..Report::default()
        }
    }

    /// The report of a node in the first phase of a switchover at index 7.
    fn first_phase(open: usize) -> Report {
        let transactions = Transactions {
            open,
            time_left: Duration::from_secs(4),
            ..Transactions::default()
        };
        Report {
            draining: vec![(DOMAIN.to_string(), 1)],
            transactions: vec![(DOMAIN.to_string(), transactions)],
            ..without_drain(7)
        }
    }

    fn without_drain(in_force: u64) -> Report {
        Report {
            in_force,
            complete: true,
            ..Report::default()
        }
    }

    #[test]
    fn the_first_phase_ends_when_all_nodes_drain_and_none_has_a_transaction() {
        let mut reports = Reports::default();
        let now = Instant::now();
        reports.on_report(1, first_phase(0), now);
        for other in [without_drain(6), first_phase(1)] {
            reports.on_report(2, other, now);
            assert_eq!(reports.take_drain_orders(1), []);
        }
        reports.on_report(2, first_phase(0), now);
        let end = (DOMAIN.to_string(), DrainOrder::End);
        assert_eq!(reports.take_drain_orders(1), [end]);
    }

    #[test]
    fn the_first_phase_waits_for_a_silent_nodes_transactions_until_its_deadline() {
        let mut reports = Reports::default();
        let began = Instant::now();
        reports.on_report(2, first_phase(1), began);
        for (seconds, is_over) in [(3, false), (5, true)] {
            let now = began + Duration::from_secs(seconds);
            reports.forget_silent(Duration::ZERO, now);
            reports.on_report(1, first_phase(0), now);
            assert_eq!(reports.take_drain_orders(1).len(), usize::from(is_over));
        }
    }

    #[test]
    fn a_node_that_falls_silent_in_the_first_phase_is_not_drained() {
        let mut reports = Reports::default();
        let now = Instant::now();
        reports.on_report(2, first_phase(0), now);
        let later = now + Duration::from_secs(60);
        let drained = Report {
            draining: vec![(DOMAIN.to_string(), 0)],
            ..without_drain(9)
        };
        reports.on_report(1, drained, later);
        reports.forget_silent(Duration::ZERO, later);
        assert!(!reports.is_drained(DOMAIN, 7) && reports.is_drained(DOMAIN, 9));
        assert_eq!(reports.last_in_first_phase(DOMAIN), Some(now));
    }

    #[test]
    fn a_silent_node_blocks_only_the_cutover_for_which_it_has_reported_work() {
        let mut reports = Reports::default();
        let now = Instant::now();
        assert!(reports.blocker(DOMAIN, 7).is_some());
        reports.on_report(1, report(7, None), now);
        reports.on_report(2, report(6, None), now);
        assert_eq!(reports.blocker(DOMAIN, 7), Some(unconfirmed(2)));
        reports.on_report(2, report(7, Some("work")), now);

        let later = now + Duration::from_secs(60);
        reports.on_report(1, report(9, None), later);
        reports.forget_silent(Duration::ZERO, later);
        assert_eq!(reports.blocker(DOMAIN, 7).as_deref(), Some("work"));
        assert_eq!(reports.blocker(DOMAIN, 9), None);
    }
}
