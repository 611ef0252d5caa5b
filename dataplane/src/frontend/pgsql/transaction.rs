//! A transaction that the client has, and no server: its BEGIN is
//! [deferred](crate::session::parts::DeferredBegin), or it is lost.
//!
//! A lost transaction reads as failed until the client ends it. Its COMMIT always gets an error,
//! because drivers take the tag ROLLBACK, with which a server would answer, for success.

use quorumsql_errors::NodeError;
use quorumsql_wire::pgsql::backend::TransactionStatus;
use quorumsql_wire::pgsql::error_fields::ErrorFields;
use quorumsql_wire::sql::{Effects, StatementClass, StatementFacts, Transaction};

use super::attached::{AttachedServer, is_in_batch};
use super::request::Request;
use crate::session::parts::DeferredBegin;

#[derive(Default)]
pub(crate) struct LocalTransaction(Local);

#[derive(Default)]
enum Local {
    /// The client has no transaction, or a server has it.
    #[default]
    Nothing,
    Deferred(Box<DeferredBegin>),
    Lost(Box<LostTransaction>),
}

/// A failed transaction that no server has.
#[derive(Debug)]
struct LostTransaction {
    /// The first error that the client gets. Frameworks retry the transaction when they see it.
    error: ErrorFields,
    stage: LostStage,
}

/// How a transaction was lost, and what its client knows.
#[derive(Debug)]
enum LostStage {
    /// The connection was lost while the client was idle. The next statement gets the error.
    Untold,
    /// The connection was lost, and the client has been sent the error.
    Told,
    /// The proxy has refused the first statement, so no server has seen the transaction or its
    /// deferred BEGIN. COMMIT rolls it back, as after any other error.
    Refused(Option<Box<DeferredBegin>>),
}

/// The answer to a statement in a lost transaction.
pub(crate) enum LostAnswer {
    /// The transaction is deferred again, and fails on the server that gets the statement.
    AskServer,
    /// The transaction is over, and a server runs the Query that has ended it.
    RunQuery,
    /// The proxy answers the statement as a ROLLBACK.
    RollBack,
    Refuse(ErrorFields),
}

impl LocalTransaction {
    /// Whether the transaction's BEGIN still has to be sent.
    #[inline]
    pub(crate) fn is_deferred(&self) -> bool {
        matches!(self.0, Local::Deferred(_))
    }

    #[inline]
    pub(crate) fn is_lost(&self) -> bool {
        matches!(self.0, Local::Lost(_))
    }

    #[inline]
    pub(crate) fn exists(&self) -> bool {
        !matches!(self.0, Local::Nothing)
    }

    #[inline]
    pub(crate) fn deferred(&self) -> Option<&DeferredBegin> {
        match &self.0 {
            Local::Deferred(begin) => Some(begin),
            Local::Nothing | Local::Lost(_) => None,
        }
    }

    /// Whether a server opens a transaction for `request`, by the request's BEGIN or a deferred one.
    #[inline]
    pub(crate) fn opens_with(&self, request: &Request) -> bool {
        request.begins() || self.is_deferred()
    }

    /// The status for a ReadyForQuery that the proxy sends itself.
    #[inline]
    pub(crate) fn status(&self, server: Option<&AttachedServer>) -> TransactionStatus {
        match &self.0 {
            Local::Lost(_) => TransactionStatus::Failed,
            Local::Deferred(begin) if begin.has_failed() => TransactionStatus::Failed,
            Local::Deferred(_) => TransactionStatus::InTransaction,
            Local::Nothing => server.map_or(TransactionStatus::Idle, |server| server.conn.status),
        }
    }

    pub(crate) fn defer(&mut self, begin: Box<DeferredBegin>) {
        debug_assert!(!self.is_lost(), "a lost transaction must be ended first");
        self.0 = Local::Deferred(begin);
    }

    /// Takes the deferred BEGIN out: a server has it now, or its transaction is over.
    pub(crate) fn take_begin(&mut self) -> Option<Box<DeferredBegin>> {
        match std::mem::take(&mut self.0) {
            Local::Deferred(begin) => Some(begin),
            other => {
                self.0 = other;
                None
            }
        }
    }

    /// Gives the transaction's first request the route, delay and admission of a deferred BEGIN.
    #[inline]
    pub(crate) fn lead(&self, request: &mut Request) {
        if let Some(begin) = self.deferred() {
            let only_ends = request.ends && matches!(request.class, StatementClass::Transaction(_));
            let runs = !request.only_prepares();
            begin.lead(
                &mut request.route,
                &mut request.attempts,
                &mut request.admission,
                runs,
                only_ends,
            );
        }
    }

