//! Workers without threads, for tests. All run on the test's thread, and their clocks move only
//! when the test advances them.

use std::future::poll_fn;
use std::net::{TcpListener, TcpStream};
use std::rc::Rc;
use std::sync::Arc;
use std::task::Poll;

use quorumsql_config::{Protocol, RuntimeState};
use quorumsql_io::{Chunk, Link};

use super::session::{SessionGuard, Signal};
use super::{SharedState, WorkerContext};

/// Workers that share one configuration.
pub(crate) struct Workers {
    pub(crate) contexts: Vec<Rc<WorkerContext>>,
}

impl Workers {
    /// Creates `count` workers whose protocol handlers drop the client.
    pub(crate) fn new(count: usize, state: RuntimeState) -> Self {
        let (shared, _inboxes) = SharedState::new(
            super::DataPlaneOptions::of_environment(count, 1),
            state,
            || [Box::new(|_, _, _, _| {}), Box::new(|_, _, _, _| {})],
        );
        let contexts = shared
            .seats
            .iter()
            .map(|seat| WorkerContext::new(Arc::clone(&shared), Arc::clone(seat)))
            .collect();
        Self { contexts }
    }

    /// Moves the clocks of all workers by `ticks` of 100 ms, one by one.
    pub(crate) fn advance(&self, ticks: u64) {
        for ctx in &self.contexts {
            for _ in 0..ticks {
                ctx.on_tick(ctx.ticker().now() + 1);
            }
        }
    }
}

/// Connects a client. Returns the client's link, the worker's link, and the session.
pub(crate) fn client(ctx: &Rc<WorkerContext>, protocol: Protocol) -> (Link, Link, SessionGuard) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let client = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
    let [client, front] = [client, listener.accept().unwrap().0].map(|socket| {
        socket.set_nonblocking(true).unwrap();
        Link::new(socket, ctx.chunks().clone()).unwrap()
    });
    let session = ctx
        .sessions()
        .open(protocol, ctx.shared().seats[ctx.index].take_place());
    (client, front, session)
}

/// The client's next bytes (empty once it has closed), or the signal that ends its session. A drain
/// is reported only after the bytes that were sent before it.
pub(crate) async fn next_bytes(session: &SessionGuard, link: &mut Link) -> Result<Chunk, Signal> {
    poll_fn(|cx| match session.poll_interrupt(cx) {
        Poll::Ready(signal) => Poll::Ready(Err(signal)),
        Poll::Pending => match link.poll_recv(cx) {
            Poll::Ready(chunk) => Poll::Ready(chunk.map_err(|_| Signal::Kill)),
            Poll::Pending if session.is_draining() => Poll::Ready(Err(Signal::Drain)),
            Poll::Pending => Poll::Pending,
        },
    })
    .await
}
