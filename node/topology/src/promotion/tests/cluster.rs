//! A simulated leader that takes one small step at a time, so that any event can fall between two
//! steps.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::{Duration, Instant};

use quorumsql_types::{HostgroupId, Protocol};

use super::servers::{Servers, address, index};
use super::strong_reads::Node;
use crate::decide::{Alert, Refusal, RoleRequest};
use crate::promotion::{
    self, Entry, Inspections, Memory, Operation, Sighting, Sightings, Situation,
};
use crate::{
    Assignment, CheckType, Domain, DomainId, DomainKind, DomainMember, DomainState, Executor,
    Phase, Policy, PromotionRule, Reason, Role,
};

const TIMEOUT: Duration = Duration::from_secs(3);
/// The time that one tick takes.
pub(super) const TICK: Duration = Duration::from_millis(25);

/// A step that is left in the leader's round.
#[derive(Clone, Debug)]
enum Task {
    Inspect(usize),
    Decide,
    Run(usize, Operation),
    /// A barrier with its length, or another wait, and its deadline.
    Wait(usize, Operation, usize, Instant),
    Commit(Entry),
}

pub(super) struct Cluster {
    pub(super) domain: Domain,
    pub(super) state: DomainState,
    pub(super) servers: Servers,
    /// Servers that no node reaches.
    pub(super) unreached: BTreeSet<usize>,
    /// Servers that only the leader reaches.
    pub(super) contested: BTreeSet<usize>,
    /// Servers that answer the nodes' checks, but not the executor.
    pub(super) silent: BTreeSet<usize>,
    /// Servers that announce their shutdowns.
    pub(super) announcing: BTreeSet<usize>,
    /// A client's statements fail as on a full disk.
    pub(super) reports_full_disk: bool,
    pub(super) alerts: Vec<Alert>,
    pub(super) rehearsal: Option<promotion::Rehearsal>,
    /// The action and the summary of each entry.
    pub(super) history: Vec<String>,
    /// Operations that were begun on servers.
    pub(super) operations: usize,
    /// A node that may be cut off from the leader. Without one, every node obeys at once.
    pub(super) node: Option<Node>,
    tasks: VecDeque<Task>,
    inspections: Inspections,
    /// The inspections of the last complete round.
    findings: Inspections,
    /// The `run` of each server at the time when the leader opened its session.
    sessions: BTreeMap<usize, u64>,
    pub(super) memory: Memory,
    pub(super) now: Instant,
}

impl Cluster {
    /// A domain that has just been handed to the executor.
    pub(super) fn new(protocol: Protocol, count: usize, min_copies: u8) -> Self {
        let member = |at| DomainMember {
            address: address(at),
            hostgroup: HostgroupId(10),
            disabled: false,
            rule: PromotionRule::Neutral,
            weight: 1,
            segment: None,
            max_lag: 0,
            is_discovered: false,
        };
        let role = |at| {
            Assignment::new(
                if at == 0 { Role::Writer } else { Role::Reader },
                Reason::FollowDatabase,
            )
        };
        Self {
            domain: Domain {
                id: DomainId {
                    protocol,
                    writer: HostgroupId(10),
                },
                reader: HostgroupId(20),
                kind: DomainKind::Pair(CheckType::ReadOnly),
                aurora: None,
                is_discovered: false,
                policy: Policy {
                    executor: Executor::Managed,
                    min_copies,
                    ..Policy::default()
                },
                members: (0..count).map(member).collect(),
            },
            state: DomainState {
                phase: Phase::Open,
                highest_timeline: u32::from(protocol == Protocol::Pgsql),
                roles: (0..count).map(|at| (address(at), role(at))).collect(),
                ..DomainState::default()
            },
            servers: Servers::new(protocol == Protocol::Pgsql, count),
            unreached: BTreeSet::new(),
            contested: BTreeSet::new(),
            silent: BTreeSet::new(),
            announcing: BTreeSet::new(),
            reports_full_disk: false,
            alerts: Vec::new(),
            rehearsal: None,
            history: Vec::new(),
            operations: 0,
            node: None,
            tasks: VecDeque::new(),
            inspections: Inspections::new(),
            findings: Inspections::new(),
            sessions: BTreeMap::new(),
            memory: Memory::default(),
            now: Instant::now(),
        }
    }

