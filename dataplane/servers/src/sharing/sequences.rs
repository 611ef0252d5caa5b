//! Decides which PostgreSQL statements may run while their connection has another client's
//! `lastval()` and `currval()`. Pure functions.
//!
//! Only `DISCARD SEQUENCES` removes those values, and it also throws away the numbers that the
//! connection has reserved from a sequence with `CACHE` above 1.

use quorumsql_wire::sql::{Effects, StatementFacts};

use super::{CodeEffects, may_add_code};

/// A request's use of its connection's last sequence values, from least to most.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub enum SequenceUse {
    /// The request reads no last value, and returns any id that it inserts.
    Ignores,
    /// The request reads no last value, but its client may ask for one next, as PDO's
    /// `lastInsertId()` does after an INSERT without RETURNING.
    MayBeAsked,
    /// The request may read a last value. Assumed for all requests unless the catalog is current
    /// and shows a sequence with a cache.
    #[default]
    MayRead,
}

impl SequenceUse {
    /// Classifies a text whose stored code has these effects.
    pub fn of(facts: &StatementFacts, code: &CodeEffects) -> Self {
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

    use super::SequenceUse::{Ignores, MayBeAsked, MayRead};
    use super::*;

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
