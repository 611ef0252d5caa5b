//! An operator's change of one domain, which the leader checks, plans and commits within one turn.

use quorumsql_config::ServerAddress;
use quorumsql_proto::admin::{Decision, Plan, ServerPlan};
use quorumsql_topology::decide::{self, Refusal, RoleRequest};
use quorumsql_topology::management::Management;
use quorumsql_topology::promotion;
use serde_json::{Value, json};

use super::report::{dry_run, left_behind, plan_header};
use crate::command::{Action, ChangeOrder, CommandError, Outcome, Reply};
use crate::entry::{Author, DomainChange};
use crate::rebuild;
use crate::turn::DecisionTurn;
use crate::view::DomainView;

/// The change that a command must commit.
enum CommandStep {
    Roles(RoleRequest),
    Other(DomainChange),
    Nothing,
}

pub(super) async fn carry_out(turn: DecisionTurn<'_>, order: &ChangeOrder) -> Reply {
    let ChangeOrder {
        action, options, ..
    } = order;
    if let Some(outcome) = earlier(&turn, order) {
        return Ok(outcome);
    }
    options.check_version(turn.view().state.role_version)?;
    let (step, mut plan) = prepare(turn.view(), action, options.reason.clone())?;
    let shortage = lost_failover(turn.view(), action).map(|text| format!(". Warning: {text}"));
    plan.summary.extend(shortage);
    let mut evidence = evidence(order, &plan);
    if plan.action == decide::Action::Drain.as_str() {
        let warnings = left_behind(turn.view());
        plan.summary += &warnings;
        evidence["warnings"] = warnings.into();
    }
    if matches!(action, Action::Acknowledge | Action::Retry) && !options.dry_run {
        turn.retry();
    }
    if let Action::ReportRebuild { server, report } = action
        && report.event.is_none()
    {
        turn.note_progress(server, report);
    }
    let author = author(order, evidence);
    Ok(match step {
        _ if options.dry_run => Outcome::Plans(vec![plan]),
        CommandStep::Nothing => Outcome::Plans(vec![Plan {
            result: "unchanged".into(),
            ..plan
        }]),
        CommandStep::Roles(request) => {
            Outcome::Committed(turn.carry_out(&request, &author).await?.id)
        }
        CommandStep::Other(change) => Outcome::Committed(turn.commit(change, &author).await?.id),
    })
}

/// The warning for a command that takes out a replica which a failover needs.
fn lost_failover(view: &DomainView, action: &Action) -> Option<String> {
    if let Action::Switchover { server, .. } = action {
        let target = member(view, server).ok()?;
        return promotion::lost_by_switchover((&view.domain, &view.state), &target);
    }
    let (Action::Downtime { server, .. } | Action::Quarantine { server }) = action else {
        return None;
    };
    // Both commands bar the replica from a promotion.
    let mut after = view.state.clone();
    after.downtimes.insert(member(view, server).ok()?);
    promotion::lost_failover((&view.domain, &view.state), (&view.domain, &after))
}

pub(super) fn author(order: &ChangeOrder, evidence: Value) -> Author {
    Author::Operator {
        name: format!("{}@{}", order.user, order.address),
        request: json!([order.user, order.request_id, order.action]).to_string(),
        evidence,
    }
}

/// The answer to an order that was carried out before.
pub(super) fn earlier(turn: &DecisionTurn<'_>, order: &ChangeOrder) -> Option<Outcome> {
    let decision = turn.earlier(&author(order, Value::Null))?;
    (!order.options.dry_run).then_some(Outcome::Committed(decision.id))
}

/// The order's part of a decision's evidence.
pub(super) fn evidence(order: &ChangeOrder, plan: &Plan) -> Value {
    let roles: Value = plan
        .servers
        .iter()
        .map(|server| (&server.server, server.role.as_str()))
        .collect();
    json!({ "command": order.action, "reason": order.options.reason, "plan": plan.summary, "roles_before": roles })
}

pub(super) fn member(view: &DomainView, server: &str) -> Result<ServerAddress, CommandError> {
    let mut members = view.domain.members.iter().map(|member| &member.address);
    let found = members.find(|address| address.to_string() == server);
    found.cloned().ok_or_else(|| {
        CommandError::NotFound(format!("{server} is not a server of {}", view.domain.id))
    })
}

