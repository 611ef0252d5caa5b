//! The problems that `ctl status` shows behind the state of the cluster.

use quorumsql_proto::admin::{ListProblemsRequest, Problem, ProblemList, StatusResponse};
use serde::Serialize;
use tonic::Code;

use crate::args::GrpcArgs;
use crate::output::Format;
use crate::{cluster_admin, line, refused, status, table, warn};

/// The JSON of `ctl status`.
#[derive(Serialize)]
struct Report {
    #[serde(flatten)]
    status: StatusResponse,
    /// `None` if the node's build has no list.
    problems: Option<Vec<Problem>>,
}

/// Answers `ctl status`. Problems do not change its exit code.
pub(crate) async fn print_status(connection: &GrpcArgs, format: Format) -> anyhow::Result<()> {
    let status = status(connection).await?;
    let mut client = cluster_admin(connection).await?;
    let list = match client.list_problems(ListProblemsRequest {}).await {
        Ok(list) => Some(list.into_inner()),
        Err(error) if error.code() == Code::Unimplemented => None,
        Err(error) => return Err(refused(error)),
    };
    list.iter().for_each(|list| warn(&list.warnings));
    let problems = list.as_ref().map(text).unwrap_or_default();
    let report = Report {
        status,
        problems: list.map(|list| list.problems),
    };
    format.print(&report, |report| table(&report.status) + &problems)
}

/// The first three words of each line are fixed, so that a script which picks a member's row by its
/// id or name never picks a problem.
fn text(list: &ProblemList) -> String {
    if list.problems.is_empty() {
        return "\nproblems   none\n".into();
    }
    let mut text = String::new();
    for (number, problem) in (1..).zip(&list.problems) {
        let age = age(list.time_ms.saturating_sub(problem.since_ms) / 1000);
        let nodes = match problem.nodes.join(", ") {
            nodes if nodes.is_empty() || nodes == problem.subject => String::new(),
            nodes => format!(", on {nodes}"),
        };
        text.push('\n');
        for (label, value) in [
            (problem.severity.as_str(), &problem.summary),
            ("since", &format!("{age} ago ({}{nodes})", problem.kind)),
            ("cause", &problem.cause),
            ("action", &problem.action),
        ] {
            text += &line(&format!("problem {number:<2} {label:<9} {value}"));
        }
    }
    text
}

fn age(seconds: u64) -> String {
    match seconds {
        0..120 => format!("{seconds} s"),
        120..7200 => format!("{} min", seconds / 60),
        _ => format!("{} h", seconds / 3600),
    }
}
