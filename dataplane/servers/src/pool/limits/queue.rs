//! The wait queue at a connection limit: decides which waiter gets a free connection
//! or slot. The logic is pure, without sockets, threads or a clock.
//!
//! Waiters of all workers are numbered in order of arrival, and stand in one *line* for each kind
//! of connection (the hash of the pool key). A free connection goes to the first waiter that can
//! use it. The connection is closed to make room for another waiter only if no other connection
//! will serve that waiter soon: a login costs a server as much as a hundred short statements.
//!
//! Fairness is measured in *turns*: serving one waiter is one turn. A waiter is *due* once there
//! have been as many turns as it had waiters ahead of it, and *late* by each turn after that.

use std::collections::VecDeque;

use quorumsql_config::intern::HashedMap;

/// Ticks after which a wait counts as long, or an idle connection as cold. One tick is too few,
/// because the clocks of two workers may differ by that much.
pub(crate) const LONG_TICKS: u64 = 2;
/// Most later arrivals that may overtake a waiter so that a connection stays on its worker.
const MAX_OVERTAKES: u64 = 32;
/// Turns by which a waiter may be late in a short queue before a connection is closed for it.
const CLOSE_SLACK: u64 = 32;
/// Most waiters of a line that are checked for whether a connection fits them.
const MAX_CHECKED: usize = 64;

/// The waiters at one limit. `W` is the pool's data about each waiter.
#[derive(Debug)]
pub(crate) struct Queue<W> {
    /// Empty lines are removed.
    lines: Vec<Line<W>>,
    /// By kind.
    shares: HashedMap<Share>,
    len: u64,
    turns: u64,
    tickets: u64,
    /// The tick at which the last waiter arrived.
    last_arrival: Option<u64>,
}

#[derive(Debug)]
struct Line<W> {
    kind: u64,
    waiters: VecDeque<Waiter<W>>,
    /// The turn and tick at which a connection was last closed because this line was late.
    favoured: Option<(u64, u64)>,
}

/// The limit's connections of one kind.
#[derive(Debug, Default)]
struct Share {
    connections: u64,
    /// These connections seem to be pinned: a waiter has waited for them in vain, and none has gone
    /// to a waiter since.
    is_stuck: bool,
}

/// A session that waits for a connection.
#[derive(Debug)]
pub(crate) struct Waiter<W> {
    pub(crate) kind: u64,
    pub(crate) ticket: u64,
    pub(crate) worker: usize,
    pub(crate) entry: W,
    /// The tick at which the waiter arrived.
    since: u64,
    /// The turn at which strict order of arrival would serve the waiter.
    due: u64,
}

/// A free connection that a worker offers to the queue.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Spare {
    pub(crate) kind: u64,
    pub(crate) worker: usize,
    /// The current tick.
    pub(crate) tick: u64,
    pub(crate) state: SpareState,
}

/// The state of a free connection, which determines for whom it may be closed.
#[derive(Clone, Copy, Debug)]
pub(crate) enum SpareState {
    /// A session has just released the connection, which may be closed for a very late waiter.
    Returned,
    /// The connection is idle and stays open, because the worker may have others that fit better.
    Idle,
    /// None of the worker's idle connections fits a waiter. This connection may be closed for a
    /// waiter that no other connection will serve soon.
    Unwanted {
        /// No session has used the connection for [`LONG_TICKS`] ticks.
        is_cold: bool,
        /// All other workers have offered their idle connections.
        is_last_offer: bool,
        /// The number of the row's idle connections on all workers.
        idle: u64,
    },
}

/// The queue's decision about a free connection.
#[derive(Debug)]
pub(crate) enum Turn<W> {
    /// This waiter gets the connection.
    Connection(Waiter<W>),
    /// The connection is closed, and this waiter gets its slot to open another.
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
            last_arrival: None,
        }
    }
}

impl<W> Queue<W> {
    pub(crate) fn len(&self) -> u64 {
        self.len
    }

    pub(crate) fn connections(&self, kind: u64) -> u64 {
        self.shares.get(&kind).map_or(0, |share| share.connections)
    }

    /// The first waiter for each kind of connection.
    pub(crate) fn first_waiters(&self) -> impl Iterator<Item = &Waiter<W>> {
        self.lines.iter().map(|line| &line.waiters[0])
    }

    pub(crate) fn last_arrival(&self) -> Option<u64> {
        self.last_arrival
    }

    /// Counts a connection of this kind that is being opened.
    pub(crate) fn add_connection(&mut self, kind: u64) {
        self.shares.entry(kind).or_default().connections += 1;
    }

