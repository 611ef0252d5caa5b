//! The records of a hold, each in exactly one [`State`], and the transitions between the states.
//!
//! ```text
//! InUse ◄─► Aside ─── verdict has suspects ──► Suspected ─► the session's check, or InUse
//!   │         ├────── verdict has none ──────► pool
//!   │         └─ wanted ─► Cleaning ─────────► pool; Aside again if the server shows state
//!   └─ lost ─► Gone ◄─────────┘
//!               └──── verdict has suspects ──► the session ends
//! ```

use std::sync::Arc;

use quorumsql_observe::stats::CloseReason;
use quorumsql_wire::sql::Risk;

use crate::sharing::View;
use crate::sharing::record::{Finding, Outcome, Record};

/// What the transitions need of a server connection.
pub(super) trait Connection: Sized {
    /// Whether another client waits for the connection.
    fn has_waiter(&self) -> bool;

    /// The argument of [`Record::verdict`].
    fn born(&self) -> u64;

    /// Why the connection must close without a verdict, if it must.
    fn must_close(aside: &mut Aside<Self>, record: &Record) -> Option<CloseReason>;

    fn end(self, end: End);
}

/// How a connection leaves a hold without its session.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum End {
    /// The connection returns to the pool as it is.
    Share,
    /// The connection is reset or, if that cannot clean it, closed.
    Clean,
    Close(CloseReason),
}

/// A connection that its session does not use, and that no other client may get yet.
pub(super) struct Aside<C> {
    pub(super) connection: C,
    /// False for a reader's connection: a session that is pinned there could not write.
    pub(super) may_pin: bool,
    pub(super) shows_state: bool,
}

/// Where the connection of a record is.
enum State<C> {
    /// The session is using the connection. At most one record is in this state.
    InUse,
    Aside(Aside<C>),
    /// The hold's task cleans the connection, or uses it for an errand. At most one record is in
    /// this state.
    Cleaning,
    /// The verdict has found suspects, and the session has not taken the connection yet.
    Suspected(C, Finding),
    /// The connection is closed, or was reset. The records of one catalog are merged.
    Gone,
}

/// The records of one session.
pub(super) struct Records<C> {
    entries: Vec<(Record, State<C>)>,
    /// A connection that is gone had state.
    pub(super) has_lost_state: bool,
}

impl<C: Connection> Records<C> {
    pub(super) fn new() -> Self {
        Self {
            entries: Vec::new(),
            has_lost_state: false,
        }
    }

    /// Takes out the first entry whose state `is_meant`.
    fn remove(&mut self, is_meant: impl Fn(&State<C>) -> bool) -> Option<(Record, State<C>)> {
        let at = self.entries.iter().position(|(_, state)| is_meant(state))?;
        Some(self.entries.remove(at))
    }

    /// The record of the connection in use, which is begun if there is none.
    pub(super) fn in_use(&mut self, view: &View) -> &mut Record {
        let record = self.take_in_use().unwrap_or_else(|| Record::new(view));
        let at = self.entries.len();
        self.entries.push((record, State::InUse));
        &mut self.entries[at].0
    }

    /// Changes the record of the connection in use, and returns whether there is one.
    pub(super) fn change_in_use(&mut self, change: impl FnOnce(&mut Record)) -> bool {
        let mut entries = self.entries.iter_mut();
        let in_use = entries.find(|(_, state)| matches!(state, State::InUse));
        in_use.map(|(record, _)| change(record)).is_some()
    }

    /// Takes out the record of the connection in use, for [`Self::set_aside`] or [`Self::note_gone`].
    pub(super) fn take_in_use(&mut self) -> Option<Record> {
        let (record, _) = self.remove(|state| matches!(state, State::InUse))?;
        Some(record)
    }

    pub(super) fn set_aside(&mut self, record: Record, aside: Aside<C>) {
        self.entries.push((record, State::Aside(aside)));
    }

    pub(super) fn note_gone(&mut self, record: Record) {
        let same = self.entries.iter_mut().find(|(known, state)| {
            matches!(state, State::Gone) && Arc::ptr_eq(&known.database, &record.database)
        });
        match same {
            Some((known, _)) => known.merge(&record),
            None => self.entries.push((record, State::Gone)),
        }
    }

    /// Gives the session back a connection that `serves` its request. A verdict that has come
    /// meanwhile counts again after the request.
    pub(super) fn take_back(&mut self, serves: impl Fn(&C) -> bool) -> Option<C> {
        let is_suspected = |state: &State<C>| matches!(state, State::Suspected(connection, _) if serves(connection));
        let is_aside =
            |state: &State<C>| matches!(state, State::Aside(aside) if serves(&aside.connection));
        let (mut record, state) = self
            .remove(is_suspected)
            .or_else(|| self.remove(is_aside))?;
        let (State::Suspected(connection, _) | State::Aside(Aside { connection, .. })) = state
        else {
            return None;
        };
        self.take_in_use();
        record.kept_until = None;
        self.entries.push((record, State::InUse));
        Some(connection)
    }

