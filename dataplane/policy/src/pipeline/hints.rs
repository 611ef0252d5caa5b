//! The hints step: merges the hints in a statement's first comment into the outcome of the rules.

use std::cell::RefCell;
use std::collections::HashSet;
use std::time::SystemTime;

use parking_lot::Mutex;
use quorumsql_config::origin::Origin;
use quorumsql_config::rules::{RuleActions, RuleOutcome};
use quorumsql_config::{HintOrder, HostgroupId, ProtocolConfig, ReadConsistency, Variables};
use quorumsql_observe::statement::KnownStatement;
use quorumsql_wire::sql::Hints;

use super::Context;

/// The maximum number of distinct unknown hint keys that are logged.
const MAX_KEYS: usize = 100;

/// The effect of a statement's hints, for counters, logs and `EXPLAIN RULES`.
pub struct HintResult<'a> {
    /// The hostgroup that a hint selected, or the reason why that hint was ignored.
    pub(crate) hostgroup: Option<Result<u32, &'static str>>,
    /// The settings that the other hints ask for, or the reason why they were ignored.
    pub(crate) others: Option<Result<&'a RuleOutcome, &'static str>>,
    /// The hint keys whose name or value is unknown.
    pub ignored: &'a [Box<str>],
}

/// Applies the statement's hints, if it has any, to `rules`.
#[inline]
pub(super) fn apply(
    context: &impl Context,
    side: &ProtocolConfig,
    origin: &Origin,
    facts: &KnownStatement,
    rules: &mut RuleOutcome,
) {
    if let Some(hints) = &facts.hints {
        merge_and_report(context, side, origin, hints, rules);
    }
}

#[inline(never)]
fn merge_and_report(
    context: &impl Context,
    side: &ProtocolConfig,
    origin: &Origin,
    hints: &Hints,
    rules: &mut RuleOutcome,
) {
    let wins = wins_over_rules(side, origin);
    let hostgroup = hints.hostgroup.map(|hostgroup| {
        if !wins? && rules.destination.is_some() {
            return Err("query_processor_first_comment_parsing is 1, and a rule names a hostgroup");
        }
        (rules.destination, rules.destination_rule) = (Some(HostgroupId(hostgroup)), None);
        Ok(hostgroup)
    });
    let others = as_outcome(hints, &side.variables);
    if let Ok(wins) = wins {
        merge(rules, &others, wins);
    }
    let result = HintResult {
        hostgroup,
        others: (others != RuleOutcome::default()).then(|| wins.map(|_| &others)),
        ignored: &hints.ignored,
    };
    context.on_hints(side, &origin.user, &result);
}

/// Whether hints override the columns that rules set. The error says why hints are disabled.
fn wins_over_rules(side: &ProtocolConfig, origin: &Origin) -> Result<bool, &'static str> {
    match side.variables.hint_order {
        HintOrder::Never => Err("query_processor_first_comment_parsing is 0"),
        _ if !side.user_of(origin).is_some_and(|user| user.hints) => {
            Err("the user is unknown, or has the attribute \"hints\": false")
        }
        order => Ok(order != HintOrder::BeforeRules),
    }
}

/// Expresses all hints except `hostgroup` as a rule outcome.
fn as_outcome(hints: &Hints, variables: &Variables) -> RuleOutcome {
    let age = |time: u64| {
        let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
        (now.as_millis() as u64).saturating_sub(time)
    };
    let lag = hints
        .max_lag
        .into_iter()
        .chain(hints.min_epoch.map(age))
        .min();
    // A client knows only the GTIDs of acknowledged transactions, and a strong read sees all of
    // those.
    let needs_gtid = hints.has_min_gtid && !variables.ignores_min_gtid;
    let actions = RuleActions {
        cache_ttl: hints.cache_ttl,
        retries: hints.retries,
        delay: hints.delay,
        mirror_hostgroup: hints.mirror.map(HostgroupId),
        max_lag: lag.filter(|_| !needs_gtid),
        new_connection: hints.new_connection.then_some(true),
        hinted_class: hints.workload_class,
        ..RuleActions::default()
    };
    RuleOutcome {
        timeout: hints.timeout,
        read_consistency: (needs_gtid || lag.is_some()).then_some(ReadConsistency::Strong),
        actions: actions.boxed(),
        ..RuleOutcome::default()
    }
}

/// Merges `hints` into `rules`. Hints on replica freshness always apply, even if `hints_win` is
/// false, because no rule column can set a freshness bound for a single statement.
fn merge(rules: &mut RuleOutcome, hints: &RuleOutcome, hints_win: bool) {
    rules.read_consistency = hints.read_consistency.or(rules.read_consistency);
    if hints_win || rules.timeout.is_none() {
        rules.timeout = hints.timeout.or(rules.timeout);
    }
    let Some(hinted) = &hints.actions else { return };
    let actions = rules.actions.get_or_insert_default();
    let of_rules = (!hints_win).then(|| actions.clone());
    actions.overwrite(hinted);
    if let Some(of_rules) = of_rules {
        actions.overwrite(&of_rules);
    }
}

/// The unknown hint keys that have already been logged.
#[derive(Default)]
pub struct IgnoredKeys(HashSet<Box<str>>);

impl IgnoredKeys {
    fn is_new(&mut self, key: &str) -> bool {
        self.0.len() < MAX_KEYS && !self.0.contains(key) && self.0.insert(key.into())
    }
}

/// Logs each unknown hint key once per node. Checks the worker's set first, so that a repeated key
/// takes no lock.
#[cold]
pub fn warn_once(
    keys: &[Box<str>],
    user: &str,
    of_worker: &RefCell<IgnoredKeys>,
    of_node: &Mutex<IgnoredKeys>,
) {
    for key in keys
        .iter()
        // Tracing reads `traceparent`, so that key is not a mistake.
        .filter(|key| &***key != "traceparent")
        .filter(|key| of_worker.borrow_mut().is_new(key) && of_node.lock().is_new(key))
    {
        tracing::warn!(
            user,
            "comment hint `{key}` is ignored: its name or its value is unknown"
        );
    }
}
