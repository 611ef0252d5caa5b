//! The rules step: what the query rules and the comment hints say of a statement.

use std::sync::Arc;

use quorumsql_config::origin::Origin;
use quorumsql_config::rules::{Multiplex, RuleInput, RuleOutcome};
use quorumsql_config::{HostgroupId, ProtocolConfig};
use quorumsql_observe::statement::KnownStatement;

use super::{Context, SessionFacts, hints};

/// Evaluates the rules for the session's origin, on the text that the client has written.
#[inline]
pub fn apply(
    context: &impl Context,
    side: &ProtocolConfig,
    session: &impl SessionFacts,
    sql: &[u8],
    facts: &KnownStatement,
) -> RuleOutcome {
    let (sql, facts) = match &facts.written {
        Some(written) => (&*written.sql, &*written.facts),
        None => (sql, facts),
    };
    let input = RuleInput {
        flag: session.flag(),
        ..input(session.origin(), sql, facts)
    };
    let mut rules = context.evaluate(session.protocol(), side, &input, facts);
    if facts.hints.is_some() && !session.is_private() {
        hints::apply(context, side, session.origin(), facts, &mut rules);
    }
    rules
}

/// Lets the rare columns act on the common ones. Returns the flag of the session's next statement.
#[inline]
pub(super) fn follow_actions(rules: &mut RuleOutcome) -> u32 {
    let Some(actions) = &rules.actions else {
        return 0;
    };
    if actions.sticky_conn == Some(true) {
        rules.multiplex.get_or_insert(Multiplex::Pin);
    }
    actions.next_query_flag_in.unwrap_or(0)
}

/// Sends a change of schema where the rules send that schema, unless a hint says otherwise.
#[inline]
pub(super) fn follow_schema(
    side: &ProtocolConfig,
    session: &impl SessionFacts,
    sql: &[u8],
    facts: &KnownStatement,
    rules: &mut RuleOutcome,
) {
    if let Some(origin) = session.next_origin(facts)
        && facts.hints.is_none()
    {
        rules.destination = destination_for(side, &origin, sql, facts);
    }
}

/// Where the rules send a change of schema. `origin` has the new schema, because only that
/// schema's servers may have it. Counts no hits.
#[cold]
pub fn destination_for(
    side: &ProtocolConfig,
    origin: &Arc<Origin>,
    sql: &[u8],
    facts: &KnownStatement,
) -> Option<HostgroupId> {
    side.rules.destination(&input(origin, sql, facts))
}

/// What rules match on, for an evaluation that starts at flag 0.
#[inline]
pub fn input<'a>(
    origin: &'a Arc<Origin>,
    sql: &'a [u8],
    facts: &'a KnownStatement,
) -> RuleInput<'a> {
    RuleInput {
        origin,
        digest: facts.digest,
        digest_text: &facts.digest_text,
        sql,
        flag: 0,
        seed: 0,
    }
}
