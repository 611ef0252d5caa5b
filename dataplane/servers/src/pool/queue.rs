//! Whose turn it is at a server's limit. Pure: no sockets, no threads, no clock.
//!
//! Waiters of all workers stand in one order of arrival, in a line for each kind of connection
//! (user, database). A connection goes to the first waiter that it fits. It is closed only for a
//! waiter that it does not fit, and that no other connection will serve soon: a login costs a
//! server as much as a hundred short statements.
//!
//! Fairness is counted in turns, one for each waiter that is served. A waiter is due when all who
//! were there before it could have had theirs, and late by the turns that others get after that.

use std::collections::VecDeque;

use quorumsql_config::intern::HashedMap;

/// Ticks after which a wait is long, or an idle connection cold. The clocks of two workers may be
/// one tick apart.
pub(super) const LONG: u64 = 2;
/// Most later arrivals that pass a waiter so that connections stay with their workers.
const NEAR_SLACK: u64 = 32;
/// Turns by which a waiter may be late in a short queue before a connection is closed for it.
const CLOSE_SLACK: u64 = 32;
/// Waiters of a line that are asked whether a connection fits them.
const ASKED: usize = 64;

/// The waiters of one server's row. `W` is what the pool keeps of each.
#[derive(Debug)]
pub(super) struct Queue<W> {
    /// None is empty.
    lines: Vec<Line<W>>,
    /// By kind.
    shares: HashedMap<Share>,
    len: u64,
    turns: u64,
    tickets: u64,
}

#[derive(Debug)]
struct Line<W> {
    kind: u64,
    waiters: VecDeque<Waiter<W>>,
    /// Turn and tick at which a connection was last closed because this line was late.
    favoured: Option<(u64, u64)>,
}

/// The connections of one kind.
#[derive(Debug, Default)]
struct Share {
    connections: u64,
    /// Waiting for one of them was in vain, and none has gone to a waiter since: they are pinned.
    is_stuck: bool,
}

/// One who waits.
#[derive(Debug)]
pub(super) struct Waiter<W> {
    pub(super) kind: u64,
    pub(super) ticket: u64,
    pub(super) worker: usize,
    pub(super) wish: W,
    /// Tick of its arrival.
    since: u64,
    /// The turn that is its own in the order of arrival.
    due: u64,
}

/// A connection that its worker can spare.
#[derive(Clone, Copy, Debug)]
pub(super) struct Spare {
    pub(super) kind: u64,
    pub(super) worker: usize,
    /// The present.
    pub(super) tick: u64,
    pub(super) state: SpareState,
}

/// For whom a spare connection may be closed.
#[derive(Clone, Copy, Debug)]
pub(super) enum SpareState {
    /// A session has just given it back: for a waiter that is very late.
    Returned,
    /// It is idle, and others may fit better: for nobody.
    Idle,
    /// It is idle, and no idle connection of its worker fits a waiter: for one that has no prospect.
    Unwanted {
        /// No session has used it for [`LONG`].
        is_cold: bool,
        /// All other workers have offered their idle connections.
        is_last_offer: bool,
        /// Idle connections of the row, on all workers.
        idle: u64,
    },
}

/// What becomes of a spare connection.
#[derive(Debug)]
pub(super) enum Turn<W> {
    /// This waiter gets it.
    Connection(Waiter<W>),
    /// It is closed, and this waiter opens another.
    Slot(Waiter<W>),
}

impl<W> Default for Queue<W> {
    fn default() -> Self {
        Self {
            lines: Vec::new(),
            shares: HashedMap::default(),
            len: 0,
            turns: 0,
            tickets: 0,
        }
    }
}

impl<W> Queue<W> {
    pub(super) fn len(&self) -> u64 {
        self.len
    }

    pub(super) fn connections(&self, kind: u64) -> u64 {
        self.shares.get(&kind).map_or(0, |share| share.connections)
    }

    /// A connection of this kind is being opened.
    pub(super) fn add_connection(&mut self, kind: u64) {
        self.shares.entry(kind).or_default().connections += 1;
    }

    /// One has ended.
    pub(super) fn remove_connection(&mut self, kind: u64) {
        if let Some(share) = self.shares.get_mut(&kind) {
            share.connections -= 1;
            if share.connections == 0 {
                self.shares.remove(&kind);
            }
        }
    }

    /// Adds a waiter; returns its ticket.
    pub(super) fn join(&mut self, kind: u64, worker: usize, tick: u64, wish: W) -> u64 {
        let line = self.line_of(kind).unwrap_or_else(|| {
            self.lines.push(Line {
                kind,
                waiters: VecDeque::new(),
                favoured: None,
            });
            self.lines.len() - 1
        });
        self.tickets += 1;
        self.lines[line].waiters.push_back(Waiter {
            kind,
            ticket: self.tickets,
            worker,
            wish,
            since: tick,
            due: self.turns + self.len,
        });
        self.len += 1;
        self.tickets
    }

    /// Takes out one who gives up; `None` = it has had its turn.
    pub(super) fn leave(&mut self, kind: u64, ticket: u64) -> Option<Waiter<W>> {
        let line = self.line_of(kind)?;
        let waiters = &self.lines[line].waiters;
        let place = waiters.binary_search_by_key(&ticket, |waiter| waiter.ticket);
        self.remove(line, place.ok()?)
    }

