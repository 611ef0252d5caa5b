//! The class of a statement, as far as routing needs it.

/// Class of one statement, or of all statements of one text together (see
/// [`StatementClass::join`]).
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub enum StatementClass {
    /// Nothing but blanks, comments and semicolons.
    #[default]
    Empty,
    /// Reads without locking rows: SELECT, VALUES, TABLE, `WITH … SELECT`, `EXPLAIN` without
    /// ANALYZE, `COPY … TO STDOUT`.
    Read,
    /// A SELECT with `FOR UPDATE`, `FOR SHARE`, `LOCK IN SHARE MODE` and the like.
    LockingRead,
    /// INSERT, UPDATE, DELETE, REPLACE, MERGE, LOAD DATA, `COPY … FROM`, a SELECT that writes a
    /// file, a table or a sequence.
    Write,
    /// Definition and maintenance: CREATE, ALTER, DROP, TRUNCATE, GRANT, ANALYZE, VACUUM, NOTIFY,
    /// LOCK …
    Ddl,
    /// Begins, ends or divides a transaction.
    Transaction(Transaction),
    /// SET in all its forms, and PostgreSQL's RESET. The assignments: [`super::MysqlCommand`],
    /// [`super::StatementFacts::changes`].
    Set,
    /// SHOW, HELP, and statements that concern only their connection (PostgreSQL: DISCARD,
    /// DEALLOCATE, CLOSE, FETCH, MOVE, UNLISTEN).
    Neutral,
    /// MySQL's `USE db`.
    Use,
    /// CALL.
    Call,
    /// MySQL's KILL.
    Kill,
    /// Anything else, anything not understood, several statements of different kinds: never a plain
    /// read.
    Other,
}

/// The kind of a transaction control statement.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Transaction {
    /// BEGIN, START TRANSACTION.
    Begin {
        /// The transaction is READ ONLY and, on PostgreSQL, not SERIALIZABLE, which a standby
        /// refuses.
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
    /// The class's name in EXPLAIN RULES.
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

    /// Whether a reader may run a statement of this class. Effects are judged separately: see
    /// [`super::Effects::PINS`].
    #[must_use]
    pub const fn is_plain_read(self) -> bool {
        matches!(
            self,
            Self::Read | Self::Transaction(Transaction::Begin { read_only: true })
        )
    }

    /// Whether the statement leaves nothing for a commit to store, unless its effects hide a write.
    #[must_use]
    pub const fn changes_no_data(self) -> bool {
        self.is_neutral()
            || matches!(
                self,
                Self::Read
                    | Self::LockingRead
                    | Self::Set
                    | Self::Transaction(Transaction::Begin { .. })
            )
    }

    /// Whether the routing guard ignores the statement, because it concerns the connection and not
    /// the data. SET is excluded, since only the session knows whether a SET is tracked or pins.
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

    /// The class of two statements in one text. Reads and neutral statements together are a read.
    /// Equal classes stay, except for transaction control. Anything else is
    /// [`StatementClass::Other`].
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
