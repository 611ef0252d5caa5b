//! A [deferred BEGIN](crate::session::parts::DeferredBegin) of a PostgreSQL session.

use std::rc::Rc;

use quorumsql_observe::statement::KnownStatement;
use quorumsql_policy::pipeline::Run;
use quorumsql_wire::pgsql::backend::TransactionStatus;
use quorumsql_wire::sql::{Dialect, StatementClass, Transaction, lexemes};

use super::Planner;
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
    pub(crate) fn wants_deferred(self, class: StatementClass) -> bool {
        let Self { session, config } = self;
        let account = &session.core.account;
        matches!(
            class,
            StatementClass::Transaction(Transaction::Begin { .. })
        ) && (DeferredBegin::is_wanted(&config.pgsql, class)
            || session.server.is_none()
                && (session.identity.worker.names).exceed(&account.key, &account.login))
    }

    /// Defers a BEGIN until the transaction's first statement. Returns `None` if a server must
    /// answer the BEGIN.
    #[inline(never)]
    pub(crate) fn defer_begin(
        self,
        text: (&[u8], &Rc<KnownStatement>),
        run: &mut Run,
    ) -> Option<Box<DeferredBegin>> {
        let Self { session, config } = self;
        let is_open = session.status() != TransactionStatus::Idle || session.is_in_batch();
        let user = (&session.core.default_hostgroup, session.server.is_some());
        (!is_open).then(|| DeferredBegin::new((Dialect::Pgsql, &config.pgsql), text, user, run))?
    }
}
