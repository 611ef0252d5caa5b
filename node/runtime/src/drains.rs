//! The first phase of a drain on this node. The node holds new transactions, and otherwise routes as
//! before the drain. `node/failover/src/drain` describes the phases, and ends this one.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use quorumsql_config::{Demotion, HostgroupId, Protocol};
use quorumsql_topology::{Domain, DomainId};

use crate::{Effective, States, states};

/// The first phase of one drain.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct FirstPhase {
    began: Instant,
    /// Set when the phase is over. It never begins again in the same drain.
    lasted: Option<Duration>,
}

/// When the first phase of each domain was last told to end.
pub(crate) type PhaseEnds = BTreeMap<DomainId, Instant>;

impl Effective {
    /// Since when this node holds only the new transactions of the domain `id`. `None` once the node
    /// holds all that the drain's entry demands, and outside a drain.
    pub fn holds_transactions_since(&self, id: DomainId) -> Option<Instant> {
        let phase = self.first_phases.get(&id)?;
        phase.lasted.is_none().then_some(phase.began)
    }

    /// The domains in the first phase of a drain, each with the time at which that phase began.
    pub fn transaction_holds(&self) -> impl Iterator<Item = (&Domain, Instant)> {
        (self.draining())
            .filter_map(|domain| Some((domain, self.holds_transactions_since(domain.id)?)))
    }

    /// The domains whose switchover or cutover waits for the nodes' running work.
    pub fn draining(&self) -> impl Iterator<Item = &Domain> {
        let stored = self.states.draining();
        (stored.filter_map(|id| self.committed.domain(id))).filter(|it| self.is_draining(it))
    }

    fn is_draining(&self, domain: &Domain) -> bool {
        states::is_draining(self.states.of(domain))
    }
}

/// The first phases of the drains in `next`. `ends` is `None` if nobody would end a phase.
///
/// Only a drain that this process has seen begin has a first phase. An earlier process may have
/// reported the node as drained.
pub(super) fn first_phases(
    before: &Effective,
    next: &Effective,
    ends: Option<&PhaseEnds>,
) -> BTreeMap<DomainId, FirstPhase> {
    let now = Instant::now();
    let phase_of = |domain: &Domain| {
        let mut phase = if before.is_draining(domain) {
            *before.first_phases.get(&domain.id)?
        } else {
            FirstPhase {
                began: now,
                lasted: None,
            }
        };
        let is_ended =
            ends.is_none_or(|ends| ends.get(&domain.id).is_some_and(|end| *end >= phase.began));
        if is_ended && phase.lasted.is_none() {
            phase.lasted = Some(now - phase.began);
        }
        Some((domain.id, phase))
    };
    next.draining().filter_map(phase_of).collect()
}

/// Logs the first phases that have ended since `before`. Call it when `now` is in force.
pub(super) fn log_second_phases(before: &Effective, now: &Effective) {
    for (id, phase) in &now.first_phases {
        if phase.lasted.is_some() && before.first_phases.get(id) != Some(phase) {
            tracing::info!(domain = %id, "the drain holds all new statements");
        }
    }
}

/// The roles by which servers are placed: in the first phase, a switchover's old writer still writes.
pub(super) fn routing_states(effective: &Effective) -> Arc<States> {
    let mut states = Arc::clone(&effective.states);
    for (domain, _) in effective.transaction_holds() {
        Arc::make_mut(&mut states).keep_old_writer(domain.id);
    }
    states
}

/// The hostgroups in which new transactions wait. Only a cutover moves the readers too.
pub(super) fn held_hostgroups(effective: &Effective) -> Vec<(Protocol, HostgroupId)> {
    let mut held = Vec::new();
    for (domain, _) in effective.transaction_holds() {
        held.push((domain.id.protocol, domain.id.writer));
        if effective.states.of(domain).promotion.step.is_none() {
            held.push((domain.id.protocol, domain.reader));
        }
    }
    held
}

/// Takes the time of the first phase off the time that an old writer's work gets.
pub(super) fn shorten(demotion: &mut Demotion, effective: &Effective) {
    let id = DomainId {
        protocol: demotion.protocol,
        writer: demotion.hostgroup,
    };
    let phase = effective.first_phases.get(&id);
    if let Some(lasted) = phase.and_then(|phase| phase.lasted) {
        // No time at all would mean a failover.
        let least = demotion.drain.min(Duration::from_millis(1));
        demotion.drain = demotion.drain.saturating_sub(lasted).max(least);
    }
}
