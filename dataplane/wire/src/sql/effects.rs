//! The session state that a statement changes or needs on its server connection.

use std::fmt;
use std::ops::{BitOr, BitOrAssign};

/// A set of effects.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Default)]
pub struct Effects(u64);

macro_rules! effects {
    ($($(#[$doc:meta])* $name:ident = $bit:expr;)*) => {
        impl Effects {
            $($(#[$doc])* pub const $name: Self = Self(1 << $bit);)*

            const NAMES: &[(&str, Self)] = &[$((stringify!($name), Self::$name)),*];
        }
    };
}

effects! {
    /// May write a user variable (`@a`), other than by a SET that the session follows.
    USER_VARIABLE = 0;
    /// Creates a temporary table, view or sequence that outlives the statement.
    TEMP_TABLE = 1;
    /// Takes a connection-level lock: GET_LOCK, or `pg_advisory_lock` and its variants without
    /// `_xact_`.
    LOCK = 2;
    /// LOCK TABLES, FLUSH TABLES WITH READ LOCK.
    LOCK_TABLES = 3;
    /// UNLOCK TABLES: ends `LOCK_TABLES`.
    UNLOCK_TABLES = 4;
    /// MySQL: only releases all connection-level locks: `SELECT RELEASE_ALL_LOCKS()`.
    RELEASE_LOCKS = 5;
    /// Reads LAST_INSERT_ID() or @@identity, or sets that value without a report. PostgreSQL: calls
    /// currval() or lastval().
    LAST_INSERT_ID = 6;
    /// Has SQL_CALC_FOUND_ROWS.
    CALC_FOUND_ROWS = 7;
    /// Reads a value of an earlier text: FOUND_ROWS(), ROW_COUNT(), `@@last_gtid`.
    FOUND_ROWS = 8;
    /// PREPARE as text, or in PostgreSQL `PREPARE n AS`.
    PREPARE_TEXT = 9;
    /// EXECUTE of a statement that was prepared as text.
    EXECUTE_TEXT = 10;
    /// LISTEN.
    LISTEN = 11;
    /// UNLISTEN * or UNLISTEN of a channel.
    UNLISTEN = 12;
    /// SHOW WARNINGS, SHOW COUNT(*) WARNINGS, SHOW ERRORS, @@warning_count: needs the connection of
    /// the last statement.
    SHOW_WARNINGS = 13;
    /// More than one statement in the text.
    MULTI = 14;
    /// DISCARD ALL.
    DISCARD_ALL = 15;
    /// DISCARD TEMP.
    DISCARD_TEMP = 16;
    /// DECLARE … WITH HOLD.
    HOLD_CURSOR = 17;
    /// SET ROLE, SET SESSION AUTHORIZATION, SET RESOURCE GROUP.
    ROLE = 18;
    /// Calls nextval(), so a later currval() needs the same connection. MariaDB: takes a sequence's
    /// next value, or reads its last.
    NEXTVAL = 19;
    /// Calls set_config(), which sets a parameter without SET.
    SET_CONFIG = 20;
    /// HANDLER … OPEN.
    HANDLER = 21;
    /// XA: the branch belongs to the connection until it is prepared.
    XA = 22;
    /// setseed() or SET SEED.
    SEED = 23;
    /// LOAD 'library', ALTER SYSTEM: changes the server process permanently.
    LOAD_LIBRARY = 24;
    /// DO or another body that may change the session in ways that the text hides (it names LISTEN,
    /// TEMP or set_config).
    HIDDEN = 25;
    /// Too deeply nested, or a comment or string that servers of different versions read
    /// differently.
    AMBIGUOUS = 26;
    /// SET TRANSACTION, SET LOCAL: for the transaction only.
    TRANSACTION_SETTING = 27;
    /// CLOSE, DEALLOCATE, pg_advisory_unlock, DROP of a temporary object: may end a pin.
    MAY_UNPIN = 28;
    /// LOAD DATA LOCAL INFILE, COPY … FROM STDIN: the server will ask the client for data.
    READS_CLIENT = 29;
    /// PostgreSQL: SET or RESET of something that outlives the transaction, also among several
    /// statements. MySQL: a multi-statement text has a SET that the session cannot follow.
    SESSION_SETTING = 30;
    /// Calls a function that is not built in, or runs a procedure or block. The text does not show
    /// which session state that leaves.
    CALLS_UNKNOWN = 31;
    /// MySQL: no reset makes the connection fit for another client. The statement reveals the
    /// connection's id (other than by a lone `SELECT CONNECTION_ID()`), makes it record statement
    /// texts, or changes its resource group.
    CONNECTION_ID = 32;
    /// LOCK INSTANCE, BACKUP: locks that UNLOCK TABLES does not release.
    INSTANCE_LOCK = 33;
    /// MySQL: sets variables for this statement only (`SET STATEMENT … FOR`, the hint SET_VAR).
    /// They have their old values afterwards, although the server reports a change.
    SETS_FOR_ITSELF = 35;
    /// MySQL: KILL, which names a connection by its id. PostgreSQL: the only column is a call of
    /// `pg_terminate_backend`.
    KILLS = 36;
    /// PostgreSQL: COMMIT or ROLLBACK, AND CHAIN: another transaction begins at once.
    CHAIN = 40;
    /// PostgreSQL: uses a name that the proxy reserves for its prepared statements on servers.
    RESERVED_NAME = 41;
    /// PostgreSQL: a DO block that may make or replace a function.
    DEFINES_FUNCTION = 42;
    /// PostgreSQL: the only column is a call of `pg_cancel_backend`.
    CANCELS = 43;
    /// A read that may write through a view, a policy or the like. No scan finds this: a session
    /// adds it from its database's catalog.
    WRITES_IMPLICITLY = 47;
    /// MySQL: changes privileges, or locks or drops an account. Open connections keep what they had.
    CHANGES_ACCOUNTS = 50;
    /// MySQL: DEALLOCATE PREPARE, DROP PREPARE.
    DEALLOCATE_TEXT = 51;
    /// A read that asks about its server's role or replication.
    ASKS_ROLE = 56;
    /// A read that asks about its server's locks, sessions, sequences or transactions.
    ASKS_STATE = 57;
    /// PostgreSQL: a read whose strings name parameters, so that its effects depend on these
    /// strings.
    NAMES_SETTING = 58;
    /// MySQL: names a user variable, to read or to write it.
    NAMES_USER_VARIABLE = 59;
}

impl Effects {
    /// No effect.
    pub const NONE: Self = Self(0);

    /// The effects that pin a session, or need the connection that it is pinned to. The routing
    /// guard keeps a statement with any of them off the readers.
    pub const PINS: Self = Self(
        Self::USER_VARIABLE.0
            | Self::NAMES_USER_VARIABLE.0
            | Self::TEMP_TABLE.0
            | Self::LOCK.0
            | Self::LOCK_TABLES.0
            | Self::LAST_INSERT_ID.0
            | Self::CALC_FOUND_ROWS.0
            | Self::FOUND_ROWS.0
            | Self::PREPARE_TEXT.0
            | Self::EXECUTE_TEXT.0
            | Self::LISTEN.0
            | Self::HOLD_CURSOR.0
            | Self::ROLE.0
            | Self::NEXTVAL.0
            | Self::SET_CONFIG.0
            | Self::HANDLER.0
            | Self::XA.0
            | Self::SEED.0
            | Self::LOAD_LIBRARY.0
            | Self::HIDDEN.0
            | Self::AMBIGUOUS.0
            | Self::CONNECTION_ID.0
            | Self::INSTANCE_LOCK.0,
    );

    /// The effects that only describe what a read asks about. Such a read changes nothing, and may
    /// run twice.
    pub const QUESTIONS: Self = Self::ASKS_ROLE
        .with(Self::ASKS_STATE)
        .with(Self::NAMES_SETTING);

    /// True if no bit is set.
    #[must_use]
    pub const fn is_empty(self) -> bool {
        self.0 == 0
    }

    /// True if all bits of `other` are set.
    #[must_use]
    pub const fn contains(self, other: Self) -> bool {
        self.0 & other.0 == other.0
    }

    /// True if any bit of `other` is set.
    #[must_use]
    pub const fn intersects(self, other: Self) -> bool {
        self.0 & other.0 != 0
    }

    /// Adds the effects of `other`.
    #[must_use]
    pub const fn with(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    /// Removes the effects of `other`.
    #[must_use]
    pub const fn without(self, other: Self) -> Self {
        Self(self.0 & !other.0)
    }
}

impl BitOr for Effects {
    type Output = Self;

    fn bitor(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }
}

impl BitOrAssign for Effects {
    fn bitor_assign(&mut self, other: Self) {
        self.0 |= other.0;
    }
}

impl fmt::Debug for Effects {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut list = f.debug_set();
        for (name, bit) in Self::NAMES {
            if self.contains(*bit) {
                list.entry(&format_args!("{name}"));
            }
        }
        list.finish()
    }
}
