//! The loop under the sessions of both protocols: the one place that waits for a client, its server, signals and the deadline.
//!
//! ```text
//! poll_event: write what a slow peer left ─► server ─► signals ─► client ─► drain ─► deadline
//!      ▲                                        └──────────┴────────┴─ SessionEvent ─► Session::on_event ─► Next::Wait
//!      └──────────────────────────────────────────────────────── Next::Dialogue ─► Session::dialogue, boxed ─┘
//! ```
//! The usual path of a statement is synchronous: `on_event` decides and hands chunks to links, which never wait. What needs several
//! waits in a row (opening a connection, bringing it to the session's state, a change of user) is seldom, and an async function in a box
//! of its own. So a waiting session is one pointer and this poll. It owns no buffer: bytes arrive as a chunk.
//!
//! A query's user time goes mostly into fetching code that the kernel has pushed out of the caches since the last one. That is why what
//! handles errors and rare commands is marked `#[cold]`: it keeps the usual path short and in one piece.

use std::cell::RefCell;
use std::convert::Infallible;
use std::future::{Future, poll_fn};
use std::ops::ControlFlow;
use std::rc::Rc;
use std::task::{Context, Poll};

use quorumsql_config::Protocol;
use quorumsql_io::{Chunk, Link};
use quorumsql_observe::stats::ProtocolCells;
use quorumsql_servers::pool::{Dialect, PooledConnection};

use super::pace::Pace;
use crate::worker::inspect::Inspect;
use crate::worker::session::{SessionEntry, Signal};

/// Bytes that may wait for a client before it is no longer listened to.
pub(super) const BACKLOG: usize = 256 * 1024;

/// A client's session, as the loop sees it.
pub(crate) trait Session: Inspect + 'static {
    /// Its protocol.
    type Dialect: Dialect;

    /// What it waits for now. Asked at each poll: cheap, and changes nothing.
    fn needs(&mut self) -> Needs<'_, Self::Dialect>;

    /// Something has happened. Never waits.
    fn on_event(&mut self, event: SessionEvent) -> Next;

    /// Carries out what [`Next::Dialogue`] was said for; the session knows what that was.
    fn dialogue(&mut self) -> impl Future<Output = Next>;

    /// It has said [`Next::End`].
    fn on_end(&self) {}
}

/// How a session goes on.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[must_use]
pub(crate) enum Next {
    /// It waits for an event.
    Wait,
    /// It has something to do that waits.
    Dialogue,
    /// It is over.
    End,
}

impl From<ControlFlow<Next, Infallible>> for Next {
    #[inline]
    fn from(ControlFlow::Break(next): ControlFlow<Next, Infallible>) -> Self {
        next
    }
}

/// What a session waits for.
pub(crate) struct Needs<'a, D: Dialect> {
    /// Signals, and the deadline, which the session arms.
    pub(crate) entry: &'a SessionEntry,
    /// This worker's counters.
    pub(crate) stats: &'a ProtocolCells,
    /// The client.
    pub(crate) client: &'a mut Link,
    /// What it wants of the client.
    pub(crate) input: Input<'a>,
    /// The server that it listens to, and where its bytes are put, behind those that are kept there.
    pub(crate) server: Option<(&'a mut PooledConnection<D>, &'a mut Option<Chunk>)>,
    /// The server is read though the client is slow: the query cache bounds what piles up.
    pub(crate) reads_ahead: bool,
    /// Nothing runs: a drain may end it.
    pub(crate) may_drain: bool,
}

/// What a session wants of its client.
pub(crate) enum Input<'a> {
    /// Bytes, to be put behind those that are kept here.
    More(&'a mut Option<Chunk>),
    /// To know when it closes; what it says meanwhile waits for the next [`Input::More`].
    Closing,
    /// Nothing: it has closed behind its good-bye, and what it sent before is finished.
    Nothing,
}

/// What happened.
#[derive(Debug)]
pub(crate) enum SessionEvent {
    /// The client sent more, which is where the session wants it.
    Client,
    /// The same of the server.
    Server,
    /// The client closed, or its socket broke. What was kept of it is still there.
    ClientClosed,
    /// The server closed, or its socket broke, for this reason.
    ServerClosed(String),
    /// A slow peer has taken all that was sent to it. Not told if something else happened at the same time.
    Sent,
    /// Told from outside.
    Signal(Signal),
    /// The deadline has passed.
    Deadline,
}

/// Serves a logged-in client to its end.
#[expect(
    clippy::await_holding_refcell_ref,
    reason = "the only other borrower, SessionView, uses try_borrow"
)]
pub(crate) async fn drive<S: Session>(session: Rc<RefCell<S>>, mut pace: Option<Box<Pace>>) {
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
                Box::pin(session.dialogue()).await
            }
            Next::End => return session.borrow().on_end(),
        };
    }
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

/// Inlined, nothing of its `needs` goes through memory.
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
        reads_ahead,
        may_drain,
    } = needs;
    let mut has_sent = false;
    if client.unsent() > 0 {
        has_sent = flush(client, cx);
        entry.log.note_client(!has_sent);
    }
    let mut is_server_slow = false;
    if let Some((server, kept)) = server {
        has_sent |= flush(server.link(), cx);
        is_server_slow = server.link().unsent() > 0;
        // A client that does not read stops its server.
        if (client.unsent() == 0 || reads_ahead)
            && pace.as_mut().is_none_or(|pace| pace.allows(cx))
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
                    if let Some(pace) = pace {
                        pace.spend(count);
                    }
                    SessionEvent::Server
                }
                Err(error) => SessionEvent::ServerClosed(error.to_string()),
            });
        }
    }
    if let Some(signal) = entry.interrupt() {
        return Poll::Ready(SessionEvent::Signal(signal));
    }
    match input {
        Input::Nothing => {}
        Input::Closing => {
            if client.poll_closed(cx).is_ready() {
                return Poll::Ready(SessionEvent::ClientClosed);
            }
        }
        // And a server that does not read stops its client, as a client does that does not read its answers.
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
    entry
        .timer
        .poll_expired(cx)
        .map(|()| SessionEvent::Deadline)
}

/// Writes what the peer has not taken yet; `true` = that was the last of it. A write that fails is told by the read behind it, which may
/// still find the peer's last words.
fn flush(link: &mut Link, cx: &mut Context<'_>) -> bool {
    link.unsent() > 0 && link.poll_sent(cx).is_ready()
}
