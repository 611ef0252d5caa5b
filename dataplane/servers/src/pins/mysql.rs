//! Derives a MySQL session's pins from its statements.
//!
//! The session updates its [`ConnectionAffinity`] before and after each statement, from the
//! statement's [`StatementTraits`] and the server's status flags.

use quorumsql_config::rules::Multiplex;
use quorumsql_wire::sql::{
    Effects, MysqlCommand, MysqlSet, SessionValue, StatementClass, StatementFacts, Suspects,
    TableName, Transaction,
};

use crate::fence::UNSEEN_WRITES;
use crate::pins::held::{HOLDS, HeldState};
use crate::pins::{Pin, PinSet, PinTickets};

/// A session's pins, and what the session knows about its state on the connection that it holds.
#[derive(Default)]
pub struct ConnectionAffinity {
    /// The reasons for which the session keeps the connection.
    pub pins: PinSet,
    /// The statements that pinned the session, for the statistics.
    pub tickets: PinTickets,
    /// Whether the last statement sent, or an earlier one of its transaction, writes.
    pub writes: Writes,
    /// The open transaction has written or locked rows, or may have.
    pub has_row_locks: bool,
    /// The open transaction began with READ ONLY. Unless a COMMIT or ROLLBACK ends it, the server
    /// passes that mode on to the next transaction.
    began_read_only: bool,
    /// The names of the locks of [`Pin::NamedLock`], as SQL expressions.
    pub locks: Vec<Box<str>>,
    /// How well `locks` matches the locks that the session has on the server.
    pub lock_list: LockList,
    /// The state that [`Pin::Unchecked`] stands for.
    pub suspects: Suspects,
    /// The tables of [`Pin::Temporary`], each with its schema. Empty if `has_unlisted_state`.
    pub tables: Vec<TableName>,
    /// The session has tables of unknown names or other untracked state, so no DROP ends its pin.
    pub has_unlisted_state: bool,
    /// See [`Self::held_state`].
    pub held: Option<Box<HeldState>>,
    /// The client's ids of the statements with an open cursor.
    cursors: Vec<u32>,
    /// The number of further statements for which [`Pin::InsertId`] lasts.
    insert_id_delay: u32,
    /// The connection's `LAST_INSERT_ID()`.
    pub insert_id: InsertId,
    /// The connection's `FOUND_ROWS()`.
    pub count: SelectCount,
}

/// How certain it is that a statement or its transaction writes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub enum Writes {
    /// Only plain reads have run.
    #[default]
    No,
    /// A statement counts as a write for a fence, but none has changed data, as after a BEGIN.
    Nominal,
    /// A statement may have changed data.
    Possible,
    /// The open transaction has run a statement that changes rows, or a CALL.
    Certain,
}

/// A session's knowledge of its connection's `LAST_INSERT_ID()`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum InsertId {
    /// The session has generated no id on this connection.
    #[default]
    Unchanged,
    /// The last id that a response reported. It differs from `LAST_INSERT_ID()` if the statement
    /// gave the id explicitly.
    Reported(u64),
    /// The id may have changed without a report, as in a CALL, and must be read before the
    /// connection is released. The variant holds the last reported id.
    Unreported(Option<u64>),
}

/// Whose SELECT a connection's `FOUND_ROWS()` counts.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum SelectCount {
    /// The SELECT of an earlier client or of the proxy.
    #[default]
    Foreign,
    /// The session's SELECT, and the session knows the count.
    Known,
    /// The session's SELECT. The count must be read before the connection is released.
    Unreported,
}

/// How well a session knows its GET_LOCK locks.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub enum LockList {
    /// The server has confirmed the list.
    #[default]
    Checked,
    /// A statement has tried to take or release a lock since the server was last asked.
    Unchecked,
    /// The session may hold locks whose names it does not know.
    Incomplete,
}

impl InsertId {
    /// The last id that a response reported.
    pub fn reported(self) -> Option<u64> {
        match self {
            Self::Unchanged => None,
            Self::Reported(id) => Some(id),
            Self::Unreported(last) => last,
        }
    }
}

