//! A statement through the rules.

use std::rc::Rc;
use std::sync::Arc;
use std::time::UNIX_EPOCH;

use quorumsql_types::HostgroupId;

use super::cache::{CandidateRules, Candidates, MAX_TEXT, RuleCache};
use super::compile::{Rule, RuleSet};
use super::criterion::Criterion;
use super::fast_routing::FastRoute;
use super::rewrite::{MAX_GROWTH, RewriteError};
use super::{Multiplex, RuleActions, flags};
use crate::consistency::ReadConsistency;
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
    /// The statement as the client has written it.
    pub sql: &'a [u8],
    /// The flag at which the evaluation starts.
    pub flag: u32,
    /// Decides the draws among `flagOUTs`; 0 = they are random.
    pub seed: u32,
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
    /// The flag that the last matching rule has left.
    pub flag: u32,
    /// The statement behind all `replace_pattern`s; `None` = no rule has rewritten it.
    pub rewritten: Option<Box<Rewritten>>,
}

/// A statement that rules have rewritten.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Rewritten {
    /// Its new text.
    pub sql: Vec<u8>,
    /// Positions of those rules. None of them rewrites it again behind a restart.
    by: Vec<usize>,
}

/// An evaluation under way.
pub(super) struct Walk {
    pub(super) outcome: RuleOutcome,
    /// How often it has returned to the first rule.
    pub(super) restarts: u32,
}

/// What follows a rule that has matched.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Next {
    Rule,
    Restart,
    End,
}

impl RuleOutcome {
    /// `log`.
    pub fn log(&self) -> Option<bool> {
        self.actions.as_ref()?.log
    }

    /// The rules answer the statement themselves.
    pub fn is_answer(&self) -> bool {
        self.ok_msg.is_some() || self.error_msg.is_some()
    }

    pub(super) fn route_fast(&mut self, destination: HostgroupId) {
        (self.destination, self.destination_rule) = (Some(destination), None);
    }
}

impl Walk {
    #[inline]
    pub(super) fn new(input: &RuleInput<'_>) -> Self {
        let outcome = RuleOutcome {
            flag: input.flag,
            ..RuleOutcome::default()
        };
        Self {
            outcome,
            restarts: 0,
        }
    }

    /// `input` with the text as it is rewritten so far. The digest stays the client's.
    #[inline]
    pub(super) fn current<'a>(&'a self, input: &RuleInput<'a>) -> RuleInput<'a> {
        let rewritten = self.outcome.rewritten.as_ref();
        RuleInput {
            sql: rewritten.map_or(input.sql, |text| &text.sql),
            ..*input
        }
    }
}

impl RuleSet {
    /// Evaluates the rules ([`RuleSet::explain`] is the same without memory); `hit` is called with
    /// the position of every rule that matches. `last` belongs to the text and is tried first.
    /// Allocates only for rare columns, and for a combination of digest, user, schema and listener
    /// that neither knows.
    pub fn evaluate(
        &self,
        input: &RuleInput<'_>,
        last: &OriginCache<Rc<CandidateRules>>,
        cache: &mut RuleCache,
        hit: impl FnMut(usize),
    ) -> RuleOutcome {
        if self.rules.is_empty() && self.fast_routes.is_none() {
            return Walk::new(input).outcome;
        }
        // A flag that an earlier rule set has left may start where no rule of this one does.
        if input.digest_text.len() > MAX_TEXT || input.flag != 0 && self.is_linear {
            return self.run(input, &self.candidates(input), hit);
        }
        let find = || cache.get(self.stamp, input, || self.candidates(input));
        let is_for = |known: &Rc<CandidateRules>| known.are_for(input.origin);
        last.with(
            input.origin,
            |known| known.stamp == self.stamp,
            is_for,
            find,
            |known| self.run(input, &known.candidates, hit),
        )
    }

    /// The hostgroup that `evaluate` would give. Counts no hits and remembers nothing.
    pub fn destination(&self, input: &RuleInput<'_>) -> Option<HostgroupId> {
        self.run(input, &self.candidates(input), |_| {}).destination
    }

    /// Tries the `candidates`, whose static criteria hold, and the rules that the index finds.
    fn run(
        &self,
        input: &RuleInput<'_>,
        candidates: &Candidates,
        mut hit: impl FnMut(usize),
    ) -> RuleOutcome {
        let with_indexed = |sql: &[u8]| self.index.as_ref()?.merge(sql, &candidates.positions);
        let (mut walk, mut merged, mut at) = (Walk::new(input), with_indexed(input.sql), 0);
        while let Some(&position) = merged.as_deref().unwrap_or(&candidates.positions).get(at) {
            let rule = &self.rules[position as usize];
            at += 1;
            if rule.flag_in != walk.outcome.flag
                || !rule.is_static && !rule.matches(&walk.current(input), |of| !of.is_static())
            {
                continue;
            }
            hit(position as usize);
            let first_open = match self.follow(rule, position as usize, input, &mut walk) {
                Next::Rule if rule.replacement.is_none() => continue,
                Next::Rule => position + 1,
                Next::Restart => 0,
                Next::End => return walk.outcome,
            };
            if rule.replacement.is_some() {
                merged = with_indexed(walk.current(input).sql);
            }
            let positions = merged.as_deref().unwrap_or(&candidates.positions);
            at = positions.partition_point(|other| *other < first_open);
        }
        let fast_route = match walk.outcome.flag {
            0 => candidates.fast_route,
            flag => self
                .fast_route(input.origin, flag)
                .map(|route| route.destination),
        };
        if let Some(destination) = fast_route {
            walk.outcome.route_fast(destination);
        }
        walk.outcome
    }