    /// Stops counting a connection of this kind.
    pub(crate) fn remove_connection(&mut self, kind: u64) {
        if let Some(share) = self.shares.get_mut(&kind) {
            share.connections -= 1;
            if share.connections == 0 {
                self.shares.remove(&kind);
            }
        }
    }

    /// Adds a waiter; returns its ticket.
    pub(crate) fn join(&mut self, kind: u64, worker: usize, tick: u64, entry: W) -> u64 {
        let line = self.line_of(kind).unwrap_or_else(|| {
            self.lines.push(Line {
                kind,
                waiters: VecDeque::new(),
                favoured: None,
            });
            self.lines.len() - 1
        });
        self.tickets += 1;
        self.last_arrival = Some(tick);
        self.lines[line].waiters.push_back(Waiter {
            kind,
            ticket: self.tickets,
            worker,
            entry,
            since: tick,
            due: self.turns + self.len,
        });
        self.len += 1;
        self.tickets
    }

    /// Removes a waiter that gives up. Returns `None` if it is no longer in the queue.
    pub(crate) fn leave(&mut self, kind: u64, ticket: u64) -> Option<Waiter<W>> {
        let line = self.line_of(kind)?;
        let waiters = &self.lines[line].waiters;
        let place = waiters.binary_search_by_key(&ticket, |waiter| waiter.ticket);
        self.remove(line, place.ok()?)
    }

    /// Removes all waiters.
    pub(crate) fn dismiss(&mut self) -> Vec<Waiter<W>> {
        self.len = 0;
        self.lines.drain(..).flat_map(|line| line.waiters).collect()
    }

    /// Removes the longest-waiting waiter, which gets a free slot.
    pub(crate) fn next(&mut self) -> Option<Waiter<W>> {
        let line = self.first_line(|_| true)?;
        self.serve(line, 0)
    }

    /// Counts a turn in which a connection went to a waiter at another limit. Otherwise a user who
    /// keeps a `pool_size` busy would never have to give a connection up to this queue.
    pub(crate) fn pass_over(&mut self) {
        self.turns += 1;
    }

    /// Decides which waiter gets a free connection or its slot. On `None`, the connection stays
    /// idle.
    pub(crate) fn offer(&mut self, spare: Spare, fits: impl Fn(&W) -> bool) -> Option<Turn<W>> {
        let fitting = self.line_of(spare.kind).and_then(|line| {
            let mut waiters = self.lines[line].waiters.iter().take(MAX_CHECKED);
            Some((line, waiters.position(|waiter| fits(&waiter.entry))?))
        });
        // Keep the connection for its own kind if that waiter is late. Not all waiters can be late,
        // so some other kind will give up a connection.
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

    /// Whether a line's first waiter has waited about twice as many turns as the queue is long. A
    /// line gains one connection at a time, so that the kinds' shares settle instead of
    /// oscillating.
    fn is_overdue(&self, line: &Line<W>, now: u64) -> bool {
        let first = &line.waiters[0];
        let slack = if has_waited_long(first, now) {
            self.len
        } else {
            self.len.max(CLOSE_SLACK)
        };
        let has_settled =
            |(turn, tick): (u64, u64)| self.turns >= turn + slack || now >= tick + LONG_TICKS;
        let has_none = !self.shares.contains_key(&line.kind);
        self.turns > first.due + slack && (has_none || line.favoured.is_none_or(has_settled))
    }

    /// Whether to close an idle connection that fits no waiter, to make room for this line's first
    /// waiter. Under load that is rarely worthwhile: the connection is idle only for a moment, and
    /// one that fits is released just as soon.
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

    /// The `wanted` line whose first waiter arrived earliest.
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
    /// The index of the waiter to serve. A waiter on `worker` that arrived soon after `first` is
    /// preferred, because the connection then need not move to another worker.
    fn nearest(&self, first: usize, worker: usize, fits: impl Fn(&W) -> bool) -> usize {
        let last = self.waiters[first].ticket + (self.waiters.len() as u64 / 2).min(MAX_OVERTAKES);
        let near = self
            .waiters
            .range(first..)
            .take_while(|waiter| waiter.ticket <= last)
            .position(|waiter| waiter.worker == worker && fits(&waiter.entry));
        first + near.unwrap_or(0)
    }
}

fn has_waited_long<W>(waiter: &Waiter<W>, now: u64) -> bool {
    now >= waiter.since + LONG_TICKS
}
