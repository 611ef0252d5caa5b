//! Makes a problem begin with what applications feel, whatever its root cause is.

use quorumsql_proto::admin::Problem;
use quorumsql_topology::decide::{AlertKind, StatusAlert};

use super::finding::{Kind, Severity, prefix, product};
use crate::PROTOCOLS;

/// What applications feel, the worst first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Impact {
    WritesStopped,
    /// A hostgroup other than a writer's has no server.
    StatementsStopped,
    /// Statements or logins fail or wait, as the condition's own summary says.
    Errors,
    Unfelt,
}

impl Impact {
    fn new(kind: &str, name: &str, severity: &str) -> Self {
        use AlertKind::{AmbiguousWriter, PromotionRefused, PromotionWaits, StaleData};
        let holds_writes = matches!(
            name.parse(),
            Ok(StaleData | AmbiguousWriter | PromotionRefused | PromotionWaits)
        ) || name == StatusAlert::WriterUnproven.as_str();
        match kind.parse() {
            _ if severity != Severity::Critical.as_str() => Self::Unfelt,
            Ok(Kind::NoWriter | Kind::WritesStalled | Kind::NodeFenced) => Self::WritesStopped,
            Ok(Kind::FailoverAlert) if holds_writes => Self::WritesStopped,
            Ok(Kind::NoServer) => Self::StatementsStopped,
            Ok(
                Kind::PoolFull
                | Kind::LockWaits
                | Kind::StatementsHanging
                | Kind::StatementsFailing
                | Kind::LoginsRefused,
            ) => Self::Errors,
            _ => Self::Unfelt,
        }
    }

    /// The worst impact of a problem and its consequences.
    pub(super) fn of(problem: &Problem) -> Self {
        let own = Self::new(&problem.kind, &problem.name, &problem.severity);
        let others = problem.consequences.iter();
        others
            .map(|it| Self::new(&it.kind, &it.name, &it.severity))
            .fold(own, Self::min)
    }
}

/// Whether a problem or one of its consequences stops the writes of a hostgroup.
pub fn stops_writes(problem: &Problem) -> bool {
    Impact::of(problem) == Impact::WritesStopped
}

/// Gives `root` the summary and the age of the condition that applications feel most. The root's
/// own summary then opens the cause. `nodes` is the number of nodes that have reported.
pub(super) fn lead_with_impact(
    root: &mut Problem,
    consequences: &[Problem],
    nodes: usize,
    now_ms: u64,
) {
    let all = std::iter::once(&*root).chain(consequences);
    let felt = all.min_by_key(|it| Impact::of(it)).unwrap_or(&*root);
    let summary = match Impact::of(felt) {
        Impact::Unfelt => return,
        // A problem that stands for many has no single hostgroup.
        impact if impact == Impact::Errors || felt.hostgroup.is_none() => {
            if felt.summary == root.summary {
                return;
            }
            felt.summary.clone()
        }
        Impact::WritesStopped => stopped("Writes to", felt, nodes, now_ms),
        _ => stopped("Statements for", felt, nodes, now_ms),
    };
    // Commits go on with any replica, which may be sooner than the repair of the root cause.
    let lacks_acks = |it: &&Problem| it.name == AlertKind::AcksMissing.as_str();
    let stall = consequences
        .iter()
        .find(lacks_acks)
        .filter(|_| felt.kind == Kind::WritesStalled.as_str());
    root.since_ms = felt.since_ms;
    if let Some(stall) = stall {
        root.action.clone_from(&stall.action);
    }
    root.cause = format!("{} {}", root.summary, root.cause);
    // Writes also go on with the servers' word, which may be sooner than a quorum.
    let lacks_proof = |problem: &&Problem| problem.name == StatusAlert::WriterUnproven.as_str();
    if let Some(unproven) = consequences.iter().find(lacks_proof) {
        root.cause = format!("{} {}", root.cause, unproven.cause);
        root.action = format!("{} {}", unproven.action, root.action);
    }
    root.summary = summary;
}

fn stopped(what: &str, felt: &Problem, nodes: usize, now_ms: u64) -> String {
    let protocol = PROTOCOLS
        .into_iter()
        .find(|it| prefix(*it) == felt.protocol);
    let mut place = protocol.map_or("", product).to_owned();
    if (1..nodes).contains(&felt.nodes.len()) {
        place = format!("{place}, on {}", felt.nodes.join(", "));
    }
    let age = match now_ms.saturating_sub(felt.since_ms) / 1000 {
        seconds @ 0..120 => format!("{seconds} s"),
        seconds => format!("{} min", seconds / 60),
    };
    let hostgroup = felt.hostgroup.unwrap_or_default();
    format!("{what} hostgroup {hostgroup} have been stopped for {age} ({place}).")
}
