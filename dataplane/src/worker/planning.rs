//! A worker's part in the statement pipeline: its caches, its counters and its log.

use std::cell::RefMut;
use std::time::Instant;

use quorumsql_config::origin::Origin;
use quorumsql_config::rules::{RuleInput, RuleOutcome};
use quorumsql_config::whitelist::Mode;
use quorumsql_config::{
    HintOrder, HostgroupId, Protocol, ProtocolConfig, ReadConsistency, ReplicationPair,
};
use quorumsql_observe::statement::{KnownStatement, StatementCache};
use quorumsql_policy::firewall::Verdict;
use quorumsql_policy::pipeline::Context;
use quorumsql_policy::pipeline::hints::{self, HintResult};
use quorumsql_policy::pipeline::route::{Destination, Route, RouteError, RouteInput};
use quorumsql_servers::consistency::{ReaderChoice, Refusals, WriterProof};
use quorumsql_wire::sql::StatementFacts;

use super::WorkerContext;

/// The most digests for which the routing guard is logged; further digests are only counted.
const MAX_TOLD: usize = 4096;

impl Context for WorkerContext {
    fn statements(&self, protocol: Protocol) -> RefMut<'_, StatementCache> {
        self.statements[protocol.index()].borrow_mut()
    }

    fn evaluate(
        &self,
        protocol: Protocol,
        side: &ProtocolConfig,
        input: &RuleInput<'_>,
        facts: &KnownStatement,
    ) -> RuleOutcome {
        let cells = side.rules.cells(self.index, self.shared.seats.len());
        let mut known = self.rules[protocol.index()].borrow_mut();
        let count_hit = |position: usize| cells[position][0].add(1);
        let began = side.variables.stats.times_rules.then(Instant::now);
        let outcome = side
            .rules
            .evaluate(input, &facts.rules, &mut known, count_hit);
        if let Some(began) = began {
            let nanos = began.elapsed().as_nanos() as u64;
            self.stats(protocol).rule_nanos.add(nanos);
        }
        outcome
    }

    fn on_hints(&self, side: &ProtocolConfig, user: &str, result: &HintResult<'_>) {
        if side.variables.hint_order != HintOrder::Never {
            hints::warn_once(
                result.ignored,
                user,
                &self.ignored_hints,
                &self.shared.ignored_hints,
            );
        }
    }

    fn on_firewall(&self, protocol: Protocol, origin: &Origin, verdict: &Verdict<'_>) {
        let stats = self.stats(protocol);
        match verdict.mode {
            _ if verdict.blocks() => stats.firewall_blocked.add(1),
            Mode::Detecting if !verdict.is_listed => stats.firewall_detected.add(1),
            _ => return,
        }
        self.unlisted(protocol).borrow_mut().note(origin, verdict);
    }

    #[inline]
    fn refusals(&self, protocol: Protocol) -> &Refusals {
        &self.shared.refusals[protocol.index()]
    }

    fn has_server(&self, protocol: Protocol, hostgroup: HostgroupId) -> bool {
        self.resources.has_server(protocol, hostgroup)
    }

    #[inline]
    fn writer_proof(&self, protocol: Protocol, hostgroup: HostgroupId) -> Option<WriterProof> {
        self.resources.writer_proof(protocol, hostgroup)
    }

    fn is_followed(&self, protocol: Protocol, pair: ReplicationPair) -> bool {
        self.shared.domains.is_followed(protocol, pair)
    }

    fn has_caught_up(&self, protocol: Protocol, pair: ReplicationPair, since: u64) -> bool {
        self.readers.has_caught_up(protocol, pair, since)
    }

    #[inline]
    fn choose_reader(
        &self,
        protocol: Protocol,
        pair: ReplicationPair,
        level: ReadConsistency,
        since: u64,
    ) -> ReaderChoice {
        if level == ReadConsistency::Session && since == 0 {
            return ReaderChoice::Ready(0);
        }
        self.readers.choose(protocol, pair, level, since)
    }

    #[inline]
    fn on_route(
        &self,
        protocol: Protocol,
        side: &ProtocolConfig,
        input: &RouteInput<'_>,
        facts: &KnownStatement,
        route: &Route,
    ) {
        match route {
            Route::Server(Destination {
                guarded: Some(_), ..
            })
            | Route::Refuse(RouteError::Guard { .. }) => {
                self.note_guarded(protocol, side, input.rules.destination_rule, facts, route);
            }
            Route::Refuse(RouteError::Locked { .. }) => self.stats(protocol).locked.add(1),
            _ => {}
        }
    }
}

