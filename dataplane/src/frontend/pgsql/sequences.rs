//! Sequence state (`currval`, `lastval`), which a server connection keeps of whoever made it: a session sees its latest there, or none.
//!
//! Each unit that may take a number leaves a stamp, with the connection and with the session. They are equal only where the session's latest state is.
//! Whatever is no plain read runs on a connection with the session's stamp or none: others forget their state first, in the same write. So does
//! each transaction, from its first statement on: later, our statement could take its snapshot too early, or be refused because it has failed.

use quorumsql_config::Protocol;
use quorumsql_config::rules::Multiplex;
use quorumsql_servers::pins::pgsql::Pin;
use quorumsql_servers::pool::snapshot::Snapshot;
use quorumsql_wire::pgsql::backend::TransactionStatus;
use quorumsql_wire::sql::{Effects, StatementClass};

use super::PgsqlSession;
use super::begin::plain_end;
use super::mirror::raises_isolation;
use super::run::Unit;

/// A server that reports this parameter knows `COMMIT AND CHAIN`.
const SINCE_VERSION_14: &str = "in_hot_standby";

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

impl Unit {
    fn only_begins(&self) -> bool {
        self.begins && matches!(self.class, StatementClass::Transaction(_))
    }

    fn only_ends(&self) -> bool {
        self.text.as_deref().and_then(plain_end).is_some()
    }

    fn takes_snapshot(&self) -> bool {
        use StatementClass::{LockingRead, Read, Write};
        matches!(self.class, Read | LockingRead | Write)
    }
}

impl PgsqlSession {
    /// Makes the connection forget the numbers that are not the session's latest; `false` = it has none.
    pub(super) fn discard_foreign_numbers(&mut self) -> bool {
        let Some(server) = &mut self.server else {
            return false;
        };
        let stamp = server.conn.state.sequences;
        let discards = stamp != 0 && !self.state.sequences.are_at(stamp);
        if discards {
            server.conn.state.sequences = 0;
            self.send_own_statement("DISCARD SEQUENCES");
        }
        discards
    }

    /// Prepares a transaction that has had only its BEGIN for a `first` statement that expects it
    /// to have no snapshot, such as SET TRANSACTION. Our DISCARD takes one, so the transaction
    /// begins anew. `true` = the statement waits for that.
    #[inline]
    pub(super) fn begin_without_foreign_numbers(&mut self, first: &Unit) -> bool {
        let is_empty = self.server.as_ref().is_some_and(|server| {
            server.conn.status == TransactionStatus::InTransaction && server.unit.only_begins()
        });
        let begins_anew = is_empty
            && !first.takes_snapshot()
            && !first.only_ends()
            && self.discard_foreign_numbers();
        if begins_anew {
            self.send_own_statement("COMMIT AND CHAIN");
        }
        begins_anew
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
        let uses_sequences = unit.effects.intersects(LOOKS)
            || !is_read && !matches!(unit.class, StatementClass::Transaction(_));
        match server.conn.status {
            TransactionStatus::Idle if uses_sequences || unit.begins => {
                // The client before may still ask for its number, so an empty transaction leaves it.
                let can_wait = unit.only_begins()
                    && self.begin.is_none()
                    && !unit.text.as_deref().is_some_and(raises_isolation)
                    && server.conn.state.reported(SINCE_VERSION_14).is_some();
                if !can_wait {
                    self.discard_foreign_numbers();
                }
            }
            TransactionStatus::InTransaction if !unit.only_ends() => {
                self.discard_foreign_numbers();
            }
            _ => {}
        }
        if !uses_sequences {
            return;
        }
        let Some(server) = &mut self.server else {
            return;
        };
        let reads = unit.effects.contains(Effects::LAST_INSERT_ID);
        self.state.sequences.are_read |= reads;
        // What asks for a number may take one, too, by a column's default.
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