    pub(super) fn writer(&self) -> Option<usize> {
        self.state.writers().next().map(index)
    }

    fn reaches(&self, at: usize) -> bool {
        self.servers.all[at].is_up && !self.unreached.contains(&at)
    }

    pub(super) fn sightings(&self) -> Sightings {
        let sighting = |at| Sighting {
            is_healthy: self.reaches(at) && !self.contested.contains(&at),
            is_contested: self.reaches(at) && self.contested.contains(&at),
            has_announced: !self.servers.all[at].is_up && self.announcing.contains(&at),
            is_full: (self.servers.all[at].is_full || self.reports_full_disk)
                && self.writer() == Some(at),
            is_stalled: (self.servers.all[at].is_stalled || self.servers.all[at].is_locked)
                && self.writer() == Some(at),
            is_hung: self.alerts.iter().any(|alert| {
                alert.kind == crate::decide::AlertKind::StorageHung
                    && alert.server == Some(address(at))
            }),
            is_down: !self.reaches(at),
            is_gone: !self.servers.all[at].is_up && !self.unreached.contains(&at),
            ..Sighting::default()
        };
        (0..self.servers.all.len())
            .map(|at| (address(at), sighting(at)))
            .collect()
    }

    /// Simulates a new leader, which has nothing but the Raft log.
    pub(super) fn change_holder(&mut self) {
        (self.tasks, self.memory, self.sessions, self.findings) = Default::default();
    }

    /// The input of an operator's request.
    pub(super) fn situation<'a>(&'a self, sightings: &'a Sightings) -> Situation<'a> {
        Situation {
            domain: &self.domain,
            state: &self.state,
            sightings,
            inspections: &self.findings,
            is_drained: false,
            timeout: TIMEOUT,
            grace: TIMEOUT,
            now: self.now,
        }
    }

    pub(super) fn command(&mut self, request: &RoleRequest) -> Result<(), Refusal> {
        let sightings = self.sightings();
        if let Some(entry) = promotion::request(&self.situation(&sightings), request)? {
            self.commit(&entry);
            self.interrupt();
        }
        Ok(())
    }

    /// Ends the leader's round, as any change of the Raft log does.
    pub(super) fn interrupt(&mut self) {
        self.tasks.clear();
    }

    fn commit(&mut self, entry: &Entry) {
        let decision = entry.decision(&self.state);
        (self.state.phase, self.state.highest_timeline) =
            (decision.phase, decision.highest_timeline);
        self.state.roles.extend(entry.roles.iter().cloned());
        self.state.promotion = entry.promotion.clone();
        self.history
            .push(format!("{}: {}", entry.action, entry.summary));
    }

    /// Runs the leader's next small step.
    pub(super) fn tick(&mut self) {
        self.now += TICK;
        match self.tasks.pop_front() {
            None => self.begin_round(),
            Some(Task::Inspect(at)) => {
                let answers = self.reaches(at) && !self.silent.contains(&at);
                let inspection = answers.then(|| self.servers.inspect(at));
                self.sessions.insert(at, self.servers.all[at].run);
                self.inspections
                    .insert(address(at), inspection.ok_or_else(|| "it is down".into()));
            }
            Some(Task::Decide) => self.decide(),
            Some(Task::Run(at, operation) | Task::Wait(at, operation, ..))
                if !self.reaches(at) || self.sessions[&at] != self.servers.all[at].run =>
            {
                self.end(at, &operation, Err("the connection has ended".into()));
            }
            Some(Task::Run(at, operation)) => self.run(at, operation),
            Some(Task::Wait(at, operation, length, deadline)) => {
                let is_over = match &operation {
                    Operation::Barrier(ackers) => self.servers.has_passed(at, length, ackers),
                    Operation::Await(position) => {
                        self.servers.inspect(at).applied.contains(position)
                    }
                    _ => unreachable!("{operation} does not wait"),
                };
                if is_over || self.now >= deadline {
                    self.end(
                        at,
                        &operation,
                        is_over.then_some(()).ok_or_else(|| "no answer".into()),
                    );
                } else {
                    self.tasks
                        .push_front(Task::Wait(at, operation, length, deadline));
                }
            }
            Some(Task::Commit(entry)) if self.must_wait_for_node(&entry) => {
                self.tasks.push_front(Task::Commit(entry));
            }
            Some(Task::Commit(entry)) => self.commit(&entry),
        }
    }

