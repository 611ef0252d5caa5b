//! `SHOW FAILOVER STATUS` and `LOCKS`. Both also answer without a leader, when operators need them
//! most.

use quorumsql_config::Placement;
use quorumsql_proto::admin::{DomainLock, DomainStatus, Plan};
use quorumsql_tasks::BoxFuture;
use quorumsql_topology::decide::{Alert, StatusAlert};
use quorumsql_topology::{Domain, DomainId, DomainKind, MinorityPolicy, Phase};
use rusqlite::{OptionalExtension as _, Row};

use super::{Operator, Selector, number, servers};
use crate::command::CommandError;
use crate::reply::encode_alert;

impl Operator {
    /// The committed state of each domain, the leader's alerts, and whether this node is fenced.
    pub fn status(
        &self,
        selector: Selector,
    ) -> BoxFuture<'_, Result<Vec<DomainStatus>, CommandError>> {
        Box::pin(async move {
            let effective = self.runtime.current().await;
            let domains = selector.select(&effective.committed.domains)?;
            let plans = self.evaluations(&domains).await.unwrap_or_else(|error| {
                let alert = Alert::of_domain(StatusAlert::NoHolder, error.to_string());
                let alerts = vec![encode_alert(alert)];
                vec![
                    Plan {
                        alerts,
                        ..Plan::default()
                    };
                    domains.len()
                ]
            });
            let states = self
                .row_of_each(
                    &domains,
                    "failover_state LEFT JOIN failover_locks USING (protocol, writer_hostgroup)",
                    state,
                )
                .await?;
            let all = domains.iter().zip(states).zip(plans);
            Ok(all
                .filter_map(|((domain, state), plan)| {
                    let status = DomainStatus {
                        alerts: plan.alerts,
                        rehearsal: plan.rehearsal,
                        rehearsal_problems: plan.rehearsal_problems,
                        unverified: plan.unverified,
                        zone_loss: plan.zone_loss,
                        follower: plan.follower,
                        follower_lag_bytes: plan.follower_lag_bytes,
                        ..state?
                    };
                    Some(self.complete(domain, status))
                })
                .collect())
        })
    }

    /// Completes `status` from the configuration and the data plane.
    fn complete(&self, domain: &Domain, mut status: DomainStatus) -> DomainStatus {
        // Only `restore` and `force-new-cluster` leave a closed domain with a writer.
        if status.phase == Phase::Closed.as_str() && !status.writers.is_empty() {
            let message = format!(
                "this cluster has not decided yet: {} was the primary of the cluster that it was \
                 made from, and is not confirmed as the present one. To do: see FAILOVER EVALUATE {}",
                status.writers.join(", "),
                domain.id.in_sql()
            );
            prepend_alert(&mut status, StatusAlert::Undecided, message);
        }
        let fences = self.dataplane.fences();
        let fence = fences
            .iter()
            .find(|fence| (fence.protocol, fence.writer) == (domain.id.protocol, domain.id.writer));
        let fenced = fence.is_some_and(|fence| fence.remaining().is_zero());
        if fenced {
            let refused = if domain.policy.minority == MinorityPolicy::FenceAll {
                "all statements"
            } else {
                "writes"
            };
            let message =
                format!("this node refuses {refused} until the leader renews its route lease");
            prepend_alert(&mut status, StatusAlert::Fenced, message);
        }
        let node = &self.failover.exchange.node;
        if !fenced && node.unproven_domains().contains(&domain.id) {
            status
                .alerts
                .insert(0, encode_alert(node.unproven_alert(domain)));
        }
        if let Some(local) = self
            .runtime
            .overrides
            .list()
            .iter()
            .find(|local| local.change.names_writer_of(domain))
        {
            let message = format!(
                "this node writes to {}, by a local override of {}",
                local.change.value(),
                local.author
            );
            prepend_alert(&mut status, StatusAlert::LocalOverride, message);
        }
        let mut risks = risks(domain, status.protected);
        risks.extend(node.missing_confirmation(domain));
        DomainStatus {
            phase: phase_in_effect(&status.phase, domain.id, &self.dataplane.placement()).into(),
            fenced,
            minority_policy: domain.policy.minority.to_string(),
            risks,
            executor: domain.policy.executor.to_string(),
            ..status
        }
    }

    /// The holder of each domain's lock.
    pub fn locks(
        &self,
        selector: Selector,
    ) -> BoxFuture<'_, Result<Vec<DomainLock>, CommandError>> {
        Box::pin(async move {
            let effective = self.runtime.current().await;
            let domains = selector.select(&effective.committed.domains)?;
            Ok(self
                .row_of_each(
                    &domains,
                    "failover_locks JOIN cluster_nodes ON node_id = holder",
                    lock,
                )
                .await?
                .into_iter()
                .flatten()
                .collect())
        })
    }

    async fn row_of_each<T: Send + 'static>(
        &self,
        domains: &[&Domain],
        tables: &'static str,
        read: fn(&Row<'_>) -> rusqlite::Result<T>,
    ) -> Result<Vec<Option<T>>, CommandError> {
        let keys: Vec<_> = domains
            .iter()
            .map(|domain| (domain.id.protocol_name(), domain.id.writer.0))
            .collect();
        self.read(move |connection| {
            let mut statement = connection.prepare(&format!(
                "SELECT * FROM {tables} WHERE protocol = ?1 AND writer_hostgroup = ?2"
            ))?;
            keys.into_iter()
                .map(|key| statement.query_row(key, read).optional())
                .collect()
        })
        .await
    }
}

