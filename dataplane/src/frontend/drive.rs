//! The event loop of MySQL and PostgreSQL sessions. It waits for the client, the server, signals
//! and the session's deadline.
//!
//! ```text
//! poll_event: write what a slow peer left ─► server ─► signals ─► client ─► drain ─► deadline
//!      ▲                                        └──────────┴────────┴─ SessionEvent ─► Session::on_event ─► Next::Wait
//!      └──────────────────────────────────────────────────────── Next::Dialogue ─► Session::dialogue, boxed ─┘
//! ```
//! The common path of a statement is synchronous: `on_event` decides and hands chunks to links,
//! which never block. Rare work that needs several waits in a row is a *dialogue*, an async
//! function in a box of its own. Examples are opening a connection, applying the session's state to
//! a connection, and a change of user. So the task of a waiting session holds only a pointer and
//! this poll. The task owns no buffer: received bytes arrive as a chunk.
//!
//! Most of a query's user CPU time goes into fetching code that the kernel has evicted from the CPU
//! caches since the previous query. The code for errors and rare commands is therefore marked
//! `#[cold]`, which keeps the common path short and contiguous.

use std::cell::RefCell;
use std::future::{Future, poll_fn};
use std::ops::ControlFlow;
use std::rc::Rc;
use std::task::{Context, Poll};

use quorumsql_config::Protocol;
use quorumsql_io::{Chunk, Link, TICK};
use quorumsql_observe::stats::ProtocolCells;
use quorumsql_servers::pool::pipelining::QueuedRead;
use quorumsql_servers::pool::{Dialect, PooledConnection};

use super::pace::Pace;
use crate::worker::WorkerContext;
use crate::worker::inspect::Inspect;
use crate::worker::moves::Departure;
use crate::worker::session::{SessionGuard, Signal};

/// The number of unsent bytes for a client above which the session stops reading from that client.
pub(super) const BACKLOG: usize = 256 * 1024;

/// The interface through which the event loop drives a client's session.
pub(crate) trait Session: Inspect + 'static {
    /// The session's protocol.
    type Dialect: Dialect;

    /// The sources of events that the session is waiting for. Called at every poll, so it must be
    /// cheap and free of side effects.
    fn needs(&mut self) -> Needs<'_, Self::Dialect>;

    /// Handles an event without blocking.
    fn on_event(&mut self, event: SessionEvent) -> Next;

    /// Runs the dialogue that the session has requested with [`Next::Dialogue`].
    fn dialogue(&mut self) -> impl Future<Output = Next>;

    /// Called after the session has returned [`Next::End`].
    fn on_end(&self) {}

    /// The session's worker.
    fn context(&self) -> &Rc<WorkerContext>;

    /// Whether the session is between two requests, and has no state but what [`Self::leave`] takes
    /// along.
    fn may_move(&self) -> bool;

    /// Sends the session to another worker, which runs a new event loop for it.
    fn leave(self, departure: Departure<'_>);
}

/// The session's instruction to the event loop.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[must_use]
pub(crate) enum Next {
    /// Wait for the next event.
    Wait,
    /// Call [`Session::dialogue`].
    Dialogue,
    /// End the session.
    End,
}

impl From<ControlFlow<Next, !>> for Next {
    #[inline]
    fn from(ControlFlow::Break(next): ControlFlow<Next, !>) -> Self {
        next
    }
}

/// The sources of events that the loop polls for a session.
pub(crate) struct Needs<'a, D: Dialect> {
    /// Delivers signals and the deadline. The session arms the deadline itself.
    pub(crate) entry: &'a SessionGuard,
    /// This worker's counters.
    pub(crate) stats: &'a ProtocolCells,
    /// The client connection.
    pub(crate) client: &'a mut Link,
    /// Whether to read from the client.
    pub(crate) input: Input<'a>,
    /// The server connection to read from, and the buffer to which its bytes are appended.
    pub(crate) server: Option<(&'a mut PooledConnection<D>, &'a mut Option<Chunk>)>,
    /// The session's read, while it waits in a pipeline.
    pub(crate) queued: Option<&'a QueuedRead<D>>,
    /// Read from the server even while the client is slow. The query cache's size limit bounds the
    /// buffered bytes.
    pub(crate) reads_ahead: bool,
    /// The session is idle, so a drain of the node may end it.
    pub(crate) may_drain: bool,
}

/// How the loop watches the client connection.
pub(crate) enum Input<'a> {
    /// Read bytes and append them to this buffer.
    More(&'a mut Option<Chunk>),
    /// Only detect a disconnect. Bytes sent meanwhile are delivered at the next [`Input::More`].
    Closing,
    /// Ignore the client. It has closed after its Terminate message, and the session is finishing
    /// the requests sent before that.
    Nothing,
}

/// An event that the loop reports to a session.
#[derive(Debug)]
pub(crate) enum SessionEvent {
    /// Bytes from the client were appended to the buffer of [`Input::More`].
    Client,
    /// Bytes from the server were appended to the buffer of [`Needs::server`].
    Server,
    /// The read of [`Needs::queued`] has its answer, or its pipeline has broken.
    Pipeline,
    /// The client closed or its socket failed. Bytes already received remain in the buffer.
    ClientClosed,
    /// The server closed or its socket failed, for this reason.
    ServerClosed(String),
    /// A slow peer has accepted all pending output. Not reported if another event occurs in the
    /// same poll.
    Sent,
    /// A signal from outside the session, such as a KILL.
    Signal(Signal),
    /// The deadline has passed.
    Deadline,
}

