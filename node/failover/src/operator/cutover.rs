//! The operator's side of a cutover: `PREPARE … TO`, and the wait for the cutover's end.

use std::fmt;
use std::pin::pin;
use std::time::Duration;

use futures::TryStreamExt as _;
use quorumsql_config::Protocol;
use quorumsql_proto::admin::{CutoverFinding, Decision, Plan, PrepareCutoverRequest};
use quorumsql_store::command::Channel;
use quorumsql_tasks::BoxFuture;
use quorumsql_topology::cutover::{Cause, Failure};
use quorumsql_topology::decide::{Action, AlertKind};
use quorumsql_topology::{Domain, Reason};
use tokio::time::{Instant, timeout_at};

use super::command::{address, is_short_line};
use super::promotion::final_plan;
use super::{
    CHANGE_TIME, LONGEST_WAIT, Operator, Selector, random_key, rejected, unexpected_answer,
};
use crate::command::{CommandError, HolderRequest, Outcome};
use crate::reply::{CHECK_TIME, await_tidy, committed_plan};

/// A command waits for its cutover for `drain_ms` plus this many executor timeouts: one for each
/// operation, and some for an election and the way back.
const TIMEOUTS: u32 = 20;
/// The shortest such wait, which a failover after the loss of a primary fits into.
const SHORTEST_WAIT: Duration = Duration::from_secs(60);

/// `FAILOVER PREPARE … TO`, with valid arguments. `Display` gives the statement.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CutoverCheck {
    /// The domain.
    pub selector: Selector,
    server: String,
    compares: bool,
}

impl CutoverCheck {
    /// Validates `request`.
    ///
    /// # Errors
    /// The hostgroup or the server is missing or wrong.
    pub fn new(request: &PrepareCutoverRequest) -> Result<Self, CommandError> {
        let needs = |what| CommandError::Invalid(format!("PREPARE needs {what}"));
        let hostgroup = request.hostgroup.ok_or_else(|| needs("a hostgroup"))?;
        let server = address(&request.server).filter(|server| is_short_line(server));
        Ok(Self {
            selector: Selector::new(&request.protocol, Some(hostgroup))?,
            server: server.ok_or_else(|| needs("a server as 'host:port'"))?,
            compares: request.compare,
        })
    }
}

impl fmt::Display for CutoverCheck {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let hostgroup = self.selector.hostgroup.map_or(0, |id| id.0);
        let server = self.server.replace('\'', "''");
        let option = if self.compares { " COMPARE" } else { "" };
        write!(
            f,
            "FAILOVER PREPARE HOSTGROUP {hostgroup} TO '{server}'{option}"
        )
    }
}

/// The servers of a domain that follow its writer by logical replication, with their standbys.
#[derive(Debug, Default)]
pub struct FollowingSide {
    /// Each server as `host:port`.
    pub servers: Vec<String>,
    /// The message of the alert `follower_broken`.
    pub fault: Option<String>,
}

impl Operator {
    /// The findings of the leader's checks. Dropping the future ends a comparison within seconds.
    pub fn prepare_cutover<'a>(
        &'a self,
        check: &'a CutoverCheck,
        channel: Channel,
    ) -> BoxFuture<'a, Result<Vec<CutoverFinding>, CommandError>> {
        Box::pin(async move {
            if check.compares {
                self.consensus.refuse_on_satellite().map_err(rejected)?;
            }
            let effective = self.runtime.current().await;
            let began = Instant::now();
            let selector = check.selector.preferring_pgsql();
            let domains = selector.select(&effective.committed.domains)?;
            let domain = domains[0];
            self.check_cutover(domain)?;
            let request = HolderRequest::CheckCutover {
                domain: domain.id.to_string(),
                server: check.server.clone(),
                comparison: check.compares.then(random_key).transpose()?,
            };
            let is_admin_port = matches!(channel, Channel::Mysql | Channel::Pgsql);
            while is_admin_port || began.elapsed() < LONGEST_WAIT {
                let answer = self.failover.ask(request.clone(), CHECK_TIME + CHANGE_TIME);
                match answer.await?? {
                    Outcome::Findings(findings) => return Ok(findings),
                    Outcome::Pending => {}
                    _ => return Err(unexpected_answer()),
                }
            }
            let text = format!(
                "the comparison takes longer than a gRPC or REST call may; send {check} to an admin port"
            );
            Err(CommandError::Refused {
                reason: "timeout".into(),
                text,
            })
        })
    }

    /// Refuses a cutover of MySQL servers, and one whose record a member might be unable to read.
    pub(super) fn check_cutover(&self, domain: &Domain) -> Result<(), CommandError> {
        if domain.id.protocol != Protocol::Pgsql {
            let text = "a cutover moves only PostgreSQL domains; upgrade MySQL and MariaDB with FAILOVER SWITCHOVER";
            return Err(Failure::new(Cause::Setup, text).into());
        }
        self.consensus.refuse_if_outdated().map_err(rejected)
    }

    /// The domain's following side; empty unless the leader knows one.
    pub fn following_side<'a>(&'a self, domain: &'a Domain) -> BoxFuture<'a, FollowingSide> {
        Box::pin(async move {
            let effective = self.runtime.effective();
            let mut servers: Vec<_> = (effective.states.of(domain).roles.iter())
                .filter(|(_, assignment)| assignment.reason == Reason::WrongCluster)
                .map(|(server, _)| server.to_string())
                .collect();
            if servers.is_empty() {
                return FollowingSide::default();
            }
            let plans = self.evaluations(&[domain]).await.unwrap_or_default();
            let Some(plan) = plans.iter().find(|plan| !plan.follower.is_empty()) else {
                return FollowingSide::default();
            };
            let alerts = |kind: AlertKind| {
                plan.alerts
                    .iter()
                    .filter(move |alert| alert.name == kind.as_str())
            };
            servers.retain(|server| {
                alerts(AlertKind::WrongCluster).all(|alert| alert.server != *server)
            });
            let fault = alerts(AlertKind::FollowerBroken)
                .next()
                .map(|alert| alert.message.clone());
            FollowingSide { servers, fault }
        })
    }

    /// The answer to `CUTOVER` or `ABORT`, whose own decision is `first`. The answer comes from this
    /// node's own log, so the wait outlasts a change of the leader.
    pub(super) async fn cutover_outcome(
        &self,
        domain: &Domain,
        first: Decision,
        began: Instant,
    ) -> Result<Plan, CommandError> {
        let variables = self.runtime.effective().committed.variables.failover();
        let limit = domain.policy.drain + SHORTEST_WAIT.max(variables.executor_timeout * TIMEOUTS);
        let deadline = (Instant::now() + limit).min(began + LONGEST_WAIT);
        let selector = Selector::new(&first.protocol, Some(first.writer_hostgroup))?;
        let mut steps = Steps(vec![first.clone()]);
        let follow = async {
            let mut decisions = pin!(self.watch(selector, Some(first.index)).await?);
            while !steps.have_ended()
                && let Some(decision) = decisions.try_next().await?
            {
                steps.add(decision);
            }
            Ok::<_, CommandError>(())
        };
        // After an error or the deadline, the steps so far say what is known.
        drop(timeout_at(deadline, follow).await);
        await_tidy(&self.runtime, domain).await;
        steps.answer(&first)
    }
}

