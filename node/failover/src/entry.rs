//! Builds the Raft log entry for a decision, with the decision's evidence.

use std::time::Duration;

use data_encoding::HEXLOWER;
use quorumsql_config::ServerAddress;
use quorumsql_proto::log::{self as pb, decision::Effect};
use quorumsql_store::failover::DomainRecord;
use quorumsql_topology::cutover::{self, Cutover};
use quorumsql_topology::decide::{Decision, Plan, WriterCandidate};
use quorumsql_topology::management::Management;
use quorumsql_topology::promotion::Promotion;
use quorumsql_topology::promotion::rebuild::{Orders, Stage};
use quorumsql_topology::{Assignment, DomainId, DomainState, Position};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use super::view::DomainView;

/// The largest evidence that is stored. Larger evidence is shortened, and gets a digest of the
/// whole.
const MAX_EVIDENCE_BYTES: usize = 16 << 10;

/// The effect of one entry on a domain.
#[derive(Clone, Debug)]
pub(crate) enum DomainChange {
    /// A decision and the plan that explains it.
    Roles(Decision, Box<Plan>),
    Freeze {
        reason: String,
        duration_s: Option<u32>,
    },
    Unfreeze,
    /// An operator resets the count of failovers, and unblocks the domain.
    Acknowledge,
    /// The period in which failovers are counted is over, which also unblocks the domain.
    EndWindow,
    Downtime {
        server: ServerAddress,
        duration_s: u32,
        reason: String,
    },
    EndDowntime(ServerAddress),
    /// The cluster begins or ceases to manage the servers.
    Management(Management),
    /// Records the position of a lost writer.
    LastPosition(Position),
    /// Replaces the orders to rebuild servers. `stage` is that of the changed order, unless it ends.
    Rebuilds {
        orders: Orders,
        stage: Option<Stage>,
        summary: String,
    },
}

/// The author of a change.
#[derive(Clone, Debug)]
pub(crate) enum Author {
    Holder,
    Operator {
        /// `user@address`.
        name: String,
        /// A key that stays equal when the request is repeated.
        request: String,
        /// Stored as `request` in the evidence.
        evidence: Value,
    },
}

/// A decision's id: 128 bits that depend on nothing but the domain and the request.
pub(super) fn decision_id(domain: DomainId, request: &str) -> String {
    digest(&format!("{domain}/{request}"))[..32].to_owned()
}

/// The entry for `change` on the state of `view`, without id and times.
pub(super) fn entry(
    view: &DomainView,
    change: DomainChange,
    author: &Author,
    cluster: &str,
) -> pb::Decision {
    let by_operator = matches!(author, Author::Operator { .. });
    let (reason, mut evidence) = match &change {
        DomainChange::Roles(decision, plan) => (decision.reason.as_str(), evidence(view, plan)),
        DomainChange::Management(management) => {
            let reason = match management {
                Management::Watching | Management::Yielded => "other_cluster",
                Management::Managing => "no_other_cluster",
                Management::TakenOver => "operator",
            };
            (
                reason,
                json!({ "cluster": cluster, "timeline_before": view.state.highest_timeline }),
            )
        }
        DomainChange::LastPosition(_) => ("lagging", evidence(view, &view.plan)),
        DomainChange::Rebuilds { stage, summary, .. } => (
            stage.map_or("ended", Stage::as_str),
            json!({ "summary": summary }),
        ),
        _ => (if by_operator { "operator" } else { "expired" }, json!({})),
    };
    if let Author::Operator {
        evidence: request, ..
    } = author
    {
        evidence["request"] = request.clone();
    }
    if let DomainChange::Downtime { server, .. } | DomainChange::EndDowntime(server) = &change {
        evidence["server"] = server.to_string().into();
    }
    if let DomainChange::Roles(decision, _) = &change
        && let cutover::Change::Set(record) = &decision.cutover
        && let Some(failure) = &record.failure
    {
        // The record may be gone when the operator's command looks for the cause.
        evidence["failure"] = json!(failure);
    }
    // The state machine unblocks a domain only for an entry that is marked as an operator's.
    let unblocks = matches!(change, DomainChange::EndWindow) && block_expires(&view.record);
    let (action, effect) = effect(change, &view.state);
    pb::Decision {
        protocol: view.domain.id.protocol_name().into(),
        writer_hostgroup: view.domain.id.writer.0,
        token: view.record.lock.map_or(0, |lock| lock.token),
        expected_role_version: view.record.role_version,
        // An operator's promotion or cutover continues in a frozen domain.
        by_operator: by_operator
            || unblocks
            || matches!(&effect, Effect::Roles(change) if change.cutover.is_some())
            || view.state.promotion.by_operator && matches!(effect, Effect::Roles(_)),
        action: action.into(),
        reason: reason.into(),
        evidence: bounded(evidence),
        effect: Some(effect),
        ..pb::Decision::default()
    }
}

