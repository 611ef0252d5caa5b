//! `ctl status`, and the problems that it shares with `ctl doctor`.

use quorumsql_proto::admin::{
    Consequence, DatabaseServer, ListProblemsRequest, Problem, StatusResponse,
};
use serde::Serialize;

use crate::args::GrpcArgs;
use crate::output::Format;
use crate::{cluster_admin, hashes, line, refused, servers, status, table, warn};

/// The JSON of `ctl status`.
#[derive(Serialize)]
struct Report {
    #[serde(flatten)]
    status: StatusResponse,
    problems: Vec<Problem>,
    servers: Vec<DatabaseServer>,
}

/// Runs `ctl status`. Problems do not change the exit code.
pub(crate) async fn print_status(
    connection: &GrpcArgs,
    wants_hashes: bool,
    format: Format,
) -> anyhow::Result<()> {
    // The servers are asked for first, because the node may wait for silent members.
    let servers = servers::list(connection).await?;
    let status = status(connection).await?;
    let mut client = cluster_admin(connection).await?;
    let list = client.list_problems(ListProblemsRequest {}).await;
    let list = list.map_err(refused)?.into_inner();
    let note = |warning| format!("connections are not all counted: {warning}");
    warn(&Vec::from_iter(servers.warnings.iter().map(note)));
    warn(&list.warnings);
    let mut page = servers::text(&servers.servers);
    page += &text(&list.problems, list.time_ms);
    page += &crate::config::pending_changes(connection).await;
    page += &table(&status);
    if wants_hashes || list.problems.iter().any(is_divergence) {
        page += &hashes(&status);
    }
    let report = Report {
        status,
        problems: list.problems,
        servers: servers.servers,
    };
    format.print(&report, |_| page)
}

/// Whether a problem says that a node's hashes differ from the other nodes'.
fn is_divergence(problem: &Problem) -> bool {
    let beneath = problem.consequences.iter().map(|it| &it.name);
    beneath
        .chain([&problem.name])
        .any(|name| name == "config_diverged")
}

/// Formats the problems. Each line starts with three fixed words, so that a script that selects a
/// member's row by id or name never selects a problem.
pub(crate) fn text(problems: &[Problem], time_ms: u64) -> String {
    if problems.is_empty() {
        return "problems   none\n\n".into();
    }
    let mut text = String::new();
    for (number, problem) in (1..).zip(problems) {
        let age = age(time_ms.saturating_sub(problem.since_ms) / 1000);
        let origin = origin(&problem.kind, &problem.subject, &problem.nodes);
        let mut lines = vec![
            (problem.severity.as_str(), problem.summary.clone()),
            ("action", problem.action.clone()),
            ("since", format!("{age} ago {origin}")),
            ("cause", problem.cause.clone()),
        ];
        lines.extend(problem.consequences.iter().map(effect));
        for (label, value) in lines {
            text += &line(&format!("problem {number:<2} {label:<9} {value}"));
        }
        text.push('\n');
    }
    text
}

fn effect(consequence: &Consequence) -> (&str, String) {
    let origin = origin(&consequence.kind, &consequence.subject, &consequence.nodes);
    let summary = &consequence.summary;
    let cause = &consequence.cause;
    ("effect", format!("{summary} {cause} {origin}"))
}

/// Formats a problem's kind and the affected nodes, in parentheses.
fn origin(kind: &str, subject: &str, nodes: &[String]) -> String {
    match nodes.join(", ") {
        nodes if nodes.is_empty() || nodes == subject => format!("({kind})"),
        nodes => format!("({kind}, on {nodes})"),
    }
}

fn age(seconds: u64) -> String {
    match seconds {
        0..120 => format!("{seconds} s"),
        120..7200 => format!("{} min", seconds / 60),
        _ => format!("{} h", seconds / 3600),
    }
}