/// The pins that a statement's effects cause.
const BY_EFFECT: [(Effects, Pin); 12] = [
    (Effects::USER_VARIABLE, Pin::HeldVariable),
    (Effects::TEMP_TABLE, Pin::Temporary),
    (
        Effects::PREPARE_TEXT.with(Effects::EXECUTE_TEXT),
        Pin::Prepare,
    ),
    (Effects::ROLE, Pin::Role),
    (Effects::HANDLER, Pin::Handler),
    (Effects::XA, Pin::Xa),
    (Effects::NEXTVAL, Pin::LastValue),
    (Effects::HIDDEN, Pin::Set),
    (Effects::AMBIGUOUS, Pin::VersionedComment),
    (Effects::CONNECTION_ID, Pin::HeldId),
    (Effects::INSTANCE_LOCK, Pin::InstanceLock),
    (Effects::HOLD_CURSOR, Pin::Reported),
];

/// The effects in [`BY_EFFECT`], so that the usual statement needs one test.
const STATE_EFFECTS: Effects = {
    let mut all = Effects::NONE;
    let mut rows = BY_EFFECT.as_slice();
    while let [(effects, _), rest @ ..] = rows {
        (all, rows) = (all.with(*effects), rest);
    }
    all
};

/// The pins for state that the proxy does not track.
const UNTRACKED: PinSet = {
    let mut pins = PinSet::of_effects(&BY_EFFECT, STATE_EFFECTS);
    pins.join(PinSet::of(&[Pin::UserVariable, Pin::ConnectionId]));
    pins
};

/// Those of [`UNTRACKED`] that end only when all untracked state is known to be gone.
const LASTING: PinSet = UNTRACKED
    .without(HOLDS)
    .without(PinSet::of(&[Pin::Prepare]));

/// Effects that a rule with `multiplex = 2` ignores.
const VOUCHED: Effects = Effects::USER_VARIABLE
    .with(Effects::NEXTVAL)
    .with(Effects::CONNECTION_ID);

/// Whether a statement got an error.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Failed {
    /// The statement succeeded.
    No,
    /// The server returned an error.
    Yes,
}

/// The properties of a statement that decide whether it pins its session.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct StatementTraits {
    /// The statement's class.
    pub class: StatementClass,
    /// The statement's effects. A SET that the proxy cannot track has [`Effects::HIDDEN`].
    pub effects: Effects,
    /// The `multiplex` of the matching rule.
    pub multiplex: Option<Multiplex>,
}

/// Whether a rule declares that the statement leaves no state on its connection.
pub fn is_declared_stateless(multiplex: Option<Multiplex>) -> bool {
    multiplex == Some(Multiplex::AssumeStateless)
}

impl StatementTraits {
    /// Whether the statement ends an open transaction. A BEGIN commits one.
    pub fn ends_transaction(self) -> bool {
        matches!(
            self.class,
            StatementClass::Transaction(
                Transaction::Begin { .. } | Transaction::Commit | Transaction::Rollback
            )
        )
    }

    /// The traits of a scanned statement, with the `multiplex` of its rule.
    #[inline]
    pub fn new(facts: &StatementFacts, multiplex: Option<Multiplex>) -> Self {
        let class = facts.class;
        let mut effects = facts.effects;
        match facts.command.as_deref() {
            Some(MysqlCommand::Set(MysqlSet::Untracked))
                if !effects.contains(Effects::TRANSACTION_SETTING) =>
            {
                effects |= Effects::HIDDEN;
            }
            Some(MysqlCommand::Set(_)) => {}
            // The query reaches a server only in a transaction, and the id is valid only that long.
            Some(MysqlCommand::Select(SessionValue::ConnectionId, _)) => {
                effects = effects.without(Effects::CONNECTION_ID);
            }
            _ if class == StatementClass::Set && facts.sets.is_none() => effects |= Effects::HIDDEN,
            _ => {}
        }
        Self {
            class,
            effects,
            multiplex,
        }
    }

    /// Whether the statement calls code with unknown effects on the session, and no rule declares
    /// it stateless.
    pub fn is_opaque(&self) -> bool {
        self.effects.contains(Effects::CALLS_UNKNOWN) && !is_declared_stateless(self.multiplex)
    }

