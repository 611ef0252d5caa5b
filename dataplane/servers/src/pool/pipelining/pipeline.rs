//! One connection with the unanswered reads of several sessions.
//!
//! The session of the oldest read receives from the socket until its answer is whole. It then
//! borrows the connection to relay that answer, and wakes the next session as it gives it back. So
//! answers change the connection's state in the order in which the server has sent them.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::rc::Rc;
use std::task::{Context, Poll, Waker, ready};

use quorumsql_config::Protocol;
use quorumsql_io::Chunk;
use quorumsql_io::ticker::micros;
use quorumsql_observe::stats::CloseReason;

use super::{Destination, MAX_REQUEST, Offence, PlainRead, Urgency};
use crate::pool::{Dialect, Holder, Pool, PooledConnection};
use crate::sharing::Basis;

/// The most unanswered reads of a pipeline.
pub(super) const MAX_READS: usize = 8;
/// The most microseconds of work that a read follows.
pub(super) const MAX_WORK: u64 = 500;
/// The longest answer that passes a pipeline.
const MAX_ANSWER: usize = 64 * 1024;

/// The result of [`Dialect::find_answer`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum AnswerEnd {
    /// More bytes are needed.
    Missing,
    /// The answer has this length, and is a result without an error, a warning or a change of state.
    Plain(usize),
    /// The answer has this length, and is not plain.
    Other(usize),
    /// The bytes break the protocol.
    Malformed,
}

/// Why the oldest read gets no answer from its pipeline.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Trouble {
    Lost,
    TooLong,
    NotPlain,
    Stalled,
}

/// A connection that sessions share.
pub(in crate::pool) struct Pipeline<D: Dialect> {
    /// The id of the server's row.
    pub(super) row: u64,
    pool: Rc<Pool<D>>,
    /// Stands for the session while no session has the connection.
    holder: Rc<Holder>,
    /// The verdict on stored code by which all reads are plain.
    basis: Basis,
    /// The tick at which the pipeline opened.
    opened: u64,
    state: RefCell<State<D>>,
}

struct State<D: Dialect> {
    /// `None` while a session has borrowed the connection, and once the pipeline has ended.
    connection: Option<PooledConnection<D>>,
    /// The received bytes that belong to `reads`.
    input: Option<Chunk>,
    /// The unanswered reads, oldest first.
    reads: VecDeque<Entry>,
    /// The number of reads that have taken their answers.
    answered: usize,
    /// The length of the oldest read's answer, once that is whole.
    answer_length: Option<usize>,
    /// When the oldest read began to wait for its answer, by [`micros`]; `None` if it has not had to.
    waiting_since: Option<u64>,
    /// The watchdog's checks since the last answer.
    checks: u8,
    is_broken: bool,
}

struct Entry {
    read: PlainRead,
    bytes: usize,
    parts: u8,
    work: u64,
    waker: Option<Waker>,
}

/// A session's read in a pipeline. Dropping it unanswered breaks the pipeline.
pub struct QueuedRead<D: Dialect> {
    pipeline: Rc<Pipeline<D>>,
    /// The number of reads that the pipeline has taken before this one.
    number: usize,
    /// The read was sent behind an unanswered one.
    has_followed: bool,
    /// Shows the server's row for as long as the read waits.
    holder: Rc<Holder>,
    /// When the read was sent, by [`micros`].
    sent: u64,
}

/// The whole answer to a read.
pub struct Answer<D: Dialect> {
    /// The pipeline's connection, which the session must release or drop before its task yields.
    pub connection: PooledConnection<D>,
    /// The server's bytes.
    pub bytes: Chunk,
    /// The read was sent behind an unanswered one.
    pub has_followed: bool,
}

/// The answers that the connection of a broken pipeline still owes.
pub struct Unanswered {
    input: Option<Chunk>,
    /// For each read, the parts of its answer.
    parts: Vec<u8>,
    /// The verdict on stored code by which the reads were plain.
    pub basis: Basis,
}

