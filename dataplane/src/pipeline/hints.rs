//! The hints step: what comment hints change of the rules' outcome.

use std::cell::RefCell;
use std::collections::HashSet;

use parking_lot::Mutex;

use super::Context;
use super::scan::KnownStatement;
use crate::config::{HintOrder, HostgroupId, ProtocolConfig};
use crate::origin::Origin;
use crate::rules::RuleOutcome;

/// Most keys that the log names.
const MAX_KEYS: usize = 100;

/// What came of the hints of a statement.
pub(crate) struct HintResult<'a> {
    /// The hostgroup that a hint has made the destination, or why that hint does not count.
    pub(crate) hostgroup: Option<Result<u32, &'static str>>,
    /// Keys that have no effect.
    pub(crate) ignored: &'a [Box<str>],
}

/// Lets the first comment of a statement name its hostgroup.
#[inline]
pub(super) fn apply(
    context: &impl Context,
    side: &ProtocolConfig,
    origin: &Origin,
    facts: &KnownStatement,
    rules: &mut RuleOutcome,
) {
    let Some(hints) = &facts.hints else { return };
    let follow =
        |hostgroup| set_hostgroup(hostgroup, side, &origin.user, rules).map(|()| hostgroup);
    let result = HintResult {
        hostgroup: hints.hostgroup.map(follow),
        ignored: &hints.ignored,
    };
    context.on_hints(side, &origin.user, &result);
}

/// Makes `hostgroup` the destination, or says why the hint does not count.
fn set_hostgroup(
    hostgroup: u32,
    side: &ProtocolConfig,
    user: &str,
    rules: &mut RuleOutcome,
) -> Result<(), &'static str> {
    match side.variables.hint_order {
        HintOrder::Never => Err("query_processor_first_comment_parsing is 0"),
        HintOrder::BeforeRules if rules.destination.is_some() => {
            Err("query_processor_first_comment_parsing is 1, and a rule names a hostgroup")
        }
        _ if !side.users.get(user).is_some_and(|user| user.hints) => {
            Err("the user is unknown, or has the attribute \"hints\": false")
        }
        HintOrder::BeforeRules | HintOrder::AfterRules => {
            (rules.destination, rules.destination_rule) = (Some(HostgroupId(hostgroup)), None);
            Ok(())
        }
    }
}

/// Keys of hints without effect that the log has named.
#[derive(Default)]
pub(crate) struct IgnoredKeys(HashSet<Box<str>>);

impl IgnoredKeys {
    fn is_new(&mut self, key: &str) -> bool {
        self.0.len() < MAX_KEYS && !self.0.contains(key) && self.0.insert(key.into())
    }
}

/// Names each key once per node. The worker's set is asked first, so that a known key takes no lock.
#[cold]
pub(crate) fn warn_once(
    keys: &[Box<str>],
    user: &str,
    of_worker: &RefCell<IgnoredKeys>,
    of_node: &Mutex<IgnoredKeys>,
) {
    for key in keys
        .iter()
        .filter(|key| of_worker.borrow_mut().is_new(key) && of_node.lock().is_new(key))
    {
        tracing::warn!(
            user,
            "comment hint `{key}` is ignored: only hostgroup=NUMBER has an effect"
        );
    }
}
