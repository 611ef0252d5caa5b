//! The operator's side of a managed domain: `PREPARE`, and the wait for the end of a promotion.

use std::time::Duration;

use quorumsql_proto::admin::{Decision, Plan, ServerProblem};
use quorumsql_tasks::BoxFuture;
use quorumsql_topology::decide::Action;
use quorumsql_topology::promotion::{Cause, SLOW_DRAIN};
use quorumsql_topology::{Domain, DomainState};

use super::{LONGEST_WAIT, Operator, Selector};
use crate::command::{CommandError, HolderRequest};
use crate::prepare;
use crate::reply::{committed_plan, warnings};

/// A command waits for its promotion for `drain_ms` plus this many executor timeouts: one for each
/// step, and one for going back.
const TIMEOUTS: u32 = 4;

impl Operator {
    /// The grants and settings that each server lacks for `executor = 'managed'`, and the problems
    /// that the rehearsal of a managed domain has found.
    pub fn prepare(
        &self,
        selector: Selector,
    ) -> BoxFuture<'_, Result<Vec<ServerProblem>, CommandError>> {
        Box::pin(async move {
            let effective = self.runtime.current().await;
            let domain = match selector.select(&effective.committed.domains)?[..] {
                [domain] if selector.hostgroup.is_some() => domain,
                _ => return Err(CommandError::Invalid("PREPARE needs a hostgroup".into())),
            };
            if domain.kind.group().is_some() || domain.has_independent_writers() {
                return Err(CommandError::Refused {
                    reason: "configured".into(),
                    text: format!(
                        "{} cannot be managed: automatic failover takes a replication domain with writers = 'single'",
                        domain.id
                    ),
                });
            }
            if domain.is_managed() {
                // Without an answer, the last rehearsal is shown.
                let request = HolderRequest::Verify(domain.id.to_string());
                drop(
                    self.failover
                        .ask(request, quorumsql_readiness::REFRESH_TIME)
                        .await,
                );
            }
            let (lacks, mut problems, following) = tokio::join!(
                prepare::problems(&self.dataplane, &effective, domain),
                self.rehearsed(domain),
                self.following_side(domain)
            );
            let mut lacks = lacks.map_err(|error| CommandError::Unavailable(error.to_string()))?;
            lacks.retain(|lack| !following.servers.contains(&lack.server));
            let is_lack = |problem: &ServerProblem| {
                (lacks.iter()).any(|lack| {
                    (&lack.server, &lack.problem) == (&problem.server, &problem.problem)
                })
            };
            problems.retain(|problem| !is_lack(problem));
            Ok([problems, lacks].concat())
        })
    }

    /// The problems of the leader's last rehearsal, without the servers' lacks. The leader's copy
    /// of the lacks is up to two seconds old, so the caller reads them directly.
    pub fn rehearsed<'a>(&'a self, domain: &'a Domain) -> BoxFuture<'a, Vec<ServerProblem>> {
        Box::pin(async move {
            if !domain.is_managed() {
                return Vec::new();
            }
            match self.evaluations(&[domain]).await {
                Ok(plans) => (plans.into_iter().flat_map(|plan| plan.rehearsal_problems))
                    .filter(|problem| problem.cause != Cause::Requirement.as_str())
                    .collect(),
                Err(_) => vec![ServerProblem {
                    problem:
                        "no leader answers this node, so the result of the readiness check is unknown"
                            .into(),
                    remedy: "see stats_cluster_nodes: a failover needs a majority of the nodes"
                        .into(),
                    ..ServerProblem::default()
                }],
            }
        })
    }

    /// The answer to a command whose first decision is `first`: that decision, or the opening of
    /// `target` after a promotion. The answer comes from this node's own log, so the wait outlasts
    /// a change of the leader.
    pub(super) async fn outcome(
        &self,
        domain: &Domain,
        first: Decision,
        target: Option<&str>,
    ) -> Result<Plan, CommandError> {
        if !matches!(
            first.action.parse(),
            Ok(Action::Drain | Action::Revoke | Action::Promote)
        ) {
            return Ok(committed_plan(first));
        }
        let mut effective = self.runtime.watch();
        let timeout = effective
            .borrow()
            .committed
            .variables
            .failover()
            .executor_timeout;
        let limit: Duration = domain.policy.drain + domain.policy.route_lease + timeout * TIMEOUTS;
        let is_over = |state: &DomainState| state.promotion.step.is_none();
        let end = effective
            .wait_for(|now| now.states.index >= first.index && is_over(now.states.of(domain)));
        drop(tokio::time::timeout(limit.min(LONGEST_WAIT), end).await);
        let steps = self.steps_after(&first).await?;
        let Some(open) = steps
            .iter()
            .find(|step| step.action == Action::Open.as_str())
        else {
            return Err(CommandError::Unknown(format!(
                "the promotion in {} has begun, and has not opened a primary yet; SHOW FAILOVER STATUS says what it waits for",
                domain.id
            )));
        };
        match target {
            Some(target) if open.writers_after != [target] => {
                let why = turning_point(&steps)
                    .map(|step| committed_plan(step.clone()).summary)
                    .unwrap_or_default();
                Err(CommandError::Refused {
                    reason: open.reason.clone(),
                    text: format!(
                        "{target} has not become the primary of {}: {why}",
                        domain.id
                    ),
                })
            }
            _ => {
                let mut plan = final_plan(first, open.clone());
                plan.summary.extend(steps.iter().find_map(slow_drain));
                Ok(plan)
            }
        }
    }
}

/// The step that says why a promotion has opened another server than its target: the loss of a
/// target that was being promoted, or else the choice of that other server.
fn turning_point(steps: &[Decision]) -> Option<&Decision> {
    let is_revoke = |step: &Decision| {
        step.action == Action::Revoke.as_str() || step.action == Action::NotePosition.as_str()
    };
    let choice = steps.iter().position(|step| !is_revoke(step))?;
    match &steps[choice..] {
        [chosen, loss, ..] if chosen.action == Action::Promote.as_str() && is_revoke(loss) => {
            Some(loss)
        }
        rest => rest.first(),
    }
}

/// The remark of a promotion's step about the statements that have held up the drain.
fn slow_drain(step: &Decision) -> Option<String> {
    let summary = committed_plan(step.clone()).summary;
    summary.find(SLOW_DRAIN).map(|at| summary[at..].to_owned())
}

/// The answer to a command that began with the decision `first`, and moved the writer with `last`.
pub(super) fn final_plan(first: Decision, last: Decision) -> Plan {
    let mut plan = committed_plan(last);
    plan.summary += &warnings(&first);
    let before = committed_plan(first).servers;
    for server in &mut plan.servers {
        let earlier = before
            .iter()
            .find(|earlier| earlier.server == server.server);
        server.role = earlier
            .map(|earlier| earlier.role.clone())
            .unwrap_or_default();
    }
    plan
}