    /// Whether the statement cannot commit an open transaction. If the connection is lost
    /// meanwhile, the transaction is certainly rolled back.
    pub fn cannot_commit(&self) -> bool {
        let ends = matches!(
            self.class,
            StatementClass::Transaction(Transaction::Savepoint | Transaction::Rollback)
        );
        ends && !self.effects.contains(Effects::MULTI)
            || self.class != StatementClass::Ddl && self.is_single_plain()
    }

    /// Whether the statement may change `LAST_INSERT_ID()` without the response reporting it.
    #[inline]
    pub fn hides_insert_id(&self) -> bool {
        self.class == StatementClass::Call
            || self.class == StatementClass::Other
                && self
                    .effects
                    .intersects(Effects::MULTI | Effects::CALLS_UNKNOWN)
    }

    /// Whether the statement changes no data.
    pub fn only_reads(&self) -> bool {
        matches!(
            self.class,
            StatementClass::Read
                | StatementClass::LockingRead
                | StatementClass::Neutral
                | StatementClass::Use
        ) && !self.effects.intersects(UNSEEN_WRITES)
    }

    /// Whether the statement shows the connection's id only to the client. Rows and stored code may
    /// keep state under the id, and the other causes of [`Effects::CONNECTION_ID`] are state.
    fn only_shows_id(&self) -> bool {
        (self.only_reads() || self.class == StatementClass::Set)
            && !(self.effects).intersects(UNSEEN_WRITES.with(Effects::SETS_FOR_ITSELF))
    }

    /// Whether this is a single statement that cannot leave a new transaction open by failing.
    /// Procedure calls and multi-statement texts can.
    pub fn is_single_plain(&self) -> bool {
        let hides = Effects::MULTI | Effects::EXECUTE_TEXT | Effects::HIDDEN | Effects::AMBIGUOUS;
        matches!(
            self.class,
            StatementClass::Read
                | StatementClass::LockingRead
                | StatementClass::Write
                | StatementClass::Ddl
                | StatementClass::Neutral
                | StatementClass::Use
        ) && !self.effects.intersects(hides)
    }

    /// Whether to trust the text over the server's report of a state change. That holds for a SET,
    /// for a statement under `multiplex = 2`, and for a read that sets variables only for itself.
    pub fn text_shows_all_changes(&self) -> bool {
        let sets_for_itself =
            self.class == StatementClass::Read && self.effects.contains(Effects::SETS_FOR_ITSELF);
        self.class == StatementClass::Set
            || is_declared_stateless(self.multiplex)
            || sets_for_itself && !self.effects.contains(Effects::CALLS_UNKNOWN)
    }
}

impl ConnectionAffinity {
    /// Whether the session has state that the proxy does not track, such as a user variable.
    #[inline]
    pub fn has_untracked_state(&self) -> bool {
        self.pins.intersects(UNTRACKED)
    }

    /// Whether the session has untracked state that neither giving way nor a DEALLOCATE ends.
    #[inline]
    pub fn has_lasting_state(&self) -> bool {
        self.pins.intersects(LASTING)
    }

    /// The details of the session's holds, which most sessions never need.
    pub fn held_state(&mut self) -> &mut HeldState {
        self.held.get_or_insert_default()
    }

    /// Records a change that cannot be replayed on another connection, made by a statement with
    /// these `effects`.
    #[cold]
    pub fn note_untracked_change(&mut self, effects: Effects) {
        if effects.contains(Effects::SESSION_SETTING) {
            self.pins.add(Pin::Set);
        } else if !self.has_lasting_state() {
            self.pins.add(Pin::Reported);
        }
    }

    /// Adds a pin for hidden state, unless the session has one. The first cause is the one shown.
    pub fn note_hidden_state(&mut self, pin: Pin) {
        self.pins.add_if(pin, !self.pins.has_hidden_state());
    }

    /// Keeps the connection for this many `statements` after an insert id was generated.
    pub fn keep_for_insert_id(&mut self, statements: u32) {
        self.insert_id_delay = statements;
        self.pins.set(Pin::InsertId, statements > 0);
    }

    /// The number of further statements for which an insert id keeps the connection.
    pub fn insert_id_delay(&self) -> u32 {
        if self.pins.has(Pin::InsertId) {
            self.insert_id_delay
        } else {
            0
        }
    }

