//! Serves a session whose transaction was lost.
//!
//! Drivers with a queue or a pipeline send the rest of a transaction whatever the answers are. So a
//! lost transaction stays lost, and refuses all statements, until its client ends it.

use quorumsql_errors::{ErrorMessage, NodeError};
use quorumsql_wire::sql::{StatementClass, StatementFacts, Transaction};

use crate::frontend::mysql::request::Request;
use crate::frontend::mysql::state::SessionState;

/// A transaction that no server has any more, and that its client has not ended.
pub(crate) struct LostTransaction {
    /// The text of error 1213.
    text: Box<str>,
    /// A statement has got that error.
    is_told: bool,
}

impl LostTransaction {
    /// A loss that the next statement is to report.
    pub(crate) fn untold(text: &str) -> Self {
        Self {
            text: text.into(),
            is_told: false,
        }
    }

    /// The loss of a transaction whose only statement has got an error.
    pub(crate) fn told(text: &str) -> Self {
        Self {
            text: text.into(),
            is_told: true,
        }
    }

    /// Whether a statement must get the error.
    ///
    /// Applications answer a server's error 1213 with a new BEGIN, often without a ROLLBACK. But
    /// before the client has been told, the OK for a BEGIN would stand for a commit.
    #[inline]
    pub(crate) fn refuses(&self, facts: &StatementFacts) -> bool {
        let rolls_back = facts.first == StatementClass::Transaction(Transaction::Rollback);
        let begins_anew = self.is_told && facts.begins();
        !rolls_back && !begins_anew
    }

    /// The error for a refused statement. Only the first statement and the COMMIT get 1213, which
    /// makes frameworks repeat the transaction.
    pub(crate) fn report(&mut self, facts: &StatementFacts) -> ErrorMessage {
        let was_told = std::mem::replace(&mut self.is_told, true);
        if was_told && !facts.ends {
            NodeError::FailedTransaction.into()
        } else {
            NodeError::RolledBack.with(String::from(&*self.text))
        }
    }
}

/// Whether `request` is the first work of a transaction that no server has yet. If it reaches no
/// server, the statements behind it must not commit without it.
pub(crate) fn is_first_of_transaction(state: &SessionState, request: &Request) -> bool {
    let works = !request.traits.only_reads() || request.traits.class == StatementClass::LockingRead;
    let is_chained = request.traits.ends_transaction() && !request.facts.begins();
    let begins = state.transaction.is_deferred() || !state.settings.autocommit || is_chained;
    request.command.runs()
        && works
        && begins
        && !only_ends(&request.facts)
        && !state.affinity.pins.in_transaction()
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
