//! What ties a session to its server connection beyond a transaction.

use quorumsql_config::rules::Multiplex;
use quorumsql_wire::sql::Effects;

use crate::pins;

/// A reason for which a client keeps its connection until what made it is over, it disconnects or discards all.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Pin {
    /// A setting that is not followed.
    Set,
    /// Temporary objects.
    Temporary,
    /// Advisory locks.
    Lock,
    /// LISTEN.
    Listen,
    /// Statements that were prepared as text.
    Prepare,
    /// Cursors WITH HOLD.
    Cursor,
    /// A body or function that may do any of this, a seed, a library: not even DISCARD ALL surely ends it.
    Hidden,
    /// Sequence state (`currval`), for some statements.
    Sequence,
    /// A rule says `multiplex=0`.
    Rule,
    /// The database has triggers, policies or the like that may leave what [`Self::Hidden`] stands for.
    StoredCode,
    /// The user's attributes forbid sharing.
    User,
    /// Settings are to be read from the server when the transaction is over.
    Unread,
}

/// Several reasons.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct PinSet(u16);

const NAMES: [(Pin, &str); 12] = [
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
];

/// Pins that a statement makes by being run. Settings and sequences are judged by how it ends.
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

/// What a server can be asked about: rows that there are of it as long as what made the pin lives. Everything that is made in the temporary schema
/// (2615 = pg_namespace) depends on it; that is how the server itself finds what DISCARD TEMP drops.
const ASKED: [(Pin, &str); 5] = [
    (
        Pin::Temporary,
        "pg_depend WHERE refclassid OPERATOR(pg_catalog.=) 2615 AND refobjid OPERATOR(pg_catalog.=) pg_catalog.pg_my_temp_schema()",
    ),
    (
        Pin::Lock,
        "pg_locks WHERE locktype OPERATOR(pg_catalog.=) 'advisory' AND pid OPERATOR(pg_catalog.=) pg_catalog.pg_backend_pid()",
    ),
    (Pin::Listen, "pg_listening_channels()"),
    (Pin::Prepare, "pg_prepared_statements WHERE from_sql"),
    (Pin::Cursor, "pg_cursors WHERE is_holdable"),
];

impl Pin {
    /// By the reason of a judgement.
    pub fn of_stored_code(reason: &str) -> Self {
        if reason == pins::ROUTINE {
            Self::Hidden
        } else {
            Self::StoredCode
        }
    }

    const fn bit(self) -> u16 {
        1 << self as u16
    }
}

impl PinSet {
    /// The pins that a statement of these effects makes. Where in doubt there is a pin: a needless one costs a connection, a missing one a wrong
    /// answer.
    pub fn of(effects: Effects) -> Self {
        let made = BY_EFFECT
            .iter()
            .filter(|(effect, _)| effects.intersects(*effect));
        Self(made.fold(0, |all, (_, pin)| all | pin.bit()))
    }

    /// Whether there is none.
    pub fn is_empty(self) -> bool {
        self.0 == 0
    }

    /// Whether this is among them.
    pub fn has(self, pin: Pin) -> bool {
        self.0 & pin.bit() != 0
    }

    /// Whether no reset surely ends what is on the connection.
    pub fn outlive_reset(self) -> bool {
        self.0 & (Pin::Hidden.bit() | Pin::StoredCode.bit() | Pin::User.bit()) != 0
    }

    /// Whether no statement's own text has pinned the session.
    pub fn is_only_stored_code(self) -> bool {
        let unseen = Pin::StoredCode.bit() | Pin::User.bit();
        self.0 & unseen != 0 && self.0 & !(unseen | Pin::Sequence.bit()) == 0
    }

    /// Adds one.
    pub fn add(&mut self, pin: Pin) {
        self.0 |= pin.bit();
    }

    /// Adds others.
    pub fn join(&mut self, others: Self) {
        self.0 |= others.0;
    }

    /// Takes one away.
    pub fn remove(&mut self, pin: Pin) {
        self.0 &= !pin.bit();
    }

    /// A rule for a statement says that the session is to keep its connection (`multiplex=0`), or not any more (1).
    pub fn follow_rule(&mut self, multiplex: Option<Multiplex>) {
        match multiplex {
            Some(Multiplex::Pin) => self.add(Pin::Rule),
            Some(Multiplex::Unpin) => self.remove(Pin::Rule),
            _ => {}
        }
    }

    /// DISCARD ALL ended what lives on the server; a rule's pin stays.
    pub fn discard(&mut self) {
        self.0 &= Pin::Rule.bit();
    }

    /// Whether the connection holds state of the session that would be lost with it. A rule stands for state that nobody can see.
    pub fn hold_state(self) -> bool {
        self.0 & !Pin::Sequence.bit() != 0
    }

    /// A query without rows if all of them, but for a sequence's, are over; `None` = one is there of which no server knows.
    pub fn question(self) -> Option<String> {
        let asked: Vec<_> = ASKED.iter().filter(|(pin, _)| self.has(*pin)).collect();
        let known = asked
            .iter()
            .fold(Pin::Sequence.bit(), |all, (pin, _)| all | pin.bit());
        let parts: Vec<_> = asked
            .iter()
            .map(|(_, rows)| format!("SELECT 1 FROM pg_catalog.{rows}"))
            .collect();
        (self.0 & !known == 0 && !parts.is_empty())
            .then(|| format!("{} LIMIT 1", parts.join(" UNION ALL ")))
    }

    /// There were no rows.
    pub fn remove_asked(&mut self) {
        ASKED.iter().for_each(|(pin, _)| self.remove(*pin));
    }

    /// The names of those that outlast the transaction.
    pub fn names(self) -> impl Iterator<Item = &'static str> + Clone {
        NAMES
            .iter()
            .filter(move |(pin, _)| self.has(*pin) && *pin != Pin::Unread)
            .map(|(_, name)| *name)
    }

    /// Their names, for messages.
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
    fn a_server_is_asked_about_what_it_knows() {
        let mut pins = PinSet::default();
        assert_eq!(pins.question(), None);
        pins.add(Pin::Sequence);
        assert_eq!(pins.question(), None);
        pins.add(Pin::Listen);
        pins.add(Pin::Cursor);
        let question = "SELECT 1 FROM pg_catalog.pg_listening_channels() UNION ALL \
             SELECT 1 FROM pg_catalog.pg_cursors WHERE is_holdable LIMIT 1";
        assert_eq!(pins.question().as_deref(), Some(question));
        pins.add(Pin::Set);
        assert_eq!(pins.question(), None);
        pins.remove(Pin::Set);
        pins.remove_asked();
        assert_eq!(pins.reasons(), "sequence state");
    }
}
