//! Waits until the executor has taken over the replicas of a domain, for `ctl setup --managed`.

use std::time::{Duration, Instant};

use quorumsql_proto::admin::{Alert, DomainStatus};
use quorumsql_tasks::BoxFuture;
use quorumsql_topology::decide::AlertKind;
use quorumsql_topology::{Domain, DomainId, DomainState, PromotionRule, Role};

use super::{Operator, Selector};
use crate::command::{Action, ChangeOrder, CommandError, Options};

/// The longest wait: two failed takeovers of two replicas fit.
const LIMIT: Duration = Duration::from_secs(75);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

impl Operator {
    /// Returns the alerts that say why the handover has failed: none if the domain is protected, or
    /// if an operator has suspended the executor. What has failed before is tried again.
    pub fn await_handover(&self, id: DomainId) -> BoxFuture<'_, Result<Vec<Alert>, CommandError>> {
        Box::pin(async move {
            let selector = Selector::new(id.protocol_name(), Some(id.writer.0))?;
            let began = Instant::now();
            let mut is_first = true;
            loop {
                let status = self.status(selector).await?.pop().unwrap_or_default();
                let effective = self.runtime.current().await;
                let domains = selector.select(&effective.committed.domains)?;
                let acts = |domain: &&Domain| {
                    domain.is_managed() && domain.policy.active && !status.frozen
                };
                let Some(domain) = domains.into_iter().find(acts) else {
                    return Ok(Vec::new());
                };
                if self.consensus.identity().is_drill() {
                    return Err(crate::management::refusal_in_drill());
                }
                if let Some(alert) = alerts(&status, AlertKind::NotManaging).next() {
                    return Err(CommandError::Refused {
                        reason: alert.name.clone(),
                        text: alert.message.clone(),
                    });
                }
                let failures: Vec<_> = alerts(&status, AlertKind::Ineffective).cloned().collect();
                let is_late = began.elapsed() >= LIMIT;
                if std::mem::take(&mut is_first) && !failures.is_empty() {
                    self.retry(domain).await?;
                } else if (status.protected || !failures.is_empty())
                    && (is_late || is_settled(domain, effective.states.of(domain), &status))
                {
                    return Ok(failures);
                } else if is_late {
                    let causes = status
                        .alerts
                        .iter()
                        .map(|alert| format!("; {}", alert.message));
                    let causes: String = causes.collect();
                    return Err(CommandError::Unknown(format!(
                        "{id} is not protected yet{causes}"
                    )));
                }
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        })
    }

    async fn retry(&self, domain: &Domain) -> Result<(), CommandError> {
        // The action commits nothing, and so needs no author.
        let (user, address, request_id, reason) = Default::default();
        let options = Options {
            reason,
            dry_run: false,
            expected_role_version: None,
        };
        let order = ChangeOrder {
            action: Action::Retry,
            options,
            user,
            address,
            request_id,
        };
        self.order(domain, &order).await.map(drop)
    }
}

fn alerts(status: &DomainStatus, kind: AlertKind) -> impl Iterator<Item = &Alert> {
    status
        .alerts
        .iter()
        .filter(move |alert| alert.name == kind.as_str())
}

/// Whether each replica that could be synchronous is so, or has an alert that says why not.
fn is_settled(domain: &Domain, state: &DomainState, status: &DomainStatus) -> bool {
    domain.members.iter().all(|member| {
        let server = &member.address;
        let name = member.address.to_string();
        let has = |kind| alerts(status, kind).any(|alert| alert.server == name);
        member.disabled
            || member.rule == PromotionRule::MustNot
            || state.downtimes.contains(server)
            || state.roles.get(server).is_some_and(|assignment| {
                matches!(
                    assignment.role,
                    Role::Writer | Role::Offline | Role::Quarantined
                )
            })
            || status.ackers.contains(&name)
            || state
                .writers()
                .any(|writer| domain.is_beside(server, writer))
            || has(AlertKind::Ineffective)
            || has(AlertKind::ReplicaDown)
    })
}
