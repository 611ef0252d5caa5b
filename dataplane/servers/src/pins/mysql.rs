//! The reasons for which a MySQL session keeps its server connection between statements.
//!
//! The session updates its [`ConnectionAffinity`] before and after each statement, from the
//! statement's [`StatementTraits`] and the server's status flags.

use quorumsql_config::rules::Multiplex;
use quorumsql_wire::sql::{
    Effects, MysqlCommand, MysqlSet, SessionValue, StatementClass, StatementFacts, TableName,
    Transaction,
};

use crate::fence::UNSEEN_WRITES;
use crate::pins::PinTickets;

/// The reasons for which a session keeps its connection.
///
/// *Hard* reasons hold the connection until they end. *Soft* reasons (`warnings`, `found_rows`,
/// `insert_id`, `routine`) are dropped after some time, or when another client waits for a
/// connection.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ConnectionAffinity {
    /// A transaction is open, or may be after an error.
    pub transaction: bool,
    /// The last statement sent, or an earlier one of its transaction, counts as a write for the
    /// route lease.
    pub writes: bool,
    /// The open transaction has run a statement that changes rows, or a CALL.
    pub has_written: bool,
    /// With autocommit off, a savepoint or metadata lock may exist until the next COMMIT, although
    /// the server reports no transaction.
    pub needs_commit: bool,
    /// A rule with `multiplex = 0` has matched. Ends at a rule with `multiplex = 1`.
    pub by_rule: bool,
    /// The session has state that the proxy does not track. Ends with a reset or with the session.
    pub state: bool,
    /// The effects that caused `state`.
    state_effects: Effects,
    /// The reason why stored code may have left state. Ends with a reset or with the session.
    pub hidden: Option<&'static str>,
    /// The locks and temporary tables whose names are known.
    pub named: NamedState,
    /// The statements that pinned the session, for the statistics.
    pub tickets: PinTickets,
    /// The next transaction has another isolation level or access mode than the session. Ends when
    /// a COMMIT or ROLLBACK succeeds. A transaction that ends otherwise, as by a deadlock, passes
    /// its mode on to the next.
    pub next_transaction: bool,
    /// The open transaction began with READ ONLY.
    is_read_only: bool,
    /// GET_LOCK has run. Ends with RELEASE_ALL_LOCKS, or when the server reports that no lock in
    /// `named` is held.
    pub locks: bool,
    /// LOCK TABLES has run. Ends with UNLOCK TABLES.
    pub tables: bool,
    /// The client's ids of the statements with an open cursor.
    pub cursors: Vec<u32>,
    /// The last statement left warnings or an error for SHOW WARNINGS.
    pub warnings: bool,
    /// The last statement had SQL_CALC_FOUND_ROWS.
    pub found_rows: bool,
    /// The connection's `FOUND_ROWS()` comes from this session, not from an earlier client. Does
    /// not pin.
    pub has_selected: bool,
    /// No response has shown that `FOUND_ROWS()`. Does not pin, but the value must be read before
    /// the connection is released.
    pub has_unreported_count: bool,
    /// The number of further statements for which a generated insert id keeps the connection.
    pub insert_id: u32,
    /// A procedure or function has run, and the next statement may ask for its counts.
    pub routine: bool,
    /// The last insert id that the connection reported; 0 if none. It differs from
    /// `LAST_INSERT_ID()` if the statement gave the id explicitly.
    pub reported_insert_id: u64,
    /// `LAST_INSERT_ID()` may have changed without a response reporting it, as after a CALL. Does
    /// not pin, but the value must be read before the connection is released.
    pub has_unreported_insert_id: bool,
}

/// The locks and temporary tables of a session whose names are known from its statements.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct NamedState {
    /// The names of the locks, as SQL expressions.
    pub locks: Vec<Box<str>>,
    /// The session may hold locks besides `locks`.
    pub has_other_locks: bool,
    /// A statement has tried to take or release a lock since the server was last asked about them.
    pub has_unchecked_locks: bool,
    /// The temporary tables, each with its schema.
    pub tables: Vec<TableName>,
    /// The session has untracked state besides these tables.
    pub has_other_state: bool,
}