    /// Takes out all.
    pub(super) fn dismiss(&mut self) -> Vec<Waiter<W>> {
        self.len = 0;
        self.lines.drain(..).flat_map(|line| line.waiters).collect()
    }

    /// Whose turn it is for a free slot.
    pub(super) fn next(&mut self) -> Option<Waiter<W>> {
        let line = self.first_line(|_| true)?;
        self.serve(line, 0)
    }

    /// Whose turn it is for a connection; `None` = it stays idle.
    pub(super) fn offer(&mut self, spare: Spare, fits: impl Fn(&W) -> bool) -> Option<Turn<W>> {
        let fitting = self.line_of(spare.kind).and_then(|line| {
            let mut waiters = self.lines[line].waiters.iter().take(ASKED);
            Some((line, waiters.position(|waiter| fits(&waiter.wish))?))
        });
        // Not all can be late, so there is a kind whose connections are taken.
        let is_needed =
            fitting.is_some_and(|(line, first)| self.turns > self.lines[line].waiters[first].due);
        if matches!(spare.state, SpareState::Returned)
            && !is_needed
            && let Some(line) = self.first_line(|line| self.is_overdue(line, spare.tick))
        {
            self.lines[line].favoured = Some((self.turns, spare.tick));
            return self.serve(line, 0).map(Turn::Slot);
        }
        if let Some((line, first)) = fitting {
            let place = self.lines[line].nearest(first, spare.worker, fits);
            self.set_stuck(spare.kind, false);
            return self.serve(line, place).map(Turn::Connection);
        }
        let line = self.first_line(|line| self.has_no_prospect(line, spare))?;
        let Line { kind, waiters, .. } = &self.lines[line];
        if has_waited_long(&waiters[0], spare.tick) {
            self.set_stuck(*kind, true);
        }
        self.serve(line, 0).map(Turn::Slot)
    }

    /// Whether the first of a line has waited twice as many turns as the queue is long. The line
    /// gains one connection at a time, so that the shares of the kinds settle and do not swing.
    fn is_overdue(&self, line: &Line<W>, now: u64) -> bool {
        let first = &line.waiters[0];
        let slack = if has_waited_long(first, now) {
            self.len
        } else {
            self.len.max(CLOSE_SLACK)
        };
        let has_settled =
            |(turn, tick): (u64, u64)| self.turns >= turn + slack || now >= tick + LONG;
        let has_none = !self.shares.contains_key(&line.kind);
        self.turns > first.due + slack && (has_none || line.favoured.is_none_or(has_settled))
    }

    /// Whether an idle connection that fits nobody is closed for the first of a line. Under load it
    /// is idle only for a moment, and one that fits comes back as soon.
    fn has_no_prospect(&self, line: &Line<W>, spare: Spare) -> bool {
        let SpareState::Unwanted {
            is_cold,
            is_last_offer,
            idle,
        } = spare.state
        else {
            return false;
        };
        let Some(share) = self.shares.get(&line.kind) else {
            return true;
        };
        let may_all_be_idle = line.kind == spare.kind && share.connections <= idle;
        has_waited_long(&line.waiters[0], spare.tick)
            || is_last_offer && (is_cold || share.is_stuck || may_all_be_idle)
    }

    fn set_stuck(&mut self, kind: u64, is_stuck: bool) {
        if let Some(share) = self.shares.get_mut(&kind) {
            share.is_stuck = is_stuck;
        }
    }

    fn line_of(&self, kind: u64) -> Option<usize> {
        self.lines.iter().position(|line| line.kind == kind)
    }

    /// Of the `wanted` lines, the one whose first waiter came first.
    fn first_line(&self, wanted: impl Fn(&Line<W>) -> bool) -> Option<usize> {
        (0..self.lines.len())
            .filter(|line| wanted(&self.lines[*line]))
            .min_by_key(|line| self.lines[*line].waiters[0].ticket)
    }

    fn serve(&mut self, line: usize, place: usize) -> Option<Waiter<W>> {
        self.turns += 1;
        self.remove(line, place)
    }

    fn remove(&mut self, line: usize, place: usize) -> Option<Waiter<W>> {
        let waiter = self.lines[line].waiters.remove(place)?;
        if self.lines[line].waiters.is_empty() {
            self.lines.swap_remove(line);
        }
        self.len -= 1;
        Some(waiter)
    }
}

impl<W> Line<W> {
    /// The place of a waiter of `worker`, which spares the connection a move, if it came soon after
    /// the `first` that the connection fits; else that one's.
    fn nearest(&self, first: usize, worker: usize, fits: impl Fn(&W) -> bool) -> usize {
        let last = self.waiters[first].ticket + (self.waiters.len() as u64 / 2).min(NEAR_SLACK);
        let near = self
            .waiters
            .range(first..)
            .take_while(|waiter| waiter.ticket <= last)
            .position(|waiter| waiter.worker == worker && fits(&waiter.wish));
        first + near.unwrap_or(0)
    }
}

fn has_waited_long<W>(waiter: &Waiter<W>, now: u64) -> bool {
    now >= waiter.since + LONG
}
