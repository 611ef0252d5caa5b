//! Moves sessions between workers. [`super::placement`] decides where to; a session moves right
//! after a statement, if it then holds nothing of its worker.
//!
//! ```text
//! tick ─► Mover: an order ─► a session falls idle ─► depart ─► Departure::send ─► inbox ─► arrive
//! ```
//! A question to all workers, such as a KILL or a process list, must meet each session exactly once.
//! So no session departs while one is open (`SharedState::questions`), and a later question stands
//! behind the session in its new worker's inbox.

use std::any::Any;
use std::cell::{Cell, RefCell};
use std::rc::Rc;

use quorumsql_io::{DetachedLink, Link, Unwatched};
use tokio::sync::{RwLockWriteGuard, mpsc};

use super::placement::{self, SETTLE_TICKS};
use super::runtime::{Message, SessionPlace};
use super::session::{DetachedEntry, SessionEntry, SessionGuard};
use super::{Handler, WorkerContext};

/// The most sessions that one order packs. Packing is not urgent, and its work must not look like
/// an overload.
const MAX_PACKED: usize = 256;
/// A session with more prepared statements, or more bytes of them, stays: the copy would stall both
/// workers.
const MAX_PREPARED: (usize, usize) = (1_000, 1 << 20);

/// Continues a session on its new worker. The last argument is the state that the sessions of its
/// protocol share there.
pub(crate) type Resume = Box<dyn FnOnce(Link, SessionGuard, Rc<WorkerContext>, Rc<dyn Any>) + Send>;

/// One worker's order to its sessions to move. An order lasts one tick.
#[derive(Default)]
pub(crate) struct Mover {
    /// The number of sessions that the order still concerns.
    left: Cell<usize>,
    shares: RefCell<Vec<Share>>,
    /// The first tick at which sessions may be spread again.
    next_spread: Cell<u64>,
}

/// A worker's part in an order, for smooth weighted round-robin.
struct Share {
    worker: usize,
    weight: i64,
    credit: i64,
}

/// The right to send one session away. The session's link is no longer watched.
pub(crate) struct Departure<'a> {
    socket: Unwatched,
    place: SessionPlace,
    inbox: mpsc::Permit<'a, Message>,
    _no_questions: RwLockWriteGuard<'a, ()>,
}

/// A session on its way to another worker.
pub(crate) struct MovingSession {
    link: DetachedLink,
    entry: DetachedEntry,
    place: SessionPlace,
    resume: Resume,
}

/// Whether prepared statements of these lengths are few and small enough to move.
pub(crate) fn are_movable(lengths: impl ExactSizeIterator<Item = usize>) -> bool {
    lengths.len() <= MAX_PREPARED.0 && lengths.sum::<usize>() <= MAX_PREPARED.1
}

impl Mover {
    #[inline]
    pub(crate) fn has_order(&self) -> bool {
        self.left.get() > 0
    }

    /// Deals up to `sessions` among workers by their weights.
    pub(crate) fn order(&self, shares: &[(usize, u32)], sessions: usize) {
        let share = |&(worker, weight): &(usize, u32)| Share {
            worker,
            weight: weight.into(),
            credit: 0,
        };
        self.shares.replace(shares.iter().map(share).collect());
        self.left.set(sessions);
    }

    /// The worker for the next session.
    fn deal(&self) -> Option<usize> {
        self.left.set(self.left.get().checked_sub(1)?);
        let shares = &mut *self.shares.borrow_mut();
        let mut total = 0;
        for share in shares.iter_mut() {
            share.credit += share.weight;
            total += share.weight;
        }
        let next = shares.iter_mut().min_by_key(|share| -share.credit)?;
        next.credit -= total;
        Some(next.worker)
    }
}

impl WorkerContext {
    /// Ends the last order, and gives a new one if the workers' loads call for it.
    pub(super) fn balance(&self) {
        if self.shared.pack_clients == 0 {
            return;
        }
        let mover = &self.mover;
        let tick = self.ticker().now();
        mover.left.set(0);
        let all: Vec<_> = self.shared.seats.iter().map(|seat| seat.usage()).collect();
        let shares = placement::spread_shares(self.index, &all);
        if !shares.is_empty() && tick >= mover.next_spread.get() {
            mover.next_spread.set(tick + 1 + SETTLE_TICKS);
            mover.order(&shares, usize::MAX);
        } else if let Some(target) = placement::pack_target(self.index, &all, tick) {
            mover.order(&[(target, 1)], MAX_PACKED);
        }
    }

    /// Begins the move of a session that holds nothing in its protocol, if the order concerns it.
    /// On `None` the session goes on here.
    pub(crate) fn depart(&self, entry: &SessionEntry, client: &Link) -> Option<Departure<'_>> {
        let now = self.ticker().now();
        if !entry.may_move(now) {
            return None;
        }
        entry.stays_until.set(now + 1);
        let target = self.mover.deal().filter(|target| *target != self.index)?;
        let seat = &self.shared.seats[target];
        let no_questions = self.shared.questions.try_write().ok()?;
        let inbox = seat.inbox.try_reserve().ok()?;
        // Count the session on its new worker first, so that a drain that begins now cannot
        // overlook it.
        let place = seat.take_place();
        if self.shared.drain().is_some() {
            return None;
        }
        Some(Departure {
            socket: client.unwatch(quorumsql_descriptors::Share::Client).ok()?,
            place,
            inbox,
            _no_questions: no_questions,
        })
    }
}

impl Departure<'_> {
    /// Sends the session, with the link that [`WorkerContext::depart`] was given.
    pub(crate) fn send(self, client: Link, session: SessionGuard, resume: Resume) {
        self.inbox.send(Message::Arrive(Box::new(MovingSession {
            link: client.detach_with(self.socket),
            entry: session.detach(),
            place: self.place,
            resume,
        })));
    }
}

impl MovingSession {
    /// Continues the session on this worker.
    pub(super) fn arrive(self, ctx: &Rc<WorkerContext>, handlers: &[Handler; 2]) {
        let session = ctx.sessions().attach(&self.entry, self.place);
        let handler = &handlers[session.protocol().index()];
        match self.link.attach(ctx.chunks().clone()) {
            Ok(link) => handler(link, session, Rc::clone(ctx), Some(self.resume)),
            Err(error) => tracing::warn!(
                session.id = session.id(),
                %error,
                "session ends: its new worker cannot watch its socket"
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_order_deals_sessions_by_weight_and_the_first_one_stays() {
        let mover = Mover::default();
        mover.order(&[(3, 2), (0, 2), (1, 0), (2, 1)], 6);
        let dealt: Vec<_> = std::iter::from_fn(|| mover.deal()).collect();
        assert_eq!(dealt, [3, 0, 2, 3, 0, 3]);
        assert!(!mover.has_order());
    }
}
