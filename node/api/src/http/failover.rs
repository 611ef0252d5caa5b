//! The metrics of failover. Every node counts every decision, but only the node that makes the
//! decisions knows alerts.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::TryStreamExt as _;
use parking_lot::Mutex;
use quorumsql_failover::operator::{Operator, Selector, phase_in_effect};
use quorumsql_failover::reply::{alerts, follower_lag_bytes, rehearsal_result};
use quorumsql_proto::admin::Decision;
use quorumsql_topology::promotion::Effect;
use quorumsql_topology::{DomainId, Phase};

use super::HealthFacts;
use super::exposition::{Exposition, MetricKind};

/// Totals of the decisions that this node has applied since its start.
#[derive(Debug, Default)]
pub struct DecisionTotals {
    /// The counts by action, reason and result.
    counts: BTreeMap<[String; 3], u64>,
    /// The number of automatic decisions that changed the writers. The next fields sum their times.
    writer_changes: u64,
    detect: Duration,
    fence_wait: Duration,
    /// The writers of each domain, by the domain's label.
    writers: BTreeMap<String, Writers>,
}

/// The succession of one domain's writers.
#[derive(Debug, Default)]
struct Writers {
    /// The present writers, or the last writers while the domain has none.
    last: Vec<String>,
    replacement: Option<Replacement>,
}

/// The latest opening of a domain in which a writer lost its role to another server.
#[derive(PartialEq, Eq, Debug)]
struct Replacement {
    former: String,
    writer: String,
    time: Duration,
}

impl Writers {
    /// Follows a committed decision. A promotion closes the old writer and opens the new writer in
    /// separate decisions.
    fn follow(&mut self, decision: &Decision) {
        if !decision.writers_before.is_empty() {
            self.last.clone_from(&decision.writers_before);
        }
        let writers = &decision.writers_after;
        if writers.is_empty() {
            return;
        }
        let mut former = std::mem::replace(&mut self.last, writers.clone());
        former.retain(|server| !writers.contains(server));
        if !former.is_empty() {
            self.replacement = Some(Replacement {
                former: former.join(", "),
                writer: writers.join(", "),
                time: Duration::from_millis(decision.proposed_at_unix_ms),
            });
        }
    }
}

impl DecisionTotals {
    /// Adds decisions to `totals` for as long as the future is polled.
    pub async fn count(totals: Arc<Mutex<Self>>, operator: Operator) {
        let mut applied = operator.consensus.watch();
        let mut index = applied.borrow().index;
        // Watching fails until the cluster is upgraded.
        while applied.changed().await.is_ok() {
            let Ok(decisions) = operator.watch(Selector::default(), Some(index)).await else {
                continue;
            };
            let mut decisions = std::pin::pin!(decisions);
            while let Ok(Some(decision)) = decisions.try_next().await {
                index = decision.index;
                totals.lock().add(decision);
            }
        }
    }

    fn add(&mut self, decision: Decision) {
        if decision.writers_before != decision.writers_after && decision.actor.starts_with("auto:")
        {
            self.writer_changes += 1;
            self.detect += Duration::from_millis(decision.detect_ms);
            self.fence_wait += Duration::from_millis(decision.fence_wait_ms);
        }
        if decision.result == "committed" {
            let domain = format!("{}:{}", decision.protocol, decision.writer_hostgroup);
            self.writers.entry(domain).or_default().follow(&decision);
        }
        *self
            .counts
            .entry([decision.action, decision.reason, decision.result])
            .or_default() += 1;
    }
}

pub(super) fn render(out: &mut Exposition, facts: &HealthFacts) {
    decisions(out, &facts.decisions.lock(), facts.failover.commits());
    replacements(out, &facts.decisions.lock());
    domains(out, facts);
    leases(out, facts);
}

fn decisions(
    out: &mut Exposition,
    totals: &DecisionTotals,
    (commits, commit_time): (u64, Duration),
) {
    let mut counts = out.family(
        "quorumsql_failover_decisions_total",
        MetricKind::Counter,
        "Decisions of the cluster that this node has applied",
    );
    for ([action, reason, result], count) in &totals.counts {
        counts.sample(
            &[("action", action), ("reason", reason), ("result", result)],
            count,
        );
    }
    for (name, help, count, time) in [
        (
            "quorumsql_failover_detect_seconds",
            "From the first report to a change of the primary",
            totals.writer_changes,
            totals.detect,
        ),
        (
            "quorumsql_failover_fence_wait_seconds",
            "Wait of such a change for route leases",
            totals.writer_changes,
            totals.fence_wait,
        ),
        (
            "quorumsql_failover_commit_seconds",
            "Commits of decisions by this node",
            commits,
            commit_time,
        ),
    ] {
        out.family(name, MetricKind::Summary, help)
            .summary(&[], count, time);
    }
}

fn replacements(out: &mut Exposition, totals: &DecisionTotals) {
    let mut times = out.family(
        "quorumsql_failover_writer_changed_timestamp_seconds",
        MetricKind::Gauge,
        "When a domain's primary was last replaced, if that was after this node's start",
    );
    for (domain, writers) in &totals.writers {
        if let Some(replacement) = &writers.replacement {
            let labels = [
                ("domain", domain.as_str()),
                ("former", &replacement.former),
                ("writer", &replacement.writer),
            ];
            times.sample(&labels, replacement.time.as_secs_f64());
        }
    }
}

