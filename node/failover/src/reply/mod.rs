//! The leader's answers to operators' commands. `report` shows the leader's view, and `change`
//! commits. `switchover`, `cutover` and `comparison` run the checks that take too long for a turn.

mod change;
mod checks;
mod cutover;
mod management;
mod report;
mod switchover;
mod upgrade;

use std::sync::Arc;

use quorumsql_cutover::checks::Depth;
use quorumsql_topology::DomainId;

pub(crate) use self::change::{committed_plan, warnings};
pub(crate) use self::cutover::{CHECK_TIME, await_tidy};
pub use self::report::{alerts, follower_lag_bytes, rehearsal_result};
pub(crate) use self::report::{encode_alert, plan_header};
use super::command::{Action, CommandError, HolderRequest, Outcome, Reply};
use super::holder::Holder;
use super::management::changes_servers;
use super::turn::CommitError;
use super::view::DomainView;

impl From<CommitError> for CommandError {
    fn from(error: CommitError) -> Self {
        let text = error.to_string();
        match error {
            CommitError::NotHolder => Self::Unavailable(
                "the failover lock is changing hands, or the quorum is lost; try again".into(),
            ),
            CommitError::NoDomain => Self::NotFound(text),
            CommitError::Fenced | CommitError::VersionConflict => Self::Conflict(text),
            CommitError::Frozen | CommitError::Blocked | CommitError::Refused(_) => Self::Refused {
                reason: "refused".into(),
                text,
            },
            CommitError::Unknown => Self::Unknown(text),
        }
    }
}

/// Answers `request` on the leader.
pub(super) async fn carry_out(holder: &Arc<Holder>, request: HolderRequest) -> Reply {
    // The asking node may have put a LOAD in force before the leader has.
    let effective = holder.node.runtime.current().await;
    let id = |name: &String| Some(effective.committed.domain(DomainId::named(name)?)?.id);
    let views = |names: &[String]| {
        names
            .iter()
            .map(|name| holder.view(id(name)?))
            .collect::<Option<Vec<DomainView>>>()
            .ok_or(CommitError::NoDomain)
    };
    Ok(match request {
        HolderRequest::Alerts(domains) => {
            for id in domains.iter().filter_map(id) {
                management::await_status(holder, id).await;
            }
            Outcome::Alerts(views(&domains)?.iter().map(alerts).collect())
        }
        HolderRequest::Verdicts(domains) => {
            let cluster = holder.node.consensus.status();
            Outcome::Verdicts(
                views(&domains)?
                    .iter()
                    .flat_map(|view| report::verdicts(view, &cluster))
                    .collect(),
            )
        }
        HolderRequest::Faults(domains) => {
            let views = views(&domains)?;
            let diagnoses = views.iter().flat_map(|view| view.diagnoses.iter());
            let faults =
                diagnoses.map(|(server, found)| (server.to_string(), found.fault.to_string()));
            Outcome::Faults(faults.collect())
        }
        HolderRequest::Evaluate(domains) => {
            Outcome::Plans(views(&domains)?.iter().map(report::evaluation).collect())
        }
        HolderRequest::Verify(domain) => {
            verify(holder, id(&domain).ok_or(CommitError::NoDomain)?).await;
            Outcome::Plans(Vec::new())
        }
        HolderRequest::CheckCutover {
            domain,
            server,
            comparison,
        } => {
            let id = id(&domain).ok_or(CommitError::NoDomain)?;
            match comparison {
                Some(key) => cutover::compare(holder, id, server, key).await?,
                None => Outcome::Findings(
                    cutover::findings(holder, id, &server, Depth::Catalogs).await?,
                ),
            }
        }
        HolderRequest::DescribeUpgrade(domain) => {
            let id = id(&domain).ok_or(CommitError::NoDomain)?;
            Outcome::Upgrade(Box::new(upgrade::facts(holder, id).await?))
        }
        HolderRequest::Change(domain, order) => {
            let id = id(&domain).ok_or(CommitError::NoDomain)?;
            if order.action == Action::TakeOver {
                management::await_status(holder, id).await;
                let outcome = change::carry_out(holder.turn(id).await?, &order).await?;
                management::await_takeover(holder, id).await;
                return Ok(outcome);
            }
            if changes_servers(&order.action) {
                management::check_active(holder, id).await?;
            }
            if let Action::Cutover { server, accept } = &order.action {
                return cutover::begin(holder, id, &order, server, accept).await;
            }
            if let Action::Switchover { server, accept }
            | Action::Promote {
                server,
                force: false,
                accept,
            } = &order.action
            {
                verify(holder, id).await;
                switchover::check_leftovers(holder, id, &order.action, server, accept).await?;
            }
            change::carry_out(holder.turn(id).await?, &order).await?
        }
    })
}

/// Renews the evidence of a domain's rehearsal. Without a working writer, nothing may wait for that.
async fn verify(holder: &Holder, id: DomainId) {
    let held = holder.held(id);
    if let Some(held) = held.filter(|held| held.round.borrow().rehearsal.is_some()) {
        held.evidence.refresh().await;
    }
}