    /// Fails a deferred transaction, whose first statement the proxy has refused with `error`.
    pub(crate) fn fail_deferred(&mut self, error: &ErrorFields) {
        if let Some(begin) = self.take_begin() {
            self.fail(error, LostStage::Refused(Some(begin)));
        }
    }

    /// Marks the transaction as failed if its BEGIN is refused together with its first statement
    /// (pgjdbc sends both in one batch). The session continues, and runs nothing until ROLLBACK.
    pub(crate) fn fail_with_begin(
        &mut self,
        server: Option<&AttachedServer>,
        request: &Request,
        error: &ErrorFields,
    ) {
        let has_statement = !matches!(request.class, StatementClass::Transaction(_));
        let is_outside = !is_in_batch(server) && self.status(server) == TransactionStatus::Idle;
        if request.begins() && has_statement && is_outside {
            self.fail(error, LostStage::Refused(None));
        }
    }

    /// Notes that the transaction is lost with its connection. `is_told` is false if no request was
    /// running, so that only the next statement can get `error`.
    pub(crate) fn lose(&mut self, error: &ErrorFields, is_told: bool) {
        let stage = if is_told {
            LostStage::Told
        } else {
            LostStage::Untold
        };
        self.fail(error, stage);
    }

    fn fail(&mut self, error: &ErrorFields, stage: LostStage) {
        let error = error.clone();
        self.0 = Local::Lost(Box::new(LostTransaction { error, stage }));
    }

    /// Gives a lost transaction an error that names its cause better.
    pub(crate) fn explain_loss(&mut self, error: ErrorFields) {
        if let Local::Lost(lost) = &mut self.0 {
            lost.error = error;
        }
    }

    /// Ends a lost transaction, and returns whether there was one.
    pub(crate) fn end_lost(&mut self) -> bool {
        let was_lost = self.is_lost();
        if was_lost {
            self.0 = Local::Nothing;
        }
        was_lost
    }

    /// Decides on a message in a lost transaction. `facts` are those of its statement, if it has one.
    pub(crate) fn answer_lost(
        &mut self,
        facts: Option<&StatementFacts>,
        is_query: bool,
    ) -> LostAnswer {
        use Transaction::{Commit, Rollback, Savepoint, TwoPhase};
        let Local::Lost(lost) = &mut self.0 else {
            unreachable!("the transaction is lost");
        };
        let Some(facts) = facts else {
            return LostAnswer::Refuse(lost.next_error());
        };
        let begins_another = facts.effects.contains(Effects::CHAIN);
        let has_more = facts.statements > 1;
        // Only a plain COMMIT or ROLLBACK is imitated. A server answers other ways out of the
        // failure.
        let needs_server = match facts.first {
            StatementClass::Transaction(Savepoint) => true,
            StatementClass::Transaction(Commit | Rollback) => begins_another || has_more,
            _ => false,
        };
        if needs_server
            && let LostStage::Refused(begin) = &mut lost.stage
            && let Some(mut begin) = begin.take()
        {
            begin.fail();
            self.0 = Local::Deferred(begin);
            return LostAnswer::AskServer;
        }
        // A server takes the ROLLBACK with a warning, and runs the rest.
        let rolls_back_first = has_more && facts.first == StatementClass::Transaction(Rollback);
        if rolls_back_first && !begins_another && is_query {
            self.0 = Local::Nothing;
            return LostAnswer::RunQuery;
        }
        let is_refused = matches!(lost.stage, LostStage::Refused(_));
        let class = match facts.class {
            StatementClass::Transaction(Commit) if is_refused => {
                StatementClass::Transaction(Rollback)
            }
            class => class,
        };
        match class {
            StatementClass::Transaction(Rollback) if !begins_another => LostAnswer::RollBack,
            StatementClass::Transaction(Commit | TwoPhase) => {
                let error = lost.error.clone();
                // The statements behind COMMIT AND CHAIN count on a transaction too.
                if begins_another {
                    lost.stage = LostStage::Told;
                } else {
                    self.0 = Local::Nothing;
                }
                LostAnswer::Refuse(error)
            }
            _ => LostAnswer::Refuse(lost.next_error()),
        }
    }
}

impl LostTransaction {
    /// The error for a statement that does not end the transaction.
    fn next_error(&mut self) -> ErrorFields {
        if matches!(self.stage, LostStage::Untold) {
            self.stage = LostStage::Told;
            self.error.clone()
        } else {
            ErrorFields::error(NodeError::FailedTransaction)
        }
    }
}
