//! Formats the reports of `ctl setup` and `ctl doctor`. SQL and configuration are not indented, for
//! easy copying.

use quorumsql_proto::admin::{CheckResponse, Finding, Problem, SetupResponse, Topology};

use crate::config::text::changes;
use crate::line;

pub(super) fn errors(findings: &[Finding]) -> usize {
    findings.iter().filter(|it| it.severity == "error").count()
}

pub(super) fn problems(problems: &[Problem], severity: &str) -> usize {
    problems
        .iter()
        .filter(|problem| problem.severity == severity)
        .count()
}

pub(super) fn has_changes(response: &SetupResponse) -> bool {
    response
        .changes
        .as_ref()
        .is_some_and(|it| !it.tables.is_empty())
}

pub(super) fn has_failed_handover(response: &SetupResponse) -> bool {
    response.findings.iter().any(|it| it.check == "handover")
}

fn lines(text: &str) -> String {
    text.lines().map(line).collect()
}

pub(super) fn doctor(report: &CheckResponse) -> String {
    // The findings repeat the problems, for scripts.
    let mut trials = report.findings.clone();
    trials.retain(|finding| {
        report
            .problems
            .iter()
            .all(|problem| !finding.message.starts_with(&problem.summary))
    });
    crate::problems::text(&report.problems, report.time_ms)
        + &checks(&report.nodes, &report.topologies, &trials, &report.problems)
        + &findings(&trials, &[])
        + &remedies(&report.sql, &report.pg_hba)
}

/// `shown` has the findings that were printed before the operator confirmed the plan.
pub(super) fn checks_and_plan(response: &SetupResponse, shown: &[Finding]) -> String {
    let mut text = checks(
        &response.nodes,
        &response.topologies,
        &response.findings,
        &[],
    );
    text += &findings(&response.findings, shown);
    let sql = match response.scripts.as_str() {
        "" => &response.sql,
        _ => &response.scripts,
    };
    text += &remedies(sql, &response.pg_hba);
    if !response.monitor_account.is_empty() {
        text += &format!("\n{}", line(&response.monitor_account));
    }
    if has_changes(response) {
        text += &format!("\nPlan:\n{}", changes(response.changes.as_ref()));
    }
    text
}

fn checks(
    nodes: &[String],
    topologies: &[Topology],
    findings: &[Finding],
    listed: &[Problem],
) -> String {
    let mut text: String = topologies.iter().map(topology).collect();
    let nodes = nodes.join(", ");
    let count = |number, what| format!("{number} {what}{}", if number == 1 { "" } else { "s" });
    let critical = problems(listed, "critical");
    let all = findings.len() + critical + problems(listed, "warning");
    let result = match (errors(findings) + critical, all) {
        (_, 0) => "all checks passed".into(),
        (0, all) if findings.iter().any(|finding| finding.check == "unfinished") => {
            format!("not finished, with {}", count(all, "warning"))
        }
        (0, all) => format!("passed, with {}", count(all, "warning")),
        (errors, all) => format!(
            "{}, {}",
            count(errors, "error"),
            count(all - errors, "warning")
        ),
    };
    text += &line(&format!(
        "Checked logins, grants, replication and routes from {nodes}: {result}."
    ));
    text
}

/// Formats every error, and each warning that is not among `shown`, once for all its servers.
fn findings(all: &[Finding], shown: &[Finding]) -> String {
    let mut merged: Vec<Finding> = Vec::new();
    for new in all {
        let is_same_warning = |known: &Finding| {
            new.severity == "warning"
                && known.severity == new.severity
                && known.message == new.message
                && known.nodes == new.nodes
                && known.server.is_empty() == new.server.is_empty()
        };
        if shown
            .iter()
            .any(|known| is_same_warning(known) && known.server == new.server)
        {
            continue;
        }
        let Some(known) = merged.iter_mut().find(|known| is_same_warning(known)) else {
            merged.push(new.clone());
            continue;
        };
        if known.server != new.server {
            known.server += &format!(", {}", new.server);
        }
        // A remedy may name its server.
        if !known.action.contains(&new.action) {
            known.action += &format!("\n{}", new.action);
        }
    }
    merged.iter().map(finding).collect()
}

