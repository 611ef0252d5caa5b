//! What a statement is, as far as routing needs to know.

/// Class of one statement, or of all statements of one text together (see [`StatementClass::join`]).
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub enum StatementClass {
    /// Nothing but blanks, comments and semicolons.
    #[default]
    Empty,
    /// Reads without locking rows: SELECT, VALUES, TABLE, `WITH … SELECT`, `EXPLAIN` without ANALYZE, `COPY … TO STDOUT`.
    Read,
    /// A SELECT with `FOR UPDATE`, `FOR SHARE`, `LOCK IN SHARE MODE` and the like.
    LockingRead,
    /// INSERT, UPDATE, DELETE, REPLACE, MERGE, LOAD DATA, `COPY … FROM`, a SELECT that writes a file, a table or a sequence.
    Write,
    /// Definition and maintenance: CREATE, ALTER, DROP, TRUNCATE, GRANT, ANALYZE, VACUUM, NOTIFY, LOCK …
    Ddl,
    /// Begins, ends or divides a transaction.
    Transaction(Transaction),
    /// SET in all its forms, and PostgreSQL's RESET. The assignments: [`super::MysqlCommand`], [`super::StatementFacts::changes`].
    Set,
    /// SHOW, HELP, and what only concerns the connection it is sent on (PostgreSQL: DISCARD, DEALLOCATE, CLOSE, FETCH, MOVE, UNLISTEN).
    Neutral,
    /// MySQL's `USE db`.
    Use,
    /// CALL.
    Call,
    /// MySQL's KILL.
    Kill,
    /// Anything else, anything not understood, several statements of different kinds: never a plain read.
    Other,
}

/// Which transaction control statement.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Transaction {
    /// BEGIN, START TRANSACTION.
    Begin {
        /// It says READ ONLY (PostgreSQL: and not SERIALIZABLE, which a standby refuses).
        read_only: bool,
    },
    /// COMMIT, END.
    Commit,
    /// ROLLBACK, ABORT.
    Rollback,
    /// SAVEPOINT, RELEASE, ROLLBACK TO.
    Savepoint,
    /// XA (MySQL), PREPARE TRANSACTION, COMMIT PREPARED, ROLLBACK PREPARED (PostgreSQL).
    TwoPhase,
}

impl StatementClass {
    /// How EXPLAIN RULES calls it.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Empty => "empty",
            Self::Read => "plain read",
            Self::LockingRead => "locking read",
            Self::Write => "write",
            Self::Ddl => "DDL",
            Self::Transaction(_) => "transaction control",
            Self::Set => "SET",
            Self::Neutral => "neutral",
            Self::Use => "USE",
            Self::Call => "CALL",
            Self::Kill => "KILL",
            Self::Other => "not known to be a plain read",
        }
    }

    /// True where a reader may run the statement (effects are judged apart: [`super::Effects::PINS`]).
    #[must_use]
    pub const fn is_plain_read(self) -> bool {
        matches!(
            self,
            Self::Read | Self::Transaction(Transaction::Begin { read_only: true })
        )
    }

    /// True where the routing guard has no say: the statement concerns the connection, not the data.
    /// SET is not among them: whether it was absorbed or creates a pin is the session's knowledge.
    #[must_use]
    pub const fn is_neutral(self) -> bool {
        matches!(
            self,
            Self::Empty
                | Self::Neutral
                | Self::Use
                | Self::Transaction(
                    Transaction::Commit | Transaction::Rollback | Transaction::Savepoint
                )
        )
    }

    /// Class of two statements that are sent in one text: reads and neutral statements together are a read, equal classes
    /// stay what they are (but for transaction control), all else is [`StatementClass::Other`].
    #[must_use]
    pub const fn join(self, next: Self) -> Self {
        match (self, next) {
            (Self::Empty, class) | (class, Self::Empty) => class,
            (Self::Read, Self::Read | Self::Neutral) | (Self::Neutral, Self::Read) => Self::Read,
            (Self::Neutral, Self::Neutral) => Self::Neutral,
            (Self::Set, Self::Set) => Self::Set,
            (Self::Write, Self::Write) => Self::Write,
            (Self::Ddl, Self::Ddl) => Self::Ddl,
            _ => Self::Other,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn joined_reads_stay_a_read_and_mixtures_do_not() {
        let begin = StatementClass::Transaction(Transaction::Begin { read_only: true });
        let table = [
            (
                StatementClass::Empty,
                StatementClass::Read,
                StatementClass::Read,
            ),
            (
                StatementClass::Read,
                StatementClass::Empty,
                StatementClass::Read,
            ),
            (
                StatementClass::Read,
                StatementClass::Neutral,
                StatementClass::Read,
            ),
            (
                StatementClass::Neutral,
                StatementClass::Neutral,
                StatementClass::Neutral,
            ),
            (
                StatementClass::Read,
                StatementClass::Write,
                StatementClass::Other,
            ),
            (
                StatementClass::Read,
                StatementClass::LockingRead,
                StatementClass::Other,
            ),
            (begin, StatementClass::Read, StatementClass::Other),
            (
                StatementClass::Set,
                StatementClass::Set,
                StatementClass::Set,
            ),
        ];
        for (a, b, want) in table {
            assert_eq!(a.join(b), want, "{a:?} then {b:?}");
        }
    }
}
