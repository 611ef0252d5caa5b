//! Evaluates the query rules for one statement.

use std::rc::Rc;
use std::sync::Arc;
use std::time::UNIX_EPOCH;

use quorumsql_types::HostgroupId;

use super::cache::{CandidateRules, Candidates, RuleCache};
use super::compile::{Rule, RuleSet};
use super::criterion::{Criterion, Match};
use super::fast_routing::FastRoute;
use super::index::MIN_RULES;
use super::rewrite::{MAX_GROWTH, RewriteError};
use super::{Multiplex, RuleActions, flags};
use crate::consistency::ReadConsistency;
use crate::origin::{Origin, OriginCache};

/// The properties of a statement that rules can match on.
#[derive(Clone, Copy, Debug)]
pub struct RuleInput<'a> {
    /// The session's user, schema and addresses.
    pub origin: &'a Arc<Origin>,
    /// The hash of the digest text.
    pub digest: u64,
    /// The normalised statement text.
    pub digest_text: &'a [u8],
    /// The statement as the client sent it.
    pub sql: &'a [u8],
    /// The flag at which the evaluation starts.
    pub flag: u32,
    /// Seeds the weighted choice among `flagOUTs`; 0 seeds it from the clock.
    pub seed: u32,
}

/// The combined result of all matching rules. A later rule overwrites an earlier one column by
/// column.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct RuleOutcome {
    /// `destination_hostgroup`; `None` uses the user's default.
    pub destination: Option<HostgroupId>,
    /// The position of the rule that set the destination, for its `guarded` counter.
    pub destination_rule: Option<usize>,
    /// `error_msg`: answer with this error instead of running the statement.
    pub error_msg: Option<Arc<str>>,
    /// `OK_msg`: answer OK instead of running the statement. Takes precedence over `error_msg`.
    pub ok_msg: Option<Arc<str>>,
    /// The error is that of a pattern which has given up.
    pub is_undecided: bool,
    /// `timeout`, in milliseconds.
    pub timeout: Option<u32>,
    /// `multiplex`.
    pub multiplex: Option<Multiplex>,
    /// `attributes.read_consistency`.
    pub read_consistency: Option<ReadConsistency>,
    /// The rarely used columns; `None` if no rule has set any.
    pub actions: Option<Box<RuleActions>>,
    /// The flag at the end of the evaluation.
    pub flag: u32,
    /// The statement after all `replace_pattern`s; `None` if no rule has rewritten it.
    pub rewritten: Option<Box<Rewritten>>,
}

/// A statement that rules have rewritten.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Rewritten {
    /// The rewritten text.
    pub sql: Vec<u8>,
    /// The positions of the rules that rewrote the text. After a restart they do not rewrite it
    /// again.
    by: Vec<usize>,
}

/// The state of an evaluation in progress.
pub(super) struct Evaluation {
    pub(super) outcome: RuleOutcome,
    /// How often the evaluation has restarted at the first rule.
    pub(super) restarts: u32,
}

/// The next step of an evaluation after a rule has matched.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Next {
    Rule,
    Restart,
    End,
}

impl RuleOutcome {
    /// The `log` column of the matching rules.
    pub fn log(&self) -> Option<bool> {
        self.actions.as_ref()?.log
    }

    /// Whether a rule answers the statement with `OK_msg` or `error_msg`.
    pub fn is_answer(&self) -> bool {
        self.ok_msg.is_some() || self.error_msg.is_some()
    }

    /// Answers with `message`, whatever earlier rules have decided.
    fn refuse(&mut self, message: String) {
        self.error_msg = Some(message.into());
        self.ok_msg = None;
        self.rewritten = None;
    }

    pub(super) fn set_fast_route(&mut self, destination: HostgroupId) {
        (self.destination, self.destination_rule) = (Some(destination), None);
    }
}

impl Evaluation {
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

    /// Returns `input` with the text as rewritten so far. The digest stays that of the client's
    /// text.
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
    /// Evaluates the rules, and calls `hit` with the position of every rule that matches.
    ///
    /// `last` is the statement text's own one-entry cache, and is tried before `cache`. The
    /// function allocates only for rare columns, for matches in the pattern index, and when both
    /// caches miss. [`RuleSet::explain`] gives the same outcome without caches.
    pub fn evaluate(
        &self,
        input: &RuleInput<'_>,
        last: &OriginCache<Rc<CandidateRules>>,
        cache: &mut RuleCache,
        hit: impl FnMut(usize),
    ) -> RuleOutcome {
        if self.rules.is_empty() && self.fast_routes.is_none() {
            return Evaluation::new(input).outcome;
        }
        // The cached candidates of a linear rule set assume a start at flag 0, but a session may
        // still carry a `next_query_flagIN` from an earlier rule set.
        if input.flag != 0 && self.is_linear {
            return self.run(input, &self.candidates(input), hit);
        }
        let find = || cache.get(self.stamp, input, || self.candidates(input));
        let is_for = |known: &Rc<CandidateRules>| known.fits_origin(input.origin);
        last.with(
            input.origin,
            |known| known.stamp == self.stamp,
            is_for,
            find,
            |known| self.run(input, &known.candidates, hit),
        )
    }