/// Whether the domain is blocked only until its window ends. The entry that unblocks a domain also
/// forgets an abandoned cutover, whose two sides an operator must compare first.
pub(super) fn block_expires(record: &DomainRecord) -> bool {
    record.blocked && record.abandoned_cutover.is_none()
}

/// Converts a duration to the milliseconds that the history shows.
pub(super) fn ms(duration: Duration) -> u32 {
    u32::try_from(duration.as_millis()).unwrap_or(u32::MAX)
}

fn effect(change: DomainChange, state: &DomainState) -> (&'static str, Effect) {
    match change {
        DomainChange::Roles(decision, _) => (
            decision.action.as_str(),
            Effect::Roles(role_change(decision)),
        ),
        DomainChange::Freeze { reason, duration_s } => {
            ("freeze", Effect::Freeze(pb::Freeze { reason, duration_s }))
        }
        DomainChange::Management(management) => {
            // Under another cluster, this cluster's list of synchronous replicas would go stale.
            let kept = if management.is_active() {
                state.promotion.clone()
            } else {
                Promotion::default()
            };
            let change = pb::RoleChange {
                phase: state.phase.to_string(),
                cluster_identity: state.identity.clone(),
                highest_timeline: state.highest_timeline,
                promotion: Some(promotion(kept)),
                ..pb::RoleChange::default()
            };
            (crate::management::action(management), Effect::Roles(change))
        }
        DomainChange::Unfreeze => ("unfreeze", Effect::Unfreeze(pb::Unfreeze {})),
        DomainChange::Acknowledge => ("acknowledge", Effect::ResetOpenings(pb::ResetOpenings {})),
        DomainChange::EndWindow => ("end_window", Effect::ResetOpenings(pb::ResetOpenings {})),
        DomainChange::Downtime {
            server: address,
            duration_s,
            reason,
        } => {
            let pb::Server { hostname, port } = server(&address);
            (
                "downtime",
                Effect::Downtime(pb::Downtime {
                    hostname,
                    port,
                    duration_s,
                    reason,
                }),
            )
        }
        DomainChange::EndDowntime(address) => {
            ("end_downtime", Effect::EndDowntime(server(&address)))
        }
        DomainChange::Rebuilds { orders, .. } => {
            let orders = orders
                .iter()
                .map(|(server, order)| (server.to_string(), json!(order)));
            (
                "rebuild",
                Effect::Rebuilds(orders.collect::<Value>().to_string()),
            )
        }
        DomainChange::LastPosition(position) => (
            "note_position",
            Effect::LastPosition(json!(position).to_string()),
        ),
    }
}

fn role_change(decision: Decision) -> pb::RoleChange {
    let mut roles = Vec::new();
    let mut removed = Vec::new();
    for (address, assignment) in &decision.changes {
        match (server(address), *assignment) {
            (
                pb::Server { hostname, port },
                Some(Assignment {
                    role,
                    reason,
                    latched,
                }),
            ) => {
                roles.push(pb::ServerRole {
                    hostname,
                    port,
                    role: role.to_string(),
                    reason: reason.to_string(),
                    latched,
                    identity: decision.identities.get(address).cloned(),
                });
            }
            (server, None) => removed.push(server),
        }
    }
    pb::RoleChange {
        roles,
        removed,
        phase: decision.phase.to_string(),
        cluster_identity: decision.identity,
        highest_timeline: decision.highest_timeline,
        counts_as_opening: decision.counts_as_opening,
        promotion: decision.promotion.map(promotion),
        cutover: match &decision.cutover {
            cutover::Change::Keep => None,
            cutover::Change::Set(record) => Some(stored_cutover(record, decision.changes_types)),
            cutover::Change::Clear => Some(pb::Cutover::default()),
        },
    }
}

fn stored_cutover(record: &Cutover, changes_types: bool) -> pb::Cutover {
    pb::Cutover {
        record: Some(json!(record).to_string()),
        step: record.step().map(Into::into),
        target: Some(record.target.server.to_string()),
        changes_types,
    }
}

