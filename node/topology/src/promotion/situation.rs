//! The input of one round of the rules, and the helpers that several rules share.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use quorumsql_types::{Protocol, ServerAddress};

use super::{Entry, Inspection, Inspections, Promotion, bystanders};
use crate::decide::{Action, Alert, AlertKind};
use crate::verdict::{Survey, Verdict};
use crate::{Assignment, Domain, DomainState, Position, PromotionRule, Reason, ServerFacts, Vote};

/// A managed domain at one moment.
#[derive(Clone, Copy, Debug)]
pub struct Situation<'a> {
    /// The domain's configuration.
    pub domain: &'a Domain,
    /// The state in the Raft log.
    pub state: &'a DomainState,
    /// The verdicts of the nodes' monitors.
    pub sightings: &'a Sightings,
    /// The executor's inspections, all made after `state` was committed.
    pub inspections: &'a Inspections,
    /// No node has a transaction or a statement on the writer that was closed last.
    pub is_drained: bool,
    /// `failover-executor_timeout_ms`.
    pub timeout: Duration,
    /// How long the executor waits for a writer that is starting or shutting down.
    pub grace: Duration,
    /// The time of the round.
    pub now: Instant,
}

/// The nodes' verdict on each member.
pub type Sightings = BTreeMap<ServerAddress, Sighting>;

/// The nodes' combined view of one member.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Sighting {
    /// A majority reaches the server.
    pub is_healthy: bool,
    /// The server counts as down under `partial_visibility`.
    pub is_down: bool,
    /// The server is down and its port refuses connections, so the process is gone.
    pub is_gone: bool,
    /// A majority finds the server down, but some node reaches it.
    pub is_contested: bool,
    /// A majority hears that the server is starting or shutting down.
    pub is_starting: bool,
    /// The server has announced a shutdown to a node, and has not answered that node since.
    pub has_announced: bool,
    /// For `failover-write_stall_ms`, a node's writes have waited for a replica.
    pub lacks_acks: bool,
    /// For `failover-write_stall_ms`, a node's writes have met a full disk. A client can cause
    /// that, so it only starts the probe behind [`Inspection::fails_write_probe`].
    pub is_full: bool,
    /// For `failover-write_stall_ms`, a node's writes have waited for no known reason.
    pub is_stalled: bool,
    /// The executor has seen the server flush nothing for some seconds.
    pub is_hung: bool,
    /// The server belongs to another database cluster, or is silent and quarantined for that.
    pub is_foreign: bool,
    /// The server's last observed cluster identity.
    pub identity: Option<String>,
    /// The server was last seen as a PostgreSQL primary.
    pub is_primary: bool,
    /// The server's last observed position, however old.
    pub position: Option<Position>,
    /// The history of MySQL or MariaDB, if the server took writes when it was last observed.
    pub written: Option<Position>,
}

impl Sighting {
    /// Whether the server takes the connections of a majority.
    pub(crate) fn serves(&self) -> bool {
        self.is_healthy && !self.is_starting
    }
}

/// The sightings that follow from a survey, and from the write stalls among `alerts`.
pub fn sightings(
    domain: &Domain,
    state: &DomainState,
    survey: &Survey,
    alerts: &[Alert],
) -> Sightings {
    let sighting = |server: &ServerAddress| {
        let ballot = survey.ballot(server);
        let verdict = survey.verdict(server);
        let fault = |facts| crate::fault(facts, state.identity.as_deref(), 0);
        let has = |kind| {
            (alerts.iter()).any(|one| one.kind == kind && one.server.as_ref() == Some(server))
        };
        let was_foreign = state
            .roles
            .get(server)
            .is_some_and(|role| role.reason == Reason::WrongCluster);
        let last = ballot.last_facts();
        Sighting {
            is_contested: verdict == Verdict::Contested,
            is_starting: ballot.majority(|vote| vote == Vote::Starting),
            has_announced: ballot.all().any(|one| one.shut_down),
            lacks_acks: has(AlertKind::AcksMissing),
            is_full: has(AlertKind::StorageFull),
            is_stalled: has(AlertKind::Stalled),
            is_hung: has(AlertKind::StorageHung),
            is_healthy: verdict == Verdict::Healthy,
            is_down: ballot.is_down(&domain.policy),
            is_gone: verdict == Verdict::Down && ballot.majority(|vote| vote == Vote::DownRefused),
            is_foreign: ballot
                .facts()
                .map_or(was_foreign, |facts| fault(facts).is_some()),
            identity: last
                .and_then(ServerFacts::cluster_identity)
                .map(String::from),
            is_primary: matches!(last, Some(ServerFacts::Pgsql(facts)) if !facts.in_recovery),
            position: last.and_then(ServerFacts::position).cloned(),
            written: match last {
                Some(ServerFacts::Mysql(facts)) if facts.read_only == Some(false) => {
                    facts.logged.as_ref().or(facts.position.as_ref()).cloned()
                }
                _ => None,
            },
        }
    };
    let members = domain.members.iter().map(|member| &member.address);
    members
        .map(|server| (server.clone(), sighting(server)))
        .collect()
}