    /// Does what a rule says that has matched.
    #[inline]
    pub(super) fn follow(
        &self,
        rule: &Rule,
        position: usize,
        input: &RuleInput<'_>,
        walk: &mut Walk,
    ) -> Next {
        let (outcome, flag) = (&mut walk.outcome, rule.flag_in);
        rule.write(position, outcome);
        if rule.is_rare && rule.write_rare(position, input, outcome).is_err() {
            return Next::End;
        }
        outcome.flag = rule.flag_out.unwrap_or(outcome.flag);
        if rule.apply {
            Next::End
        } else if outcome.flag != flag && walk.restarts < self.restarts {
            walk.restarts += 1;
            Next::Restart
        } else {
            Next::Rule
        }
    }

    pub(super) fn fast_route(&self, origin: &Origin, flag: u32) -> Option<&FastRoute> {
        self.fast_routes.as_ref()?.find(origin, flag)
    }

    /// The rules that digest, user, schema and listener do not exclude. Where each is passed once,
    /// from flag 0, they end with the one that surely applies.
    #[cold]
    fn candidates(&self, input: &RuleInput<'_>) -> Candidates {
        let mut positions = Vec::new();
        let mut flag_is_zero = self.is_linear && input.flag == 0;
        for (position, rule) in self.rules.iter().enumerate() {
            if (flag_is_zero && rule.flag_in != 0) || !rule.matches(input, Criterion::is_static) {
                continue;
            }
            positions.extend((!rule.is_indexed).then_some(position as u32));
            if flag_is_zero && rule.apply && rule.is_static {
                break;
            }
            flag_is_zero &= rule
                .flag_out
                .map_or(rule.flag_outs.is_empty(), |out| out == 0);
        }
        let fast_route = self.fast_route(input.origin, 0);
        Candidates {
            positions: positions.into(),
            fast_route: fast_route.map(|route| route.destination),
        }
    }
}

impl Rule {
    fn matches(&self, input: &RuleInput<'_>, are_tried: impl Fn(&Criterion) -> bool) -> bool {
        self.criteria
            .iter()
            .all(|criterion| !are_tried(criterion) || criterion.holds(input, self.negate))
    }

    #[inline]
    fn write(&self, position: usize, outcome: &mut RuleOutcome) {
        if self.destination.is_some() {
            outcome.destination = self.destination;
            outcome.destination_rule = Some(position);
        }
        outcome.read_consistency = self.read_consistency.or(outcome.read_consistency);
        outcome.timeout = self.timeout.or(outcome.timeout);
        outcome.multiplex = self.multiplex.or(outcome.multiplex);
    }

    /// Writes the columns that few rules have. A rewrite that fails becomes the statement's error.
    #[cold]
    fn write_rare(
        &self,
        position: usize,
        input: &RuleInput<'_>,
        outcome: &mut RuleOutcome,
    ) -> Result<(), RewriteError> {
        outcome.error_msg = self.error_msg.clone().or(outcome.error_msg.take());
        outcome.ok_msg = self.ok_msg.clone().or(outcome.ok_msg.take());
        if let Some(actions) = &self.actions {
            outcome.actions.get_or_insert_default().overwrite(actions);
        }
        if !self.flag_outs.is_empty() {
            let seed = match input.seed {
                0 => UNIX_EPOCH.elapsed().unwrap_or_default().as_micros() as u64,
                seed => u64::from(seed) ^ input.digest,
            };
            outcome.flag = flags::draw(&self.flag_outs, seed, position).unwrap_or(outcome.flag);
        }
        self.rewrite(position, input.sql, &mut outcome.rewritten)
            .inspect_err(|error| {
                let text = format!("query rule {} cannot rewrite: {error}", self.id.0);
                (outcome.error_msg, outcome.ok_msg) = (Some(text.into()), None);
                outcome.rewritten = None;
            })
    }

    fn rewrite(
        &self,
        position: usize,
        written: &[u8],
        rewritten: &mut Option<Box<Rewritten>>,
    ) -> Result<(), RewriteError> {
        let (Some(replacement), Some(pattern)) = (&self.replacement, self.match_pattern()) else {
            return Ok(());
        };
        let sql = match rewritten {
            Some(text) if text.by.contains(&position) => return Ok(()),
            Some(text) => &text.sql,
            None => written,
        };
        let sql = replacement.apply(pattern, sql, written.len() + MAX_GROWTH)?;
        let text = rewritten.get_or_insert_default();
        text.sql = sql;
        text.by.push(position);
        Ok(())
    }
}
