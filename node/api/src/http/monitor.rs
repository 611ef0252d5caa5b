//! The monitor's part of `/metrics`.

use std::collections::BTreeMap;

use quorumsql_config::Protocol;
use quorumsql_monitor::Monitor;
use quorumsql_topology::Domain;

use super::exposition::{Exposition, MetricKind};

pub(super) fn render(out: &mut Exposition, monitor: &Monitor, domains: &[Domain]) {
    let stats = monitor.stats();
    let mut probes = out.family(
        "quorumsql_monitor_probe_seconds",
        MetricKind::Summary,
        "Probes and the time that they took",
    );
    for (label, protocol) in [("mysql", Protocol::Mysql), ("pgsql", Protocol::Pgsql)] {
        for (check, outcome, total) in stats.totals(protocol) {
            probes.summary(
                &[("protocol", label), ("check", check), ("outcome", outcome)],
                total.count,
                total.time,
            );
        }
    }
    out.single(
        "quorumsql_monitor_probe_late_total",
        MetricKind::Counter,
        "Probes that this node ran too late to vote by them",
        stats.late,
    );
    let delay = stats.longest_delay.as_secs_f64();
    out.single(
        "quorumsql_monitor_probe_delay_max_seconds",
        MetricKind::Gauge,
        "Longest time by which this node ran a probe late",
        delay,
    );
    let mut votes = out.family(
        "quorumsql_monitor_votes",
        MetricKind::Gauge,
        "Servers of a domain by this node's vote on them",
    );
    for domain in domains {
        let mut counts = BTreeMap::new();
        for member in &domain.members {
            let vote = monitor
                .observation(&(domain.id.protocol, member.address.clone()))
                .unwrap_or_default()
                .vote;
            *counts.entry(vote).or_insert(0) += 1;
        }
        let label = format!("{}:{}", domain.id.protocol_name(), domain.id.writer.0);
        counts.iter().for_each(|(vote, count)| {
            votes.sample(&[("domain", &label), ("vote", vote.name())], count)
        });
    }
}