fn promotion(state: Promotion) -> pb::Promotion {
    pb::Promotion {
        protected: state.protected,
        ackers: state.ackers.iter().map(ToString::to_string).collect(),
        step: state.step.map(|step| step.to_string()),
        old_writer: state.old_writer.map(|server| server.to_string()),
        target: state.target.map(|server| server.to_string()),
        position: state.position.map(|position| json!(position).to_string()),
        by_operator: state.by_operator,
        forced: state.forced,
    }
}

fn server(address: &ServerAddress) -> pb::Server {
    pb::Server {
        hostname: address.host.to_string(),
        port: address.port.into(),
    }
}

/// The evidence of a decision: every node's observation of every member, and why each member was or
/// was not chosen. Servers whose role changes come first.
fn evidence(view: &DomainView, plan: &Plan) -> Value {
    let server = |candidate: &WriterCandidate| {
        let observers = view.survey.servers.get(&candidate.server).into_iter().flatten().map(
            |(node, seen)| json!({ "node": node, "vote": seen.vote, "age_ms": seen.age_ms, "facts": seen.facts, "error": seen.error }),
        );
        json!({
            "server": candidate.server.to_string(),
            "verdict": candidate.verdict,
            "role": candidate.assignment.role,
            "reason": candidate.assignment.reason,
            "why": candidate.why,
            "witness": candidate.witness,
            "observers": observers.collect::<Value>(),
        })
    };
    let mut candidates: Vec<&WriterCandidate> = plan.candidates.iter().collect();
    candidates.sort_by_key(|candidate| {
        view.state.roles.get(&candidate.server) == Some(&candidate.assignment)
    });
    let policy = &view.domain.policy;
    json!({
        "summary": plan.summary,
        "timeline_before": view.state.highest_timeline,
        "ackers_before": Vec::from_iter(view.state.promotion.ackers.iter().map(ToString::to_string)),
        "servers": candidates.into_iter().map(server).collect::<Value>(),
        "thresholds": {
            "observers": view.survey.observers,
            "quorum": view.survey.observers / 2 + 1,
            "retry_down": policy.retry_down,
            "retry_up": policy.retry_up,
            "partial_visibility": policy.partial_visibility,
            "minority_policy": policy.minority,
            "route_lease_ms": ms(policy.route_lease),
        },
    })
}

/// Serializes the evidence within its size limit. Oversized evidence first loses the facts of the
/// last servers, and then those servers; `sha256` is the digest of the whole.
fn bounded(mut evidence: Value) -> String {
    let whole = evidence.to_string();
    if whole.len() <= MAX_EVIDENCE_BYTES {
        return whole;
    }
    evidence["sha256"] = digest(&whole).into();
    let size = |value: &Value| value.to_string().len();
    let mut excess = size(&evidence) - MAX_EVIDENCE_BYTES;
    if let Some(servers) = evidence.get_mut("servers").and_then(Value::as_array_mut) {
        for observer in servers
            .iter_mut()
            .rev()
            .filter_map(|server| server["observers"].as_array_mut())
            .flatten()
        {
            if excess > 0 {
                excess = excess
                    .saturating_sub(size(&observer["facts"].take()).saturating_sub("null".len()));
            }
        }
        while let Some(server) = servers.pop_if(|_| excess > 0) {
            excess = excess.saturating_sub(size(&server));
        }
    }
    if excess == 0 {
        evidence.to_string()
    } else {
        json!({ "sha256": evidence["sha256"] }).to_string()
    }
}

fn digest(text: &str) -> String {
    HEXLOWER.encode(&Sha256::digest(text))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn evidence_is_bounded_and_keeps_the_votes_on_the_first_server_longest() {
        // The number of servers and the bytes of each fact; then whether something is cut, and
        // whether the first server keeps its facts.
        for (servers, bytes, cut, facts) in [
            (3, 300, false, true),
            (30, 300, true, true),
            (3, 20_000, true, false),
            (1000, 300, true, false),
        ] {
            let server = json!({ "observers": vec![json!({ "vote": "up", "facts": "x".repeat(bytes) }); 3] });
            let text = bounded(json!({ "servers": vec![server; servers] }));
            let kept: Value = serde_json::from_str(&text).unwrap();
            let first = &kept["servers"][0]["observers"][0];
            assert!(text.len() <= MAX_EVIDENCE_BYTES && first["vote"] == "up");
            assert_eq!(
                (kept["sha256"].is_string(), first["facts"].is_string()),
                (cut, facts),
                "{servers} servers"
            );
        }
        assert!(bounded(json!({ "request": "x".repeat(20_000) })).len() < 100);
    }
}
