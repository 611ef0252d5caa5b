//! Ends a local override that names a writer. The cluster's own writer lacks the writes that the
//! node made under the override. The override therefore stays until the leader has taken it into
//! account, and no node gets a route lease until then.

use std::time::Duration;

use quorumsql_runtime::{Effective, LocalOverride};
use quorumsql_topology::decide::Action;
use quorumsql_topology::{Domain, ServerId};

use super::Failover;
use super::holder::Holder;

/// How long an override waits for a leader whose build ignores overrides.
const WEIGHING_TIME: Duration = Duration::from_secs(10);

/// The servers that this node's overrides name as writers.
pub(super) fn named_writers(effective: &Effective) -> Vec<ServerId> {
    let named = effective.overrides.iter().flat_map(|local| {
        let domains = effective.committed.domains.iter();
        domains.filter_map(|domain| {
            Some((
                domain.id.protocol,
                local.change.named_writer(domain)?.clone(),
            ))
        })
    });
    named.collect()
}

impl Failover {
    /// Whether an override has to stay although the quorum has been back for `back_for`.
    pub fn needs_override(&self, local: &LocalOverride, back_for: Duration) -> bool {
        let node = &self.exchange.node;
        let effective = node.runtime.effective();
        let needs = |domain: &Domain| {
            let state = effective.states.of(domain);
            let named = local.change.named_writer(domain)?;
            let is_pair = domain.kind.group().is_none() && !domain.has_independent_writers();
            if !is_pair || !domain.policy.active || state.writers().all(|writer| writer == named) {
                return None;
            }
            let seen = node
                .monitor
                .observation(&(domain.id.protocol, named.clone()));
            let is_writable = seen.and_then(|seen| seen.facts?.read_only()) == Some(false);
            // A frozen domain cannot close its writer.
            let is_pending = back_for < WEIGHING_TIME && !node.weighed.lock().contains(local);
            Some(is_pending || state.frozen && is_writable)
        };
        effective
            .committed
            .domains
            .iter()
            .filter_map(needs)
            .any(|is_needed| is_needed)
    }
}

impl Holder {
    /// Whether a writer is about to be closed in a domain for which some node reports an override.
    pub(super) fn is_weighing(&self) -> bool {
        let named = self.reports.borrow().overridden();
        let closes = |domain: &Domain| {
            let decision = self.view(domain.id).and_then(|view| view.plan.decision);
            decision.is_some_and(|decision| matches!(decision.action, Action::Close | Action::Move))
        };
        !named.is_empty()
            && (self.effective().committed.domains.iter())
                .filter(|domain| domain.servers().any(|server| named.contains(&server)))
                .any(closes)
    }
}
