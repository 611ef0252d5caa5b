//! The cache step: whether a statement with a `cache_ttl` may use the query cache, and how.
//!
//! The session looks the result up, when it has judged the statement by its database's stored code.

use std::time::Duration;

use quorumsql_config::rules::{Multiplex, RuleActions};
use quorumsql_config::{CacheSettings, ProtocolConfig, ReadConsistency};
use quorumsql_observe::statement::KnownStatement;
use quorumsql_servers::consistency::ReadRoute;
use quorumsql_wire::sql::{Effects, StatementClass};

use super::SessionFacts;
use super::route::RouteInput;
use crate::cache::CachePolicy;

/// The policy of a statement for which the rules ask for the cache, or why it has none.
pub(crate) type CacheDecision = Result<CachePolicy, &'static str>;

/// Effects that a cached read may have. Whether its functions write is judged by the catalog.
const HARMLESS: Effects = Effects::CALLS_UNKNOWN.with(Effects::NAMES_SETTING);

/// `None` = the rules do not ask for the cache.
#[cold]
pub(super) fn apply(
    side: &ProtocolConfig,
    session: &impl SessionFacts,
    input: &RouteInput<'_>,
    facts: &KnownStatement,
    (actions, read): (&RuleActions, ReadRoute),
) -> Option<CacheDecision> {
    let ttl = Duration::from_millis(actions.cache_ttl.filter(|ttl| *ttl > 0)?);
    let (own, hostgroup) = (session.reader_facts(), input.wanted());
    let (rules, settings) = (input.rules, side.variables.cache);
    let level = rules.read_consistency.or(own.consistency);
    let level = level.unwrap_or(side.variables.read_consistency);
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
            !side.hostgroups.of(hostgroup).multiplex,
            "the hostgroup does not share connections",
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
        patience: actions
            .cache_timeout
            .map_or(Duration::MAX, Duration::from_millis),
        wrote: own.wrote,
        wrote_in: own.wrote_in,
        since: needed.max(read.since),
        settings: CacheSettings {
            stores_empty_result: actions
                .cache_empty_result
                .unwrap_or(settings.stores_empty_result),
            ..settings
        },
    }))
}
