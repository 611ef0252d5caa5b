//! A member during an evaluation, with its configuration, its observations and its roles. This file
//! also defines the order of candidates.

use std::cmp::Reverse;

use quorumsql_types::ServerAddress;

use crate::verdict::{Ballot, Survey, Verdict};
use crate::{
    Assignment, Domain, DomainMember, DomainState, Policy, Position, Reason, Role, SegmentPolicy,
    ServerFacts, Vote,
};

/// A member of the domain that is being evaluated.
#[derive(Clone, Copy, Debug)]
pub(super) struct DraftServer<'a> {
    pub(super) member: &'a DomainMember,
    pub(super) ballot: Ballot<'a>,
    pub(super) verdict: Verdict,
    /// The server's current facts.
    pub(super) facts: Option<&'a ServerFacts>,
    /// The machine that gave `facts`.
    pub(super) machine: Option<&'a str>,
    /// Some node would send writes for this name to another machine.
    pub(super) is_disputed: bool,
    pub(super) in_downtime: bool,
    pub(super) before: Assignment,
    pub(super) after: Assignment,
    /// Why the server is not the writer, if its role does not explain that.
    pub(super) why: Option<&'static str>,
}

impl<'a> DraftServer<'a> {
    pub(super) fn new(
        member: &'a DomainMember,
        domain: &Domain,
        state: &DomainState,
        survey: &'a Survey,
    ) -> Self {
        let address = &member.address;
        let ballot = survey.ballot(address);
        let before = state.assignment(domain, member);
        let in_downtime = state.downtimes.contains(address);
        Self {
            member,
            ballot,
            verdict: survey.verdict(address),
            facts: ballot.facts(),
            machine: ballot.machine(),
            is_disputed: false,
            in_downtime,
            before,
            after: before,
            why: None,
        }
    }

    pub(super) fn address(&self) -> &'a ServerAddress {
        &self.member.address
    }

    pub(super) fn was_writer(&self) -> bool {
        self.before.role == Role::Writer
    }

    pub(super) fn is_writer(&self) -> bool {
        self.after.role == Role::Writer
    }

    /// Whether the server is the writer, or was closed and has no successor yet.
    pub(super) fn wrote_last(&self) -> bool {
        self.was_writer()
            || !self.before.latched
                && matches!(
                    self.before.reason,
                    Reason::WriterDown | Reason::WriterReadOnly
                )
    }

    /// Whether an operator has exempted the server from automatic decisions.
    pub(super) fn is_exempt(&self) -> bool {
        self.in_downtime || self.before == Assignment::latched(Reason::Operator)
    }

    pub(super) fn is_writable(&self) -> bool {
        self.facts.is_some_and(writable)
    }

    pub(super) fn is_read_only(&self) -> bool {
        self.facts.is_some_and(read_only)
    }

    pub(super) fn is_down(&self, policy: &Policy) -> bool {
        self.ballot.is_down(policy)
    }

    /// Whether the server has stopped taking writes on purpose, and not by a fault.
    pub(super) fn has_stepped_down(&self) -> bool {
        let on_purpose = |facts| match crate::fault(facts, None, 0) {
            Some(reason) => reason == Reason::Maintenance,
            None => read_only(facts),
        };
        self.ballot.all().any(|one| one.shut_down)
            || self.ballot.last_facts().is_some_and(on_purpose)
    }

    /// Whether the server is starting or shutting down.
    pub(super) fn is_starting(&self) -> bool {
        self.facts.is_none() && self.ballot.majority(|vote| vote == Vote::Starting)
    }

    /// Whether the cluster knows the server's state, or knows that the server does not serve.
    pub(super) fn is_judged(&self) -> bool {
        let answers = self.verdict == Verdict::Healthy
            && self.facts.and_then(ServerFacts::read_only).is_some();
        answers || self.verdict == Verdict::Down || self.member.disabled || self.is_exempt()
    }

    pub(super) fn timeline(&self) -> Option<u32> {
        match self.facts? {
            ServerFacts::Pgsql(facts) => facts.timeline,
            _ => None,
        }
    }

    /// The position that the server has applied. A diverged standby may receive WAL, but cannot
    /// replay it.
    pub(super) fn applied(&self) -> Option<&'a Position> {
        match self.facts? {
            ServerFacts::Pgsql(facts) if facts.in_recovery => facts.replayed.as_ref(),
            facts => facts.position(),
        }
    }

    /// Whether the server is known to receive changes from `source`.
    pub(super) fn replicates_from(&self, source: &Self) -> bool {
        let (Some(own), Some(theirs)) = (self.facts, source.ballot.last_facts()) else {
            return false;
        };
        self.address() != source.address()
            && own.replicates_from(source.address(), theirs) == Some(true)
    }

    pub(super) fn in_main_segment(&self, policy: &Policy) -> bool {
        let reported = match self.ballot.last_facts() {
            Some(ServerFacts::Galera(facts)) => facts.segment,
            _ => 0,
        };
        policy.segment_policy == SegmentPolicy::Ignore
            || self.member.segment.unwrap_or(reported) == policy.segment
    }

    /// The sort key of a candidate, best first. With `first`, nothing has been decided yet, so a
    /// pair's configured writer is the incumbent.
    pub(super) fn rank(&self, domain: &Domain, first: bool) -> impl Ord + use<'a> {
        let pair = domain.kind.group().is_none();
        let incumbent =
            self.was_writer() || first && pair && self.member.hostgroup == domain.id.writer;
        let named_by_operator = matches!(self.before.reason, Reason::Operator | Reason::Switchover);
        let stays = self.was_writer() && (!domain.policy.fail_back || named_by_operator);
        // In a group, positions differ only by the moment of the probe, so they are ignored.
        let progress = self
            .facts
            .filter(|_| pair)
            .and_then(ServerFacts::position)
            .map(Position::progress);
        let merit = (
            first && incumbent,
            self.in_main_segment(&domain.policy),
            self.member.weight,
            incumbent,
            progress,
            self.address(),
        );
        (!stays, self.member.rule, Reverse(merit))
    }
}

pub(super) fn writable(facts: &ServerFacts) -> bool {
    facts.read_only() == Some(false)
}

pub(super) fn read_only(facts: &ServerFacts) -> bool {
    facts.read_only() == Some(true)
}