    fn begin_round(&mut self) {
        if self.domain.has_zones() {
            self.readmit_replicas();
        }
        let promotion = &self.state.promotion;
        let primary = match promotion.step {
            Some(promotion::Step::Promote) => promotion.target.as_ref().map(index),
            _ => self.writer().or(promotion.old_writer.as_ref().map(index)),
        };
        let sightings = self.sightings();
        let is_skipped =
            |at| promotion::is_skipped(&self.domain, &self.state, &sightings, &address(at));
        let others =
            (0..self.servers.all.len()).filter(|at| Some(*at) != primary && !is_skipped(*at));
        self.inspections.clear();
        self.tasks = others
            .chain(primary)
            .map(Task::Inspect)
            .chain([Task::Decide])
            .collect();
    }

    fn decide(&mut self) {
        self.findings = std::mem::take(&mut self.inspections);
        let sightings = self.sightings();
        promotion::mark_errant(
            &self.state,
            &sightings,
            &mut self.memory,
            &mut self.findings,
        );
        let situation = Situation {
            domain: &self.domain,
            state: &self.state,
            sightings: &sightings,
            inspections: &self.findings,
            is_drained: true,
            timeout: TIMEOUT,
            grace: TIMEOUT,
            now: self.now,
        };
        let next = promotion::next(&situation, &mut self.memory);
        self.alerts = next.alerts;
        self.rehearsal = next.rehearsal;
        let work = next.work.unwrap_or_default();
        let run = |(server, operation)| Task::Run(index(&server), operation);
        let operations = work.stages.into_iter().flatten();
        self.tasks.extend(operations.map(run));
        self.tasks.extend(work.entry.map(Task::Commit));
        self.tasks.extend(work.afterwards.into_iter().map(run));
    }

    fn run(&mut self, at: usize, operation: Operation) {
        self.operations += 1;
        let length = match operation {
            Operation::Barrier(_) => self.servers.begin_barrier(at),
            Operation::Await(_) => 0,
            _ => {
                let result = self.servers.run(at, &operation);
                return self.end(at, &operation, result);
            }
        };
        self.tasks
            .push_front(Task::Wait(at, operation, length, self.now + TIMEOUT));
    }

    fn end(&mut self, at: usize, operation: &Operation, result: Result<(), String>) {
        self.memory
            .on_done(&address(at), operation, &result, TIMEOUT, self.now);
        if result.is_err() {
            self.interrupt();
        }
    }

    /// Lets `seconds` pass without a fault, while clients write to every writable server.
    pub(super) fn pass(&mut self, seconds: u32) {
        self.pass_ticks(seconds * 40);
    }

    /// Like [`Self::pass`], for a number of [`TICK`]s.
    pub(super) fn pass_ticks(&mut self, ticks: u32) {
        for tick in 0..ticks {
            for at in 0..self.servers.all.len() {
                if tick % 20 == 0 {
                    self.servers.write(at);
                }
                self.servers.receive(at);
                self.servers.apply(at);
            }
            self.tick();
        }
    }

    /// Whether a writer takes writes although it lacks an acknowledged or consumed commit.
    pub(super) fn has_lost_writes(&self) -> bool {
        let writer = self.writer().map(|at| &self.servers.all[at]);
        writer.is_some_and(|writer| {
            let has: BTreeSet<_> = writer.log.iter().copied().collect();
            let has = &has - &writer.skipped;
            let has_consumed = writer.log.starts_with(&self.servers.slots.consumed);
            writer.is_writable && !(self.servers.acknowledged.is_subset(&has) && has_consumed)
        })
    }
}
