//! Compiles rule rows into a [`RuleSet`], which also holds the rules' hit counters.

use std::collections::HashSet;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use quorumsql_types::{Counter, HostgroupId, RuleId};

use super::criterion::Criterion;
use super::fast_routing::FastRoutes;
use super::index::PatternIndex;
use super::pattern::Pattern;
use super::rewrite::Replacement;
use super::{MAX_RESTARTS, Multiplex, RuleActions, RuleRow, WeightedFlag, warnings};
use crate::consistency::ReadConsistency;

/// The inputs of compilation besides the rule rows.
#[derive(Clone, Debug, Default)]
pub struct CompileOptions {
    /// `query_processor_iterations`: how often a changed flag may restart the evaluation at the
    /// first rule.
    pub iterations: u32,
    /// The fast routes, which are looked up when no rule with `apply` has matched.
    pub fast_routes: Arc<FastRoutes>,
}

/// A row that cannot be compiled. One such row fails the whole LOAD.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("rule_id {rule_id}, column {column}: {message}")]
pub struct RuleError {
    /// `rule_id` of the row.
    pub rule_id: i64,
    /// The name of the invalid column.
    pub column: &'static str,
    /// The reason why the value is invalid.
    pub message: String,
}

/// The compiled, immutable query rules of one protocol.
#[derive(Debug, Default)]
pub struct RuleSet {
    pub(super) rules: Vec<Rule>,
    /// `None` if there are no fast routes.
    pub(super) fast_routes: Option<Arc<FastRoutes>>,
    /// The index of the `match_pattern`s of rules without a static criterion.
    pub(super) index: Option<PatternIndex>,
    /// The index of the other `match_pattern`s. It serves only the combinations that pass the static
    /// criteria of many such rules.
    pub(super) conditional_index: Option<PatternIndex>,
    /// The index of the `match_digest`s, for the combinations that no cache has.
    pub(super) digest_index: Option<PatternIndex>,
    /// The positions of the rules that `digest_index` lacks.
    pub(super) unindexed_digests: Box<[u32]>,
    /// A unique number by which caches detect a new rule set; 0 for the default, empty set.
    pub(super) stamp: u64,
    /// How often an evaluation may return to the first rule.
    pub(super) restarts: u32,
    /// Every evaluation starts at flag 0 and visits each rule at most once.
    pub(super) is_linear: bool,
    pub(super) has_session_consistency: bool,
    pub(super) has_replacement: bool,
    pub(super) has_delay: bool,
    /// The counters of each worker, allocated on first use.
    hits: OnceLock<Vec<RuleCells>>,
}

/// One worker's two counters for each rule: [`RuleHits::hits`] and [`RuleHits::guarded`].
pub(crate) type RuleCells = Box<[[Counter; 2]]>;

/// A rule's counters; they start at zero whenever the rules change.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RuleHits {
    /// The rule's id.
    pub rule_id: RuleId,
    /// Statements that the rule matched.
    pub hits: u64,
    /// Matched statements that the routing guard redirected or refused.
    pub guarded: u64,
}

/// One compiled rule.
#[derive(Debug)]
pub(super) struct Rule {
    pub(super) id: RuleId,
    pub(super) flag_in: u32,
    /// The static criteria come first, and `match_pattern` comes last.
    pub(super) criteria: Vec<Criterion>,
    /// All criteria are static.
    pub(super) is_static: bool,
    /// The rule is tried only on statements for which the [`PatternIndex`] returns it.
    pub(super) is_indexed: bool,
    /// The rule is in [`RuleSet::conditional_index`].
    pub(super) is_conditionally_indexed: bool,
    /// The rule has a message, a replacement, `flag_outs` or `actions`, which take the cold path.
    pub(super) has_rare_columns: bool,
    pub(super) negate: bool,
    pub(super) replacement: Option<Box<Replacement>>,
    pub(super) flag_out: Option<u32>,
    pub(super) flag_outs: Box<[WeightedFlag]>,
    pub(super) destination: Option<HostgroupId>,
    pub(super) apply: bool,
    pub(super) error_msg: Option<Arc<str>>,
    pub(super) ok_msg: Option<Arc<str>>,
    pub(super) timeout: Option<u32>,
    pub(super) multiplex: Option<Multiplex>,
    pub(super) read_consistency: Option<ReadConsistency>,
    pub(super) actions: Option<Box<RuleActions>>,
}

