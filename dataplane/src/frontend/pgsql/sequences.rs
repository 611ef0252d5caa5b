//! Sequence state (`currval`, `lastval`), which a server connection keeps of whoever made it: a session sees its latest there, or none.
//!
//! Each unit that may take a number leaves a stamp, with the connection and with the session. They are equal only where the session's latest state is.
//! Whatever is no plain read runs on a connection with the session's stamp or none: others forget their state first, in the same write. Where a
//! trigger can look at it out of sight, that is done when the transaction begins. A failed transaction takes no statement of ours,
//! so it is done before a savepoint, too.

use quorumsql_wire::pgsql::backend::TransactionStatus;

use quorumsql_wire::sql::{Effects, StatementClass, Transaction};

use super::PgsqlSession;
use super::mirror::raises_isolation;
use super::run::Unit;
use crate::config::Protocol;
use crate::pool::snapshot::Snapshot;
use crate::rules::Multiplex;

use crate::session::pgsql::pins::Pin;

/// The stamp of a state that several sessions have made.
const MIXED: u64 = u64::MAX;

/// What a session knows of its sequence state.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Sequences {
    /// Its last stamp: its id, and how often it may have taken a number.
    latest: u64,
    /// It has asked for its state: from then on it keeps the connection behind a write, for some statements.
    are_read: bool,
    /// Statements for which it still keeps that connection.
    pinned_for: u32,
}

impl Sequences {
    /// Of a session that begins.
    pub(super) fn of(session: u32) -> Self {
        Self {
            latest: u64::from(session) << 32,
            ..Self::default()
        }
    }

    /// No connection has its latest state any more.
    pub(super) fn discard(&mut self) {
        self.latest += 1;
    }

    /// Whether a connection with this stamp has the session's latest state.
    pub(super) fn are_at(self, stamp: u64) -> bool {
        stamp == self.latest
    }
}

impl PgsqlSession {
    /// Whether a unit ends a failed transaction and may then read another session's numbers.
    #[inline]
    pub(super) fn would_read_foreign_numbers(&self, unit: &Unit) -> bool {
        self.server.as_ref().is_some_and(|server| {
            let stamp = server.conn.state.sequences;
            let reads = Effects::LAST_INSERT_ID | Effects::EXECUTE_TEXT;
            server.conn.status == TransactionStatus::Failed
                && stamp != 0
                && !self.state.sequences.are_at(stamp)
                && (unit.effects.intersects(reads) || unit.pin == Some(Pin::Hidden))
        })
    }

    /// A unit begins: the connection forgets what is not the session's latest if it may look at that, and is stamped if it may take a number.
    pub(super) fn begin_sequences(&mut self, config: &Snapshot, unit: &Unit) {
        const LOOKS: Effects = Effects::CALLS_UNKNOWN
            .with(Effects::NEXTVAL)
            .with(Effects::LAST_INSERT_ID)
            .with(Effects::EXECUTE_TEXT);
        let Some(server) = &mut self.server else {
            return;
        };
        if server.pins.has(Pin::Sequence) {
            self.state.sequences.pinned_for = self.state.sequences.pinned_for.saturating_sub(1);
            if self.state.sequences.pinned_for == 0 {
                server.pins.remove(Pin::Sequence);
            }
        }
        let is_read = matches!(
            unit.class,
            StatementClass::Read
                | StatementClass::LockingRead
                | StatementClass::Neutral
                | StatementClass::Set
                | StatementClass::Empty
        );
        if is_read && !unit.begins && !unit.effects.intersects(LOOKS) {
            return;
        }
        if server.conn.state.sequences != 0
            && !self.state.sequences.are_at(server.conn.state.sequences)
        {
            // The other client may still ask for its number. Within a transaction, a statement of ours would fail or come too early for some.
            let can_wait = match server.conn.status {
                TransactionStatus::Failed => {
                    if !matches!(unit.class, StatementClass::Transaction(_)) {
                        server.conn.state.sequences = MIXED;
                    }
                    true
                }
                _ if unit.effects.intersects(LOOKS) => false,
                _ if unit.class == StatementClass::Transaction(Transaction::Savepoint) => false,
                TransactionStatus::Idle => {
                    let takes_one_snapshot = unit.text.as_deref().is_some_and(raises_isolation);
                    matches!(unit.class, StatementClass::Transaction(_))
                        && unit.is_verified
                        && !unit.may_read_numbers
                        && !takes_one_snapshot
                }
                TransactionStatus::InTransaction => {
                    matches!(
                        unit.class,
                        StatementClass::Transaction(_) | StatementClass::Ddl
                    ) || unit.effects.contains(Effects::TRANSACTION_SETTING)
                }
            };
            if can_wait {
                return;
            }
            server.conn.state.sequences = 0;
            self.send_own_statement("DISCARD SEQUENCES");
        }
        let Some(server) = &mut self.server else {
            return;
        };
        let reads = unit.effects.contains(Effects::LAST_INSERT_ID);
        self.state.sequences.are_read |= reads;
        // What asks for a number may take one, too, by a column's default.
        if matches!(unit.class, StatementClass::Transaction(_)) {
            return;
        }
        self.state.sequences.latest += 1;
        server.conn.state.sequences = self.state.sequences.latest;
        let delay = config
            .variables(Protocol::Pgsql)
            .auto_increment_delay_multiplex;
        let is_asked_for = self.state.sequences.are_read && !reads;
        let is_named = unit.effects.contains(Effects::NEXTVAL)
            && server.conn.status == TransactionStatus::Idle;
        if (is_asked_for || is_named)
            && delay > 0
            && unit.multiplex != Some(Multiplex::AssumeStateless)
        {
            server.pins.add(Pin::Sequence);
            self.state.sequences.pinned_for = delay;
        }
    }
}
