//! A statement through the rules.

use std::rc::Rc;
use std::sync::Arc;

use super::cache::{CandidateRules, MAX_TEXT, RuleCache};
use super::compile::{Rule, RuleSet};
use super::criterion::Criterion;
use super::fast_routing::FastRoute;
use super::{Multiplex, RuleActions};
use crate::config::ReadConsistency;
use crate::ids::{HostgroupId, RuleId};
use crate::origin::{Origin, OriginCache};

/// What rules can match on.
#[derive(Clone, Copy, Debug)]
pub struct RuleInput<'a> {
    /// Who asks.
    pub origin: &'a Arc<Origin>,
    /// Digest hash.
    pub digest: u64,
    /// Digest text.
    pub digest_text: &'a [u8],
    /// The statement as the client sent it, or as it was prepared.
    pub sql: &'a [u8],
}

/// What the rules said; a later matching rule overwrites an earlier one column by column.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct RuleOutcome {
    /// `destination_hostgroup`; `None` = the user's default.
    pub destination: Option<HostgroupId>,
    /// Position of the rule that gave the destination, for the counter of the routing guard.
    pub destination_rule: Option<usize>,
    /// `error_msg`: do not run, answer with this error.
    pub error_msg: Option<Arc<str>>,
    /// `OK_msg`: do not run, answer OK; comes before `error_msg`.
    pub ok_msg: Option<Arc<str>>,
    /// `timeout`, in milliseconds.
    pub timeout: Option<u32>,
    /// `multiplex`.
    pub multiplex: Option<Multiplex>,
    /// `attributes.read_consistency`.
    pub read_consistency: Option<ReadConsistency>,
    /// The other columns; `None` = no rule has set any.
    pub actions: Option<Box<RuleActions>>,
}

impl RuleOutcome {
    /// The rules answer the statement themselves.
    pub(crate) fn is_answer(&self) -> bool {
        self.ok_msg.is_some() || self.error_msg.is_some()
    }
}

impl RuleSet {
    /// Evaluates the rules ([`RuleSet::explain`] is the same without memory); `hit` is called with the position of every rule that
    /// matches. `last` belongs to the text and is tried first. Allocates only for a combination of digest, user, schema and listener
    /// that neither knows.
    pub(crate) fn evaluate(
        &self,
        input: &RuleInput<'_>,
        last: &OriginCache<Rc<CandidateRules>>,
        cache: &mut RuleCache,
        hit: impl FnMut(usize),
    ) -> RuleOutcome {
        if self.rules.is_empty() && self.fast_routes.is_none() {
            return RuleOutcome::default();
        }
        if input.digest_text.len() > MAX_TEXT {
            return self.run(input, &self.candidates(input), hit);
        }
        let find = || cache.get(self.stamp, input, || self.candidates(input));
        let is_for = |known: &Rc<CandidateRules>| known.are_for(input.origin);
        last.with(
            input.origin,
            |known| known.stamp == self.stamp,
            is_for,
            find,
            |known| self.run(input, &known.positions, hit),
        )
    }

    /// The hostgroup that `evaluate` would give. Counts no hits and remembers nothing.
    pub(crate) fn destination(&self, input: &RuleInput<'_>) -> Option<HostgroupId> {
        self.run(input, &self.candidates(input), |_| {}).destination
    }

    /// Tries the rules at `candidates`, whose static criteria hold.
    fn run(
        &self,
        input: &RuleInput<'_>,
        candidates: &[u32],
        mut hit: impl FnMut(usize),
    ) -> RuleOutcome {
        let mut decision = RuleOutcome::default();
        let mut flag = 0;
        for position in candidates.iter().map(|position| *position as usize) {
            let Some(rule) = self.rules.get(position) else {
                break;
            };
            if rule.flag_in != flag || !rule.matches(input, |criterion| !criterion.is_static()) {
                continue;
            }
            hit(position);
            rule.write(position, &mut decision);
            if rule.apply {
                return decision;
            }
            flag = rule.flag_out.unwrap_or(flag);
        }
        self.route_fast(input, flag, &mut decision);
        decision
    }

    /// Lets the fast route for `flag`, if there is one, give the destination.
    fn route_fast(
        &self,
        input: &RuleInput<'_>,
        flag: u32,
        decision: &mut RuleOutcome,
    ) -> Option<&FastRoute> {
        let route = self.fast_routes.as_ref()?.find(input.origin, flag)?;
        (decision.destination, decision.destination_rule) = (Some(route.destination), None);
        Some(route)
    }

