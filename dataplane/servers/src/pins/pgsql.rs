//! The reasons for which a PostgreSQL session keeps its server connection beyond a transaction.
//!
//! Where only the server knows whether a pin has ended, the session asks it with
//! [`PinSet::question`].

use quorumsql_config::rules::Multiplex;
use quorumsql_wire::sql::{Effects, StatementClass, StatementFacts};

use crate::pins;

/// A reason for which a session keeps its connection. It lasts until its cause is gone, the client
/// disconnects, or DISCARD ALL runs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Pin {
    /// A setting that the proxy cannot replay on another connection.
    Set,
    /// Temporary objects.
    Temporary,
    /// Advisory locks.
    Lock,
    /// LISTEN.
    Listen,
    /// Statements prepared with SQL's PREPARE.
    Prepare,
    /// Cursors WITH HOLD.
    Cursor,
    /// A code block or function that may leave any state, a random seed, or a loaded library. Even
    /// DISCARD ALL may not clear these.
    Hidden,
    /// Sequence state (`currval`). Lasts for a limited number of statements.
    Sequence,
    /// A rule says `multiplex=0`.
    Rule,
    /// The database has triggers, policies or other stored code that may leave state like
    /// [`Self::Hidden`].
    StoredCode,
    /// The user's attributes forbid sharing.
    User,
    /// Settings must be read from the server when the transaction ends.
    Unread,
    /// Dynamic SQL has changed a setting or the role, or has run on a connection that cannot be
    /// reset under its client.
    DynamicSql,
    /// Dynamic SQL has run, and the connection must be checked before it is released.
    Unchecked,
}

/// A set of [`Pin`]s.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct PinSet(u16);

const NAMES: [(Pin, &str); 13] = [
    (Pin::Set, "SET"),
    (Pin::Temporary, "temporary table"),
    (Pin::Lock, "advisory lock"),
    (Pin::Listen, "LISTEN"),
    (Pin::Prepare, "PREPARE"),
    (Pin::Cursor, "WITH HOLD cursor"),
    (Pin::Hidden, pins::ROUTINE),
    (Pin::Sequence, "sequence state"),
    (Pin::Rule, "rule"),
    (Pin::StoredCode, pins::STORED_CODE),
    (Pin::User, pins::USER),
    (Pin::Unread, "SET"),
    (Pin::DynamicSql, pins::DYNAMIC_SQL),
];

/// The pins that stand for no state which the client is known to need.
const PASSING: u16 = Pin::Sequence.bit() | Pin::Unchecked.bit();

/// The pins that a statement causes just by running. Pins for settings and sequences depend on its
/// outcome.
const BY_EFFECT: [(Effects, Pin); 6] = [
    (Effects::TEMP_TABLE, Pin::Temporary),
    (Effects::LOCK, Pin::Lock),
    (Effects::LISTEN, Pin::Listen),
    (Effects::PREPARE_TEXT, Pin::Prepare),
    (Effects::HOLD_CURSOR, Pin::Cursor),
    (
        Effects::HIDDEN
            .with(Effects::SEED)
            .with(Effects::LOAD_LIBRARY),
        Pin::Hidden,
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
        Pin::Lock,
        "pg_lock_status() WHERE locktype OPERATOR(pg_catalog.=) 'advisory' AND pid OPERATOR(pg_catalog.=) pg_catalog.pg_backend_pid()",
    ),
    (Pin::Listen, "pg_listening_channels()"),
    (Pin::Prepare, "pg_prepared_statement() WHERE from_sql"),
    (Pin::Cursor, "pg_cursor() WHERE is_holdable"),
];

impl Pin {
    /// The pin for the reason in a [`Judgement`](crate::sharing::Judgement).
    pub fn of_stored_code(reason: &str) -> Self {
        if reason == pins::ROUTINE {
            Self::Hidden
        } else {
            Self::StoredCode
        }
    }

    /// The pin's number in a server's answer.
    pub(crate) const fn number(self) -> u16 {
        self as u16
    }

    const fn bit(self) -> u16 {
        1 << self.number()
    }
}

impl PinSet {
    /// The pins that a statement with these effects causes. In doubt the statement pins: a needless
    /// pin costs a connection, but a missing pin causes wrong results.
    pub fn of(effects: Effects) -> Self {
        let made = BY_EFFECT
            .iter()
            .filter(|(effect, _)| effects.intersects(*effect));
        Self(made.fold(0, |all, (_, pin)| all | pin.bit()))
    }

    /// Like [`Self::of`], on a connection that its session keeps anyway. The only hidden effect of
    /// a read is `pg_backend_pid()`, whose result stays valid there and leaves nothing to clean.
    pub fn on_reserved(facts: &StatementFacts) -> Self {
        if facts.class == StatementClass::Read && !facts.writes && facts.statements == 1 {
            Self::of(facts.effects.without(Effects::HIDDEN))
        } else {
            Self::of(facts.effects)
        }
    }

    /// A list of SQL expressions, one for each pin that the server can be asked about: its number
    /// if its cause exists, else NULL.
    pub(crate) fn askable_numbers() -> String {
        let of_pin = |(pin, rows): (Pin, &str)| {
            format!("(SELECT {} FROM pg_catalog.{rows} LIMIT 1)", pin.number())
        };
        ASKED.map(of_pin).join(", ")
    }

    /// The pins whose numbers a server has listed; `None` if one is unknown.
    pub(crate) fn from_numbers(list: &str) -> Option<Self> {
        list.split_whitespace().try_fold(Self(0), |all, number| {
            let (pin, _) = NAMES
                .iter()
                .find(|(pin, _)| number.parse() == Ok(pin.number()))?;
            Some(Self(all.0 | pin.bit()))
        })
    }

