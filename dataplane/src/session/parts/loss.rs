//! Decides what the loss of a server connection means for a session, in both protocols.
//!
//! A request that may have written is never run again, and is never reported as failed. Nor is
//! an open transaction replayed on the next primary, for these reasons:
//!
//! - The node cannot learn the fate of a lost commit. `pg_xact_status` can call a lost transaction
//!   committed, because a server that recovers from a crash may reuse the id. A marker row in each
//!   commit would be safe, but would slow down every write.
//! - In a replay, a sequence or `AUTO_INCREMENT` can give another id than the client has seen.
//! - Equal answers prove no equal transaction. A row count does not show which rows have changed, or
//!   what `now()` has stored, and the transaction's locks were free in between.
//! - The application needs a unique key for each request anyway, because a node or the network can
//!   fail during a commit too.

/// The facts about a session at the moment when its server connection is lost.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Loss {
    pub(crate) request: LostRequest,
    pub(crate) stake: Stake,
    /// The request has a retry left, and either has not run, or is safe to run twice and none of
    /// its answer has reached the client.
    pub(crate) may_retry: bool,
    /// The request is a BEGIN, SET or USE outside a transaction. Drivers expect these to succeed
    /// and send further statements without waiting, which must not run without them.
    pub(crate) sets_context: bool,
    /// The configuration lets a client stay connected after its transaction is lost.
    pub(crate) survives_rollback: bool,
}

/// The state of the request on a lost connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum LostRequest {
    /// There is no request, or it has certainly committed nothing.
    Uncommitted,
    /// The server may have committed the request.
    MayHaveCommitted,
    /// The client has received part of a message, and would read an error as the rest of it.
    WithinMessage,
}

/// The most valuable thing that a session loses with its connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Stake {
    Nothing,
    /// A transaction that began with the lost request, so a retry would begin it again.
    NewTransaction,
    /// A transaction in which earlier requests have run.
    Transaction,
    /// Session state that no other connection can be given, such as a lock or a temporary table.
    State,
}

/// The consequence of a lost connection for its session.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum LossOutcome {
    /// The request goes to another connection, and the client notices nothing.
    RunAgain,
    /// The client is told that its transaction is rolled back, and the session goes on.
    RolledBack,
    /// The session ends, because a client that took the request as failed might write twice.
    Unknown,
    /// The request, if there is one, fails. The session goes on.
    Fail,
    End(EndCause),
}

/// Why a session ends with its connection, although no write is in doubt.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum EndCause {
    /// No error can be sent.
    WithinMessage,
    /// The session's state is gone.
    StateLost,
    /// The client's next statements would run without their transaction or settings.
    ContextLost,
}

impl Loss {
    /// Decides what the loss means. The first matching arm wins.
    pub(crate) fn outcome(self) -> LossOutcome {
        match (self.request, self.stake) {
            (_, Stake::Nothing | Stake::NewTransaction) if self.may_retry => LossOutcome::RunAgain,
            (LostRequest::WithinMessage, _) => LossOutcome::End(EndCause::WithinMessage),
            (LostRequest::MayHaveCommitted, _) => LossOutcome::Unknown,
            (_, Stake::State) => LossOutcome::End(EndCause::StateLost),
            _ if self.sets_context => LossOutcome::End(EndCause::ContextLost),
            (_, Stake::Nothing) => LossOutcome::Fail,
            _ if self.survives_rollback => LossOutcome::RolledBack,
            _ => LossOutcome::End(EndCause::ContextLost),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::EndCause::{ContextLost, StateLost};
    use super::LossOutcome::{End, Fail, RolledBack, RunAgain, Unknown};
    use super::LostRequest::{MayHaveCommitted, Uncommitted, WithinMessage};
    use super::Stake::{NewTransaction, Nothing, State, Transaction};
    use super::*;

    #[test]
    fn what_a_lost_connection_means() {
        let cut_off = End(EndCause::WithinMessage);
        // The words are the facts that hold: may_retry, sets_context, and not survives_rollback.
        for (request, stake, words, expected) in [
            // A read, or a request that was not sent.
            (Uncommitted, Nothing, "retry", RunAgain),
            (Uncommitted, Nothing, "", Fail),
            (Uncommitted, Nothing, "strict", Fail),
            (Uncommitted, State, "retry", End(StateLost)),
            // A BEGIN or SET.
            (Uncommitted, Nothing, "retry context", RunAgain),
            (MayHaveCommitted, Nothing, "retry context", RunAgain),
            (Uncommitted, Nothing, "context", End(ContextLost)),
            // The first statement after a deferred BEGIN, in one request with its BEGIN, or with
            // autocommit off.
            (Uncommitted, NewTransaction, "retry", RunAgain),
            (Uncommitted, NewTransaction, "", RolledBack),
            (Uncommitted, NewTransaction, "context", End(ContextLost)),
            // A later statement of a transaction, or a client that is idle in one.
            (Uncommitted, Transaction, "retry", RolledBack),
            (Uncommitted, Transaction, "", RolledBack),
            (Uncommitted, Transaction, "strict", End(ContextLost)),
            // A write with autocommit, or a COMMIT.
            (MayHaveCommitted, Nothing, "", Unknown),
            (MayHaveCommitted, Transaction, "retry", Unknown),
            (MayHaveCommitted, State, "", Unknown),
            // Half a row.
            (WithinMessage, Nothing, "", cut_off),
            (WithinMessage, Transaction, "retry", cut_off),
            (WithinMessage, State, "", cut_off),
        ] {
            let loss = Loss {
                request,
                stake,
                may_retry: words.contains("retry"),
                sets_context: words.contains("context"),
                survives_rollback: !words.contains("strict"),
            };
            assert_eq!(loss.outcome(), expected, "{loss:?}");
        }
    }
}