/// Effects that pin the session until a reset.
const STATE: Effects = Effects::USER_VARIABLE
    .with(Effects::TEMP_TABLE)
    .with(Effects::PREPARE_TEXT)
    .with(Effects::EXECUTE_TEXT)
    .with(Effects::HOLD_CURSOR)
    .with(Effects::ROLE)
    .with(Effects::HANDLER)
    .with(Effects::XA)
    .with(Effects::NEXTVAL)
    .with(Effects::HIDDEN)
    .with(Effects::AMBIGUOUS)
    .with(Effects::CONNECTION_ID)
    .with(Effects::INSTANCE_LOCK);

/// The names of the pinning effects, for operators.
const STATE_NAMES: [(Effects, &str); 11] = [
    (Effects::USER_VARIABLE, "user variable"),
    (Effects::TEMP_TABLE, "temporary table"),
    (Effects::PREPARE_TEXT.with(Effects::EXECUTE_TEXT), "PREPARE"),
    (Effects::ROLE, "role or resource group"),
    (Effects::HANDLER, "HANDLER"),
    (Effects::XA, "XA"),
    (Effects::NEXTVAL, "sequence state"),
    (Effects::HIDDEN.with(Effects::SESSION_SETTING), "SET"),
    (Effects::AMBIGUOUS, "comment that only some servers run"),
    (Effects::CONNECTION_ID, "connection id or profiling"),
    (Effects::INSTANCE_LOCK, "instance lock"),
];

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
    matches!(
        multiplex,
        Some(Multiplex::Unpin | Multiplex::AssumeStateless)
    )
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
    pub fn new(facts: &StatementFacts, multiplex: Option<Multiplex>) -> Self {
        let StatementFacts {
            class, mut effects, ..
        } = *facts;
        let is_followed = match facts.command.as_deref() {
            Some(MysqlCommand::Set(set)) => {
                *set != MysqlSet::Untracked || effects.contains(Effects::TRANSACTION_SETTING)
            }
            // The query reaches a server only in a transaction, and the id is valid only that long.
            Some(MysqlCommand::Select(SessionValue::ConnectionId, _)) => {
                effects = effects.without(Effects::CONNECTION_ID);
                true
            }
            _ => class != StatementClass::Set,
        };
        if !is_followed {
            effects |= Effects::HIDDEN;
        }
        Self {
            class,
            effects,
            multiplex,
        }
    }

    /// Whether the statement is a read without side effects, and so is safe to retry.
    pub fn may_run_again(&self) -> bool {
        self.class == StatementClass::Read && self.effects.without(Effects::QUESTIONS).is_empty()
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
            || self.multiplex == Some(Multiplex::AssumeStateless)
            || sets_for_itself && !self.effects.contains(Effects::CALLS_UNKNOWN)
    }
}

impl ConnectionAffinity {
    /// Whether a hard reason holds the connection, whatever the next statement is.
    pub fn hard(&self) -> bool {
        self.transaction || self.needs_commit || self.beyond_transaction()
    }

    /// Whether a hard reason other than a transaction holds the connection.
    pub fn beyond_transaction(&self) -> bool {
        self.hidden.is_some() || self.is_pinned_by_texts()
    }

    /// Records that the last temporary table is dropped. Returns whether that ends `state`.
    pub fn end_temporary_tables(&mut self) -> bool {
        self.state_effects = self.state_effects.without(Effects::TEMP_TABLE);
        self.state = self.state_effects.intersects(STATE);
        !self.state
    }

    /// Whether only stored code pins the session.
    pub fn is_only_hidden(&self) -> bool {
        self.hidden.is_some()
            && !(self.transaction || self.needs_commit || self.is_pinned_by_texts())
    }

