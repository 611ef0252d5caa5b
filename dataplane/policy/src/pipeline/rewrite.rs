//! The rewrite step: the text that `replace_pattern` has made is scanned anew, because every later
//! step must judge what a server gets.
//!
//! A prepared statement is rewritten once, when it is prepared, so that it keeps the parameters
//! and columns that its client was told. Rules go on seeing it as its client has written it.

use std::rc::Rc;

use quorumsql_config::rules::RuleOutcome;
use quorumsql_config::{HintOrder, ProtocolConfig};
use quorumsql_observe::statement::{KnownStatement, Written};

use super::scan::scan;
use super::{Context, SessionFacts, hints};

/// Takes the rewritten text out of `rules`, and returns it with its scan. `None` = the statement
/// `is_prepared`, and has the text that it got then.
#[cold]
pub(super) fn apply(
    context: &impl Context,
    side: &ProtocolConfig,
    session: &impl SessionFacts,
    is_prepared: bool,
    rules: &mut RuleOutcome,
) -> Option<(Vec<u8>, Rc<KnownStatement>)> {
    let sql = rules.rewritten.take().filter(|_| !is_prepared)?.sql;
    let facts = scan(context, session.protocol(), side, &sql, |options| {
        session.text_mode(&sql, options)
    });
    context.on_rewrite(&sql, &facts);
    if side.variables.hint_order == HintOrder::AlsoRewritten {
        hints::apply(context, side, session.origin(), &facts, rules);
    }
    Some((sql, facts))
}

/// The scan of a prepared statement that was rewritten to what `sent` describes.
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
