//! The cache step: decides whether a statement with a `cache_ttl` may use the query cache, and how
//! fresh a result must be.
//!
//! The session builds the key and does the lookup later, after it has checked the statement against
//! the database's stored code.

use std::time::Duration;

use quorumsql_config::rules::{Multiplex, RuleActions};
use quorumsql_config::{CacheSettings, ProtocolConfig, ReadConsistency};
use quorumsql_observe::statement::KnownStatement;
use quorumsql_servers::consistency::ReadRoute;
use quorumsql_wire::sql::{Effects, StatementClass};

use super::SessionFacts;
use super::route::RouteInput;
use crate::cache::CachePolicy;

/// The cache policy for a statement that has a `cache_ttl`, or the reason why it bypasses the
/// cache.
pub(crate) type CacheDecision = Result<CachePolicy, &'static str>;

/// The effects that a cacheable read may have. The session checks in the catalog whether the called
/// functions write.
const HARMLESS: Effects = Effects::CALLS_UNKNOWN.with(Effects::NAMES_SETTING);

/// Returns `None` if no rule or hint sets a positive `cache_ttl`.
#[cold]
pub(super) fn apply(
    side: &ProtocolConfig,
    session: &impl SessionFacts,
    input: &RouteInput<'_>,
    facts: &KnownStatement,
    (actions, read): (&RuleActions, ReadRoute),
) -> Option<CacheDecision> {
    let ttl = Duration::from_millis(actions.cache_ttl.filter(|ttl| *ttl > 0)?);
    let own = session.reader_facts();
    let hostgroup = input.wanted();
    let rules = input.rules;
    let settings = side.variables.cache;
    let level = own.level(side, rules);
    let is_plain_read = input.class == StatementClass::Read
        && input.effects.without(HARMLESS).is_empty()
        && !(facts.writes || read.may_write);
    let obstacles = [
        (settings.size == 0, "query_cache_size_MB is 0"),
        (!is_plain_read, "it is not one plain read"),
        (
            level == ReadConsistency::Strong,
            "the read consistency is strong",
        ),
        (
            actions.gtid_from_hostgroup.is_some() || actions.new_connection == Some(true),
            "gtid_from_hostgroup or create_new_connection asks for a server",
        ),
        (
            !side.multiplexes(session.origin(), hostgroup),
            "the hostgroup has no transaction pooling",
        ),
        (
            input.held.is_some() || own.keeps_connection || rules.multiplex == Some(Multiplex::Pin),
            "the session keeps its connection",
        ),
    ];
    if let Some((_, reason)) = obstacles.into_iter().find(|(holds, _)| *holds) {
        return Some(Err(reason));
    }
    let needed = if level == ReadConsistency::Session {
        own.wrote
    } else {
        0
    };
    Some(Ok(CachePolicy {
        hostgroup,
        ttl,
        max_wait: actions
            .cache_timeout
            .map_or(Duration::MAX, Duration::from_millis),
        wrote: own.wrote,
        write_hostgroup: own.write_hostgroup,
        since: needed.max(read.since),
        settings: CacheSettings {
            stores_empty_result: actions
                .cache_empty_result
                .unwrap_or(settings.stores_empty_result),
            ..settings
        },
    }))
}
