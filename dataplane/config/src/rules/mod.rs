//! Query rules: the rows of `*_query_rules`, their compiled form, and their evaluation.
//!
//! [`RuleSet::compile`] turns rows into matchers once per configuration, and [`RuleSet::evaluate`]
//! runs a statement through them.
//!
//! A criterion is *static* if the digest, user, schema and listener decide it. Static criteria,
//! `match_digest` among them, are tested once for each combination of these four, and the worker's
//! [`RuleCache`] keeps the rules that pass. `client_addr`, `match_pattern` and flags are tested for
//! each statement; indexes pick the patterns that may match. Each cached statement text
//! also keeps its last [`CandidateRules`], so the usual path hashes nothing. Caching does not
//! change the hit counters.
//!
//! If only a pattern that has given up could tell whether a rule matches, the statement is refused:
//! the rule may block it, or send it to the only server that has its rows.

mod actions;
mod backtracking;
mod cache;
mod compile;
mod criterion;
mod evaluate;
mod explain;
mod fast_routing;
mod flags;
mod index;
mod pattern;
mod rewrite;
mod warnings;

use quorumsql_types::{HostgroupId, RuleId};

use crate::consistency::ReadConsistency;

pub use actions::{MAX_DELAY, RuleActions};
pub use cache::{CandidateRules, RuleCache};
pub use compile::{CompileOptions, RuleError, RuleHits, RuleSet};
pub use evaluate::{Rewritten, RuleInput, RuleOutcome};
pub use explain::RuleStep;
pub use fast_routing::{FastRoute, FastRoutes};
pub use flags::{MAX_RESTARTS, WeightedFlag, looping_rule};

/// The columns of an active `*_query_rules` row that have an effect. `None` stands for NULL.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct RuleRow {
    /// `rule_id`; evaluation is in ascending order.
    pub rule_id: i64,
    /// `username`, exact; an empty string matches any user.
    pub username: Option<String>,
    /// `schemaname` or `database`, exact.
    pub schemaname: Option<String>,
    /// `flagIN`.
    pub flag_in: u32,
    /// `client_addr`, exact or a prefix with one trailing `%`.
    pub client_addr: Option<String>,
    /// `proxy_addr`.
    pub proxy_addr: Option<String>,
    /// `proxy_port`.
    pub proxy_port: Option<u16>,
    /// `digest`, parsed from `0x` and 16 hex digits.
    pub digest: Option<u64>,
    /// `match_digest`.
    pub match_digest: Option<String>,
    /// `match_pattern`.
    pub match_pattern: Option<String>,
    /// `negate_match_pattern`.
    pub negate_match_pattern: bool,
    /// `re_modifiers` contains CASELESS.
    pub caseless: bool,
    /// `re_modifiers` contains GLOBAL.
    pub global: bool,
    /// `replace_pattern`.
    pub replace_pattern: Option<String>,
    /// `flagOUT`.
    pub flag_out: Option<u32>,
    /// `attributes.flagOUTs`; `flagOUT` overrides them.
    pub flag_outs: Vec<WeightedFlag>,
    /// `destination_hostgroup`.
    pub destination_hostgroup: Option<HostgroupId>,
    /// `apply`.
    pub apply: bool,
    /// `error_msg`.
    pub error_msg: Option<String>,
    /// `OK_msg`.
    pub ok_msg: Option<String>,
    /// `timeout`, in milliseconds; 0 uses the default.
    pub timeout: Option<u32>,
    /// `multiplex`.
    pub multiplex: Option<Multiplex>,
    /// `attributes.read_consistency`.
    pub read_consistency: Option<ReadConsistency>,
    /// The rarely used columns.
    pub actions: RuleActions,
}

/// The effect of a rule's `multiplex` column on the server connection. The discriminants are the
/// column's values.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Multiplex {
    /// The session keeps its connection from this statement on.
    Pin = 0,
    /// Ends the pin that an earlier rule has set.
    Unpin = 1,
    /// The statement leaves no state on its connection, whatever its text suggests.
    AssumeStateless = 2,
}

impl TryFrom<i64> for Multiplex {
    /// The invalid column value.
    type Error = i64;

    fn try_from(number: i64) -> Result<Self, i64> {
        match number {
            0 => Ok(Self::Pin),
            1 => Ok(Self::Unpin),
            2 => Ok(Self::AssumeStateless),
            _ => Err(number),
        }
    }
}

impl RuleSet {
    /// Whether any rule requires reads to see the session's own writes.
    pub fn asks_for_session_consistency(&self) -> bool {
        self.has_session_consistency
    }

    /// Whether any rule has a `replace_pattern`.
    pub fn rewrites(&self) -> bool {
        self.has_replacement
    }

    /// Whether any rule has a `delay`.
    pub fn delays(&self) -> bool {
        self.has_delay
    }

    /// The rule ids in evaluation order. The hit counters have the same length and order.
    pub fn ids(&self) -> impl Iterator<Item = RuleId> + '_ {
        self.rules.iter().map(|rule| rule.id)
    }
}

#[cfg(test)]
mod tests;