    /// Takes out a connection for the session's check.
    pub(super) fn take_suspected(&mut self) -> Option<(C, Finding)> {
        match self.remove(|state| matches!(state, State::Suspected(..)))? {
            (_, State::Suspected(connection, finding)) => Some((connection, finding)),
            _ => None,
        }
    }

    /// Takes out the first connection that is aside and of which others `need` something.
    pub(super) fn begin_cleaning<N>(
        &mut self,
        need: impl Fn(&Record, &Aside<C>) -> Option<N>,
    ) -> Option<(Aside<C>, N)> {
        let (state, need) = self.entries.iter_mut().find_map(|(record, state)| {
            let State::Aside(aside) = &*state else {
                return None;
            };
            need(record, aside).map(|need| (state, need))
        })?;
        match std::mem::replace(state, State::Cleaning) {
            State::Aside(aside) => Some((aside, need)),
            _ => None,
        }
    }

    /// Ends [`Self::begin_cleaning`]. Unless the connection is `kept`, its session has lost it, which
    /// matters only if the connection `may_pin`.
    pub(super) fn end_cleaning(&mut self, kept: Option<Aside<C>>, may_pin: bool) {
        let Some((record, _)) = self.remove(|state| matches!(state, State::Cleaning)) else {
            return;
        };
        match kept {
            Some(aside) => self.set_aside(record, aside),
            None if may_pin => self.note_gone(record),
            None => {}
        }
    }

    /// Applies the verdicts that have come, and closes the connections that cannot wait for theirs.
    #[cold]
    pub(super) fn resolve(&mut self) {
        for (record, state) in std::mem::take(&mut self.entries) {
            match state {
                State::Aside(aside) => self.resolve_aside(record, aside),
                State::Gone => self.resolve_gone(record),
                other => self.entries.push((record, other)),
            }
        }
    }

    fn resolve_aside(&mut self, record: Record, mut aside: Aside<C>) {
        if let Some(reason) = C::must_close(&mut aside, &record) {
            aside.connection.end(End::Close(reason));
            return self.resolve_gone(record);
        }
        match record.verdict(aside.connection.born()) {
            None => self.set_aside(record, aside),
            Some(_) if record.is_kept() => self.set_aside(record, aside),
            // Under endless DDL every verdict is overtaken, and a busy session would never let go.
            Some(Outcome::Found(finding))
                if finding.code.risk() == Risk::None
                    && record.spans_reads()
                    && aside.connection.has_waiter() =>
            {
                aside.connection.end(End::Clean);
            }
            Some(Outcome::Found(finding)) if aside.may_pin => {
                let state = State::Suspected(aside.connection, finding);
                self.entries.push((record, state));
            }
            Some(Outcome::Clean) if !aside.shows_state => aside.connection.end(End::Share),
            Some(_) => aside.connection.end(End::Clean),
        }
    }

    fn resolve_gone(&mut self, record: Record) {
        match record.verdict(u64::MAX) {
            None => self.note_gone(record),
            // Dynamic SQL proves no loss: most of it leaves nothing.
            Some(Outcome::Found(finding)) => {
                self.has_lost_state |= finding.code.risk() > Risk::Dynamic;
            }
            Some(_) => {}
        }
    }

    /// The records whose verdict may still pin the session to their connections.
    pub(super) fn that_may_pin(&self) -> impl Iterator<Item = &Record> {
        self.entries
            .iter()
            .filter_map(|(record, state)| match state {
                State::InUse => Some(record),
                State::Aside(aside) if aside.may_pin => Some(record),
                _ => None,
            })
    }

    pub(super) fn first_aside(&self) -> Option<&Record> {
        let is_aside = |(_, state): &&(Record, State<C>)| matches!(state, State::Aside(_));
        self.entries.iter().find(is_aside).map(|(record, _)| record)
    }

    pub(super) fn suspected(&self) -> impl Iterator<Item = &C> {
        self.entries.iter().filter_map(|(_, state)| match state {
            State::Suspected(connection, _) => Some(connection),
            _ => None,
        })
    }

    /// A record without whose verdict the session runs nothing.
    pub(super) fn awaited(&self) -> Option<&Record> {
        let is_awaited = |record: &Record, state: &State<C>| match state {
            State::Gone | State::Cleaning => true,
            // Under endless DDL, a busy caller would otherwise never let its connection go.
            State::Aside(aside) => {
                aside.connection.has_waiter() && record.has_outlasted_verdict() && !record.is_kept()
            }
            State::InUse | State::Suspected(..) => false,
        };
        let mut entries = self.entries.iter();
        let (record, _) =
            entries.find(|(record, state)| record.has_write && is_awaited(record, state))?;
        Some(record)
    }

    /// Whether the session has nothing more to learn.
    pub(super) fn is_over(&self) -> bool {
        self.entries.is_empty() && !self.has_lost_state
    }
}
