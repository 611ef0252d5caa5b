//! The rewrite step: the text that `replace_pattern` has made is scanned anew, because every later
//! step must judge what a server gets.
//!
//! A prepared statement is rewritten once, when it is prepared, so that it keeps the parameters
//! and columns that its client was told. Rules go on seeing it as its client has written it.

use std::rc::Rc;
use std::sync::Arc;

use super::rules::input;
use super::scan::{KnownStatement, Written, scan};
use super::{Context, SessionFacts, hints};
use crate::config::{HintOrder, Protocol, ProtocolConfig};
use crate::origin::Origin;
use crate::rules::{RuleInput, RuleOutcome};
use crate::worker::{Preview, WorkerContext};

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

/// A session that prepares a statement.
pub(crate) struct Preparer<'a> {
    pub(crate) ctx: &'a WorkerContext,
    pub(crate) protocol: Protocol,
    pub(crate) side: &'a ProtocolConfig,
    pub(crate) origin: &'a Arc<Origin>,
    /// The flag at which its rules start.
    pub(crate) flag: u32,
    /// Its id, so that it draws the same among `flagOUTs` each time that it asks about a text.
    pub(crate) id: u32,
}

impl Preparer<'_> {
    /// The text that servers prepare in place of `sql`; `None` = that itself. Counts no hits.
    #[cold]
    pub(crate) fn rewrite(&self, sql: &[u8], facts: &KnownStatement) -> Option<Vec<u8>> {
        let input = RuleInput {
            flag: self.flag,
            seed: self.id.max(1),
            ..input(self.origin, sql, facts)
        };
        let rules = Preview(self.ctx).evaluate(self.protocol, self.side, &input, facts);
        rules.rewritten.map(|text| text.sql)
    }
}

/// The scan of a prepared statement that was rewritten to what `sent` describes.
pub(crate) fn remember(
    sent: &KnownStatement,
    written: &[u8],
    facts: Rc<KnownStatement>,
) -> Rc<KnownStatement> {
    sent.rewritten_from(Written {
        sql: written.into(),
        facts: facts.kept(),
    })
}