/// A planning context that counts no rule hits. The hits are counted when the statement is planned
/// in its turn.
pub(crate) struct Preview<'a>(pub(crate) &'a WorkerContext);

impl Context for Preview<'_> {
    fn statements(&self, protocol: Protocol) -> RefMut<'_, StatementCache> {
        self.0.statements(protocol)
    }

    fn evaluate(
        &self,
        protocol: Protocol,
        side: &ProtocolConfig,
        input: &RuleInput<'_>,
        facts: &KnownStatement,
    ) -> RuleOutcome {
        let mut known = self.0.rules[protocol.index()].borrow_mut();
        side.rules.evaluate(input, &facts.rules, &mut known, |_| {})
    }

    fn on_hints(&self, _side: &ProtocolConfig, _user: &str, _result: &HintResult<'_>) {}

    fn refusals(&self, protocol: Protocol) -> &Refusals {
        self.0.refusals(protocol)
    }

    fn has_server(&self, protocol: Protocol, hostgroup: HostgroupId) -> bool {
        self.0.has_server(protocol, hostgroup)
    }

    fn choose_reader(
        &self,
        protocol: Protocol,
        pair: ReplicationPair,
        level: ReadConsistency,
        since: u64,
    ) -> ReaderChoice {
        self.0.choose_reader(protocol, pair, level, since)
    }

    /// Counts the guard's action now: in its turn, the statement is already on the writer and the
    /// guard does nothing.
    fn on_route(
        &self,
        protocol: Protocol,
        side: &ProtocolConfig,
        input: &RouteInput<'_>,
        facts: &KnownStatement,
        route: &Route,
    ) {
        if let Route::Server(_) = route {
            self.0.on_route(protocol, side, input, facts, route);
        }
    }
}

impl WorkerContext {
    /// Counts and logs a statement that the routing guard has moved or refused. `rule` is the
    /// position of the rule that sent it to a reader.
    #[cold]
    fn note_guarded(
        &self,
        protocol: Protocol,
        side: &ProtocolConfig,
        rule: Option<usize>,
        facts: &KnownStatement,
        route: &Route,
    ) {
        self.stats(protocol).guarded.add(1);
        if let Some(position) = rule {
            side.rules.cells(self.index, self.shared.seats.len())[position][1].add(1);
        }
        let mut told = self.told_guarded.borrow_mut();
        if told.len() < MAX_TOLD && told.insert(facts.digest) {
            log_guarded(facts, route);
        }
    }
}

/// Logs how the routing guard has moved or refused a statement.
fn log_guarded(facts: &StatementFacts, route: &Route) {
    const SHOWN: usize = 200;
    let text = String::from_utf8_lossy(&facts.digest_text[..facts.digest_text.len().min(SHOWN)]);
    let digest = format!("digest 0x{:016X} {text}", facts.digest);
    match route {
        Route::Server(Destination {
            hostgroup,
            guarded: Some(reason),
            ..
        }) => {
            tracing::warn!(
                "routing guard: the rules send {reason} to a reader, and it goes to writer hostgroup {}: {digest}",
                hostgroup.0
            )
        }
        Route::Refuse(refusal) => tracing::warn!("{refusal}: {digest}"),
        _ => {}
    }
}