/// The committed decisions of one cutover, from the operator's own on.
struct Steps(Vec<Decision>);

impl Steps {
    fn add(&mut self, decision: Decision) {
        if decision.result == "committed" && decision.reason == Reason::Cutover.as_str() {
            self.0.push(decision);
        }
    }

    fn find(&self, action: Action) -> Option<&Decision> {
        self.0.iter().find(|step| step.action == action.as_str())
    }

    fn have_ended(&self) -> bool {
        let has = |action| self.find(action).is_some();
        // After the move, a failover on the new side can still bring success.
        has(Action::Admit) || has(Action::Tidy) || has(Action::EndHold) && !has(Action::Move)
    }

    fn failure(&self) -> Option<Failure> {
        self.0.iter().find_map(|step| {
            let mut evidence: serde_json::Value = serde_json::from_str(&step.evidence).ok()?;
            serde_json::from_value(evidence.get_mut("failure")?.take()).ok()
        })
    }

    fn answer(&self, first: &Decision) -> Result<Plan, CommandError> {
        const CLOSED: &str = "the primary may not accept clients yet; SHOW FAILOVER STATUS says what the cutover waits for";
        let is_open = self.find(Action::Admit).is_some();
        let unknown = |state: &str| Err(CommandError::Unknown(format!("{state}, but {CLOSED}")));
        match first.action.parse() {
            Ok(Action::Attach | Action::Drain) => {}
            Ok(Action::Undo) if !is_open => return unknown("the cutover is aborted"),
            _ => return Ok(committed_plan(first.clone())),
        }
        match (
            self.find(Action::Move),
            self.failure(),
            self.find(Action::Tidy),
        ) {
            (Some(moved), ..) if is_open => Ok(final_plan(first.clone(), moved.clone())),
            (None, Some(failure), _) if is_open => {
                Err(CommandError::from(failure).with_note("the cutover is undone"))
            }
            (None, Some(failure), _) => Err(CommandError::from(failure).with_note(CLOSED)),
            (.., Some(end)) => Err(CommandError::Unknown(committed_plan(end.clone()).summary)),
            (Some(_), _, None) => unknown("the domain has moved to the target's side"),
            (None, None, None) => unknown("the cutover has begun"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn decision(action: &str) -> Decision {
        let failure = (action == "undo").then(|| Failure::new(Cause::Lag, "late"));
        Decision {
            action: action.trim_end_matches('?').into(),
            reason: "cutover".into(),
            result: if action.ends_with('?') {
                "fenced"
            } else {
                "committed"
            }
            .into(),
            evidence: serde_json::json!({ "failure": failure, "summary": action }).to_string(),
            ..Decision::default()
        }
    }

    #[test]
    fn a_cutover_succeeds_only_once_the_target_admits_clients() {
        // An action with a question mark was not committed.
        for (history, has_ended, expected) in [
            ("attach drain turn move admit", true, "ok move"),
            ("drain move end_hold admit", true, "ok move"),
            ("drain move end_hold", false, "unknown the domain has moved"),
            ("drain move admit?", false, "unknown the domain has moved"),
            ("drain move tidy", true, "unknown tidy"),
            ("drain fence", false, "unknown the cutover has begun"),
            (
                "drain move? undo admit",
                true,
                "lag: late (the cutover is undone",
            ),
            (
                "drain undo end_hold",
                true,
                "lag: late (the primary may not",
            ),
            ("undo admit", true, "ok undo"),
            ("undo end_hold", true, "unknown the cutover is aborted"),
            ("end_hold", true, "ok end_hold"),
        ] {
            let mut steps = Steps(Vec::new());
            for action in history.split(' ') {
                steps.add(decision(action));
            }
            let answer = match steps.answer(&steps.0[0]) {
                Ok(plan) => format!("ok {}", plan.action),
                Err(CommandError::Unknown(text)) => format!("unknown {text}"),
                Err(error) => error.to_string(),
            };
            assert!(answer.starts_with(expected), "{history}: {answer}");
            assert_eq!(steps.have_ended(), has_ended, "{history}");
        }
    }
}