impl RuleSet {
    /// Compiles the active rows. Also returns warnings about rules that work, but perhaps not as
    /// intended.
    ///
    /// # Errors
    /// The invalid row with the lowest `rule_id`.
    pub fn compile(
        mut rows: Vec<RuleRow>,
        options: CompileOptions,
    ) -> Result<(Self, Vec<String>), RuleError> {
        static STAMPS: AtomicU64 = AtomicU64::new(1);
        Pattern::forget_unused();
        rows.sort_by_key(|row| row.rule_id);
        let any = |has: fn(&RuleRow) -> bool| rows.iter().any(has);
        let has_entry = any(|row| {
            row.actions.next_query_flag_in.is_some() || row.actions.mirror_flag_out.is_some()
        });
        let mut set = Self {
            rules: Vec::with_capacity(rows.len()),
            fast_routes: Some(Arc::clone(&options.fast_routes)).filter(|all| !all.is_empty()),
            index: None,
            conditional_index: None,
            digest_index: None,
            unindexed_digests: Box::default(),
            stamp: STAMPS.fetch_add(1, Ordering::Relaxed),
            restarts: options.iterations.min(MAX_RESTARTS),
            is_linear: options.iterations == 0 && !has_entry,
            has_session_consistency: any(|row| {
                row.read_consistency == Some(ReadConsistency::Session)
                    || row.actions.gtid_from_hostgroup.is_some()
            }),
            has_replacement: any(|row| row.replace_pattern.is_some()),
            has_delay: any(|row| row.actions.delay.is_some()),
            hits: OnceLock::new(),
        };
        let mut warnings = Vec::new();
        let of_rows = warnings::of_rows(&rows, &options.fast_routes);
        for row in rows {
            set.rules.push(compile_row(row, &mut warnings)?);
        }
        warnings.extend(of_rows);
        set.make_index();
        set.make_digest_index();
        Ok((set, warnings))
    }

    /// The first rule with a pattern that needs the backtracking engine, and the pattern's column.
    pub fn first_backtracking(&self) -> Option<(RuleId, &'static str)> {
        self.rules.iter().find_map(|rule| {
            let column = rule.criteria.iter().find_map(|criterion| match criterion {
                Criterion::MatchDigest(Pattern::Backtracking(_)) => Some("match_digest"),
                Criterion::MatchPattern(Pattern::Backtracking(_)) => Some("match_pattern"),
                _ => None,
            })?;
            Some((rule.id, column))
        })
    }

    /// Indexes the `match_pattern`s. Rules with a static criterion have an index of their own, because
    /// the rule cache often excludes them at no cost per statement.
    fn make_index(&mut self) {
        let index_of = |with_static: bool| {
            PatternIndex::new(self.rules.iter().zip(0..).filter_map(|(rule, position)| {
                let has_static = rule.criteria.iter().any(Criterion::is_static);
                let belongs = !rule.negate && has_static == with_static;
                Some((
                    position,
                    rule.match_pattern().filter(|_| belongs)?.literals(),
                ))
            }))
        };
        self.index = index_of(false);
        self.conditional_index = index_of(true);
        for position in self
            .conditional_index
            .iter()
            .flat_map(PatternIndex::positions)
        {
            self.rules[position as usize].is_conditionally_indexed = true;
        }
        for position in self.index.iter().flat_map(PatternIndex::positions) {
            self.rules[position as usize].is_indexed = true;
        }
    }

    fn make_digest_index(&mut self) {
        let literals = self.rules.iter().zip(0..).filter_map(|(rule, position)| {
            let pattern = rule.match_digest().filter(|_| !rule.negate)?;
            Some((position, pattern.literals()))
        });
        self.digest_index = PatternIndex::new(literals);
        let indexed =
            HashSet::<_>::from_iter(self.digest_index.iter().flat_map(PatternIndex::positions));
        let all = 0..self.rules.len() as u32;
        self.unindexed_digests = all.filter(|position| !indexed.contains(position)).collect();
    }
}

impl Rule {
    fn match_digest(&self) -> Option<&Pattern> {
        self.criteria.iter().find_map(|criterion| match criterion {
            Criterion::MatchDigest(pattern) => Some(pattern),
            _ => None,
        })
    }

    pub(super) fn match_pattern(&self) -> Option<&Pattern> {
        match self.criteria.last()? {
            Criterion::MatchPattern(pattern) => Some(pattern),
            _ => None,
        }
    }
}