impl<D: Dialect> Pipeline<D> {
    pub(super) fn new(connection: &PooledConnection<D>, basis: Basis) -> Rc<Self> {
        Rc::new(Self {
            row: connection.row().id,
            pool: Rc::clone(&connection.pool),
            holder: Rc::default(),
            basis,
            opened: connection.pool.worker.ticker().now(),
            state: RefCell::new(State {
                connection: None,
                input: None,
                reads: VecDeque::with_capacity(MAX_READS),
                answered: 0,
                answer_length: None,
                waiting_since: None,
                checks: 0,
                is_broken: false,
            }),
        })
    }

    pub(super) fn length(&self) -> usize {
        self.state.borrow().reads.len()
    }

    /// Whether `read` may join at `tick`, if the connection `serves` its session.
    pub(super) fn takes(
        &self,
        read: &PlainRead,
        urgency: Urgency,
        tick: u64,
        serves: impl Fn(&PooledConnection<D>) -> bool,
    ) -> bool {
        let state = self.state.borrow();
        let Some(connection) = &state.connection else {
            return false;
        };
        let has_room = state.reads.len() < MAX_READS
            && state.reads.iter().map(|entry| entry.work).sum::<u64>() <= MAX_WORK
            && state.reads.iter().map(|entry| entry.bytes).sum::<usize>() <= MAX_REQUEST;
        let is_first_round = state.answered + state.reads.len() < MAX_READS;
        let is_fair = || !connection.is_wanted() || urgency == Urgency::Invited && is_first_round;
        let may_be_stalled = state.checks > 1;
        has_room
            && !may_be_stalled
            && tick <= self.opened + 1
            && read.basis == self.basis
            && is_fair()
            && serves(connection)
    }

    /// Gives the connection to the session of `holder`.
    pub(super) fn lend(self: &Rc<Self>, holder: &Rc<Holder>) -> Option<PooledConnection<D>> {
        let mut connection = self.state.borrow_mut().connection.take()?.attach(holder);
        connection.destination = Destination::Pipeline(Rc::clone(self));
        connection.link().take_has_sent();
        Some(connection)
    }

    /// Takes the connection, on which `read` has just been sent.
    pub(super) fn push(
        self: Rc<Self>,
        mut connection: PooledConnection<D>,
        read: PlainRead,
        (bytes, parts, work): (usize, u8, u64),
    ) -> QueuedRead<D> {
        connection.destination = Destination::Pool;
        let holder = std::mem::replace(&mut connection.holder, Rc::clone(&self.holder));
        let mut state = self.state.borrow_mut();
        // Only the session of the oldest read goes on with a send that the socket has not taken.
        if connection.link().unsent() > 0 {
            state.wake_oldest();
        }
        state.connection = Some(connection);
        let has_followed = !state.reads.is_empty();
        let number = state.answered + state.reads.len();
        state.reads.push_back(Entry {
            read,
            bytes,
            parts,
            work,
            waker: None,
        });
        drop(state);
        QueuedRead {
            pipeline: self,
            number,
            has_followed,
            holder,
            sent: read.sent,
        }
    }

    /// Takes the connection from a session that has relayed its answer, or has sent nothing.
    pub(super) fn take_back(&self, mut connection: PooledConnection<D>) {
        let mut state = self.state.borrow_mut();
        // The answer to a command that is not in `reads` would go to the wrong session.
        let is_in_step = !connection.link().take_has_sent()
            && (state.input.is_none() || !state.reads.is_empty());
        let is_clean = D::evidence(&mut connection).judge().is_ok();
        if is_in_step && state.reads.is_empty() {
            drop(state);
            self.pool.pipelines.close(self);
            return connection.release();
        }
        if !is_in_step || !is_clean || !connection.may_be_shared() {
            drop(state);
            return self.fail();
        }
        std::mem::replace(&mut connection.holder, Rc::clone(&self.holder)).clear();
        state.connection = Some(connection);
        state.wake_oldest();
    }

