//! The series of statement times and of trace spans.

use std::collections::BTreeMap;

use quorumsql_dataplane::DataPlane;
use quorumsql_host::telemetry;
use quorumsql_observe::stats::{CommandRow, Percentiles, Stats};

use super::PROTOCOLS;
use crate::http::exposition::Exposition;
use crate::http::exposition::MetricKind::{Counter, Histogram};

pub(super) fn render(out: &mut Exposition, dataplane: &DataPlane, stats: &Stats) {
    hostgroups(out, dataplane);
    commands(out, dataplane);
    spans(out, stats);
}

fn hostgroups(out: &mut Exposition, dataplane: &DataPlane) {
    let help = "Time of the statements that servers have run";
    let mut family = out.family("quorumsql_query_seconds", Histogram, help);
    for (protocol, name) in PROTOCOLS {
        let mut sums = BTreeMap::<_, (Percentiles, u64)>::new();
        for class in dataplane.workload().classes(protocol) {
            let (times, micros) = sums.entry(class.hostgroup).or_default();
            times.add(&class.latency);
            *micros += class.sum_micros;
        }
        for (hostgroup, (times, micros)) in &sums {
            let labels = [("protocol", name), ("hostgroup", &hostgroup.0.to_string())];
            family.histogram(&labels, times, *micros);
        }
    }
}

fn commands(out: &mut Exposition, dataplane: &DataPlane) {
    let help = "Time of all statements, by their first words";
    let mut family = out.family("quorumsql_command_seconds", Histogram, help);
    for (protocol, name) in PROTOCOLS {
        for row in dataplane.commands(protocol) {
            let count = row.buckets.iter().sum();
            let cumulative = row.buckets.iter().scan(0, |sum, count| {
                *sum += count;
                Some(*sum)
            });
            if count > 0 {
                let labels = [("protocol", name), ("command", row.name)];
                let buckets = CommandRow::BOUNDS.into_iter().zip(cumulative);
                family.buckets(&labels, buckets, count, row.micros);
            }
        }
    }
}

fn spans(out: &mut Exposition, stats: &Stats) {
    let help = "Sampled statements: traced, or left out for otel.max_per_second";
    let mut family = out.family("quorumsql_trace_statements_total", Counter, help);
    for (protocol, name) in PROTOCOLS {
        let sessions = stats.sessions(protocol);
        for (result, count) in [
            ("traced", sessions.spanned),
            ("over_rate", sessions.over_span_rate),
        ] {
            family.sample(&[("protocol", name), ("result", result)], count);
        }
    }
    let help = "Spans by what has become of them";
    let mut family = out.family("quorumsql_trace_spans_total", Counter, help);
    for (result, count) in telemetry::span_counts() {
        family.sample(&[("result", result)], count);
    }
}