    /// Whether a statement may read what earlier statements left on the connection, such as
    /// warnings.
    pub fn concerns(&self, sent: &StatementTraits) -> bool {
        let reads = Effects::SHOW_WARNINGS | Effects::LAST_INSERT_ID | Effects::FOUND_ROWS;
        let may_need_all =
            !sent.is_single_plain() || sent.is_opaque() || sent.effects.intersects(Effects::PINS);
        sent.effects.intersects(reads) || self.pins.has(Pin::RoutineCounts) && may_need_all
    }

    /// Ends the soft pins that do not outlast `sent`, which is about to run.
    pub fn before(&mut self, sent: &StatementTraits) {
        if self.pins.is_empty() {
            return;
        }
        if !self.concerns(sent) {
            self.pins.remove(Pin::RoutineCounts);
        }
        if !sent.effects.contains(Effects::SHOW_WARNINGS) {
            self.pins.remove(Pin::Warnings);
        }
        self.pins.remove(Pin::FoundRows);
        self.keep_for_insert_id(self.insert_id_delay().saturating_sub(1));
    }

    /// Records whether the client's statement `id` has an open cursor.
    pub fn note_cursor(&mut self, id: u32, is_open: bool) {
        self.cursors.retain(|other| *other != id);
        if is_open {
            self.cursors.push(id);
        }
        self.pins.set(Pin::Cursor, !self.cursors.is_empty());
    }

    /// Records whether a transaction is open.
    pub fn note_transaction(&mut self, is_open: bool) {
        let passes_mode_on = !is_open && std::mem::take(&mut self.began_read_only);
        self.pins.add_if(Pin::NextTransaction, passes_mode_on);
        self.pins.set(Pin::Transaction, is_open);
        self.has_row_locks &= is_open;
    }

    /// Records the state that `sent` left, judging by its text. `autocommit` is the value
    /// afterwards.
    ///
    /// A failed statement leaves nothing that its client can rely on, unless the text had several
    /// statements. A named lock outlasts the error, so the server is asked for it.
    pub fn after(&mut self, sent: StatementTraits, failed: Failed, autocommit: bool) {
        let StatementTraits { class, effects, .. } = sent;
        let pins = &mut self.pins;
        let ends = sent.ends_transaction();
        if autocommit || ends && failed == Failed::No {
            pins.remove(Pin::Uncommitted);
        } else if !ends && class != StatementClass::Set && !sent.is_single_plain() {
            pins.add(Pin::Uncommitted);
        }
        let is_call =
            sent.is_opaque() && !matches!(class, StatementClass::Read | StatementClass::Write);
        pins.add_if(Pin::RoutineCounts, is_call);
        if failed == Failed::Yes && !effects.contains(Effects::MULTI) {
            pins.add_if(Pin::NamedLock, effects.contains(Effects::LOCK));
            // The trigger that the rule exists for may have run before the error.
            return pins.add_if(Pin::Rule, sent.multiplex == Some(Multiplex::Pin));
        }
        pins.follow_rule(sent.multiplex);
        self.began_read_only |=
            class == StatementClass::Transaction(Transaction::Begin { read_only: true });
        if !(effects.is_empty() && pins.is_empty()) {
            self.follow_effects(sent, failed);
        }
    }

    fn follow_effects(&mut self, sent: StatementTraits, failed: Failed) {
        let pins = &mut self.pins;
        let effects = sent.effects;
        // The rule declares this statement's user variables, SETs, sequences and ids harmless.
        let is_vouched = is_declared_stateless(sent.multiplex)
            && (sent.class == StatementClass::Set
                || !effects.without(VOUCHED).intersects(STATE_EFFECTS))
            && !pins.intersects(UNTRACKED);
        if effects.intersects(STATE_EFFECTS) && !is_vouched {
            let mut added = PinSet::of_effects(&BY_EFFECT, effects);
            added.add_if(
                Pin::ConnectionId,
                added.has(Pin::HeldId) && !sent.only_shows_id(),
            );
            // A reason from the text says more than the server's report.
            if added.intersects(LASTING) {
                pins.remove(Pin::Reported);
            }
            pins.join(added);
        }
        if sent.ends_transaction() && !pins.in_transaction() {
            pins.remove(Pin::NextTransaction);
        }
        // After an error, the server may have stopped before the statement that releases a lock.
        let gives_up = |effect| failed == Failed::No && effects.contains(effect);
        if gives_up(Effects::UNLOCK_TABLES) {
            pins.remove(Pin::TableLock);
        }
        if gives_up(Effects::RELEASE_LOCKS) && !effects.contains(Effects::LOCK) {
            pins.remove(Pin::NamedLock);
            self.locks.clear();
            self.lock_list = LockList::Checked;
        }
        let sets_modes = effects.contains(Effects::TRANSACTION_SETTING);
        pins.add_if(Pin::NextTransaction, sets_modes);
        pins.add_if(Pin::TableLock, effects.contains(Effects::LOCK_TABLES));
        pins.add_if(Pin::NamedLock, effects.contains(Effects::LOCK));
        pins.set(Pin::FoundRows, effects.contains(Effects::CALC_FOUND_ROWS));
    }
}