    /// Breaks the pipeline. The first session that leaves gets the connection, if there is one.
    #[cold]
    pub(in crate::pool) fn fail(&self) {
        let mut state = self.state.borrow_mut();
        state.is_broken = true;
        let wakers = state.reads.iter().filter_map(|entry| entry.waker.as_ref());
        wakers.for_each(Waker::wake_by_ref);
        self.pool.pipelines.close(self);
    }

    /// Breaks the pipeline because of its oldest read.
    #[cold]
    fn fail_for(&self, trouble: Trouble) {
        let mut state = self.state.borrow_mut();
        if let (Some(connection), Some(oldest)) = (&state.connection, state.reads.front()) {
            let reads = state.reads.len();
            tracing::debug!(server = %connection.address(), ?trouble, reads, "pipelined reads run again alone");
            let offence = match trouble {
                Trouble::TooLong | Trouble::NotPlain => Offence::Answer,
                Trouble::Lost | Trouble::Stalled => Offence::Stall,
            };
            connection.bar(&oldest.read, offence);
        }
        let lost = state.connection.take_if(|_| trouble == Trouble::Lost);
        drop(state);
        if let Some(connection) = lost {
            connection.close(CloseReason::Lost);
        }
        self.fail();
    }

    /// Breaks the pipeline at the third check without an answer. The driver polls the sockets between
    /// two checks, so a pause of the node itself is not taken for a stall.
    pub(super) fn check_progress(&self) {
        let mut state = self.state.borrow_mut();
        state.checks += 1;
        let is_stalled = state.checks > 2;
        drop(state);
        if is_stalled {
            self.fail_for(Trouble::Stalled);
        }
    }
}

impl<D: Dialect> State<D> {
    fn wake_oldest(&self) {
        if let Some(waker) = self.reads.front().and_then(|oldest| oldest.waker.as_ref()) {
            waker.wake_by_ref();
        }
    }
}

/// Receives into `input` until it begins with a whole answer of so many `parts`. Yields its length,
/// and whether it is plain.
fn poll_whole<D: Dialect>(
    connection: &mut PooledConnection<D>,
    input: &mut Option<Chunk>,
    parts: u8,
    cx: &mut Context<'_>,
) -> Poll<Result<(usize, bool), Trouble>> {
    // A failed send shows in the receive.
    if connection.link().unsent() > 0 {
        let _sent = connection.link().poll_sent(cx);
    }
    loop {
        if let Some(bytes) = input {
            match D::find_answer(connection, bytes, parts) {
                AnswerEnd::Plain(length) => return Poll::Ready(Ok((length, true))),
                AnswerEnd::Other(length) => return Poll::Ready(Ok((length, false))),
                AnswerEnd::Malformed => return Poll::Ready(Err(Trouble::Lost)),
                AnswerEnd::Missing if bytes.len() > MAX_ANSWER => {
                    return Poll::Ready(Err(Trouble::TooLong));
                }
                AnswerEnd::Missing => {}
            }
        }
        let Ok(count @ 1..) = ready!(connection.link().poll_recv_more(cx, input)) else {
            return Poll::Ready(Err(Trouble::Lost));
        };
        connection.cells().bytes_recv.add(count as u64);
        if D::PROTOCOL == Protocol::Pgsql {
            connection.traffic().bytes_recv.add(count as u64);
        }
    }
}

