//! The leader's answers to operators' commands. `report` shows the leader's view, and `change`
//! commits.

mod change;
mod report;

pub(crate) use self::change::{committed_plan, warnings};
pub use self::report::alerts;
pub(crate) use self::report::plan_header;
use super::command::{CommandError, HolderRequest, Outcome, Reply};
use super::holder::Holder;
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
pub(super) async fn carry_out(holder: &Holder, request: HolderRequest) -> Reply {
    // The asking node may have put a LOAD in force before the leader has.
    let effective = holder.node.runtime.current().await;
    let id = |name: &String| {
        effective
            .committed
            .domains
            .iter()
            .map(|domain| domain.id)
            .find(|id| id.to_string() == *name)
    };
    let views = |names: &[String]| {
        names
            .iter()
            .map(|name| holder.view(id(name)?))
            .collect::<Option<Vec<DomainView>>>()
            .ok_or(CommitError::NoDomain)
    };
    Ok(match request {
        HolderRequest::Alerts(domains) => {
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
        HolderRequest::Evaluate(domains) => {
            Outcome::Plans(views(&domains)?.iter().map(report::evaluation).collect())
        }
        HolderRequest::Change(domain, order) => {
            change::carry_out(
                holder
                    .turn(id(&domain).ok_or(CommitError::NoDomain)?)
                    .await?,
                &order,
            )
            .await?
        }
    })
}
