//! Serves a session whose transaction was lost.
//!
//! Drivers with a queue or a pipeline send the rest of a transaction whatever the answers are. So a
//! lost transaction stays lost, and refuses all statements, until its client ends it.

use quorumsql_errors::{ErrorMessage, NodeError};
use quorumsql_wire::sql::{StatementClass, StatementFacts, Transaction};

use crate::frontend::mysql::request::Request;
use crate::frontend::mysql::state::{LostTransaction, SessionState};

impl SessionState {
    /// Notes the loss of the session's transaction, which the next statement is to report.
    #[cold]
    pub(crate) fn lose_transaction(&mut self, text: &str) {
        self.note_lost(text, false);
    }

    /// Like [`Self::lose_transaction`], if the transaction's only statement has got an error.
    #[cold]
    pub(crate) fn lose_told_transaction(&mut self, text: &str) {
        self.note_lost(text, true);
    }

    fn note_lost(&mut self, text: &str, is_told: bool) {
        let text = text.into();
        self.begin = None;
        self.lost_transaction = Some(Box::new(LostTransaction { text, is_told }));
    }

    /// Whether a statement must get the error of a lost transaction.
    ///
    /// Applications answer a server's error 1213 with a new BEGIN, often without a ROLLBACK. But
    /// before the client has been told, the OK for a BEGIN would stand for a commit.
    #[inline]
    pub(crate) fn refuses_as_lost(&self, facts: &StatementFacts) -> bool {
        self.lost_transaction.as_ref().is_some_and(|lost| {
            let rolls_back = facts.first == StatementClass::Transaction(Transaction::Rollback);
            !(rolls_back || lost.is_told && facts.begins())
        })
    }

    /// The error for a refused statement. Only the first statement and the COMMIT get 1213, which
    /// makes frameworks repeat the transaction.
    #[cold]
    pub(crate) fn report_lost_transaction(&mut self, facts: &StatementFacts) -> ErrorMessage {
        let Some(lost) = &mut self.lost_transaction else {
            return NodeError::FailedTransaction.into();
        };
        let was_told = std::mem::replace(&mut lost.is_told, true);
        let error = if was_told && !facts.ends {
            NodeError::FailedTransaction.into()
        } else {
            NodeError::RolledBack.with(String::from(&*lost.text))
        };
        if only_ends(facts) {
            self.lost_transaction = None;
        }
        error
    }

    /// Whether `request` is the first work of a transaction that no server has yet. If it reaches no
    /// server, the statements behind it must not commit without it.
    pub(crate) fn is_first_of_transaction(&self, request: &Request) -> bool {
        let works =
            !request.traits.only_reads() || request.traits.class == StatementClass::LockingRead;
        let is_chained = request.traits.ends_transaction() && !request.facts.begins();
        let begins = self.begin.is_some() || !self.settings.autocommit || is_chained;
        request.command.runs()
            && works
            && begins
            && !only_ends(&request.facts)
            && !self.affinity.pins.in_transaction()
    }
}

/// Whether a text is a COMMIT or ROLLBACK that begins no further transaction.
pub(crate) fn only_ends(facts: &StatementFacts) -> bool {
    const CHAIN: &[u8] = b"AND CHAIN";
    let mut parts = facts.digest_text.windows(CHAIN.len());
    matches!(
        facts.class,
        StatementClass::Transaction(Transaction::Commit | Transaction::Rollback)
    ) && !parts.any(|part| part.eq_ignore_ascii_case(CHAIN))
}