    /// The reasons of [`Self::beyond_transaction`], for the operator.
    pub fn reasons(&self) -> Vec<&'static str> {
        let of_state = STATE_NAMES
            .iter()
            .filter(|(effects, _)| self.state && self.state_effects.intersects(*effects));
        let mut reasons: Vec<_> = of_state.map(|(_, name)| *name).collect();
        let others = [
            (
                self.state && reasons.is_empty(),
                "change that the server reported",
            ),
            (self.by_rule, "rule"),
            (self.next_transaction, "mode of the next transaction"),
            (self.locks, "GET_LOCK"),
            (self.tables, "LOCK TABLES"),
            (!self.cursors.is_empty(), "cursor"),
        ];
        reasons.extend(
            others
                .iter()
                .filter(|(is_set, _)| *is_set)
                .map(|(_, name)| *name),
        );
        reasons.extend(self.hidden);
        reasons
    }

    fn is_pinned_by_texts(&self) -> bool {
        self.state
            || self.by_rule
            || self.next_transaction
            || self.locks
            || self.tables
            || !self.cursors.is_empty()
    }

    /// Whether losing the connection would cost the session more than a transaction.
    pub fn is_irreplaceable(&self) -> bool {
        self.beyond_transaction() || self.has_unreported_insert_id
    }

    /// Whether any reason, hard or soft, holds the connection.
    pub fn any(&self) -> bool {
        self.hard() || self.warnings || self.found_rows || self.insert_id > 0 || self.routine
    }

    /// Whether the connection has the session's `FOUND_ROWS()`, and the session does not.
    pub fn must_read_count(&self) -> bool {
        self.has_unreported_count && self.has_selected
    }

    /// Drops the soft reasons.
    pub fn drop_soft(&mut self) {
        (self.warnings, self.found_rows, self.insert_id, self.routine) = (false, false, 0, false);
    }

    /// Whether a statement may read what earlier statements left on the connection, such as
    /// warnings.
    pub fn concerns(&self, sent: &StatementTraits) -> bool {
        let reads = Effects::SHOW_WARNINGS | Effects::LAST_INSERT_ID | Effects::FOUND_ROWS;
        let may_need_all =
            !sent.is_single_plain() || sent.is_opaque() || sent.effects.intersects(Effects::PINS);
        sent.effects.intersects(reads) || self.routine && may_need_all
    }

    /// Ends the soft reasons that do not outlast `sent`, which is about to run.
    pub fn before(&mut self, sent: &StatementTraits) {
        self.routine &= self.concerns(sent);
        self.warnings &= sent.effects.contains(Effects::SHOW_WARNINGS);
        self.found_rows = false;
        self.insert_id = self.insert_id.saturating_sub(1);
    }

    /// Records whether the client's statement `id` has an open cursor.
    pub fn note_cursor(&mut self, id: u32, is_open: bool) {
        self.cursors.retain(|other| *other != id);
        if is_open {
            self.cursors.push(id);
        }
    }

    /// Records whether a transaction is open.
    pub fn in_transaction(&mut self, open: bool) {
        self.next_transaction |= !open && std::mem::take(&mut self.is_read_only);
        self.transaction = open;
    }

    /// Records the state that `sent` left, judging by its text. `autocommit` is the value
    /// afterwards.
    ///
    /// A failed statement leaves nothing that its client can rely on, unless the text had several
    /// statements.
    pub fn after(&mut self, sent: StatementTraits, failed: Failed, autocommit: bool) {
        let StatementTraits { class, effects, .. } = sent;
        let ends = sent.ends_transaction();
        if autocommit || ends && failed == Failed::No {
            self.needs_commit = false;
        } else if !ends && class != StatementClass::Set && !sent.is_single_plain() {
            self.needs_commit = true;
        }
        self.routine |=
            sent.is_opaque() && !matches!(class, StatementClass::Read | StatementClass::Write);
        // The trigger that the rule exists for may have run before the error.
        self.by_rule |= sent.multiplex == Some(Multiplex::Pin);
        if failed == Failed::Yes && !effects.contains(Effects::MULTI) {
            return;
        }
        // After an error, the server may have stopped before the statement that releases a lock.
        let gives_up = |effect| failed == Failed::No && effects.contains(effect);
        self.by_rule &= sent.multiplex != Some(Multiplex::Unpin);
        self.state |= match sent.multiplex {
            // The rule declares this statement's user variables, SETs, sequences and ids harmless.
            Some(Multiplex::AssumeStateless) => {
                class != StatementClass::Set && effects.without(VOUCHED).intersects(STATE)
            }
            _ => effects.intersects(STATE),
        };
        if sent.multiplex != Some(Multiplex::AssumeStateless) || self.state {
            self.state_effects |= effects;
        }
        self.is_read_only |=
            class == StatementClass::Transaction(Transaction::Begin { read_only: true });
        self.next_transaction = effects.contains(Effects::TRANSACTION_SETTING)
            || self.next_transaction && (self.transaction || !ends);
        self.tables = effects.contains(Effects::LOCK_TABLES)
            || self.tables && !gives_up(Effects::UNLOCK_TABLES);
        self.locks =
            effects.contains(Effects::LOCK) || self.locks && !gives_up(Effects::RELEASE_LOCKS);
        if !self.locks && gives_up(Effects::RELEASE_LOCKS) {
            self.named.locks.clear();
            self.named.has_other_locks = false;
        }
        self.found_rows = effects.contains(Effects::CALC_FOUND_ROWS);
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
            (&["SET @a = 1", "SELECT 1"], true),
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
            assert_eq!(behind(statements).any(), is_kept, "{statements:?}");
        }
    }

    #[test]
    fn warnings_last_until_another_statement() {
        let mut affinity = ConnectionAffinity {
            warnings: true,
            insert_id: 2,
            ..ConnectionAffinity::default()
        };
        affinity.before(&text("SHOW WARNINGS"));
        assert!(affinity.warnings && affinity.insert_id == 1);
        affinity.before(&text("SELECT 1"));
        assert!(!affinity.any());
    }

    #[test]
    fn what_fails_leaves_nothing() {
        for (sql, is_kept) in [
            ("SET @a = 1", false),
            ("SET TRANSACTION READ ONLY", false),
            ("SELECT GET_LOCK('a', 1)", false),
            ("SET @a = 1; SELECT nonsense", true),
        ] {
            let mut affinity = ConnectionAffinity::default();
            affinity.after(text(sql), Failed::Yes, true);
            assert_eq!(affinity.any(), is_kept, "{sql}");
        }
        let mut affinity = behind(&["LOCK TABLES t READ"]);
        affinity.after(text("UNLOCK TABLES"), Failed::Yes, true);
        assert!(affinity.hard(), "a syntax error");
    }

    #[test]
    fn a_savepoint_without_a_transaction_lasts_until_its_end() {
        let mut affinity = behind(&["SAVEPOINT s"]);
        assert!(!affinity.any(), "it has gone with its statement");
        affinity.after(text("SAVEPOINT s"), Failed::No, false);
        affinity.after(text("SELECT 1"), Failed::No, false);
        affinity.after(text("COMMIT"), Failed::Yes, false);
        assert!(affinity.hard() && !affinity.beyond_transaction());
        affinity.after(text("COMMIT"), Failed::No, false);
        assert!(!affinity.any());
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
            ("SET @a = 1", Multiplex::AssumeStateless, false),
            ("DO 1", Multiplex::Pin, true),
            ("DO 1", Multiplex::Unpin, false),
            ("SET @a = 1", Multiplex::Unpin, true),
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
            assert_eq!(affinity.hard(), is_kept, "{sql}: {multiplex:?}");
        }
    }

    #[test]
    fn a_setting_for_the_next_transaction_lasts_until_that_has_ended() {
        let mut affinity = behind(&["SET TRANSACTION READ ONLY"]);
        affinity.in_transaction(true);
        assert!(affinity.beyond_transaction());
        affinity.in_transaction(false);
        affinity.after(text("COMMIT"), Failed::Yes, true);
        assert!(affinity.beyond_transaction(), "the server keeps it");
        affinity.after(text("ROLLBACK"), Failed::No, true);
        assert!(!affinity.any());
    }
}