impl<'a> Situation<'a> {
    pub(super) fn promotion(&self) -> &'a Promotion {
        &self.state.promotion
    }

    /// The members, without those of another cluster.
    pub(super) fn members(&self) -> impl Iterator<Item = &'a ServerAddress> + use<'a> {
        let Self {
            state, sightings, ..
        } = *self;
        let all = self.domain.members.iter().map(|member| &member.address);
        all.filter(move |server| !bystanders::is_of_other_side(state, sightings, server))
    }

    pub(super) fn is_pgsql(&self) -> bool {
        self.domain.id.protocol == Protocol::Pgsql
    }

    /// Whether the executor may act without an operator's command.
    pub(super) fn is_automatic(&self) -> bool {
        self.domain.policy.active && !self.state.frozen
    }

    /// Whether the nodes' view of a member passes the test `so`.
    pub(crate) fn is(&self, server: &ServerAddress, so: fn(&Sighting) -> bool) -> bool {
        self.sightings.get(server).is_some_and(so)
    }

    /// The inspection of a server, or why there is none.
    pub(super) fn inspection(&self, server: &ServerAddress) -> Result<&'a Inspection, &'a str> {
        match self.inspections.get(server) {
            _ if self.is(server, |one| one.is_foreign) => Err("it belongs to another cluster"),
            Some(inspection) => inspection.as_ref().map_err(String::as_str),
            None => Err("it has not been inspected"),
        }
    }

    pub(super) fn answer(&self, server: &ServerAddress) -> Option<&'a Inspection> {
        self.inspection(server).ok()
    }

    /// The members that answer.
    pub(super) fn answers(&self) -> impl Iterator<Item = (&'a ServerAddress, &'a Inspection)> {
        self.members()
            .filter_map(|server| Some((server, self.answer(server)?)))
    }

    /// Whether an operator has quarantined the server or deleted its rows.
    pub(super) fn is_given_up(&self, server: &ServerAddress) -> bool {
        self.domain.member(server).is_none()
            || self.state.roles.get(server) == Some(&Assignment::latched(Reason::Operator))
    }

    /// Why the executor must leave a server's replication alone.
    pub(super) fn exemption(&self, server: &ServerAddress) -> Option<&'static str> {
        Some(if self.is_given_up(server) {
            "is quarantined or has no row"
        } else if self.state.downtimes.contains(server) {
            "is in maintenance mode (downtime)"
        } else if super::rebuild::is_withdrawn(self, server) {
            "is being rebuilt"
        } else if self.answer(server).is_some_and(|own| !own.is_prepared()) {
            "lacks a grant or a setting"
        } else {
            return None;
        })
    }

    /// Why a server must be neither a synchronous replica nor the writer.
    pub(super) fn objection(&self, server: &ServerAddress) -> Option<&'static str> {
        self.exemption(server).or_else(|| {
            let member = self.domain.member(server)?;
            if member.rule == PromotionRule::MustNot {
                Some("has promotion_rule must_not")
            } else {
                member.disabled.then_some("is OFFLINE_SOFT or OFFLINE_HARD")
            }
        })
    }

    /// Whether a server is out of use because it was, or still is, a primary beside the writer.
    pub(super) fn is_former_writer(&self, server: &ServerAddress) -> bool {
        let role = self.state.roles.get(server);
        role.is_some_and(|role| role.latched && role.reason != Reason::WrongCluster)
            && !self.is_given_up(server)
    }

    /// A server's position, as a clause for the operator.
    pub(super) fn describe_position(&self, server: &ServerAddress) -> String {
        let seen = self
            .sightings
            .get(server)
            .and_then(|one| one.position.as_ref());
        match (self.answer(server), seen) {
            (Some(own), _) => format!("{server} has {}", own.received),
            (None, Some(position)) => format!("{server} was last seen at {position}"),
            (None, None) => format!("the position of {server} is unknown"),
        }
    }
}

/// An entry that changes no role.
pub(super) fn entry(
    action: Action,
    reason: Reason,
    summary: String,
    promotion: Promotion,
) -> Entry {
    Entry {
        action,
        reason,
        summary,
        roles: Vec::new(),
        promotion,
        timeline: None,
        counts_as_opening: false,
        testimony_ends: None,
    }
}

/// Formats `a:5432, b:5432`.
pub(super) fn names<'a>(servers: impl IntoIterator<Item = &'a ServerAddress>) -> String {
    let names: Vec<_> = servers.into_iter().map(ToString::to_string).collect();
    names.join(", ")
}