/// Runs the event loop of a logged-in client until its session ends.
#[expect(
    clippy::await_holding_refcell_ref,
    reason = "the only other borrower, SessionView, uses try_borrow"
)]
pub(crate) async fn drive<S: Session>(mut session: Rc<RefCell<S>>, mut pace: Option<Box<Pace>>) {
    show_to_worker(&session);
    let mut next = Next::Wait;
    loop {
        next = match next {
            Next::Wait => {
                poll_fn(|cx| {
                    let session = &mut *session.borrow_mut();
                    poll_event(session.needs(), &mut pace, cx).map(|event| session.on_event(event))
                })
                .await
            }
            Next::Dialogue => {
                let mut session = session.borrow_mut();
                let summary = session.summary();
                session.needs().entry.view.before_dialogue.set(summary);
                let next = Box::pin(session.dialogue()).await;
                // The dialogue may have consumed the signal of a new turn.
                Pace::follow_turn(&mut pace, session.needs().entry);
                next
            }
            Next::End => return session.borrow().on_end(),
        };
        if session.borrow().context().mover.has_order() && next == Next::Wait && pace.is_none() {
            match move_if_due(session) {
                Some(staying) => session = staying,
                None => return,
            }
        }
    }
}

/// Follows the worker's order to move. Returns the session if it stays.
#[cold]
fn move_if_due<S: Session>(shared: Rc<RefCell<S>>) -> Option<Rc<RefCell<S>>> {
    if !shared.borrow().may_move() {
        return Some(shared);
    }
    let ctx = Rc::clone(shared.borrow().context());
    let departure = {
        let mut session = shared.borrow_mut();
        let Needs { entry, client, .. } = session.needs();
        ctx.depart(entry, client)
    };
    let Some(departure) = departure else {
        return Some(shared);
    };
    // The worker's entry has only a weak pointer.
    Rc::into_inner(shared)?.into_inner().leave(departure);
    None
}

fn show_to_worker<S: Session>(shared: &Rc<RefCell<S>>) {
    let mut session = shared.borrow_mut();
    let Needs { entry, client, .. } = session.needs();
    // A PROXY header may have changed the address during the login.
    entry.view.client.set(*client.peer_addr());
    entry
        .view
        .session
        .get_or_init(|| Rc::<RefCell<S>>::downgrade(shared));
}

/// Polls for the session's next event. Always inlined, so that `needs` is not passed through
/// memory.
#[inline(always)]
pub(super) fn poll_event<D: Dialect>(
    needs: Needs<'_, D>,
    pace: &mut Option<Box<Pace>>,
    cx: &mut Context<'_>,
) -> Poll<SessionEvent> {
    let Needs {
        entry,
        stats,
        client,
        input,
        server,
        queued,
        reads_ahead,
        may_drain,
    } = needs;
    entry.activate();
    let mut has_sent = false;
    if client.unsent() > 0 {
        has_sent = flush(client, cx);
        entry.log.note_client(!has_sent);
    }
    let mut is_server_slow = false;
    if let Some((server, kept)) = server {
        has_sent |= flush(server.link(), cx);
        is_server_slow = server.link().unsent() > 0;
        // Backpressure: do not read from the server while the client has unsent output.
        if (client.unsent() == 0 || reads_ahead)
            && pace.as_mut().is_none_or(|pace| pace.allows(entry, cx))
            && let Poll::Ready(received) = server.link().poll_recv_more(cx, kept)
        {
            return Poll::Ready(match received {
                Ok(0) => {
                    SessionEvent::ServerClosed("server closed the connection unexpectedly".into())
                }
                Ok(count) => {
                    server.cells().bytes_recv.add(count as u64);
                    if D::PROTOCOL == Protocol::Pgsql {
                        server.traffic().bytes_recv.add(count as u64);
                    }
                    if let Some(paced) = pace {
                        paced.spend(count);
                        Pace::follow_turn(pace, entry);
                    }
                    SessionEvent::Server
                }
                Err(error) => SessionEvent::ServerClosed(error.to_string()),
            });
        }
    }
    if queued.is_some_and(|queued| queued.poll(cx).is_ready()) {
        return Poll::Ready(SessionEvent::Pipeline);
    }
    if let Some(signal) = entry.interrupt() {
        Pace::follow_turn(pace, entry);
        return Poll::Ready(SessionEvent::Signal(signal));
    }
    match input {
        Input::Nothing => {}
        Input::Closing => {
            if client.poll_closed(cx).is_ready() {
                return Poll::Ready(SessionEvent::ClientClosed);
            }
        }
        // Backpressure: do not read from the client while its earlier bytes wait for the server, or
        // while the client is not reading its responses.
        Input::More(_) if is_server_slow || client.unsent() > BACKLOG => {}
        Input::More(kept) => {
            if let Poll::Ready(received) = client.poll_recv_more(cx, kept) {
                return Poll::Ready(received.ok().filter(|count| *count > 0).map_or(
                    SessionEvent::ClientClosed,
                    |count| {
                        stats.bytes_recv.add(count as u64);
                        SessionEvent::Client
                    },
                ));
            }
        }
    }
    if has_sent {
        return Poll::Ready(SessionEvent::Sent);
    }
    if may_drain && entry.is_draining() {
        return Poll::Ready(SessionEvent::Signal(Signal::Drain));
    }
    entry.timer.poll_expired(cx).map(|()| on_deadline(entry))
}

/// A commit whose answer a drain has delayed gets time to read that answer, before it times out.
#[cold]
fn on_deadline(entry: &SessionGuard) -> SessionEvent {
    if entry.end_delay() {
        entry.timer.arm(TICK);
        return SessionEvent::Sent;
    }
    SessionEvent::Deadline
}

/// Writes pending output, and returns `true` if that has emptied the queue. A write error is
/// reported by the following read, which may still receive the peer's last message.
fn flush(link: &mut Link, cx: &mut Context<'_>) -> bool {
    link.unsent() > 0 && link.poll_sent(cx).is_ready()
}