#[cfg(test)]
mod tests {
    use quorumsql_wire::sql::{ScanOptions, scan_mysql};

    use super::*;

    const fn sent(class: StatementClass, effects: Effects) -> StatementTraits {
        StatementTraits {
            class,
            effects,
            multiplex: None,
        }
    }

    fn text(sql: &str) -> StatementTraits {
        let mut facts = StatementFacts::new();
        scan_mysql(sql.as_bytes(), &ScanOptions::MYSQL, &mut facts);
        StatementTraits::new(&facts, None)
    }

    /// The affinity after these statements have succeeded.
    fn behind(statements: &[&str]) -> ConnectionAffinity {
        let mut affinity = ConnectionAffinity::default();
        for sql in statements {
            affinity.before(&text(sql));
            affinity.after(text(sql), Failed::No, true);
        }
        affinity
    }

    #[test]
    fn what_a_statement_leaves() {
        for (statements, is_kept) in [
            (&["SELECT @a := 1", "SELECT 1"][..], true),
            (&["SET @a = 1 + 0", "SELECT 1"], true),
            (&["SET profiling = 1", "SELECT 1"], true),
            (&["SET autocommit = 1; SET profiling = 1", "SELECT 1"], true),
            (&["SET NAMES latin1", "SET GLOBAL read_only = 1"], false),
            (&["CREATE TEMPORARY TABLE t (a INT)", "DROP TABLE t"], true),
            (
                &["SELECT 1", "INSERT INTO t VALUES (LAST_INSERT_ID())"],
                false,
            ),
            (&["SET TRANSACTION READ ONLY"], true),
            (&["LOCK TABLES t READ", "SELECT 1"], true),
            (&["LOCK TABLES t READ", "SELECT 1", "UNLOCK TABLES"], false),
            (&["SELECT GET_LOCK('a', 1)", "SELECT 1"], true),
            (
                &["SELECT GET_LOCK('a', 1)", "SELECT RELEASE_ALL_LOCKS()"],
                false,
            ),
            (&["CALL p()"], true),
            (&["CALL p()", "CALL p()", "SELECT @a"], true),
            (&["CALL p()", "SELECT 1 FROM t"], false),
            (&["CALL p()", "INSERT INTO t VALUES (1)"], false),
            (&["SELECT SQL_CALC_FOUND_ROWS 1"], true),
            (
                &["SELECT SQL_CALC_FOUND_ROWS 1", "SELECT FOUND_ROWS()"],
                false,
            ),
        ] {
            assert_eq!(
                !behind(statements).pins.is_empty(),
                is_kept,
                "{statements:?}"
            );
        }
    }

    #[test]
    fn a_variable_and_a_shown_id_only_hold() {
        for (sql, is_pinned) in [
            ("SET @a = NOW(), @b = 1", false),
            ("SELECT CONNECTION_ID(), 1 INTO @a, @b", false),
            ("SET @a = NOW(); SELECT @a", false),
            ("SET @a = NOW(), time_zone = 'UTC'", true),
            ("SET @a = LAST_INSERT_ID(5)", true),
            ("INSERT INTO t VALUES (CONNECTION_ID())", true),
            ("SET STATEMENT profiling = 1 FOR SELECT 1", true),
        ] {
            let pins = behind(&[sql]).pins;
            assert!(pins.is_hard(), "{sql}");
            assert_eq!(pins.without(HOLDS).is_hard(), is_pinned, "{sql}");
        }
    }