    /// Positions of the rules that digest, user, schema and listener do not exclude, up to the one that surely ends it.
    #[cold]
    fn candidates(&self, input: &RuleInput<'_>) -> Box<[u32]> {
        let mut positions = Vec::new();
        let mut flag_is_zero = true;
        for (position, rule) in self.rules.iter().enumerate() {
            if (flag_is_zero && rule.flag_in != 0) || !rule.matches(input, Criterion::is_static) {
                continue;
            }
            positions.push(position as u32);
            if flag_is_zero && rule.apply && rule.criteria.iter().all(Criterion::is_static) {
                break;
            }
            flag_is_zero &= rule.flag_out.is_none_or(|flag| flag == 0);
        }
        positions.into()
    }
}

/// How one rule took part.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Tried {
    /// The rule; `None` = a fast route.
    pub rule_id: Option<RuleId>,
    /// `matched`, `applied` (it matched, and evaluation ended with it), `not matched`, `skipped` (its `flagIN` is another).
    pub result: &'static str,
    /// Why: the first of its criteria that did not hold, with both values; both flags.
    pub detail: String,
    /// What it said of the statement, if it matched.
    pub effect: String,
}

impl RuleSet {
    /// The decision of `evaluate`, with reasons: tries the rules in order up to the one that ends it. Counts no hits.
    #[must_use]
    pub fn explain(&self, input: &RuleInput<'_>) -> (Vec<Tried>, RuleOutcome) {
        let (mut tried, mut decision, mut flag) = (Vec::new(), RuleOutcome::default(), 0);
        for (position, rule) in self.rules.iter().enumerate() {
            let mut effect = String::new();
            let (result, detail) = if rule.flag_in != flag {
                (
                    "skipped",
                    format!("flagIN {}, current {flag}", rule.flag_in),
                )
            } else if let Some(failed) = rule
                .criteria
                .iter()
                .find(|criterion| !criterion.holds(input, rule.negate))
            {
                ("not matched", failed.failure(input))
            } else {
                effect = rule.effect();
                rule.write(position, &mut decision);
                flag = rule.flag_out.unwrap_or(flag);
                if rule.apply {
                    ("applied", "apply=1: the last rule".to_owned())
                } else {
                    ("matched", String::new())
                }
            };
            tried.push(Tried {
                rule_id: Some(rule.id),
                result,
                detail,
                effect,
            });
            if result == "applied" {
                return (tried, decision);
            }
        }
        tried.extend(
            self.route_fast(input, flag, &mut decision)
                .map(|route| Tried {
                    rule_id: None,
                    result: "applied",
                    detail: format!(
                        "user '{}', schema '{}', flagIN {flag}",
                        route.user, input.origin.schema
                    ),
                    effect: format!("destination_hostgroup={}", route.destination.0),
                }),
        );
        (tried, decision)
    }
}

impl Rule {
    fn matches(&self, input: &RuleInput<'_>, are_tried: impl Fn(&Criterion) -> bool) -> bool {
        self.criteria
            .iter()
            .all(|criterion| !are_tried(criterion) || criterion.holds(input, self.negate))
    }

    fn effect(&self) -> String {
        let parts = [
            self.destination
                .map(|hostgroup| format!("destination_hostgroup={}", hostgroup.0)),
            self.error_msg
                .as_ref()
                .map(|text| format!("error_msg={text}")),
            self.ok_msg.as_ref().map(|text| format!("OK_msg={text}")),
            self.timeout.map(|timeout| format!("timeout={timeout}")),
            self.multiplex
                .map(|multiplex| format!("multiplex={}", multiplex as u8)),
            self.read_consistency
                .map(|level| format!("read_consistency={}", level.as_str())),
            self.flag_out.map(|flag| format!("flagOUT={flag}")),
        ];
        parts.into_iter().flatten().collect::<Vec<_>>().join(", ")
    }

    fn write(&self, position: usize, decision: &mut RuleOutcome) {
        if self.destination.is_some() {
            decision.destination = self.destination;
            decision.destination_rule = Some(position);
        }
        if self.error_msg.is_some() {
            decision.error_msg.clone_from(&self.error_msg);
        }
        if self.ok_msg.is_some() {
            decision.ok_msg.clone_from(&self.ok_msg);
        }
        decision.read_consistency = self.read_consistency.or(decision.read_consistency);
        decision.timeout = self.timeout.or(decision.timeout);
        if self.multiplex.is_some() {
            decision.multiplex = self.multiplex;
        }
        if let Some(actions) = &self.actions {
            decision.actions.get_or_insert_default().overwrite(actions);
        }
    }
}