    /// The hostgroup that [`Self::evaluate`] would choose. Counts no hits and uses no cache.
    pub fn destination(&self, input: &RuleInput<'_>) -> Option<HostgroupId> {
        self.run(input, &self.candidates(input), |_| {}).destination
    }

    /// Whether any rule blocks the statements that its `digest` or `match_digest` names.
    pub fn blocks_digests(&self) -> bool {
        self.rules.iter().any(Rule::blocks_digest)
    }

    /// Whether a rule of [`Self::blocks_digests`] blocks this statement, or the rules cannot tell.
    /// Counts no hits and uses no cache.
    pub fn blocks_digest(&self, input: &RuleInput<'_>) -> bool {
        let mut is_named = false;
        let hit = |position: usize| is_named |= self.rules[position].blocks_digest();
        let outcome = self.run(input, &self.candidates(input), hit);
        outcome.is_undecided || is_named && outcome.ok_msg.is_none()
    }

    /// Tries every `match_pattern` on the text now, so that [`Self::evaluate`] need not read it.
    /// The result holds only for this very text. It is `None` if a rule may rewrite the text.
    pub fn match_text(&self, input: &RuleInput<'_>) -> Option<CandidateRules> {
        let input = &RuleInput { flag: 0, ..*input };
        let of_digest = self.candidates(input);
        let merged = self.with_indexed(input.sql, &of_digest);
        let open = merged.unwrap_or_else(|| of_digest.positions.into());
        let (positions, undecided) =
            self.select(input, open, |criterion| !criterion.is_of_client());
        let rewrites = |position: &u32| self.rules[*position as usize].replacement.is_some();
        if positions.iter().any(rewrites) {
            return None;
        }
        let candidates = Candidates {
            positions: positions.into(),
            conditional: Box::default(),
            undecided: undecided.into(),
            fast_route: of_digest.fast_route,
            match_text: true,
        };
        Some(CandidateRules::of_statement(self.stamp, input, candidates))
    }

    /// The positions of the `candidates`, with those of the indexed rules that may match `sql`.
    /// `None` if the indexes add no rule.
    #[inline]
    fn with_indexed(&self, sql: &[u8], candidates: &Candidates) -> Option<Vec<u32>> {
        let index = self.index.as_ref().filter(|_| !candidates.match_text);
        let merged = index.and_then(|index| index.merge(sql, &candidates.positions));
        if candidates.conditional.is_empty() {
            return merged;
        }
        let others = merged.as_deref().unwrap_or(&candidates.positions);
        let index = self.conditional_index.as_ref();
        index
            .and_then(|index| index.merge_among(sql, &candidates.conditional, others))
            .or(merged)
    }

    /// Tries the `candidates`, whose static criteria hold, and the rules that the index finds.
    fn run(
        &self,
        input: &RuleInput<'_>,
        candidates: &Candidates,
        mut hit: impl FnMut(usize),
    ) -> RuleOutcome {
        let is_open = |criterion: &Criterion| {
            criterion.is_of_client() || !criterion.is_static() && !candidates.match_text
        };
        let mut state = Evaluation::new(input);
        let mut merged = self.with_indexed(input.sql, candidates);
        let mut at = 0;
        while let Some(&position) = merged.as_deref().unwrap_or(&candidates.positions).get(at) {
            let rule = &self.rules[position as usize];
            at += 1;
            if rule.flag_in != state.outcome.flag {
                continue;
            }
            let of_open = if rule.is_static {
                Match::Yes
            } else {
                rule.test(&state.current(input), is_open)
            };
            if of_open == Match::No {
                continue;
            }
            hit(position as usize);
            if of_open == Match::Undecided || candidates.is_undecided(position) {
                rule.refuse_undecided(&mut state.outcome);
                return state.outcome;
            }
            let first_open = match self.apply_rule(rule, position as usize, input, &mut state) {
                Next::Rule if rule.replacement.is_none() => continue,
                Next::Rule => position + 1,
                Next::Restart => 0,
                Next::End => return state.outcome,
            };
            if rule.replacement.is_some() {
                merged = self.with_indexed(state.current(input).sql, candidates);
            }
            let positions = merged.as_deref().unwrap_or(&candidates.positions);
            at = positions.partition_point(|other| *other < first_open);
        }
        let fast_route = match state.outcome.flag {
            0 => candidates.fast_route,
            flag => self
                .fast_route(input.origin, flag)
                .map(|route| route.destination),
        };
        if let Some(destination) = fast_route {
            state.outcome.set_fast_route(destination);
        }
        state.outcome
    }

