//! Decides which PostgreSQL statements may run while their connection has another client's
//! `lastval()` and `currval()`. Pure functions.
//!
//! Only `DISCARD SEQUENCES` removes those values, and it also throws away the numbers that the
//! connection has reserved from a sequence with `CACHE` above 1.

use std::collections::HashMap;

use quorumsql_wire::sql::{CodeEffects, Effects, NameKey, Names, StatementFacts};

use super::may_add_code;

/// The most tables that a poll lists. In a larger database, each write counts as taking a number.
pub(super) const MAX_TABLES: usize = 1000;

/// A database's tables and views, each with whether a write to it may take a number.
#[derive(Debug)]
pub(super) struct Tables(HashMap<NameKey, bool>);

impl Tables {
    /// Reads the last column of `poll.sql`. `None` unless that lists all tables.
    pub(super) fn parse(list: &str) -> Option<Self> {
        let mut tables = HashMap::new();
        for (at, entry) in list.split('\u{1}').enumerate() {
            let (takes_number, name) = entry.split_at_checked(1).filter(|_| at < MAX_TABLES)?;
            *tables.entry(NameKey::of(name.as_bytes())).or_default() |= takes_number == "t";
        }
        Some(Self(tables))
    }

    /// Whether a write with these `names` may take a number. One that names no known table may write
    /// to a new one.
    fn may_take_number(&self, names: &Names) -> bool {
        let keys = names.keys().unwrap_or_default().iter();
        keys.filter_map(|key| self.0.get(key))
            .max()
            .is_none_or(|takes| *takes)
    }
}

/// A request's use of its connection's last sequence values, from least to most.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub enum SequenceUse {
    /// The request reads no last value, and returns any id that it inserts.
    Ignores,
    /// The request reads no last value, but its client may ask for one next, as PDO's
    /// `lastInsertId()` does after an INSERT without RETURNING.
    MayBeAsked,
    /// The request reads no last value, but may take a number, in a database where a discard wastes
    /// none.
    Takes,
    /// The request may read a last value.
    #[default]
    MayRead,
}

impl SequenceUse {
    /// Classifies a text by a current catalog, which may show `tables` and a sequence with a cache.
    pub(super) fn in_database(
        facts: &StatementFacts,
        code: &CodeEffects,
        tables: Option<&Tables>,
        has_cached_sequence: bool,
    ) -> Self {
        let takes_no_number = |tables: &Tables| {
            !code.writes
                && !facts.effects.contains(Effects::NEXTVAL)
                && (!facts.writes || !tables.may_take_number(&facts.names))
        };
        match Self::of(facts, code) {
            Self::Ignores | Self::MayBeAsked if tables.is_some_and(takes_no_number) => {
                Self::Ignores
            }
            Self::Ignores | Self::MayBeAsked if !has_cached_sequence => Self::Takes,
            used => used,
        }
    }

    /// Classifies a text whose stored code has these effects.
    fn of(facts: &StatementFacts, code: &CodeEffects) -> Self {
        const MAY_READ: Effects = Effects::LAST_INSERT_ID
            .with(Effects::PREPARE_TEXT)
            .with(Effects::EXECUTE_TEXT)
            .with(Effects::HIDDEN)
            .with(Effects::AMBIGUOUS);
        // The catalog shows neither temporary objects nor the DDL of an open transaction.
        let defines_unseen_code =
            facts.effects.contains(Effects::TEMP_TABLE) || may_add_code(facts);
        if facts.effects.intersects(MAY_READ)
            || code.may_read_numbers()
            || code.may_leave_state()
            || defines_unseen_code
        {
            Self::MayRead
        } else if facts.hides_ids || code.writes && !facts.writes {
            Self::MayBeAsked
        } else {
            Self::Ignores
        }
    }
}

#[cfg(test)]
mod tests {
    use quorumsql_wire::sql::{ScanOptions, scan_pgsql};

    use super::SequenceUse::{Ignores, MayBeAsked, MayRead, Takes};
    use super::*;

    #[test]
    fn a_write_to_tables_without_sequences_ignores_the_last_values() {
        let tables = Tables::parse("fhistory\u{1}torders\u{1}fOrders");
        for (sql, expected) in [
            ("INSERT INTO history VALUES (1)", Ignores),
            ("BEGIN", Ignores),
            ("INSERT INTO orders VALUES (1) RETURNING id", Takes),
            ("INSERT INTO orders TABLE history", Takes),
            ("INSERT INTO newer VALUES (1)", Takes),
            ("INSERT INTO history VALUES (nextval('s'))", Takes),
            ("INSERT INTO history VALUES (lastval())", MayRead),
        ] {
            let mut facts = StatementFacts::new();
            scan_pgsql(sql.as_bytes(), &ScanOptions::PGSQL, &mut facts);
            let code = CodeEffects::default();
            let found = SequenceUse::in_database(&facts, &code, tables.as_ref(), false);
            assert_eq!(found, expected, "{sql}");
        }
        assert!(Tables::parse("").is_none());
        assert!(Tables::parse(&["fa"; MAX_TABLES + 1].join("\u{1}")).is_none());
    }

    #[test]
    fn only_a_statement_that_may_read_or_hide_an_id_needs_its_own_values() {
        for (sql, expected) in [
            ("INSERT INTO t VALUES (1) RETURNING id", Ignores),
            ("INSERT INTO t VALUES (nextval('s')) RETURNING id", Ignores),
            ("BEGIN; UPDATE t SET a = 1; SELECT 1; COMMIT", Ignores),
            ("INSERT INTO t VALUES (1)", MayBeAsked),
            (
                "WITH d AS (DELETE FROM t RETURNING a) INSERT INTO u TABLE d",
                MayBeAsked,
            ),
            (
                "INSERT INTO t VALUES (1) RETURNING id; MERGE INTO t",
                MayBeAsked,
            ),
            ("SELECT nextval('s')", MayBeAsked),
            ("COPY t FROM STDIN", MayBeAsked),
            ("INSERT INTO t VALUES (lastval()) RETURNING id", MayRead),
            ("INSERT INTO t VALUES (1) RETURNING currval('s')", MayRead),
            ("CREATE TEMP TABLE t (a int) ON COMMIT DROP", MayRead),
            ("DO $$BEGIN END$$", MayRead),
        ] {
            let mut facts = StatementFacts::new();
            scan_pgsql(sql.as_bytes(), &ScanOptions::PGSQL, &mut facts);
            assert_eq!(
                SequenceUse::of(&facts, &CodeEffects::default()),
                expected,
                "{sql}"
            );
        }
    }
}
