//! The rules step: applies the query rules, and then the comment hints, to a statement.
//!
//! [`quorumsql_config::rules`] holds the evaluation itself, with its cache and index.

use std::sync::Arc;

use quorumsql_config::origin::Origin;
use quorumsql_config::rules::{Multiplex, RuleInput, RuleOutcome};
use quorumsql_config::{HostgroupId, ProtocolConfig};
use quorumsql_observe::statement::{KnownStatement, dialect_of};
use quorumsql_wire::sql::{StatementFacts, other_readings};

use super::{Context, SessionFacts, hints};

/// Evaluates the rules and hints for the session's origin. Rules always match the client's original
/// text, even for a prepared statement that was rewritten.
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
    if facts.may_hide_code() {
        block_hidden_code(context, side, session, &input, facts, &mut rules);
    }
    if facts.hints.is_some() && !session.is_private() {
        hints::apply(context, side, session.origin(), facts, &mut rules);
    }
    rules
}

/// Blocks a statement if a rule blocks any other way in which a server may read it. That reading
/// then goes through `context`, so that the rule's hits and `EXPLAIN RULES` show the reason.
#[cold]
fn block_hidden_code(
    context: &impl Context,
    side: &ProtocolConfig,
    session: &impl SessionFacts,
    input: &RuleInput<'_>,
    facts: &KnownStatement,
    rules: &mut RuleOutcome,
) {
    if rules.is_answer() || !side.rules.blocks_digests() {
        return;
    }
    let protocol = session.protocol();
    let mut options = side.variables.digest_options;
    let sql = session.text_mode(input.sql, &mut options).plain(input.sql);
    for digest_text in other_readings(&sql, dialect_of(protocol), &options, facts) {
        let reading = KnownStatement::new(StatementFacts {
            digest: options.hash(&digest_text),
            digest_text,
            ..StatementFacts::clone(facts)
        });
        let input = RuleInput {
            digest: reading.digest,
            digest_text: &reading.digest_text,
            ..*input
        };
        if side.rules.blocks_digest(&input) {
            rules.error_msg = context.evaluate(protocol, side, &input, &reading).error_msg;
            return;
        }
    }
}

/// Turns `sticky_conn` into a pin, unless `multiplex` is set. Returns the `flagIN` for the
/// session's next statement.
#[inline]
pub(super) fn apply_actions(rules: &mut RuleOutcome) -> u32 {
    let Some(actions) = &rules.actions else {
        return 0;
    };
    if actions.sticky_conn == Some(true) {
        rules.multiplex.get_or_insert(Multiplex::Pin);
    }
    actions.next_query_flag_in.unwrap_or(0)
}

/// Routes a statement that changes the schema by the rules for the new schema, unless the statement
/// has hints.
#[inline]
pub(super) fn route_schema_change(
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

/// The hostgroup that the rules give to a statement that changes the schema. `origin` must hold the
/// new schema, which may exist only on that hostgroup's servers. Counts no rule hits.
#[cold]
pub fn destination_for(
    side: &ProtocolConfig,
    origin: &Arc<Origin>,
    sql: &[u8],
    facts: &KnownStatement,
) -> Option<HostgroupId> {
    side.rules.destination(&input(origin, sql, facts))
}

/// Builds the input for a rule evaluation that starts at flag 0.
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
