//! Formats the leader's view of a domain for operators.

use std::fmt::Display;

use quorumsql_config::ServerAddress;
use quorumsql_proto::admin::{self, NodeVote, Plan, ServerPlan, ServerProblem, ServerVerdict};
use quorumsql_raft::ClusterStatus;
use quorumsql_store::failover::Pause;
use quorumsql_topology::cutover::Cutover;
use quorumsql_topology::decide::{self, Alert, AlertKind, StatusAlert, WriterCandidate};
use quorumsql_topology::promotion::{Cause, Problem, Rehearsal};
use quorumsql_topology::{Assignment, DomainId, Reason, Role};
use quorumsql_wire::sql::quote::pgsql_identifier;

use crate::view::DomainView;

/// The most bytes of a switchover's warnings, which must fit into the evidence of its decision.
const MAX_LEFT_BEHIND: usize = 8 << 10;

/// The leader's alerts, and reminders of the things that operators have switched off and might
/// forget.
pub fn alerts(view: &DomainView) -> Vec<admin::Alert> {
    let found = view.alerts.iter().cloned().map(|mut alert| {
        if let (AlertKind::Frozen, Some(freeze)) = (alert.kind, &view.record.freeze) {
            alert.text = format!("{}: {}", describe(freeze), alert.text);
        }
        alert
    });
    let downtimes = view.record.downtimes.iter().map(|((host, port), pause)| {
        let text = format!("{host}:{port}, {}", describe(pause));
        Alert::of_domain(StatusAlert::Downtime, text)
    });
    let abandoned =
        abandoned_cutover(view).map(|text| Alert::of_domain(StatusAlert::CutoverAbandoned, text));
    let by_hand = view
        .state
        .roles
        .iter()
        .filter(|(server, _)| view.domain.member(server).is_some())
        .filter(|(_, assignment)| **assignment == Assignment::latched(Reason::Operator));
    let by_hand = by_hand.map(|(server, _)| {
        let text = format!("by an operator, until FAILOVER RELEASE '{server}'");
        Alert::of_domain(StatusAlert::Quarantined, text)
    });
    let inactive = (!view.domain.policy.active).then(|| {
        let text = "nothing is decided: see failover_domains.active, failover-enabled and \
            *-monitor_enabled";
        Alert::of_domain(StatusAlert::Inactive, text)
    });
    let reminders = downtimes
        .chain(crate::rebuild::alerts(view))
        .chain(abandoned)
        .chain(by_hand)
        .chain(inactive);
    (found.map(encode_alert))
        .chain(reminders.map(encode_alert))
        .collect()
}

/// The message in which the APIs and other members get an alert.
pub(crate) fn encode_alert(alert: Alert<impl Display>) -> admin::Alert {
    admin::Alert {
        name: alert.kind.to_string(),
        message: alert.text,
        server: alert.server.iter().map(ToString::to_string).collect(),
    }
}

/// The work that a cutover of the former cluster may have left to the operator.
fn abandoned_cutover(view: &DomainView) -> Option<String> {
    let record: Cutover = serde_json::from_str(view.record.abandoned_cutover.as_ref()?).ok()?;
    let statements = record.databases.iter().map(|(name, database)| {
        format!(
            "ALTER DATABASE {} CONNECTION LIMIT {}",
            pgsql_identifier(name),
            database.limit
        )
    });
    Some(format!(
        "this cluster was made from a state in which a cutover from {} to {} was in stage {}, and does not continue it. \
         To do: find the side that has the newest writes. If both sides are closed, run only there: {}. \
         Then run FAILOVER ACK {}",
        record.source.server,
        record.target.server,
        record.stage,
        Vec::from_iter(statements).join("; "),
        view.domain.id.in_sql()
    ))
}

/// The WAL that the domain's following side has not confirmed.
pub fn follower_lag_bytes(view: &DomainView) -> Option<u64> {
    view.follower.as_ref()?.lag_bytes
}

/// The result of the domain's rehearsal; `None` if there is no rehearsal.
pub fn rehearsal_result(view: &DomainView) -> Option<&'static str> {
    current_rehearsal(view).map(Rehearsal::result)
}

fn current_rehearsal(view: &DomainView) -> Option<&Rehearsal> {
    // The executor's last round may be older than the first entry of a promotion.
    (view.rehearsal.as_deref()).filter(|_| view.state.promotion.step.is_none())
}

fn describe(pause: &Pause) -> String {
    let duration = pause
        .duration_s
        .map(|seconds| format!(" for {seconds} s"))
        .unwrap_or_default();
    let reason = if pause.reason.is_empty() {
        String::new()
    } else {
        format!(" ({})", pause.reason)
    };
    format!("by {}{duration}{reason}", pause.author)
}