fn topology(topology: &Topology) -> String {
    let product = if topology.protocol == "pgsql" {
        "PostgreSQL"
    } else {
        "MySQL"
    };
    let kind = match topology.kind.as_str() {
        "single" => "a single server",
        "replication" => "asynchronous replication",
        "shared_storage" => "shared storage",
        "galera" => "a Galera cluster",
        "group_replication" => "Group Replication",
        "hostgroup" => "servers outside any failover domain",
        _ => "the topology is not known yet",
    };
    let kind = if topology.protocol == "pgsql" && topology.kind == "replication" {
        "streaming replication"
    } else {
        kind
    };
    let mut text = format!("{product} hostgroup {}: {kind}\n", topology.hostgroup);
    for server in &topology.servers {
        let tls = if server.tls { " (TLS)" } else { "" };
        text += &line(&format!("  {:<8} {}{tls}", server.role, server.address));
    }
    text + "\n"
}

fn finding(finding: &Finding) -> String {
    let place = match (finding.server.as_str(), finding.nodes.join(", ")) {
        ("", _) => String::new(),
        (server, nodes) if nodes.is_empty() => format!("{server}: "),
        (server, nodes) => format!("{server}, from {nodes}: "),
    };
    let mut text = format!(
        "\n{}",
        line(&format!("{}: {place}{}", finding.severity, finding.message))
    );
    for action in finding.action.lines() {
        text += &line(&format!("  {action}"));
    }
    text
}

fn remedies(sql: &str, pg_hba: &str) -> String {
    let sections = [sql, pg_hba].into_iter().filter(|text| !text.is_empty());
    sections.map(|text| format!("\n{}", lines(text))).collect()
}

/// Formats the result of the plan, and how to connect. The HAProxy configuration comes last, for
/// easy copying.
pub(super) fn outcome(response: &SetupResponse, is_dry_run: bool) -> String {
    let revision = response.revision;
    let result = if response.blocked || has_failed_handover(response) {
        return String::new();
    } else if response.committed {
        format!("Applied as revision {revision}.")
    } else if has_changes(response) && is_dry_run {
        format!(
            "Dry run: nothing was changed. The cluster is at revision {revision}; after the plan:"
        )
    } else {
        format!("Nothing to change; the cluster stays at revision {revision}.")
    };
    let console = match response.console.as_str() {
        "" => "off; see admin-web_enabled and [listen] web".into(),
        url if url.contains("://127.") => {
            format!("{url} (on the node's host; log in with the admin account)")
        }
        url => format!("{url} (log in with the admin account)"),
    };
    let mut text = format!("\n{result}\n\n{}\n", lines(&response.reads));
    if !response.failover.is_empty() {
        text += &format!("{}\n", lines(&response.failover));
    }
    for (label, value) in [
        ("Connection string:", &response.connection),
        ("Try it:", &response.client),
        ("Web console:", &console),
    ] {
        text += &line(&format!("{label:<18} {value}"));
    }
    if !response.trial_read.is_empty() {
        text += &format!("\n{}", line(&response.trial_read));
    }
    text + "\nFor HAProxy, in front of the nodes:\n\n" + &lines(&response.haproxy)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn checks_that_ran_out_of_time_have_not_passed() {
        let result = |check: &str| {
            let finding = Finding {
                severity: "warning".into(),
                check: check.into(),
                ..Finding::default()
            };
            checks(&["node1".into()], &[], &[finding], &[])
        };
        assert!(result("unfinished").contains("not finished, with 1 warning"));
        assert!(result("connections").contains("passed, with 1 warning"));
    }

    #[test]
    fn a_warning_is_given_once_and_an_error_each_time() {
        let all =
            [("error", "a:1"), ("warning", "a:1"), ("warning", "b:1")].map(|(severity, server)| {
                Finding {
                    severity: severity.into(),
                    server: server.into(),
                    message: "slow".into(),
                    action: format!("Tune {server}."),
                    ..Finding::default()
                }
            });
        let error = "\nerror: a:1: slow\n  Tune a:1.\n";
        assert_eq!(
            findings(&all, &[]),
            format!("{error}\nwarning: a:1, b:1: slow\n  Tune a:1.\n  Tune b:1.\n")
        );
        assert_eq!(
            findings(&all, &all[..2]),
            format!("{error}\nwarning: b:1: slow\n  Tune b:1.\n")
        );
        assert_eq!(findings(&all, &all), error);
    }
}
