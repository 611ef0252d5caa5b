//! The rules step: what the query rules say of a statement.

use std::sync::Arc;

use super::scan::KnownStatement;
use super::{Context, SessionFacts};
use crate::config::{HostgroupId, ProtocolConfig};
use crate::origin::Origin;
use crate::rules::{RuleInput, RuleOutcome};

/// Evaluates the rules for the session's origin.
#[inline]
pub(super) fn apply(
    context: &impl Context,
    side: &ProtocolConfig,
    session: &impl SessionFacts,
    sql: &[u8],
    facts: &KnownStatement,
) -> RuleOutcome {
    let input = input(session.origin(), sql, facts);
    let mut rules = context.evaluate(session.protocol(), side, &input, facts);
    if let Some(origin) = session.next_origin(facts)
        && facts.hints.is_none()
    {
        rules.destination = destination_for(side, &origin, sql, facts);
    }
    rules
}

/// Where the rules send a change of schema. `origin` has the new schema, because only that
/// schema's servers may have it. Counts no hits.
#[cold]
pub(crate) fn destination_for(
    side: &ProtocolConfig,
    origin: &Arc<Origin>,
    sql: &[u8],
    facts: &KnownStatement,
) -> Option<HostgroupId> {
    side.rules.destination(&input(origin, sql, facts))
}

fn input<'a>(origin: &'a Arc<Origin>, sql: &'a [u8], facts: &'a KnownStatement) -> RuleInput<'a> {
    RuleInput {
        origin,
        digest: facts.digest,
        digest_text: &facts.digest_text,
        sql,
    }
}
