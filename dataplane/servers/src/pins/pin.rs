//! The reasons for which a session keeps its server connection.

use quorumsql_config::rules::Multiplex;
use quorumsql_wire::sql::{CodeEffects, Effects};

use super::{DYNAMIC_SQL, ROUTINE, STORED_CODE, USER};

/// Defines [`Pin`] and [`PINS`] from one list.
macro_rules! pins {
    ($($(#[$doc:meta])* $pin:ident: $end:ident, $name:expr;)*) => {
        /// A reason for which a session keeps its server connection between statements.
        #[derive(Clone, Copy, PartialEq, Eq, Debug)]
        pub enum Pin { $($(#[$doc])* $pin),* }

        /// The list's rows, indexed by the pin's number.
        const PINS: &[(Pin, PinEnd, Option<&str>)] = &[$((Pin::$pin, PinEnd::$end, $name)),*];
    };
}

// Each pin with the event that ends it, and its name for operators. Pins that are part of every
// application's normal work have no name, and appear in no statistics.
pins! {
    /// A transaction is open, or may be after an error.
    Transaction: Transaction, None;
    /// MySQL: with autocommit off, a savepoint or metadata lock may exist although the server
    /// reports no transaction.
    Uncommitted: Transaction, None;
    /// MySQL: user variables that cannot follow the session.
    UserVariable: Reset, Some("user variable");
    /// MySQL: the client has set user variables whose values only the server knows.
    HeldVariable: Check, Some("user variable that has not been read yet");
    /// MySQL: the same for stored code, including its dynamic SQL.
    HeldCode: Check, Some("user variable of stored code that has not been read yet");
    /// MySQL: the client has read the connection's id.
    HeldId: Check, Some("connection id");
    /// A setting that the proxy cannot replay on another connection.
    Set: Reset, Some("SET");
    /// Temporary tables or other temporary objects.
    Temporary: Undo, Some("temporary table");
    /// PostgreSQL: advisory locks.
    AdvisoryLock: Undo, Some("advisory lock");
    /// PostgreSQL: LISTEN.
    Listen: Undo, Some("LISTEN");
    /// Statements prepared with SQL's PREPARE.
    Prepare: Undo, Some("PREPARE");
    /// PostgreSQL: cursors WITH HOLD.
    HoldCursor: Undo, Some("WITH HOLD cursor");
    /// MySQL: a role or resource group.
    Role: Reset, Some("role or resource group");
    /// MySQL: a table opened with HANDLER.
    Handler: Reset, Some("HANDLER");
    /// MySQL: an XA transaction.
    Xa: Reset, Some("XA");
    /// MariaDB: a sequence's `LASTVAL()`.
    LastValue: Reset, Some("sequence state");
    /// MySQL: a comment that only some servers run.
    VersionedComment: Reset, Some("comment that only some servers run");
    /// MySQL: the client has stored the connection's id or passed it to code, or uses profiling.
    ConnectionId: Reset, Some("connection id or profiling");
    /// MySQL: LOCK INSTANCE or a backup lock.
    InstanceLock: Reset, Some("instance lock");
    /// MySQL: the server has reported a change that the statement's text does not show.
    Reported: Reset, Some("change that the server reported");
    /// A called routine or code block may have left any state. On PostgreSQL, this includes a
    /// random seed or a loaded library.
    Routine: Close, Some(ROUTINE);
    /// PostgreSQL: sequence state, for `currval()` and `lastval()`.
    Sequence: Expiry, Some("sequence state");
    /// A rule with `multiplex = 0` has matched.
    Rule: Undo, Some("rule");
    /// MySQL: the next transaction has another isolation level or access mode than the session.
    NextTransaction: Undo, Some("mode of the next transaction");
    /// MySQL: GET_LOCK.
    NamedLock: Undo, Some("GET_LOCK");
    /// MySQL: LOCK TABLES.
    TableLock: Undo, Some("LOCK TABLES");
    /// MySQL: a prepared statement has an open cursor.
    Cursor: Undo, Some("cursor");
    /// Triggers, views, policies or other implicitly run code may have left any state.
    StoredCode: Close, Some(STORED_CODE);
    /// The user's attributes forbid sharing.
    User: Close, Some(USER);
    /// MySQL: the user has `fast_forward`.
    FastForward: Close, Some("fast_forward");
    /// MySQL: the client has registered as a replica.
    Replica: Close, Some("registered replica");
    /// PostgreSQL: only the server knows the new value of a setting.
    Unread: Check, Some("SET");
    /// PostgreSQL: the client has read the connection's id, and no other client needs the connection.
    BackendId: Expiry, Some("connection id");
    /// PostgreSQL: dynamic SQL has changed a setting that cannot follow the session, or has run on a
    /// connection that cannot be reset under its client.
    DynamicSql: Reset, Some(DYNAMIC_SQL);
    /// Stored code may have left state, and the server has not been asked yet.
    Unchecked: Check, Some("stored code that has not been checked yet");
    /// MySQL: the last statement left warnings or an error for SHOW WARNINGS.
    Warnings: Expiry, None;
    /// MySQL: the last statement had SQL_CALC_FOUND_ROWS.
    FoundRows: Expiry, None;
    /// MySQL: a recent statement generated an insert id.
    InsertId: Expiry, None;
    /// MySQL: a routine has run, and the next statement may ask for its counts.
    RoutineCounts: Expiry, None;
}

/// The event that ends a pin. The end of the session ends every pin.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum PinEnd {
    /// The transaction commits or rolls back.
    Transaction,
    /// A statement removes the cause, as UNLOCK TABLES does, or the client resets its session.
    Undo,
    /// The client resets its session: COM_RESET_CONNECTION, COM_CHANGE_USER or DISCARD ALL.
    Reset,
    /// Like [`Self::Reset`], but the state is of an unknown kind, which a reset may not clear.
    Close,
    /// The proxy asks the server after the transaction.
    Check,
    /// A few statements or seconds pass.
    Expiry,
}

const OF_TRANSACTION: PinSet = PinSet::ended_by(PinEnd::Transaction);
const HIDDEN: PinSet = PinSet::ended_by(PinEnd::Close);
const SOFT: PinSet = PinSet::ended_by(PinEnd::Expiry);
const CHECKED: PinSet = PinSet::ended_by(PinEnd::Check);
const UNSEEN: PinSet = PinSet(HIDDEN.0 | Pin::Unchecked.bit() | Pin::HeldCode.bit());
const STATE: PinSet = PinSet(!(OF_TRANSACTION.0 | SOFT.0));

/// The reasons for which one session keeps its connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct PinSet(u64);

impl Pin {
    /// The pin that stored code causes without a question.
    #[inline]
    pub fn of_code(code: &CodeEffects) -> Option<Self> {
        match (code.own_pin(), code.keeps_implicitly) {
            (Some(_), None) => Some(Self::Routine),
            _ => code.lifelong().map(|_| Self::StoredCode),
        }
    }

    /// The pin that has this number in a server's answer.
    pub(crate) fn from_number(number: usize) -> Option<Self> {
        PINS.get(number).map(|(pin, ..)| *pin)
    }

    const fn bit(self) -> u64 {
        1 << self as u8
    }
}

impl PinSet {
    /// The set of these pins.
    pub const fn of(mut pins: &[Pin]) -> Self {
        let mut bits = 0;
        while let [pin, rest @ ..] = pins {
            (bits, pins) = (bits | pin.bit(), rest);
        }
        Self(bits)
    }

    const fn ended_by(event: PinEnd) -> Self {
        let mut bits = 0;
        let mut rows = PINS;
        while let [(pin, end, _), rest @ ..] = rows {
            if *end as u8 == event as u8 {
                bits |= pin.bit();
            }
            rows = rest;
        }
        Self(bits)
    }

    /// The pins that `table` assigns to a statement's `effects`.
    pub(super) const fn of_effects(mut table: &[(Effects, Pin)], effects: Effects) -> Self {
        let mut bits = 0;
        while let [(cause, pin), rest @ ..] = table {
            if effects.intersects(*cause) {
                bits |= pin.bit();
            }
            table = rest;
        }
        Self(bits)
    }

    /// Whether the session needs this connection, whatever its next statement is. The other, *soft*
    /// pins only keep results of the last statements readable.
    #[inline]
    pub fn is_hard(self) -> bool {
        !self.without(SOFT).is_empty()
    }

    /// Whether losing the connection would cost the session more than a transaction. A rule's pin
    /// counts, because it stands for state that the proxy cannot see.
    #[inline]
    pub fn has_state(self) -> bool {
        self.intersects(STATE)
    }

    /// Whether the connection may have state of an unknown kind.
    #[inline]
    pub fn has_hidden_state(self) -> bool {
        self.intersects(HIDDEN)
    }

    /// Whether the connection may have hidden state, or state that a check has yet to find.
    #[inline]
    pub fn has_unseen_state(self) -> bool {
        self.intersects(UNSEEN)
    }

    /// Whether unseen state is the only hard reason to keep the connection.
    pub fn has_only_unseen_state(self) -> bool {
        self.has_unseen_state() && !self.without(UNSEEN).is_hard()
    }

    /// Whether a transaction is open.
    #[inline]
    pub fn in_transaction(self) -> bool {
        self.has(Pin::Transaction)
    }

    /// Whether the session has taken an advisory or table lock that outlasts transactions.
    pub fn has_explicit_locks(self) -> bool {
        const LOCKS: PinSet = PinSet::of(&[Pin::AdvisoryLock, Pin::NamedLock, Pin::TableLock]);
        self.intersects(LOCKS)
    }

    /// Whether a transaction or a cursor keeps the locks of earlier statements.
    pub fn keeps_statement_locks(self) -> bool {
        self.intersects(OF_TRANSACTION) || self.has(Pin::Cursor)
    }

    /// Whether the set is empty.
    #[inline]
    pub fn is_empty(self) -> bool {
        self.0 == 0
    }

    /// Whether the set contains `pin`.
    #[inline]
    pub fn has(self, pin: Pin) -> bool {
        self.0 & pin.bit() != 0
    }

    /// Whether the set contains one of `others`.
    #[inline]
    pub fn intersects(self, others: Self) -> bool {
        self.0 & others.0 != 0
    }

    /// The set less `others`.
    #[inline]
    pub const fn without(self, others: Self) -> Self {
        Self(self.0 & !others.0)
    }

    /// The pins that are also in `others`.
    #[inline]
    pub const fn within(self, others: Self) -> Self {
        Self(self.0 & others.0)
    }

    /// Adds a pin.
    #[inline]
    pub fn add(&mut self, pin: Pin) {
        self.0 |= pin.bit();
    }

    /// Adds `pin` if `condition` holds, and otherwise leaves it as it is.
    #[inline]
    pub fn add_if(&mut self, pin: Pin, condition: bool) {
        self.0 |= u64::from(condition) << pin as u8;
    }

    /// Adds or removes `pin`.
    #[inline]
    pub fn set(&mut self, pin: Pin, is_pinned: bool) {
        self.remove(pin);
        self.add_if(pin, is_pinned);
    }

    /// Adds all pins of `others`.
    #[inline]
    pub const fn join(&mut self, others: Self) {
        self.0 |= others.0;
    }

    /// Removes a pin.
    #[inline]
    pub fn remove(&mut self, pin: Pin) {
        self.0 &= !pin.bit();
    }

    /// Removes the soft pins.
    pub fn expire(&mut self) {
        *self = self.without(SOFT);
    }

    /// Removes the pins that DISCARD ALL ends. A rule's pin stays. A check is still due, because
    /// DISCARD ALL leaves the random seed.
    pub fn discard(&mut self) {
        self.0 &= Pin::Rule.bit() | Pin::Unchecked.bit();
    }

    /// Applies a rule's `multiplex`: 0 pins the session, and 1 ends that pin.
    #[inline]
    pub fn follow_rule(&mut self, multiplex: Option<Multiplex>) {
        match multiplex {
            Some(Multiplex::Pin) => self.add(Pin::Rule),
            Some(Multiplex::Unpin) => self.remove(Pin::Rule),
            _ => {}
        }
    }

    /// The names of the pins that outlast the transaction, for statistics.
    pub fn names(self) -> impl Iterator<Item = &'static str> {
        self.without(CHECKED).all_names()
    }

    /// The names of all pins as one text, for messages.
    pub fn reasons(self) -> String {
        self.all_names().collect::<Vec<_>>().join(", ")
    }

    fn all_names(self) -> impl Iterator<Item = &'static str> {
        let rows = PINS.iter().filter(move |(pin, ..)| self.has(*pin));
        rows.filter_map(|(.., name)| *name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_soft_pins_let_the_connection_go() {
        for (pins, is_hard) in [
            (&[][..], false),
            (&[Pin::Warnings, Pin::InsertId], false),
            (&[Pin::Sequence], false),
            (&[Pin::Sequence, Pin::Unchecked], true),
            (&[Pin::Unchecked, Pin::Listen], true),
            (&[Pin::Unread], true),
            (&[Pin::Unread, Pin::Transaction], true),
            (&[Pin::Warnings, Pin::Uncommitted], true),
            (&[Pin::Rule], true),
            (&[Pin::StoredCode], true),
        ] {
            assert_eq!(PinSet::of(pins).is_hard(), is_hard, "{pins:?}");
        }
    }
}
