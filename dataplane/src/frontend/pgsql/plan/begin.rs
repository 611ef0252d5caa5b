//! Decides whether a BEGIN is [deferred](crate::session::parts::DeferredBegin).

use std::rc::Rc;

use quorumsql_observe::statement::KnownStatement;
use quorumsql_policy::pipeline::Run;
use quorumsql_wire::pgsql::backend::TransactionStatus;
use quorumsql_wire::sql::{Dialect, StatementClass, Transaction, lexemes};

use super::sender::Planner;
use crate::frontend::pgsql::attached::is_in_batch;
use crate::session::parts::DeferredBegin;

/// The command tag with which a server would answer `begin`.
pub(crate) fn tag_of(begin: &DeferredBegin) -> &'static str {
    match lexemes(Dialect::Pgsql, begin.sql()).next() {
        Some(verb) if begin.sql()[verb.span.clone()].eq_ignore_ascii_case("start") => {
            "START TRANSACTION"
        }
        _ => "BEGIN",
    }
}

/// The command tag of a text that is a bare COMMIT or ROLLBACK.
pub(crate) fn plain_end(facts: &KnownStatement) -> Option<&'static str> {
    let text = facts
        .digest_text
        .strip_suffix(b";")
        .unwrap_or(&facts.digest_text);
    let is_it = |tag: &&str| text.eq_ignore_ascii_case(tag.as_bytes()) && facts.statements == 1;
    ["COMMIT", "ROLLBACK"].into_iter().find(is_it)
}

impl Planner<'_> {
    /// Whether a statement is a BEGIN that is worth deferring: for a workload limit, or because
    /// the custom settings of the transaction's first statement decide which connections fit.
    #[inline]
    pub(crate) fn wants_deferred(&self, class: StatementClass) -> bool {
        let config = self.config;
        let account = &self.core.account;
        matches!(
            class,
            StatementClass::Transaction(Transaction::Begin { .. })
        ) && (DeferredBegin::is_wanted(&config.pgsql, class)
            || self.server.is_none()
                && (self.identity.worker.names).exceed(&account.key, &account.login))
    }

    /// Defers a BEGIN until the transaction's first statement. Returns `None` if a server must
    /// answer the BEGIN.
    #[inline(never)]
    pub(crate) fn defer_begin(
        &self,
        text: (&[u8], &Rc<KnownStatement>),
        run: &mut Run,
    ) -> Option<Box<DeferredBegin>> {
        let config = self.config;
        let is_open = self.status() != TransactionStatus::Idle || is_in_batch(self.server);
        let user = (&self.core.default_hostgroup, self.server.is_some());
        (!is_open).then(|| DeferredBegin::new((Dialect::Pgsql, &config.pgsql), text, user, run))?
    }
}
