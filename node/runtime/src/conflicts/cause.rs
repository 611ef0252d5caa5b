//! The reasons why a rule has no effect, with their messages and remedies.

use quorumsql_config::Protocol;

use super::{Affected, Conflict, RULES, SERVERS, USERS, VARIABLES};
use crate::variable_map::prefix;

/// The most rules or users that a message names.
const MAX_NAMED: usize = 10;

/// All causes but `FastForward` switch off only the rule's `cache_ttl`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Cause {
    /// The user's `read_consistency` is strong.
    StrongUser,
    /// `*-read_consistency` is strong.
    StrongVariable,
    /// The `read_consistency` of this rule is strong.
    StrongRule(i64),
    /// This rule ends the evaluation of every SELECT.
    EarlierRule(i64),
    /// `*-query_cache_size_MB` is 0.
    NoCacheSize,
    /// This column of the same rule asks for a server connection.
    Column(&'static str),
    /// The user's `sharing` is `never`.
    NeverShares,
    /// `pgsql_pools.pool_mode` is `session`.
    SessionPool,
    /// `*-multiplexing` is false.
    NoMultiplexing,
    /// This hostgroup has `multiplex = 0`.
    UnsharedHostgroup(u32),
    /// The user has `fast_forward`.
    FastForward,
}

impl Cause {
    /// The module that has the setting, without the protocol's prefix.
    pub(super) fn module(self) -> &'static str {
        match self {
            Self::StrongRule(_) | Self::EarlierRule(_) | Self::Column(_) => RULES,
            Self::StrongUser | Self::NeverShares | Self::SessionPool | Self::FastForward => USERS,
            Self::StrongVariable | Self::NoCacheSize | Self::NoMultiplexing => VARIABLES,
            Self::UnsharedHostgroup(_) => SERVERS,
        }
    }

    pub(super) fn describe(self, protocol: Protocol, affected: &Affected<'_>) -> Conflict {
        let name = prefix(protocol);
        let ids: Vec<_> = affected.rules.iter().map(i64::to_string).collect();
        let part = match self {
            Self::FastForward => "",
            _ => "cache_ttl of ",
        };
        let users: Vec<_> = affected.users.iter().map(ToString::to_string).collect();
        let scope = if users.is_empty() {
            String::new()
        } else {
            format!(" for {}", list(&users))
        };
        let message = format!(
            "{part}{name}_query_rules rule_id {} has no effect{scope}: {}",
            list(&ids),
            self.reason(name)
        );
        Conflict::new(message, self.remedy(name, &ids.join(", ")))
    }

    fn reason(self, name: &str) -> String {
        const STRONG: &str = "and strong reads are never cached";
        const KEPT: &str = "and a session that keeps its connection does not use the cache";
        match self {
            Self::StrongUser => format!(
                "the user's read_consistency is strong, as ctl setup --split sets it, {STRONG}"
            ),
            Self::StrongVariable => format!("{name}-read_consistency is strong, {STRONG}"),
            Self::StrongRule(id) => format!("rule {id} has read_consistency strong, {STRONG}"),
            Self::EarlierRule(id) => {
                format!("rule {id} comes first, matches every SELECT, and has apply = 1")
            }
            Self::NoCacheSize => format!("{name}-query_cache_size_MB is 0"),
            Self::Column(column) => format!("its column {column} asks for a server connection"),
            Self::NeverShares => format!("the user's attribute sharing is never, {KEPT}"),
            Self::SessionPool => format!("pool_mode in pgsql_pools is session, {KEPT}"),
            Self::NoMultiplexing => format!("{name}-multiplexing is false, {KEPT}"),
            Self::UnsharedHostgroup(id) => format!("hostgroup {id} has multiplex = 0, {KEPT}"),
            Self::FastForward => {
                "fast_forward bypasses all rules, unless the firewall protects the user".into()
            }
        }
    }

    /// `ids` lists all affected rules.
    fn remedy(self, name: &str, ids: &str) -> String {
        const OR_NO_CACHE: &str = "or set cache_ttl to NULL.";
        let weaken = |ids: &str| {
            format!(
                "UPDATE {name}_query_rules SET attributes = json_set(coalesce(nullif(attributes, \
                 ''), '{{}}'), '$.read_consistency', 'session') WHERE rule_id IN ({ids}); \
                 LOAD {} QUERY RULES TO RUNTIME",
                name.to_ascii_uppercase()
            )
        };
        match self {
            Self::StrongUser | Self::StrongVariable => format!(
                "To cache these reads, which then may miss the writes of other sessions: {}",
                weaken(ids)
            ),
            Self::StrongRule(id) => format!(
                "If the reads of rule {id} may miss the writes of other sessions: {}",
                weaken(&id.to_string())
            ),
            Self::EarlierRule(id) => format!("Give the cache's rules a rule_id below {id}."),
            Self::NoCacheSize => format!("Raise the variable, {OR_NO_CACHE}"),
            Self::Column(column) => format!("Set {column} to NULL, {OR_NO_CACHE}"),
            Self::NeverShares => format!("Remove the attribute, {OR_NO_CACHE}"),
            Self::SessionPool => format!("Set pool_mode to transaction, {OR_NO_CACHE}"),
            Self::NoMultiplexing => format!("Set the variable to true, {OR_NO_CACHE}"),
            Self::UnsharedHostgroup(_) => {
                format!("Set multiplex = 1 in {name}_hostgroup_attributes, {OR_NO_CACHE}")
            }
            Self::FastForward => {
                format!("Set fast_forward = 0 in {name}_users, or delete the rules.")
            }
        }
    }
}

/// Lists the first names, and counts the others.
pub(super) fn list(names: &[String]) -> String {
    match names.len().saturating_sub(MAX_NAMED) {
        0 => names.join(", "),
        more => format!("{} and {more} more", names[..MAX_NAMED].join(", ")),
    }
}
