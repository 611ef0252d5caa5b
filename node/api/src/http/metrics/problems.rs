//! The series of problems, and of the state of servers and clients from which problems are derived.

use std::collections::BTreeSet;

use quorumsql_dataplane::DataPlane;
use quorumsql_proto::admin::Problem;
use quorumsql_stats::problems::{Severity, as_consequence, stops_writes};
use quorumsql_stats::servers::ServerState;

use super::PROTOCOLS;
use crate::http::HealthFacts;
use crate::http::exposition::Exposition;
use crate::http::exposition::MetricKind::{Counter, Gauge};

pub(super) fn render(out: &mut Exposition, facts: &HealthFacts) {
    problems(out, &facts.statistics.problems().problems);
    servers(out, &facts.statistics.servers(&facts.runtime.effective()));
    clients(out, &facts.dataplane);
}

fn problems(out: &mut Exposition, problems: &[Problem]) {
    let help = "Alerts of the whole cluster, as in stats_problems";
    let mut family = out.family("quorumsql_problems", Gauge, help);
    for severity in [Severity::Critical, Severity::Warning, Severity::Info].map(Severity::as_str) {
        let count = problems.iter().filter(|it| it.severity == severity).count();
        family.sample(&[("severity", severity)], count);
    }
    let help = "1 for each alert of the whole cluster, and for each consequence of one";
    let mut family = out.family("quorumsql_problem", Gauge, help);
    let own = problems
        .iter()
        .map(|problem| (as_consequence(problem.clone()), "", problem));
    let beneath = problems.iter().flat_map(|problem| {
        (problem.consequences.iter()).map(move |it| (it.clone(), problem.kind.as_str(), problem))
    });
    // Two problems may have the same consequence, and Prometheus refuses a series that repeats.
    let mut written = BTreeSet::new();
    for (problem, consequence_of, root) in own.chain(beneath) {
        let hostgroup = problem.hostgroup.map(|id| id.to_string());
        let mut labels = vec![
            ("kind", problem.kind.as_str()),
            ("severity", &problem.severity),
            ("subject", &problem.subject),
            ("protocol", &problem.protocol),
            ("hostgroup", hostgroup.as_deref().unwrap_or_default()),
            ("endpoint", &problem.server),
            ("name", &problem.name),
            ("consequence_of", consequence_of),
            ("outage", if stops_writes(root) { "writes" } else { "" }),
        ];
        labels.retain(|(_, value)| !value.is_empty());
        if written.insert(format!("{labels:?}")) {
            family.sample(&labels, 1);
        }
    }
}

fn servers(out: &mut Exposition, servers: &[ServerState]) {
    let mut gauge = |name, help, value: fn(&ServerState) -> Option<u64>| {
        let mut family = out.family(name, Gauge, help);
        for (server, value) in servers.iter().filter_map(|it| Some((it, value(it)?))) {
            let (_, protocol) = PROTOCOLS[server.protocol.index()];
            let endpoint = server.address.to_string();
            family.sample(&[("protocol", protocol), ("endpoint", &endpoint)], value);
        }
    };
    gauge(
        "quorumsql_server_up",
        "1 if a server answers this node's health checks; one series, whatever its hostgroups",
        |server| server.answers.map(u64::from),
    );
    gauge(
        "quorumsql_server_replication_lag_seconds",
        "Time by which a replica is behind its source",
        |server| server.lag.map(|lag| lag.as_secs()),
    );
}

fn clients(out: &mut Exposition, dataplane: &DataPlane) {
    let errors = PROTOCOLS.map(|(protocol, name)| (name, dataplane.client_errors(protocol)));
    let help = "Errors that clients have received from servers or from this node";
    let mut family = out.family("quorumsql_client_errors_total", Counter, help);
    for (protocol, errors) in &errors {
        for (class, count) in [
            ("outage", errors.outages.count),
            ("rejected", errors.rejections.count),
            ("ordinary", errors.ordinary),
        ] {
            family.sample(&[("protocol", protocol), ("class", class)], count);
        }
    }
    let help = "Logins of clients that this node has refused";
    let mut family = out.family("quorumsql_logins_refused_total", Counter, help);
    for (protocol, errors) in &errors {
        family.sample(&[("protocol", protocol)], errors.logins.count);
    }
    let help = "Clients that wait for a server connection now";
    let mut family = out.family("quorumsql_connection_waiting", Gauge, help);
    for (protocol, name) in PROTOCOLS {
        for (hostgroup, waits) in dataplane.connection_waits(protocol) {
            let labels = [("protocol", name), ("hostgroup", &hostgroup.0.to_string())];
            family.sample(&labels, waits.waiting);
        }
    }
}
