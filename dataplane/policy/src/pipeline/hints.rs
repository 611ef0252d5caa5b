//! The hints step: what comment hints change of the rules' outcome.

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

/// Most keys that the log names.
const MAX_KEYS: usize = 100;

/// What came of the hints of a statement.
pub struct HintResult<'a> {
    /// The hostgroup that a hint has made the destination, or why that hint does not count.
    pub(crate) hostgroup: Option<Result<u32, &'static str>>,
    /// What the other hints ask for, or why they do not count.
    pub(crate) others: Option<Result<&'a RuleOutcome, &'static str>>,
    /// Keys that have no effect.
    pub ignored: &'a [Box<str>],
}

/// Lets the first comment of a statement set what rules set.
#[inline]
pub(super) fn apply(
    context: &impl Context,
    side: &ProtocolConfig,
    origin: &Origin,
    facts: &KnownStatement,
    rules: &mut RuleOutcome,
) {
    if let Some(hints) = &facts.hints {
        follow(context, side, origin, hints, rules);
    }
}

#[inline(never)]
fn follow(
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

/// Whether a hint overrides a rule's column, or why no hint counts.
fn wins_over_rules(side: &ProtocolConfig, origin: &Origin) -> Result<bool, &'static str> {
    match side.variables.hint_order {
        HintOrder::Never => Err("query_processor_first_comment_parsing is 0"),
        _ if !side.user_of(origin).is_some_and(|user| user.hints) => {
            Err("the user is unknown, or has the attribute \"hints\": false")
        }
        order => Ok(order != HintOrder::BeforeRules),
    }
}

/// All hints but the hostgroup, as if a rule had said them.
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
    // A transaction that a client can name was acknowledged, so a strong read sees it.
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

/// No column says how current a reader must be for one statement, so those hints always count.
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

/// Keys of hints without effect that the log has named.
#[derive(Default)]
pub struct IgnoredKeys(HashSet<Box<str>>);

impl IgnoredKeys {
    fn is_new(&mut self, key: &str) -> bool {
        self.0.len() < MAX_KEYS && !self.0.contains(key) && self.0.insert(key.into())
    }
}

/// Names each key once per node. The worker's set is asked first, so that a known key takes no lock.
#[cold]
pub fn warn_once(
    keys: &[Box<str>],
    user: &str,
    of_worker: &RefCell<IgnoredKeys>,
    of_node: &Mutex<IgnoredKeys>,
) {
    for key in keys
        .iter()
        // It is no hint, but tracing reads it.
        .filter(|key| &***key != "traceparent")
        .filter(|key| of_worker.borrow_mut().is_new(key) && of_node.lock().is_new(key))
    {
        tracing::warn!(
            user,
            "comment hint `{key}` is ignored: its name or its value is unknown"
        );
    }
}
