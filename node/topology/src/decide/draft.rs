//! The working state of one evaluation, and the rules that all kinds of domains share.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use quorumsql_types::ServerAddress;

use super::memory::{RoundMemory, Streak, Topic};
use super::plan::{Alert, AlertKind};
use super::server::DraftServer;
use crate::restored::{self, Objection};
use crate::verdict::{Survey, Verdict};
use crate::{
    Assignment, Domain, DomainState, PromotionRule, Reason, Role, SegmentPolicy, ServerFacts,
};

/// How long the first decision waits for servers without a verdict, so that the best server is
/// chosen and not the fastest.
const FIRST_VERDICTS: Duration = Duration::from_secs(5);

/// Why a server cannot become the writer.
pub(super) type Obstacle = (Reason, &'static str);

/// The roles of a domain during an evaluation. A server is identified by its index in `servers`.
pub(super) struct Draft<'a> {
    pub(super) domain: &'a Domain,
    pub(super) state: &'a DomainState,
    pub(super) memory: &'a mut RoundMemory,
    /// Best candidate first.
    pub(super) servers: Vec<DraftServer<'a>>,
    /// Nothing has been decided about these servers yet.
    pub(super) first: bool,
    /// An operator has named the writer with FORCE.
    pub(super) is_forced: bool,
    pub(super) identity: Option<&'a str>,
    pub(super) highest_timeline: u32,
    /// The reason of the decision, if it differs from the reason of the most important change.
    pub(super) reason: Option<Reason>,
    /// Why the writer role is not given or moved now.
    pub(super) hold: Option<String>,
    pub(super) alerts: Vec<Alert>,
    pub(super) probe: BTreeSet<ServerAddress>,
    /// The addresses whose quarantine has moved, each with the new address.
    pub(super) moved: BTreeMap<&'a ServerAddress, &'a ServerAddress>,
}

impl<'a> Draft<'a> {
    pub(super) fn new(
        domain: &'a Domain,
        state: &'a DomainState,
        survey: &'a Survey,
        memory: &'a mut RoundMemory,
    ) -> Self {
        let first = !state.is_decided(domain);
        let mut servers: Vec<DraftServer<'a>> = domain
            .members
            .iter()
            .map(|member| DraftServer::new(member, domain, state, survey))
            .collect();
        let moved = super::identities::follow(domain, state, &mut servers);
        servers.sort_by_cached_key(|server| server.rank(domain, first));
        memory.begin(domain, state, &servers, survey.at);
        let (identity, highest_timeline) = state.lineage(domain);
        let identity = identity
            .or_else(|| usual_identity(&servers).filter(|_| !domain.has_independent_writers()));
        let (alerts, probe) = Default::default();
        Self {
            domain,
            state,
            memory,
            servers,
            first,
            is_forced: false,
            identity,
            highest_timeline,
            reason: None,
            hold: None,
            alerts,
            probe,
            moved,
        }
    }

    /// Whether only the executor may move the writer role.
    pub(super) fn is_managed(&self) -> bool {
        self.state.is_managed(self.domain)
    }

