//! Accepts clients and starts their sessions. The first worker accepts for all workers. At light
//! load it also serves the clients, so no other thread is woken.

use std::io;
use std::os::fd::OwnedFd;
use std::panic::AssertUnwindSafe;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::FutureExt as _;
use parking_lot::Mutex;
use quorumsql_config::Protocol;
use quorumsql_descriptors::{Position, Share};
use quorumsql_io::{Acceptor, Backlog, Link, Listener, connect, driver};
use tokio::sync::Notify;

use super::Handler;
use super::WorkerContext;
use super::refuse::Refusals;
use super::runtime::{Message, SessionPlace};
use super::session::Signal;

/// Pause after a failed accept (no descriptors left), so that the worker does not spin.
const PAUSE: Duration = Duration::from_millis(50);
/// Time between two log lines about clients that cannot be accepted.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// A listener as the workers know it.
#[derive(Clone)]
struct Port {
    backlog: Arc<Backlog>,
    protocol: Protocol,
    is_private: bool,
}

/// All open listeners. A worker that restarts after a panic finds them here.
#[derive(Default)]
pub(crate) struct Ports {
    all: Mutex<Vec<Port>>,
    added: Notify,
}

impl Ports {
    /// Accepts clients on `listener` until the listener is dropped.
    pub(crate) fn add(&self, listener: &Listener, protocol: Protocol, is_private: bool) {
        let mut all = self.all.lock();
        all.retain(|port| !port.backlog.is_closed());
        all.push(Port {
            backlog: listener.backlog(),
            protocol,
            is_private,
        });
        self.added.notify_one();
    }
}

/// A client that has been accepted, on its way to its worker.
pub(crate) struct NewClient {
    socket: OwnedFd,
    protocol: Protocol,
    is_private: bool,
    place: SessionPlace,
}

impl NewClient {
    /// Starts the client's session on this worker.
    pub(super) fn start(self, ctx: &Rc<WorkerContext>, handlers: &[Handler; 2]) {
        if !self.is_private {
            connect::tune_accepted(
                &self.socket,
                ctx.config().variables(self.protocol).keepalive,
            );
        }
        match Link::new(self.socket, ctx.chunks().clone()) {
            Ok(link) => {
                let session = ctx.sessions().open(self.protocol, self.place);
                session.is_private.set(self.is_private);
                if ctx.shared.drain().is_some() {
                    session.signal(Signal::Drain);
                }
                handlers[self.protocol.index()](link, session, Rc::clone(ctx), None);
            }
            // The client has gone already.
            Err(error) => tracing::debug!(%error, "accepted socket is unusable"),
        }
    }
}

/// Keeps a task on each listener.
pub(super) async fn serve_ports(ctx: Rc<WorkerContext>) {
    let mut served: Vec<Port> = Vec::new();
    loop {
        let ports = ctx.shared.ports.all.lock().clone();
        for port in &ports {
            if !(served.iter()).any(|known| Arc::ptr_eq(&known.backlog, &port.backlog)) {
                driver::spawn(serve(Rc::clone(&ctx), port.clone()));
            }
        }
        served = ports;
        ctx.shared.ports.added.notified().await;
    }
}

async fn serve(ctx: Rc<WorkerContext>, port: Port) {
    let mut told = None::<Instant>;
    loop {
        let accepting = AssertUnwindSafe(accept_all(&ctx, &port)).catch_unwind();
        let error = match accepting.await {
            Ok(Ok(())) => return,
            Ok(Err(error)) => error,
            Err(_) => io::Error::other("a panic"),
        };
        if told.is_none_or(|told| told.elapsed() >= LOG_INTERVAL) {
            told = Some(Instant::now());
            tracing::warn!(%error, "cannot accept a client");
        }
        driver::sleep(PAUSE).await;
    }
}

/// Accepts clients until the listener is closed. While the workers are behind, later clients wait in
/// the kernel's queue.
async fn accept_all(ctx: &Rc<WorkerContext>, port: &Port) -> io::Result<()> {
    let mut acceptor = Acceptor::new(&port.backlog)?;
    let mut refusals = Refusals::new(ctx, port.protocol);
    let take = |socket, position: Position| {
        if !position.is_within(Share::Client) {
            return Err((socket, position));
        }
        Ok(NewClient {
            socket,
            protocol: port.protocol,
            is_private: port.is_private,
            place: ctx.shared.place_client(),
        })
    };
    while let Some(client) = acceptor.accept(take).await {
        let client = match client? {
            Ok(client) => client,
            Err((socket, position)) => {
                refusals.refuse(socket, position).await;
                continue;
            }
        };
        let seat = &ctx.shared.seats[client.place.0.index];
        // This worker's own clients go through the inbox too, so that a panic at a session's start
        // cannot end this task. A worker that has stopped takes no clients.
        let _ = seat.inbox.send(Message::Accept(client)).await;
        // Accepting is cheaper than a login. At full speed, a storm would close its own first
        // clients to make room, or let them time out. Silent peers make no work, and so no delay.
        if ctx.sessions().has_many_newcomers() {
            driver::yield_to_sockets().await;
        }
    }
    Ok(())
}