    #[test]
    fn warnings_last_until_another_statement() {
        let mut affinity = ConnectionAffinity::default();
        affinity.pins.add(Pin::Warnings);
        affinity.keep_for_insert_id(2);
        affinity.before(&text("SHOW WARNINGS"));
        assert!(affinity.pins.has(Pin::Warnings) && affinity.insert_id_delay() == 1);
        affinity.before(&text("SELECT 1"));
        assert!(affinity.pins.is_empty());
    }

    #[test]
    fn what_fails_leaves_nothing_but_a_lock() {
        for (sql, is_kept) in [
            ("SET @a = 1 + 0", false),
            ("SET TRANSACTION READ ONLY", false),
            ("SELECT GET_LOCK('a', 1)", true),
            ("SET @a = 1 + 0; SELECT nonsense", true),
        ] {
            let mut affinity = ConnectionAffinity::default();
            affinity.after(text(sql), Failed::Yes, true);
            assert_eq!(!affinity.pins.is_empty(), is_kept, "{sql}");
        }
        let mut affinity = behind(&["LOCK TABLES t READ"]);
        affinity.after(text("UNLOCK TABLES"), Failed::Yes, true);
        assert!(affinity.pins.is_hard(), "a syntax error");
    }

    #[test]
    fn a_savepoint_without_a_transaction_lasts_until_its_end() {
        let mut affinity = behind(&["SAVEPOINT s"]);
        assert!(affinity.pins.is_empty(), "it has gone with its statement");
        affinity.after(text("SAVEPOINT s"), Failed::No, false);
        affinity.after(text("SELECT 1"), Failed::No, false);
        affinity.after(text("COMMIT"), Failed::Yes, false);
        assert!(affinity.pins.is_hard() && !affinity.pins.has_state());
        affinity.after(text("COMMIT"), Failed::No, false);
        assert!(affinity.pins.is_empty());
    }

    #[test]
    fn what_may_have_committed() {
        for (class, effects, cannot) in [
            (StatementClass::Write, Effects::NONE, true),
            (StatementClass::Read, Effects::CALLS_UNKNOWN, true),
            (
                StatementClass::Transaction(Transaction::Rollback),
                Effects::NONE,
                true,
            ),
            (
                StatementClass::Transaction(Transaction::Savepoint),
                Effects::NONE,
                true,
            ),
            (
                StatementClass::Transaction(Transaction::Commit),
                Effects::NONE,
                false,
            ),
            (
                StatementClass::Transaction(Transaction::Begin { read_only: false }),
                Effects::NONE,
                false,
            ),
            (StatementClass::Ddl, Effects::NONE, false),
            (StatementClass::Call, Effects::CALLS_UNKNOWN, false),
            (StatementClass::Set, Effects::NONE, false),
            (StatementClass::Write, Effects::MULTI, false),
        ] {
            assert_eq!(
                sent(class, effects).cannot_commit(),
                cannot,
                "{class:?} {effects:?}"
            );
        }
    }

    #[test]
    fn rules_decide_multiplexing() {
        let mut affinity = ConnectionAffinity::default();
        for (sql, multiplex, is_kept) in [
            ("SET @a = 1 + 0", Multiplex::AssumeStateless, false),
            ("DO 1", Multiplex::Pin, true),
            ("DO 1", Multiplex::Unpin, false),
            ("SET @a = 1 + 0", Multiplex::Unpin, true),
            ("DO 1", Multiplex::Unpin, true),
        ] {
            affinity.after(
                StatementTraits {
                    multiplex: Some(multiplex),
                    ..text(sql)
                },
                Failed::No,
                true,
            );
            assert_eq!(affinity.pins.is_hard(), is_kept, "{sql}: {multiplex:?}");
        }
    }

    #[test]
    fn a_setting_for_the_next_transaction_lasts_until_that_has_ended() {
        let mut affinity = behind(&["SET TRANSACTION READ ONLY"]);
        affinity.note_transaction(true);
        assert!(affinity.pins.has_state());
        affinity.note_transaction(false);
        affinity.after(text("COMMIT"), Failed::Yes, true);
        assert!(affinity.pins.has_state(), "the server keeps it");
        affinity.after(text("ROLLBACK"), Failed::No, true);
        assert!(affinity.pins.is_empty());
    }
}