    /// Applies the actions of a matching rule, and decides how the evaluation continues.
    #[inline]
    pub(super) fn apply_rule(
        &self,
        rule: &Rule,
        position: usize,
        input: &RuleInput<'_>,
        state: &mut Evaluation,
    ) -> Next {
        let outcome = &mut state.outcome;
        let flag = rule.flag_in;
        rule.write(position, outcome);
        if rule.has_rare_columns && rule.write_rare(position, input, outcome).is_err() {
            return Next::End;
        }
        outcome.flag = rule.flag_out.unwrap_or(outcome.flag);
        if rule.apply {
            Next::End
        } else if outcome.flag != flag && state.restarts < self.restarts {
            state.restarts += 1;
            Next::Restart
        } else {
            Next::Rule
        }
    }

    pub(super) fn fast_route(&self, origin: &Origin, flag: u32) -> Option<&FastRoute> {
        self.fast_routes.as_ref()?.find(origin, flag)
    }

    /// Finds the rules whose static criteria match.
    #[cold]
    pub(super) fn candidates(&self, input: &RuleInput<'_>) -> Candidates {
        let others = &self.unindexed_digests;
        let merged =
            (self.digest_index.as_ref()).and_then(|index| index.merge(input.digest_text, others));
        let open = merged.as_deref().unwrap_or(others).iter().copied();
        let (mut positions, undecided) = self.select(input, open, Criterion::is_static);
        positions.retain(|position| !self.rules[*position as usize].is_indexed);
        let is_conditional = |position: u32| self.rules[position as usize].is_conditionally_indexed;
        let count = positions.iter().filter(|at| is_conditional(**at)).count();
        let conditional = positions
            .extract_if(.., |at| count >= MIN_RULES && is_conditional(*at))
            .collect();
        let fast_route = self.fast_route(input.origin, 0);
        Candidates {
            positions: positions.into(),
            conditional,
            undecided: undecided.into(),
            fast_route: fast_route.map(|route| route.destination),
            match_text: false,
        }
    }

    /// The `open` rules that pass the criteria which `are_tried` or are undecided, and the undecided
    /// ones alone. In a linear rule set, the lists end at the first rule that is certain to end the
    /// evaluation.
    fn select(
        &self,
        input: &RuleInput<'_>,
        open: impl IntoIterator<Item = u32>,
        are_tried: impl Fn(&Criterion) -> bool + Copy,
    ) -> (Vec<u32>, Vec<u32>) {
        let mut positions = Vec::new();
        let mut undecided = Vec::new();
        let mut flag_is_zero = self.is_linear && input.flag == 0;
        for position in open {
            let rule = &self.rules[position as usize];
            if flag_is_zero && rule.flag_in != 0 {
                continue;
            }
            match rule.test(input, are_tried) {
                Match::No => continue,
                Match::Undecided => undecided.push(position),
                Match::Yes => {}
            }
            positions.push(position);
            if flag_is_zero && rule.apply && rule.criteria.iter().all(are_tried) {
                break;
            }
            flag_is_zero &= rule
                .flag_out
                .map_or(rule.flag_outs.is_empty(), |out| out == 0);
        }
        (positions, undecided)
    }
}

impl Rule {
    fn blocks_digest(&self) -> bool {
        self.error_msg.is_some()
            && !self.negate
            && self.criteria.iter().any(Criterion::is_of_digest)
    }

    /// A criterion that fails decides, even if an earlier pattern has given up.
    fn test(&self, input: &RuleInput<'_>, are_tried: impl Fn(&Criterion) -> bool) -> Match {
        let mut all = Match::Yes;
        for criterion in self
            .criteria
            .iter()
            .filter(|criterion| are_tried(criterion))
        {
            match criterion.test(input, self.negate) {
                Match::No => return Match::No,
                Match::Undecided => all = Match::Undecided,
                Match::Yes => {}
            }
        }
        all
    }

    #[cold]
    pub(super) fn refuse_undecided(&self, outcome: &mut RuleOutcome) {
        outcome.is_undecided = true;
        outcome.refuse(format!(
            "query rule {} cannot be checked: its pattern needs too many steps for this statement",
            self.id.0
        ));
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

    /// Applies the rarely used columns. A failed rewrite becomes the statement's error.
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
                outcome.refuse(format!("query rule {} cannot rewrite: {error}", self.id.0));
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