    /// Why a restored cluster does not open this server.
    pub(super) fn objection_to_restored(&self, at: usize) -> Option<Objection<'a>> {
        let writer = &self.servers[at];
        let answer = |address: &ServerAddress| {
            let server = self.servers.iter().find(|it| it.address() == address)?;
            Some(restored::Answer {
                facts: server.facts?,
                machine: server.machine,
            })
        };
        restored::objection(self.domain, self.state, writer.address(), answer)
            .filter(|_| !self.is_forced)
    }

    /// Whether the executor is moving the writer role now.
    pub(super) fn is_promoting(&self) -> bool {
        self.is_managed() && self.state.promotion.step.is_some()
    }

    /// Whether the server has the writer's data by reading the same storage.
    pub(super) fn shares_storage(&self, at: usize) -> bool {
        let facts = |at: usize| self.servers[at].ballot.last_facts();
        let of_writer = self.writer().and_then(facts);
        self.domain.shares_storage(facts(at))
            && (of_writer.is_none() || self.domain.shares_storage(of_writer))
    }

    /// Whether the server is a lost writer on shared storage that has not been found writable
    /// beside its successor. The database service may well make such a server the next writer.
    pub(super) fn may_write_again(&self, at: usize) -> bool {
        self.servers[at].after.role == Role::Offline && self.shares_storage(at)
    }

    /// The servers that pass `test`, best first.
    pub(super) fn select(&self, test: impl Fn(&DraftServer<'a>) -> bool) -> Vec<usize> {
        (0..self.servers.len())
            .filter(|at| test(&self.servers[*at]))
            .collect()
    }

    /// The best writer after the changes so far.
    pub(super) fn writer(&self) -> Option<usize> {
        self.servers.iter().position(DraftServer::is_writer)
    }

    /// Formats `a:3306, b:3306`, in an order that does not depend on observations.
    pub(super) fn names(&self, servers: &[usize]) -> String {
        let sorted: BTreeSet<_> = servers
            .iter()
            .map(|at| self.servers[*at].address())
            .collect();
        sorted
            .iter()
            .map(ToString::to_string)
            .collect::<Vec<_>>()
            .join(", ")
    }

    pub(super) fn set(&mut self, at: usize, role: Role, reason: Reason) {
        self.servers[at].after = Assignment::new(role, reason);
    }

    /// Quarantines a server, and keeps an existing latch.
    pub(super) fn quarantine(&mut self, at: usize, reason: Reason, latch: bool) {
        let after = &mut self.servers[at].after;
        *after = Assignment {
            role: Role::Quarantined,
            reason,
            latched: latch || after.latched,
        };
    }

    /// Drops all changes.
    pub(super) fn revert(&mut self) {
        for server in &mut self.servers {
            server.after = server.before;
        }
    }

    pub(super) fn note(&mut self, at: usize, topic: Topic) -> Streak {
        self.memory.note(&self.servers[at], topic)
    }

    pub(super) fn alert(&mut self, kind: AlertKind, at: Option<usize>, text: String) {
        self.alerts.push(Alert {
            kind,
            server: at.map(|at| self.servers[at].address().clone()),
            text,
        });
    }

    /// Leaves the writer role as it is until an operator acts or the servers change.
    pub(super) fn hold_and_alert(&mut self, kind: AlertKind, at: Option<usize>, text: String) {
        self.hold = Some(format!("{kind}: {text}"));
        self.alert(kind, at, text);
    }

    /// Whether the server's facts pass `test`, and a second observer agrees. Requests a probe burst
    /// if only the second observer is missing.
    pub(super) fn confirmed(&mut self, at: usize, test: impl Fn(&ServerFacts) -> bool) -> bool {
        let server = self.servers[at];
        if !server.facts.is_some_and(&test) {
            return false;
        }
        let confirmed = server.ballot.confirms(test);
        if !confirmed && server.ballot.can_confirm() {
            self.probe.insert(server.address().clone());
        }
        confirmed
    }

    /// Whether the server's facts come from a probe that began after `moment`. Requests a probe
    /// burst if not.
    pub(super) fn probed_since(&mut self, at: usize, moment: Instant) -> bool {
        let newer = self.servers[at].ballot.probed_at() > Some(moment);
        if !newer {
            self.probe.insert(self.servers[at].address().clone());
        }
        newer
    }

    /// The safety condition that the server's newest answer breaks.
    pub(super) fn fault(&self, at: usize) -> Option<Reason> {
        crate::fault(
            self.servers[at].facts?,
            self.identity,
            self.highest_timeline,
        )
    }

    /// Like [`Self::fault`], but only once a second observer has found a fault too.
    pub(super) fn confirmed_fault(&mut self, at: usize) -> Option<Reason> {
        let identity = self.identity;
        let timeline = self.highest_timeline;
        self.fault(at).filter(|_| {
            self.confirmed(at, |facts| {
                crate::fault(facts, identity, timeline).is_some()
            })
        })
    }

    /// Whether the first decision has to wait for more verdicts.
    pub(super) fn awaits_first_verdicts(&mut self) -> bool {
        let mut awaited = self.select(|server| self.first && !server.is_judged());
        awaited.retain(|at| self.note(*at, Topic::Unjudged).duration < FIRST_VERDICTS);
        if !awaited.is_empty() {
            self.hold = Some(format!(
                "waiting for the first health checks of {}",
                self.names(&awaited)
            ));
        }
        !awaited.is_empty()
    }

    /// The obstacle that keeps a server from the writer role even if an operator uses FORCE.
    pub(super) fn obstacle(&self, at: usize) -> Option<Obstacle> {
        let server = &self.servers[at];
        Some(match self.fault(at) {
            Some(reason) => (reason, reason.explanation()),
            None if server.member.disabled => (
                Reason::Configured,
                "its row is OFFLINE_SOFT or OFFLINE_HARD",
            ),
            None if server.member.rule == PromotionRule::MustNot => {
                (Reason::Configured, "its promotion_rule is must_not")
            }
            None if server.in_downtime => (Reason::Downtime, Reason::Downtime.explanation()),
            None if server.verdict != Verdict::Healthy => {
                (Reason::Down, "no majority of the nodes reaches it")
            }
            None if server.is_read_only() => (Reason::WriterReadOnly, "it is read-only"),
            None if !server.is_writable() => {
                (Reason::Starting, "the monitor cannot read its state")
            }
            None => return None,
        })
    }

    /// Whether a server may become the writer automatically. Records the reason if not.
    pub(super) fn eligible(&mut self, at: usize) -> bool {
        let server = &self.servers[at];
        let policy = &self.domain.policy;
        let why = match self.obstacle(at) {
            Some((_, text)) => text,
            None if server.after.latched && !self.may_write_again(at) => {
                "its data may differ from the primary's"
            }
            None if policy.segment_policy == SegmentPolicy::Require
                && !server.in_main_segment(policy) =>
            {
                "it is outside the main segment"
            }
            None if server.is_disputed => "nodes reach different machines under its name",
            None if self.state.blocked && self.counts_as_opening(at) => {
                "the opening budget is used up"
            }
            None => return true,
        };
        self.servers[at].why = Some(why);
        false
    }

    /// Whether the server differs from the last writer.
    pub(super) fn is_new_writer(&self, at: usize) -> bool {
        !self.first && !self.had_role_last(&self.servers[at])
    }

    fn had_role_last(&self, server: &DraftServer<'_>) -> bool {
        if self.memory.writers.is_empty() {
            server.wrote_last()
        } else {
            self.memory.writers.contains(server.address())
        }
    }

    /// Whether the server's name leads to the machine that was the last writer.
    pub(super) fn is_last_machine(&self, at: usize) -> bool {
        let machine = self.servers[at].machine;
        machine.is_some() && machine == self.memory.machine.as_deref()
    }

    /// Whether the last writer has stepped down, as in a planned switchover.
    pub(super) fn is_orderly(&self) -> bool {
        self.servers
            .iter()
            .any(|server| self.had_role_last(server) && server.has_stepped_down())
    }

    /// Whether opening the server counts against `failover-openings_max`, which limits only the
    /// replacement of failed writers.
    pub(super) fn counts_as_opening(&self, at: usize) -> bool {
        self.is_new_writer(at) && !self.is_last_machine(at) && !self.is_orderly()
    }
}

/// The writer's cluster identity. Without a writer, the identity of the writable server with which
/// most other servers agree.
fn usual_identity<'a>(servers: &[DraftServer<'a>]) -> Option<&'a str> {
    let identity = |server: &DraftServer<'a>| server.facts?.cluster_identity();
    let sharing = |server: &DraftServer<'a>| {
        servers
            .iter()
            .filter(|other| identity(other) == identity(server))
            .count()
    };
    let known = servers
        .iter()
        .filter(|server| server.was_writer() || server.is_writable() && identity(server).is_some());
    identity(known.min_by_key(|server| (!server.was_writer(), Reverse(sharing(server))))?)
}