/// The change that `action` needs in the present state, and the answer for a dry run.
fn prepare(
    view: &DomainView,
    action: &Action,
    reason: String,
) -> Result<(CommandStep, Plan), CommandError> {
    let header = || plan_header(view.domain.id, view.state.role_version);
    let member = |server: &str| member(view, server);
    let roles = |request| match view.request(&request) {
        Ok(plan) if plan.decision.is_none() => Ok((CommandStep::Nothing, dry_run(view, &plan))),
        Ok(plan) => {
            let shown = match request {
                RoleRequest::Switchover { .. } => plan.with_final_roles(),
                _ => plan,
            };
            Ok((CommandStep::Roles(request), dry_run(view, &shown)))
        }
        Err(Refusal { reason, text }) => Err(CommandError::Refused {
            reason: reason.to_string(),
            text,
        }),
    };
    let other = |change, action: &str, summary: &str| {
        Ok((
            CommandStep::Other(change),
            Plan {
                action: action.into(),
                reason: "operator".into(),
                summary: summary.into(),
                ..header()
            },
        ))
    };
    let nothing = |summary: &str| {
        Ok((
            CommandStep::Nothing,
            Plan {
                summary: summary.into(),
                ..header()
            },
        ))
    };
    let rebuilds = |server: &str, change: quorumsql_topology::promotion::rebuild::Change| {
        let summary = format!("{server} {}", change.1);
        other(
            rebuild::entry(view, &member(server)?, change),
            "rebuild",
            &summary,
        )
    };
    match action {
        Action::Rebuild { server, discard } => {
            rebuilds(server, rebuild::order(view, &member(server)?, *discard)?)
        }
        Action::ReportRebuild { server, report } => {
            match rebuild::report(view, &member(server)?, report)? {
                Some(change) => rebuilds(server, change),
                None => nothing("the progress is noted"),
            }
        }
        Action::Release { server } if rebuild::is_withdrawable(view, &member(server)?) => {
            rebuilds(server, (None, "has no order to rebuild any more"))
        }
        Action::Switchover { server, .. } => roles(RoleRequest::Switchover {
            server: member(server)?,
        }),
        Action::Promote { server, force, .. } => roles(RoleRequest::Promote {
            server: member(server)?,
            force: *force,
        }),
        Action::Quarantine { server } => roles(RoleRequest::Quarantine {
            server: member(server)?,
        }),
        Action::Release { server } => roles(RoleRequest::Release {
            server: member(server)?,
        }),
        Action::Cutover { .. } => Err(CommandError::Invalid("a cutover needs its checks".into())),
        Action::TakeOver => match &view.management {
            None => Err(CommandError::Refused {
                reason: "refused".into(),
                text: format!(
                    "{} is not managed, so it has no automatic failover: see failover_domains.executor",
                    view.domain.id
                ),
            }),
            Some(status) if status.alert.is_none() => {
                nothing("this cluster manages the servers already")
            }
            Some(_) => other(
                DomainChange::Management(Management::TakenOver),
                crate::management::action(Management::TakenOver),
                "this cluster manages the servers, and any other only watches",
            ),
        },
        Action::Abort => roles(RoleRequest::Abort),
        Action::AcceptIdentity => roles(RoleRequest::AcceptIdentity),
        &Action::Freeze { duration_s } => {
            let end = duration_s.map_or("until FAILOVER UNFREEZE".into(), |seconds| {
                format!("for {seconds} s")
            });
            other(
                DomainChange::Freeze { reason, duration_s },
                "freeze",
                &format!("no role changes automatically {end}, even if the primary fails"),
            )
        }
        Action::Unfreeze if view.state.frozen => other(
            DomainChange::Unfreeze,
            "unfreeze",
            "roles follow the databases again",
        ),
        Action::Unfreeze => nothing("the domain is not frozen"),
        Action::Acknowledge if view.record.abandoned_cutover.is_some() => other(
            DomainChange::Acknowledge,
            "acknowledge",
            "the abandoned cutover is forgotten",
        ),
        Action::Acknowledge if view.state.blocked || view.record.openings_in_window > 0 => other(
            DomainChange::Acknowledge,
            "acknowledge",
            "changes of the primary are counted from 0 again",
        ),
        Action::Acknowledge
            if view
                .alerts
                .iter()
                .all(|alert| alert.kind != decide::AlertKind::Ineffective) =>
        {
            nothing("the domain is not blocked")
        }
        Action::Acknowledge | Action::Retry => nothing("the cluster tries again"),
        &Action::Downtime {
            ref server,
            duration_s,
        } => {
            let summary = format!(
                "for {duration_s} s {server} is not made the primary and raises no alert; it keeps its present role"
            );
            other(
                DomainChange::Downtime {
                    server: member(server)?,
                    duration_s,
                    reason,
                },
                "downtime",
                &summary,
            )
        }
        Action::EndDowntime { server } if view.state.downtimes.contains(&member(server)?) => other(
            DomainChange::EndDowntime(member(server)?),
            "end_downtime",
            &format!("{server} is judged like the others again"),
        ),
        Action::EndDowntime { server } => {
            nothing(&format!("{server} is not in maintenance mode (downtime)"))
        }
    }
}

/// The answer to a committed change. The answer is built from the decision's row alone, so that a
/// repeated request gets the same answer.
pub(crate) fn committed_plan(decision: Decision) -> Plan {
    let Decision {
        protocol,
        writer_hostgroup,
        result,
        action,
        reason,
        role_version_after: role_version,
        decision_id,
        ..
    } = decision;
    let evidence: Value = serde_json::from_str(&decision.evidence).unwrap_or_default();
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let servers = evidence["servers"]
        .as_array()
        .into_iter()
        .flatten()
        .map(|server| ServerPlan {
            server: text(&server["server"]),
            role: text(&evidence["request"]["roles_before"][text(&server["server"])]),
            new_role: text(&server["role"]),
            explanation: text(&server["why"]),
        });
    let summary = text(
        evidence
            .get("summary")
            .unwrap_or(&evidence["request"]["plan"]),
    );
    Plan {
        protocol,
        writer_hostgroup,
        result,
        action,
        reason,
        role_version,
        decision_id,
        servers: servers.collect(),
        summary,
        ..Plan::default()
    }
}

/// The warnings of the switchover that began with `decision`, to append to the switchover's final
/// summary.
pub(crate) fn warnings(decision: &Decision) -> String {
    let evidence: Value = serde_json::from_str(&decision.evidence).unwrap_or_default();
    let warnings = evidence["request"]["warnings"].as_str();
    warnings.unwrap_or_default().to_owned()
}
