//! Workers without threads for tests: the test's own thread is all of them, and the clock moves when the test says so.

use std::future::{Future, poll_fn};
use std::io::Write as _;
use std::net::{TcpListener, TcpStream};
use std::os::unix::net::UnixStream;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use quorumsql_io::driver::{Driver, DriverKind};
use quorumsql_io::{Chunk, ChunkPool, Link};
use tokio::sync::mpsc;

use super::session::{SessionGuard, Signal};
use super::{Message, SharedState, WorkerContext};
use crate::config::{
    HostgroupId, Placement, Protocol, ProtocolConfig, RuntimeConfig, RuntimeState, Server,
    ServerAddress, Variables,
};

/// Workers that share one configuration.
pub(crate) struct Workers {
    pub(crate) contexts: Vec<Rc<WorkerContext>>,
    inboxes: Vec<mpsc::Receiver<Message>>,
}

/// A server of hostgroup `hostgroup`.
pub(crate) fn server(hostgroup: u32, host: &str, max_connections: u32) -> Server {
    Server::new(
        HostgroupId(hostgroup),
        ServerAddress {
            host: host.into(),
            port: 1,
        },
        max_connections,
    )
}

/// A configuration, and these MySQL servers.
pub(crate) fn config(index: u64, servers: &[Server]) -> RuntimeState {
    let variables = Arc::new(Variables {
        connection_max_age: Duration::ZERO,
        ..Variables::default()
    });
    let mysql = Arc::new(ProtocolConfig {
        variables,
        ..ProtocolConfig::default()
    });
    RuntimeState {
        config: Arc::new(RuntimeConfig {
            index,
            revision: index,
            mysql,
            ..RuntimeConfig::default()
        }),
        placement: Arc::new(Placement::new(servers.to_vec(), Vec::new())),
    }
}

impl Workers {
    /// `count` workers; the protocols' handlers drop the client.
    pub(crate) fn new(count: usize, state: RuntimeState) -> Self {
        let (shared, inboxes) = SharedState::new(
            crate::DataPlaneOptions::of_environment(count, 1),
            state,
            [|_, _, _| {}; 2],
        );
        let contexts = shared
            .seats
            .iter()
            .map(|seat| WorkerContext::new(Arc::clone(&shared), Arc::clone(seat)))
            .collect();
        Self { contexts, inboxes }
    }

    /// Puts another state in force.
    pub(crate) fn swap(&self, state: RuntimeState) {
        let shared = self.contexts[0].shared();
        shared.rows.apply(&state);
        shared.state.store(Arc::new(state));
    }

    /// Moves the clocks of all workers by `ticks` of 100 ms, one by one.
    pub(crate) fn advance(&self, ticks: u64) {
        for ctx in &self.contexts {
            for _ in 0..ticks {
                ctx.on_tick(ctx.ticker().now() + 1);
            }
        }
    }

    /// Lets the workers do what they have in their inboxes.
    pub(crate) fn deliver(&mut self) {
        for (ctx, inbox) in self.contexts.iter().zip(&mut self.inboxes) {
            while let Ok(message) = inbox.try_recv() {
                if let Message::Run(work) = message {
                    work(ctx);
                }
            }
            ctx.serve_waiters();
        }
    }
}

/// A client: its own end, the worker's end, and its session.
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

/// What a client says next, nothing once it has closed, or the signal that ends it; a drain comes behind what was sent before.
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

/// Polls once without a wake-up to follow.
pub(crate) fn poll_once<F: Future + ?Sized>(future: Pin<&mut F>) -> Poll<F::Output> {
    future.poll(&mut Context::from_waker(Waker::noop()))
}

/// Ready when the sockets have been looked at once more: what was there before has been told by then.
pub(crate) async fn next_turn() {
    let (mut one, other) = UnixStream::pair().unwrap();
    other.set_nonblocking(true).unwrap();
    one.write_all(b"x").unwrap();
    Link::new(other, ChunkPool::new())
        .unwrap()
        .recv()
        .await
        .unwrap();
}

/// Runs a future on a driver of its own.
pub(crate) fn block_on<T>(future: impl Future<Output = T>) -> T {
    Driver::new(DriverKind::of_environment())
        .unwrap()
        .block_on(future)
}