impl<D: Dialect> QueuedRead<D> {
    /// Ready once [`Self::take_answer`] has the answer, or the pipeline has broken.
    pub fn poll(&self, cx: &mut Context<'_>) -> Poll<()> {
        let mut guard = self.pipeline.state.borrow_mut();
        let state = &mut *guard;
        if state.is_broken {
            return Poll::Ready(());
        }
        let entry = &mut state.reads[self.number - state.answered];
        if self.number == state.answered {
            // A session has kept the connection beyond its poll, so its bytes are not to be trusted.
            let whole = (state.connection.as_mut()).map_or(Poll::Ready(Err(Trouble::Lost)), |it| {
                poll_whole(it, &mut state.input, entry.parts, cx)
            });
            if let Poll::Ready(whole) = whole {
                state.answer_length = whole.ok().filter(|(_, is_plain)| *is_plain).map(|it| it.0);
                if state.answer_length.is_none() {
                    drop(guard);
                    (self.pipeline).fail_for(whole.err().unwrap_or(Trouble::NotPlain));
                }
                return Poll::Ready(());
            }
            if self.has_followed {
                state.waiting_since.get_or_insert_with(micros);
            }
        }
        entry.waker.get_or_insert_with(|| cx.waker().clone());
        Poll::Pending
    }

    /// The answer for which [`Self::poll`] has just been ready. With `None`, the session must
    /// [leave](Self::leave).
    pub fn take_answer(&self) -> Option<Answer<D>> {
        let mut state = self.pipeline.state.borrow_mut();
        if state.is_broken || self.number != state.answered {
            return None;
        }
        let length = state.answer_length.take()?;
        let bytes = match &mut state.input {
            Some(input) if input.len() > length => {
                let bytes = self.pipeline.pool.worker.chunks().copy_of(&input[..length]);
                input.advance(length);
                bytes
            }
            input => input.take()?,
        };
        let entry = state.reads.pop_front()?;
        state.answered += 1;
        state.checks = 0;
        let delay = (state.waiting_since.take()).map_or(0, |since| micros().saturating_sub(since));
        drop(state);
        let connection = self.pipeline.lend(&self.holder)?;
        connection.note_pipelined(&entry.read, self.has_followed.then_some(delay));
        if self.has_followed {
            self.pipeline
                .pool
                .worker
                .stats(D::PROTOCOL)
                .pipelined
                .add(1);
        }
        Some(Answer {
            connection,
            bytes,
            has_followed: self.has_followed,
        })
    }

    /// Gives the answer up, which breaks the pipeline. The first session to leave gets the
    /// connection, and must discard what that still owes.
    #[cold]
    pub fn leave(self) -> Option<(PooledConnection<D>, Unanswered)> {
        let mut state = self.pipeline.state.borrow_mut();
        let unanswered = Unanswered {
            input: state.input.take(),
            parts: state.reads.iter().map(|entry| entry.parts).collect(),
            basis: self.pipeline.basis,
        };
        Some((state.connection.take()?, unanswered))
    }

    /// The microseconds since the read was sent.
    pub fn age(&self) -> u64 {
        micros().saturating_sub(self.sent)
    }

    /// Looks at the connection, for process lists. `None` if the pipeline has none any more.
    pub fn with_connection<T>(&self, look: impl FnOnce(&PooledConnection<D>) -> T) -> Option<T> {
        self.pipeline.state.borrow().connection.as_ref().map(look)
    }
}

impl<D: Dialect> Drop for QueuedRead<D> {
    fn drop(&mut self) {
        let mut state = self.pipeline.state.borrow_mut();
        if self.number < state.answered {
            return;
        }
        let abandoned = state.connection.take();
        drop(state);
        self.holder.clear();
        self.pipeline.fail();
        drop(abandoned);
    }
}

impl Unanswered {
    /// The number of reads that the server may still run.
    pub fn count(&self) -> usize {
        self.parts.len()
    }

    /// Reads and drops the answers. Returns whether they were plain, so that the connection is clean.
    pub async fn skip<D: Dialect>(mut self, connection: &mut PooledConnection<D>) -> bool {
        let mut are_plain = true;
        for parts in self.parts {
            let whole =
                std::future::poll_fn(|cx| poll_whole(connection, &mut self.input, parts, cx));
            let Ok((length, is_plain)) = whole.await else {
                return false;
            };
            are_plain &= is_plain;
            self.input
                .iter_mut()
                .for_each(|input| input.advance(length));
        }
        are_plain && self.input.is_none_or(|input| input.is_empty())
    }
}