    /// Whether the set is empty.
    pub fn is_empty(self) -> bool {
        self.0 == 0
    }

    /// Whether the set contains `pin`.
    pub fn has(self, pin: Pin) -> bool {
        self.0 & pin.bit() != 0
    }

    /// Whether the connection may have state that a reset does not clear.
    pub fn outlive_reset(self) -> bool {
        self.0 & (Pin::Hidden.bit() | Pin::StoredCode.bit() | Pin::User.bit()) != 0
    }

    /// Whether only stored code or the user's attributes pin the session, apart from sequence
    /// state.
    pub fn is_only_stored_code(self) -> bool {
        let unseen = Pin::StoredCode.bit() | Pin::User.bit();
        self.0 & unseen != 0 && self.0 & !(unseen | PASSING | Pin::DynamicSql.bit()) == 0
    }

    /// Adds a pin.
    pub fn add(&mut self, pin: Pin) {
        self.0 |= pin.bit();
    }

    /// Adds all pins of `others`.
    pub fn join(&mut self, others: Self) {
        self.0 |= others.0;
    }

    /// Removes a pin.
    pub fn remove(&mut self, pin: Pin) {
        self.0 &= !pin.bit();
    }

    /// Applies a rule's `multiplex`: 0 pins the session, and 1 ends that pin.
    pub fn follow_rule(&mut self, multiplex: Option<Multiplex>) {
        match multiplex {
            Some(Multiplex::Pin) => self.add(Pin::Rule),
            Some(Multiplex::Unpin) => self.remove(Pin::Rule),
            _ => {}
        }
    }

    /// Removes the pins that DISCARD ALL ends: all except a rule's. A check is still due, because
    /// DISCARD ALL leaves the random seed.
    pub fn discard(&mut self) {
        self.0 &= Pin::Rule.bit() | Pin::Unchecked.bit();
    }

    /// Whether losing the connection would lose session state. A rule's pin counts, because it
    /// stands for state that the proxy cannot see.
    pub fn hold_state(self) -> bool {
        self.0 & !PASSING != 0
    }

    /// A query that returns no rows if the causes of all pins, sequence state aside, are gone.
    /// `None` if there is nothing to ask, or if the server cannot answer for one of the pins.
    pub fn question(self) -> Option<String> {
        let asked: Vec<_> = ASKED.iter().filter(|(pin, _)| self.has(*pin)).collect();
        let known = asked.iter().fold(PASSING, |all, (pin, _)| all | pin.bit());
        let parts: Vec<_> = asked
            .iter()
            .map(|(_, rows)| format!("SELECT 1 FROM pg_catalog.{rows}"))
            .collect();
        (self.0 & !known == 0 && !parts.is_empty())
            .then(|| format!("{} LIMIT 1", parts.join(" UNION ALL ")))
    }

    /// Removes the pins that [`Self::question`] covers, after the query returned no rows.
    pub fn remove_asked(&mut self) {
        ASKED.iter().for_each(|(pin, _)| self.remove(*pin));
    }

    /// The names of the pins that outlast the transaction.
    pub fn names(self) -> impl Iterator<Item = &'static str> + Clone {
        NAMES
            .iter()
            .filter(move |(pin, _)| self.has(*pin) && *pin != Pin::Unread)
            .map(|(_, name)| *name)
    }

    /// The names of all pins as one text, for messages.
    pub fn reasons(self) -> String {
        NAMES
            .iter()
            .filter(|(pin, _)| self.has(*pin))
            .map(|(_, name)| *name)
            .collect::<Vec<_>>()
            .join(", ")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pins_are_added_named_and_discarded() {
        let mut pins = PinSet::of(
            Effects::TRANSACTION_SETTING
                | Effects::MULTI
                | Effects::MAY_UNPIN
                | Effects::SESSION_SETTING,
        );
        assert!(pins.is_empty());
        pins.join(PinSet::of(
            Effects::LISTEN | Effects::TEMP_TABLE | Effects::SEED,
        ));
        pins.add(Pin::Rule);
        assert_eq!(
            pins.reasons(),
            "temporary table, LISTEN, routine that may leave state, rule"
        );
        pins.discard();
        assert_eq!((pins.hold_state(), pins.reasons().as_str()), (true, "rule"));
        NAMES.iter().for_each(|(pin, _)| pins.add(*pin));
        assert_eq!(pins.reasons().split(", ").count(), NAMES.len());
    }

    #[test]
    fn a_reserved_connection_is_reused_after_telling_its_id_but_not_after_hidden_state() {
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
                PinSet::on_reserved(&facts).outlive_reset(),
                is_closed,
                "{sql}"
            );
        }
    }

    #[test]
    fn a_server_is_asked_about_what_it_knows() {
        let mut pins = PinSet::default();
        assert_eq!(pins.question(), None);
        pins.add(Pin::Sequence);
        assert_eq!(pins.question(), None);
        pins.add(Pin::Listen);
        pins.add(Pin::Cursor);
        let question = "SELECT 1 FROM pg_catalog.pg_listening_channels() UNION ALL \
             SELECT 1 FROM pg_catalog.pg_cursor() WHERE is_holdable LIMIT 1";
        assert_eq!(pins.question().as_deref(), Some(question));
        pins.add(Pin::Set);
        assert_eq!(pins.question(), None);
        pins.remove(Pin::Set);
        pins.remove_asked();
        assert_eq!(pins.reasons(), "sequence state");
    }
}
