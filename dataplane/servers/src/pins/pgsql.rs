//! Derives a PostgreSQL session's pins from its statements.
//!
//! Only the server knows whether the cause of an [askable](PinSet::ASKABLE) pin exists.

use quorumsql_wire::sql::{Effects, StatementClass, StatementFacts, Suspect};

use super::{Pin, PinSet};

/// The pins that a statement causes just by running. Pins for settings and sequences depend on its
/// outcome.
const BY_EFFECT: [(Effects, Pin); 6] = [
    (Effects::TEMP_TABLE, Pin::Temporary),
    (Effects::LOCK, Pin::AdvisoryLock),
    (Effects::LISTEN, Pin::Listen),
    (Effects::PREPARE_TEXT, Pin::Prepare),
    (Effects::HOLD_CURSOR, Pin::HoldCursor),
    (
        Effects::HIDDEN
            .with(Effects::SEED)
            .with(Effects::LOAD_LIBRARY),
        Pin::Routine,
    ),
];

/// The pins that the server can be asked about, each with a relation that has rows while the pin's
/// cause exists.
///
/// Every temporary object depends on the temporary schema (2615 is `pg_namespace`). The server
/// finds the objects for DISCARD TEMP in the same way. The functions are cheaper to plan than their
/// views, such as `pg_locks`.
const ASKED: [(Pin, &str); 5] = [
    (
        Pin::Temporary,
        "pg_depend WHERE refclassid OPERATOR(pg_catalog.=) 2615 AND refobjid OPERATOR(pg_catalog.=) pg_catalog.pg_my_temp_schema()",
    ),
    (
        Pin::AdvisoryLock,
        "pg_lock_status() WHERE locktype OPERATOR(pg_catalog.=) 'advisory' AND pid OPERATOR(pg_catalog.=) pg_catalog.pg_backend_pid()",
    ),
    (Pin::Listen, "pg_listening_channels()"),
    (Pin::Prepare, "pg_prepared_statement() WHERE from_sql"),
    (Pin::HoldCursor, "pg_cursor() WHERE is_holdable"),
];

impl PinSet {
    /// The pins that the server can be asked about.
    pub const ASKABLE: Self =
        Self::of(&[ASKED[0].0, ASKED[1].0, ASKED[2].0, ASKED[3].0, ASKED[4].0]);

    /// The pin that the server's answer about `suspect` can cause.
    pub fn of_suspect(suspect: &Suspect) -> Self {
        Self::of(match suspect {
            Suspect::Temporary | Suspect::Created => &[Pin::Temporary],
            Suspect::AdvisoryLock => &[Pin::AdvisoryLock],
            Suspect::Listen => &[Pin::Listen],
            Suspect::Prepare => &[Pin::Prepare],
            Suspect::HoldCursor => &[Pin::HoldCursor],
            Suspect::Anything => &[Pin::DynamicSql],
            _ => &[],
        })
    }

    /// The pins that a statement with these effects causes. In doubt the statement pins: a needless
    /// pin costs a connection, but a missing pin causes wrong results.
    pub fn of_pgsql(effects: Effects) -> Self {
        Self::of_effects(&BY_EFFECT, effects)
    }

    /// Like [`Self::of_pgsql`], for a whole text. The only hidden effect of a read is
    /// `pg_backend_pid()`, which leaves nothing to clean. A write may store that id as a key.
    pub fn of_text(facts: &StatementFacts) -> Self {
        let is_read = facts.class == StatementClass::Read && !facts.writes && facts.statements == 1;
        if !is_read || !facts.suspects.is_empty() || !facts.effects.contains(Effects::HIDDEN) {
            return Self::of_pgsql(facts.effects);
        }
        let mut pins = Self::of_pgsql(facts.effects.without(Effects::HIDDEN));
        pins.add(Pin::BackendId);
        pins
    }

    /// An SQL expression for the numbers of those of these askable pins whose causes exist.
    pub(crate) fn question(self) -> String {
        let asked = ASKED.iter().filter(|(pin, _)| self.has(*pin));
        let numbers: Vec<_> = asked
            .map(|(pin, rows)| format!("(SELECT {} FROM pg_catalog.{rows} LIMIT 1)", *pin as u8))
            .collect();
        format!("pg_catalog.concat_ws(' ', {})", numbers.join(", "))
    }

    /// Whether the session keeps its connection only until another client needs it, apart from
    /// sequence state.
    pub fn may_give_way(self) -> bool {
        const HELD: PinSet = PinSet::of(&[Pin::Unchecked, Pin::BackendId]);
        self.intersects(HELD) && !self.without(HELD).is_hard()
    }

    /// Whether only stored code or the user's attributes pin the session, apart from sequence
    /// state.
    pub fn is_only_stored_code(self) -> bool {
        const UNSEEN: PinSet = PinSet::of(&[Pin::StoredCode, Pin::User]);
        const OTHERS: PinSet = PinSet::of(&[Pin::Unchecked, Pin::DynamicSql]);
        self.intersects(UNSEEN) && !self.without(UNSEEN).without(OTHERS).is_hard()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pins_are_added_named_and_discarded() {
        let mut pins = PinSet::of_pgsql(
            Effects::TRANSACTION_SETTING
                | Effects::MULTI
                | Effects::MAY_UNPIN
                | Effects::SESSION_SETTING,
        );
        assert!(pins.is_empty());
        pins.join(PinSet::of_pgsql(
            Effects::LISTEN | Effects::TEMP_TABLE | Effects::SEED,
        ));
        pins.add(Pin::Rule);
        assert_eq!(
            pins.reasons(),
            "temporary table, LISTEN, routine that may leave state, rule"
        );
        pins.discard();
        assert_eq!((pins.has_state(), pins.reasons().as_str()), (true, "rule"));
    }

    #[test]
    fn a_read_of_the_connections_id_is_no_hidden_state() {
        use quorumsql_wire::sql::{ScanOptions, scan_pgsql};
        for (sql, is_closed) in [
            ("SELECT pg_backend_pid()", false),
            ("SELECT pg_backend_pid(), dblink_connect('')", true),
            ("SELECT pg_backend_pid(), setseed(0)", true),
            ("SELECT pg_backup_start('')", true),
            ("SELECT pg_replication_origin_session_setup('')", true),
            ("DO $$ BEGIN PERFORM setseed(0); END $$", true),
        ] {
            let mut facts = StatementFacts::new();
            scan_pgsql(sql.as_bytes(), &ScanOptions::PGSQL, &mut facts);
            assert_eq!(
                PinSet::of_text(&facts).has_hidden_state(),
                is_closed,
                "{sql}"
            );
        }
    }
}