fn domains(out: &mut Exposition, facts: &HealthFacts) {
    let effective = facts.runtime.effective();
    let holder = facts.failover.holder();
    let domains = effective.committed.domains.iter();
    let placement = facts.dataplane.placement();
    let records: Vec<_> = domains
        .clone()
        .filter_map(|domain| Some((label(domain.id), effective.states.record(domain.id)?)))
        .collect();
    let mut holds = out.family(
        "quorumsql_failover_lock_holder",
        MetricKind::Gauge,
        "1 on the node that decides",
    );
    for (domain, _) in &records {
        holds.sample(&[("domain", domain)], u8::from(holder.is_some()));
    }
    let mut tokens = out.family(
        "quorumsql_failover_token",
        MetricKind::Gauge,
        "Token of the lock, which rises with each new holder",
    );
    for (domain, record) in &records {
        tokens.sample(
            &[("domain", domain)],
            record.lock.map_or(0, |lock| lock.token),
        );
    }
    let mut phases = out.family(
        "quorumsql_failover_phase",
        MetricKind::Gauge,
        "1 for the phase that a domain is in; open = it has a primary that this node can use",
    );
    // A domain without servers has no writer to lose, and must raise no alert.
    let with_servers = domains.clone().filter(|domain| !domain.members.is_empty());
    for id in with_servers.map(|domain| domain.id) {
        let Some(record) = effective.states.record(id) else {
            continue;
        };
        for phase in [Phase::Open, Phase::Closed, Phase::Moving].map(Phase::as_str) {
            phases.sample(
                &[("domain", &label(id)), ("phase", phase)],
                u8::from(phase_in_effect(&record.phase, id, &placement) == phase),
            );
        }
    }
    let mut protection = out.family(
        "quorumsql_failover_protected",
        MetricKind::Gauge,
        "1 while every acknowledged write is on a replica; with automatic failover only",
    );
    for domain in domains.clone().filter(|domain| domain.is_managed()) {
        let is_protected = effective.states.of(domain).promotion.protected;
        protection.sample(&[("domain", &label(domain.id))], u8::from(is_protected));
    }
    let mut raised = out.family(
        "quorumsql_failover_alerts",
        MetricKind::Gauge,
        "Alerts of SHOW FAILOVER STATUS, on the holder only",
    );
    let views = Vec::from_iter(domains.filter_map(|domain| holder.as_ref()?.view(domain.id)));
    for view in &views {
        let mut names: Vec<_> = alerts(view).into_iter().map(|alert| alert.name).collect();
        names.sort();
        for same in names.chunk_by(String::eq) {
            raised.sample(
                &[("domain", &label(view.domain.id)), ("alert", &same[0])],
                same.len(),
            );
        }
    }
    let mut rehearsals = out.family(
        "quorumsql_failover_rehearsal",
        MetricKind::Gauge,
        "1 for the result of a domain's readiness check for automatic failover, on the holder only",
    );
    for view in &views {
        let Some(present) = rehearsal_result(view) else {
            continue;
        };
        let effects = [Effect::Degraded, Effect::Delayed, Effect::Refused].map(Effect::as_str);
        for result in std::iter::once("ready").chain(effects) {
            rehearsals.sample(
                &[("domain", &label(view.domain.id)), ("result", result)],
                u8::from(result == present),
            );
        }
    }
    let mut lags = out.family(
        "quorumsql_failover_follower_lag_bytes",
        MetricKind::Gauge,
        "WAL that the following side of a cutover has not confirmed, on the holder only",
    );
    for view in &views {
        if let Some(bytes) = follower_lag_bytes(view) {
            lags.sample(&[("domain", &label(view.domain.id))], bytes);
        }
    }
}

fn leases(out: &mut Exposition, facts: &HealthFacts) {
    let leases = remaining_leases(facts);
    let mut remaining = out.family(
        "quorumsql_route_lease_remaining_seconds",
        MetricKind::Gauge,
        "Route lease of a domain that fences",
    );
    for (domain, left) in &leases {
        remaining.sample(&[("domain", &label(*domain))], left.as_secs_f64());
    }
    let mut fenced = out.family(
        "quorumsql_route_fenced",
        MetricKind::Gauge,
        "1 while this node refuses writes for lack of a route lease",
    );
    for domain in facts.runtime.effective().committed.domains.iter() {
        fenced.sample(
            &[("domain", &label(domain.id))],
            u8::from(leases.get(&domain.id).is_some_and(Duration::is_zero)),
        );
    }
}

/// The remaining route lease of each domain that fences. Zero means that the domain is fenced.
pub(super) fn remaining_leases(facts: &HealthFacts) -> BTreeMap<DomainId, Duration> {
    facts
        .dataplane
        .fences()
        .iter()
        .map(|fence| {
            (
                DomainId {
                    protocol: fence.protocol,
                    writer: fence.writer,
                },
                fence.remaining(),
            )
        })
        .collect()
}

fn label(domain: DomainId) -> String {
    format!("{}:{}", domain.protocol_name(), domain.writer.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_opening_of_another_server_replaces_a_writer() {
        let servers = |letters: &str| letters.chars().map(String::from).collect();
        for (history, expected) in [
            (">a", None),
            ("a> > >a", None),
            ("a>ab", None),
            ("a>b b>b", Some(("a", "b", 0))),
            ("a> > >b b> >b", Some(("a", "b", 2))),
            ("a>b b> >c", Some(("b", "c", 2))),
        ] {
            let mut writers = Writers::default();
            for (time, step) in (0..).zip(history.split(' ')) {
                let (before, after) = step.split_once('>').unwrap();
                writers.follow(&Decision {
                    writers_before: servers(before),
                    writers_after: servers(after),
                    proposed_at_unix_ms: time,
                    ..Decision::default()
                });
            }
            let expected = expected.map(|(former, writer, time)| Replacement {
                former: former.into(),
                writer: writer.into(),
                time: Duration::from_millis(time),
            });
            assert_eq!(writers.replacement, expected, "{history}");
        }
    }
}