impl RuleSet {
    /// The counters of worker number `worker`. The first call allocates those of all `workers`.
    #[inline]
    pub fn cells(&self, worker: usize, workers: usize) -> &RuleCells {
        let of_worker = |_| self.rules.iter().map(|_| Default::default()).collect();
        &self
            .hits
            .get_or_init(|| (0..workers).map(of_worker).collect())[worker]
    }

    /// The counters summed over the workers, in evaluation order.
    pub fn hits(&self) -> Vec<RuleHits> {
        let workers = self.hits.get().map_or(&[][..], Vec::as_slice);
        let sum = |position: usize, which: usize| {
            workers
                .iter()
                .map(|cells| cells[position][which].get())
                .sum()
        };
        let row = |(position, rule): (usize, &Rule)| RuleHits {
            rule_id: rule.id,
            hits: sum(position, 0),
            guarded: sum(position, 1),
        };
        self.rules.iter().enumerate().map(row).collect()
    }
}

fn compile_row(row: RuleRow, warnings: &mut Vec<String>) -> Result<Rule, RuleError> {
    let rule_id = row.rule_id;
    let mut compile = |column: &'static str, text: Option<String>| {
        let pattern = text
            .map(|text| Pattern::compile(&text, row.caseless))
            .transpose();
        let pattern = pattern.map_err(|message| RuleError {
            rule_id,
            column,
            message,
        })?;
        if matches!(pattern, Some(Pattern::Backtracking(_))) {
            warnings.push(format!("rule_id {rule_id}, column {column}: the pattern needs the backtracking engine, which is slower"));
        }
        Ok(pattern)
    };
    let criteria = [
        non_empty(row.username).map(Criterion::User),
        non_empty(row.schemaname).map(Criterion::Schema),
        non_empty(row.proxy_addr).map(Criterion::ProxyAddr),
        row.proxy_port.map(Criterion::ProxyPort),
        row.digest.map(Criterion::Digest),
        compile("match_digest", row.match_digest)?.map(Criterion::MatchDigest),
        client_addr(rule_id, row.client_addr)?.map(Criterion::ClientAddr),
        compile("match_pattern", row.match_pattern)?.map(Criterion::MatchPattern),
    ];
    let criteria: Vec<_> = criteria.into_iter().flatten().collect();
    let replacement = match (criteria.last(), row.replace_pattern) {
        (Some(Criterion::MatchPattern(pattern)), Some(text)) if !row.negate_match_pattern => {
            let warn =
                |why| warnings.push(format!("rule_id {rule_id}, column replace_pattern: {why}"));
            let replacement = Replacement::parse(&text, row.global, pattern.groups(), warn);
            Some(Box::new(replacement))
        }
        _ => None,
    };
    let actions = row.actions.boxed();
    let has_message = row.error_msg.is_some() || row.ok_msg.is_some();
    Ok(Rule {
        id: RuleId(rule_id),
        flag_in: row.flag_in,
        is_static: criteria.iter().all(Criterion::is_static),
        is_indexed: false,
        is_conditionally_indexed: false,
        has_rare_columns: has_message
            || replacement.is_some()
            || actions.is_some()
            || !row.flag_outs.is_empty(),
        criteria,
        negate: row.negate_match_pattern,
        replacement,
        flag_out: row.flag_out,
        flag_outs: row.flag_outs.into(),
        destination: row.destination_hostgroup,
        apply: row.apply,
        error_msg: row.error_msg.map(Arc::from),
        ok_msg: row.ok_msg.map(Arc::from),
        timeout: row.timeout,
        multiplex: row.multiplex,
        read_consistency: row.read_consistency,
        actions,
    })
}

/// An empty string matches anything, as NULL does.
fn non_empty(text: Option<String>) -> Option<Box<str>> {
    text.filter(|text| !text.is_empty())
        .map(String::into_boxed_str)
}

fn client_addr(rule_id: i64, text: Option<String>) -> Result<Option<Box<str>>, RuleError> {
    let address = non_empty(text).filter(|text| **text != *"%");
    match &address {
        Some(text) if text.find('%').is_some_and(|at| at + 1 < text.len()) => Err(RuleError {
            rule_id,
            column: "client_addr",
            message: format!("`%` may only be the last character: {text}"),
        }),
        _ => Ok(address),
    }
}
