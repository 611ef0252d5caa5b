//! The rewrite step: scans the text that `replace_pattern` produced, because all later steps must
//! judge the text that the server receives.
//!
//! A prepared statement is rewritten only when it is prepared, so it keeps the parameters and
//! columns that were described to the client. At each execution, rules still match the client's
//! original text.

use std::rc::Rc;

use quorumsql_config::rules::RuleOutcome;
use quorumsql_config::{HintOrder, ProtocolConfig};
use quorumsql_observe::statement::{KnownStatement, Written};

use super::scan::scan_in_session;
use super::{Context, SessionFacts, hints};

/// Takes the rewritten text out of `rules` and returns it with its scan. Returns `None` for a
/// prepared statement, which keeps the text that it was prepared with.
#[cold]
pub(super) fn apply(
    context: &impl Context,
    side: &ProtocolConfig,
    session: &impl SessionFacts,
    is_prepared: bool,
    rules: &mut RuleOutcome,
) -> Option<(Vec<u8>, Rc<KnownStatement>)> {
    let sql = rules.rewritten.take().filter(|_| !is_prepared)?.sql;
    let facts = scan_in_session(context, side, session, &sql);
    context.on_rewrite(&sql, &facts);
    if side.variables.hint_order == HintOrder::AlsoRewritten {
        hints::apply(context, side, session.origin(), &facts, rules);
    }
    Some((sql, facts))
}

/// Builds the scan to keep for a rewritten prepared statement: `sent`, the scan of the rewritten
/// text, with the client's text (`written`) and its scan (`facts`) attached for the rules.
pub fn remember(
    sent: &KnownStatement,
    written: &[u8],
    facts: Rc<KnownStatement>,
) -> Rc<KnownStatement> {
    sent.rewritten_from(Written {
        sql: written.into(),
        facts: facts.kept(),
    })
}