/// The verdict and the votes for each server. A voter that has reported nothing is shown as
/// `missing`.
pub(super) fn verdicts(view: &DomainView, cluster: &ClusterStatus) -> Vec<ServerVerdict> {
    let verdict = |candidate: &WriterCandidate| {
        let ballot = view.survey.ballot(&candidate.server);
        let Assignment { role, reason, .. } = assignment(view, &candidate.server);
        let votes = cluster
            .members
            .iter()
            .filter(|member| member.voter)
            .map(|voter| {
                let seen = ballot
                    .observations
                    .iter()
                    .find(|(node, _)| *node == voter.node_id);
                let (vote, age_ms) = seen
                    .map_or(("missing", voter.contact_ms.unwrap_or(0)), |(_, seen)| {
                        (seen.vote.name(), seen.age_ms)
                    });
                NodeVote {
                    node_id: voter.node_id,
                    node_name: voter.name.clone(),
                    vote: vote.into(),
                    age_ms,
                }
            });
        ServerVerdict {
            protocol: view.domain.id.protocol_name().into(),
            writer_hostgroup: view.domain.id.writer.0,
            server: candidate.server.to_string(),
            role: role.to_string(),
            reason: reason.to_string(),
            verdict: candidate.verdict.to_string(),
            votes: votes.collect(),
            facts: ballot
                .last_facts()
                .and_then(|facts| serde_json::to_string(facts).ok())
                .unwrap_or_default(),
            witness: candidate
                .witness
                .map(|witness| witness.to_string())
                .unwrap_or_default(),
        }
    };
    view.plan.candidates.iter().map(verdict).collect()
}

/// The answer to EVALUATE.
pub(super) fn evaluation(view: &DomainView) -> Plan {
    let rehearsal = current_rehearsal(view);
    let problems = rehearsal.iter().flat_map(|rehearsal| &rehearsal.problems);
    let row = |problem: &Problem| ServerProblem {
        server: (problem.server.as_ref().map(ToString::to_string)).unwrap_or_default(),
        problem: problem.problem.clone(),
        remedy: problem.remedy.clone(),
        effect: problem.effect.to_string(),
        cause: problem.cause.to_string(),
    };
    // `FAILOVER PREPARE` reads the other reminders from the servers. None has an effect on the result.
    let reminders = (rehearsal.iter().flat_map(|rehearsal| &rehearsal.reminders))
        .filter(|reminder| reminder.cause != Cause::Requirement)
        .map(|reminder| ServerProblem {
            effect: String::new(),
            ..row(reminder)
        });
    Plan {
        alerts: alerts(view),
        follower: (view.follower.as_ref())
            .map_or_else(String::new, |follower| follower.server.to_string()),
        follower_lag_bytes: follower_lag_bytes(view),
        rehearsal: rehearsal.map_or("", |rehearsal| rehearsal.result()).into(),
        rehearsal_problems: problems.map(row).chain(reminders).collect(),
        zone_loss: (rehearsal.and_then(|rehearsal| rehearsal.zone_loss))
            .map_or_else(String::new, |loss| loss.to_string()),
        unverified: rehearsal
            .map(|rehearsal| rehearsal.unverified.clone())
            .unwrap_or_default(),
        ..dry_run(view, &view.plan)
    }
}

/// The warnings about things that a switchover leaves behind, as sentences to append to the
/// summary.
pub(super) fn left_behind(view: &DomainView) -> String {
    let mut text = String::new();
    for problem in view
        .rehearsal
        .iter()
        .flat_map(|rehearsal| rehearsal.left_behind())
    {
        let sentence = format!(". Warning: {problem}");
        if text.len() + sentence.len() > MAX_LEFT_BEHIND {
            return text + ". Further warnings are left out; FAILOVER PREPARE lists all";
        }
        text += &sentence;
    }
    text
}

/// The answer of a dry run that would do nothing.
pub(crate) fn plan_header(domain: DomainId, role_version: u64) -> Plan {
    let protocol = domain.protocol_name().into();
    let writer_hostgroup = domain.writer.0;
    Plan {
        protocol,
        writer_hostgroup,
        result: "dry_run".into(),
        action: "nothing".into(),
        role_version,
        ..Plan::default()
    }
}

/// The answer for a dry run of `plan`. Servers whose role changes come first, as in the evidence of
/// a decision.
pub(super) fn dry_run(view: &DomainView, plan: &decide::Plan) -> Plan {
    let mut candidates: Vec<_> = plan.candidates.iter().collect();
    candidates.sort_by_key(|candidate| {
        view.state.roles.get(&candidate.server) == Some(&candidate.assignment)
    });
    let servers = candidates.into_iter().map(|candidate| ServerPlan {
        server: candidate.server.to_string(),
        role: assignment(view, &candidate.server).role.to_string(),
        new_role: candidate.assignment.role.to_string(),
        explanation: candidate.why.clone(),
    });
    let answer = Plan {
        servers: servers.collect(),
        summary: plan.summary.clone(),
        ..plan_header(view.domain.id, view.state.role_version)
    };
    match &plan.decision {
        Some(decision) => Plan {
            action: decision.action.to_string(),
            reason: decision.reason.to_string(),
            ..answer
        },
        None => answer,
    }
}

fn assignment(view: &DomainView, server: &ServerAddress) -> Assignment {
    view.state
        .roles
        .get(server)
        .copied()
        .unwrap_or(Assignment::new(Role::Excluded, Reason::New))
}