fn prepend_alert(status: &mut DomainStatus, kind: StatusAlert, text: impl Into<String>) {
    let alert = Alert::of_domain(kind, text);
    status.alerts.insert(0, encode_alert(alert));
}

/// The phase as this node's clients experience it. A writer keeps its role until a successor
/// exists, so the `committed` phase stays open while the writer is dead or drained.
pub fn phase_in_effect<'a>(committed: &'a str, id: DomainId, placement: &Placement) -> &'a str {
    if committed == Phase::Open.as_str() && !placement.has_server(id.protocol, id.writer) {
        Phase::Closed.as_str()
    } else {
        committed
    }
}

/// The risks that the domain's configuration does not prevent.
fn risks(domain: &Domain, protected: bool) -> Vec<String> {
    let loss = match domain.kind {
        _ if domain.is_managed() && protected => {
            "an operator uses FORCE, or replication is changed by hand"
        }
        _ if domain.is_managed() => "the primary is lost for good while the domain is unprotected",
        DomainKind::Pair(_) => "a replica is promoted that lacks them",
        DomainKind::Galera(_) | DomainKind::GroupReplication(_) => {
            "the servers are bootstrapped from a member that lacks them"
        }
    };
    let is_followed_pair = domain.kind.group().is_none() && !domain.is_managed();
    let split_brain = match domain.policy.minority {
        MinorityPolicy::ServeUnproven => Some(
            "a node that is cut off together with the old primary keeps writing to it (minority_policy=serve_last_known prevents that)",
        ),
        MinorityPolicy::ServeLastKnown if is_followed_pair => Some(
            "a node that is cut off together with the old primary and a replica keeps writing to it (minority_policy=fence_writes prevents that)",
        ),
        _ => None,
    };
    [format!("acknowledged writes can be lost if {loss}")]
        .into_iter()
        .chain(split_brain.map(String::from))
        .collect()
}

fn state(row: &Row<'_>) -> rusqlite::Result<DomainStatus> {
    let text = |column| {
        row.get::<_, Option<String>>(column)
            .map(Option::unwrap_or_default)
    };
    // A cluster below level 6 lacks the executor's columns.
    let promotion = match row.as_ref().column_index("protected") {
        Ok(_) => DomainStatus {
            protected: row.get("protected")?,
            ackers: servers(row, "ackers")?,
            step: text("step")?,
            target: text("target")?,
            ..DomainStatus::default()
        },
        Err(_) => DomainStatus::default(),
    };
    Ok(DomainStatus {
        protocol: text("protocol")?,
        writer_hostgroup: row.get("writer_hostgroup")?,
        kind: text("kind")?,
        phase: text("phase")?,
        writers: servers(row, "writers")?,
        role_version: number(row, "role_version")?,
        holder: row
            .get::<_, Option<i64>>("holder")?
            .map_or(0, i64::cast_unsigned),
        frozen: row.get("frozen")?,
        frozen_by: text("frozen_by")?,
        frozen_reason: text("frozen_reason")?,
        blocked: row.get("blocked")?,
        in_cutover: row.as_ref().column_index("in_cutover").is_ok() && row.get("in_cutover")?,
        last_decision_id: text("last_decision_id")?,
        ..promotion
    })
}

fn lock(row: &Row<'_>) -> rusqlite::Result<DomainLock> {
    Ok(DomainLock {
        protocol: row.get("protocol")?,
        writer_hostgroup: row.get("writer_hostgroup")?,
        holder: number(row, "holder")?,
        holder_name: row.get("name")?,
        token: number(row, "token")?,
        acquired_index: number(row, "acquired_index")?,
        state: row.get("state")?,
    })
}
