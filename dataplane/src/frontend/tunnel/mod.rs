//! Tunnels: a client and one server connection, between which bytes pass unchanged until either
//! closes.
//!
//! MySQL's binlog dumps, and PostgreSQL's replication connections and `fast_forward` sessions, are
//! tunnels. A MySQL `fast_forward` session is not (`frontend/mysql/tunnel/fast_forward.rs`), because the
//! node must handle COM_CHANGE_USER and KILL itself.
//!
//! A [`Stream`] follows only its protocol's message boundaries, so that the client can be told why
//! the tunnel ends ([`ending`]). Neither side is read until the other has taken the previous bytes.

pub(super) mod ending;
mod status;

use std::cell::RefCell;
use std::future::poll_fn;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use quorumsql_config::CutoverHold;
use quorumsql_config::origin::Origin;
use quorumsql_io::{Chunk, Link, TICK};
use quorumsql_observe::stats::inventory::ConnectionEnds;
use quorumsql_servers::pool::{Dialect, PooledConnection};

use crate::session::parts::{CannotFollow, UNPROVEN, confirm_writer, is_unproven};
use crate::worker::WorkerContext;
use crate::worker::session::{SessionEntry, Signal};
use ending::{Activity, Ending};
use status::Status;

/// The command that process lists show for a session of a `fast_forward` user.
pub(super) const FAST_FORWARD: &str = "Fast forward";

/// The protocol-specific part of a tunnel.
pub(super) trait Stream {
    type Dialect: Dialect;

    /// The tunnel's command in process lists and logs.
    fn command(&self) -> &'static str;

    /// The server's id of the connection.
    fn server_id(server: &PooledConnection<Self::Dialect>) -> Option<u32>;

    fn activity(&self) -> Activity;

    fn in_transaction(&self) -> bool {
        false
    }

    /// Ends an idle tunnel whose database has moved. A replication stream is never idle.
    fn follow_mapping(&mut self, _server: &PooledConnection<Self::Dialect>) -> Result<(), Ending> {
        Ok(())
    }

    /// How the tunnel watches the client now.
    fn poll_listening(&mut self, _cx: &mut Context<'_>) -> Listening {
        Listening::Bytes
    }

    /// Inspects the client's bytes. Bytes that do not pass are offered again when more have
    /// arrived.
    fn on_client(&mut self, bytes: &[u8], server: &PooledConnection<Self::Dialect>) -> Passed;

    /// Like [`Self::on_client`], for the server's bytes.
    fn on_server(&mut self, bytes: &[u8], server: &PooledConnection<Self::Dialect>) -> Passed;

    /// Whether the client has only a part of the server's last message.
    fn is_within(&self) -> bool;

    /// The number of `bytes` that belong to the server's incomplete message.
    fn finish_message(&mut self, bytes: &[u8]) -> usize;

    /// Whether the client knows why the server closes.
    fn is_finished(&self) -> bool;

    /// Cancels the running statement.
    fn cancel(&mut self, server: &PooledConnection<Self::Dialect>) -> Result<(), Ending>;

    /// Stops work that the server would continue after the tunnel has ended.
    fn abandon(&mut self, _server: &PooledConnection<Self::Dialect>, _ending: &Ending) {}

    /// The error message for the client.
    fn farewell(&self, ending: &Ending) -> Vec<u8>;
}

/// How a tunnel watches its client.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Listening {
    Bytes,
    /// Only detect a disconnect.
    Closing,
    /// Ignore the client. It has quit, and the server is finishing its earlier requests.
    Nothing,
}

/// The number of bytes that pass to the other side, and the reason if the tunnel ends after them.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct Passed {
    pub(super) count: usize,
    pub(super) ending: Option<Ending>,
}

/// The client of a tunnel.
pub(super) struct Client<'a> {
    pub(super) link: &'a mut Link,
    pub(super) entry: &'a SessionEntry,
    pub(super) ctx: &'a WorkerContext,
    pub(super) origin: Arc<Origin>,
}

enum Event {
    Client,
    Server,
    Signal(Signal),
    End(Ending),
}

struct Tunnel<'a, S: Stream> {
    client: Client<'a>,
    server: PooledConnection<S::Dialect>,
    stream: S,
    from_client: Option<Chunk>,
    from_server: Option<Chunk>,
    status: Rc<RefCell<Status>>,
}

/// Relays until the tunnel ends, and closes the server connection.
pub(super) async fn run<S: Stream>(
    client: Client<'_>,
    mut server: PooledConnection<S::Dialect>,
    stream: S,
) -> Ending {
    let ticker = client.ctx.ticker();
    let entry = client.entry;
    let status = Rc::new(RefCell::new(Status {
        command: stream.command(),
        hostgroup: server.hostgroup(),
        server: ConnectionEnds {
            address: server.address().clone(),
            local: *server.link().local_addr(),
            id: S::server_id(&server),
        },
        in_transaction: false,
        activity: stream.activity(),
        ticker: ticker.clone(),
        began: ticker.now(),
    }));
    (entry.view.tunnel).get_or_init(|| Rc::<RefCell<Status>>::downgrade(&status));
    entry.view.client.set(*client.link.peer_addr());
    entry.is_dedicated.set(true);
    let mut tunnel = Tunnel {
        client,
        server,
        stream,
        from_client: None,
        from_server: None,
        status,
    };
    if tunnel.stream.activity() == Activity::Replicating {
        tunnel.log("begins");
    }
    let ending = tunnel.relay().await;
    let is_plain = matches!(ending, Ending::ClientGone | Ending::Finished);
    if !is_plain || tunnel.stream.activity() == Activity::Replicating {
        tunnel.log(&format!("ends: {ending}"));
    }
    tunnel.close(&ending).await;
    ending
}

impl<S: Stream> Tunnel<'_, S> {
    async fn relay(&mut self) -> Ending {
        self.note_activity();
        loop {
            let before = self.stream.activity();
            let event = poll_fn(|cx| self.poll_event(cx)).await;
            // The node does not read the statements, so any may commit.
            if matches!(event, Event::Client | Event::Server)
                && before != Activity::Replicating
                && is_unproven(self.client.ctx, &self.server)
                && let Err(ending) = Box::pin(self.prove()).await
            {
                return ending;
            }
            // An idle session's server sends notifications, which count as work.
            let is_notified = before == Activity::Idle && matches!(event, Event::Server);
            if let Err(ending) = self.on_event(event) {
                return ending;
            }
            if is_notified || self.stream.activity() != before {
                self.note_activity();
            }
        }
    }

    /// Waits until the server is proven to be the writer.
    async fn prove(&mut self) -> Result<(), Ending> {
        let Client { entry, ctx, .. } = self.client;
        let mut confirm = pin!(confirm_writer(ctx, &self.server));
        let confirmed = poll_fn(|cx| match confirm.as_mut().poll(cx) {
            Poll::Pending => entry.poll_interrupt(cx).map(|_| Err(UNPROVEN)),
            ready => ready,
        });
        (confirmed.await).map_err(|cause| Ending::Fenced(cause.into()))
    }

    /// Polls for the next event. The server comes last, so that a continuous stream cannot starve
    /// the other sources.
    fn poll_event(&mut self, cx: &mut Context<'_>) -> Poll<Event> {
        let entry = self.client.entry;
        let activity = self.stream.activity();
        if let Some(signal) = entry.interrupt() {
            return Poll::Ready(Event::Signal(signal));
        }
        if entry.is_draining() && activity.may_end() {
            return Poll::Ready(Event::End(Ending::Drain));
        }
        if entry.timer.poll_expired(cx).is_ready() {
            return Poll::Ready(Event::End(match activity {
                Activity::InTransaction => Ending::IdleTransaction,
                _ => Ending::IdleTimeout,
            }));
        }
        let is_held = self.cutover_hold().is_some();
        let client = &mut *self.client.link;
        let server = self.server.link();
        // The next read reports a failed write.
        let client_is_slow = client.poll_sent(cx).is_pending();
        let server_is_slow = server.poll_sent(cx).is_pending();
        match self.stream.poll_listening(cx) {
            Listening::Bytes if !server_is_slow && !is_held => {
                match client.poll_recv_more(cx, &mut self.from_client) {
                    Poll::Ready(Ok(1..)) => return Poll::Ready(Event::Client),
                    Poll::Ready(_) => return Poll::Ready(Event::End(Ending::ClientGone)),
                    Poll::Pending => {}
                }
            }
            Listening::Bytes | Listening::Closing if client.poll_closed(cx).is_ready() => {
                return Poll::Ready(Event::End(Ending::ClientGone));
            }
            _ => {}
        }
        if client_is_slow {
            return Poll::Pending;
        }
        let lost = |cause: String| Event::End(Ending::ServerLost(cause));
        (server.poll_recv_more(cx, &mut self.from_server)).map(|received| match received {
            Ok(1..) => Event::Server,
            _ if self.stream.is_finished() => Event::End(Ending::Finished),
            Ok(0) => lost("server closed the connection unexpectedly".into()),
            Err(error) => lost(error.to_string()),
        })
    }

    fn on_event(&mut self, event: Event) -> Result<(), Ending> {
        let Client { entry, ctx, .. } = self.client;
        let stats = ctx.stats(S::Dialect::PROTOCOL);
        let passed = match event {
            Event::End(ending) => return Err(ending),
            Event::Signal(Signal::KillQuery) => return self.stream.cancel(&self.server),
            Event::Signal(Signal::Kill) if entry.is_overdue.get() => {
                return Err(Ending::LongTransaction);
            }
            Event::Signal(Signal::Kill) if entry.is_draining() => return Err(Ending::Drain),
            Event::Signal(Signal::Kill) => return Err(Ending::Killed),
            Event::Signal(_) => return self.review(),
            Event::Client => {
                self.review()?;
                let bytes = self.from_client.as_deref().unwrap_or_default();
                let passed = self.stream.on_client(bytes, &self.server);
                stats.bytes_recv.add(passed.count as u64);
                self.server.cells().bytes_sent.add(passed.count as u64);
                pass(&mut self.from_client, passed.count, self.server.link());
                passed
            }
            // The answer may confirm a commit, which is valid only while the server is the writer.
            Event::Server => {
                self.review()?;
                let bytes = self.from_server.as_deref().unwrap_or_default();
                let passed = self.stream.on_server(bytes, &self.server);
                stats.bytes_sent.add(passed.count as u64);
                self.server.cells().bytes_recv.add(passed.count as u64);
                pass(&mut self.from_server, passed.count, self.client.link);
                self.note_transaction();
                passed
            }
        };
        passed.ending.map_or(Ok(()), Err)
    }

    /// The hold that keeps an idle tunnel from starting new work.
    fn cutover_hold(&self) -> Option<CutoverHold> {
        let cutovers = self.client.ctx.rows.cutovers(S::Dialect::PROTOCOL);
        let may_be_held = cutovers.may_concern(self.client.entry.log.opened())
            && self.stream.activity() == Activity::Idle;
        may_be_held.then(|| cutovers.hold(self.server.hostgroup()))?
    }

    fn review(&mut self) -> Result<(), Ending> {
        if self.cutover_hold() == Some(CutoverHold::Closing) {
            return Err(CannotFollow::Cutover(self.stream.command().to_lowercase()).into());
        }
        if self.stream.activity() == Activity::Idle {
            self.stream.follow_mapping(&self.server)?;
        }
        let Client { ctx, origin, .. } = &self.client;
        ending::review(ctx, origin, &self.server, self.stream.activity()).map_or(Ok(()), Err)
    }

    /// Arms the deadline for the session's new activity.
    fn note_activity(&self) {
        let Client { entry, ctx, .. } = self.client;
        let config = ctx.config();
        let variables = config.variables(S::Dialect::PROTOCOL);
        self.status.borrow_mut().activity = self.stream.activity();
        entry.activity.replace((ctx.ticker().now(), None));
        entry.timer.arm(match self.stream.activity() {
            Activity::Idle => variables.wait_timeout,
            Activity::InTransaction => variables.max_transaction_idle_time,
            Activity::Running | Activity::Replicating => Duration::ZERO,
        });
    }

    fn note_transaction(&self) {
        let is_open = self.stream.in_transaction();
        let was_open = std::mem::replace(&mut self.status.borrow_mut().in_transaction, is_open);
        if is_open && !was_open {
            let now = self.client.ctx.ticker().now();
            self.client.entry.transaction_began.set(now);
        }
    }

    fn log(&self, what: &str) {
        tracing::info!(
            session = self.client.entry.id(),
            user = &*self.client.origin.user,
            client = %self.client.link.peer_addr(),
            server = %self.server.address(),
            "{} connection {what}",
            self.stream.command()
        );
    }

    /// Tells the client why the tunnel ends, and gives it `fast_forward_grace_close_ms` to read the
    /// remaining bytes.
    async fn close(mut self, ending: &Ending) {
        let Client { entry, ctx, .. } = self.client;
        self.stream.abandon(&self.server, ending);
        if *ending == Ending::ClientGone {
            return;
        }
        let grace = (ctx.config().variables(S::Dialect::PROTOCOL).options).grace_close;
        let leave = async move {
            self.finish_message().await;
            let Self {
                client: Client { link, .. },
                mut server,
                stream,
                ..
            } = self;
            let is_idle = matches!(stream.activity(), Activity::Idle | Activity::InTransaction);
            if is_idle {
                server.link().send_bytes(S::Dialect::quit_message());
            }
            drop(server);
            if *ending != Ending::Finished && !stream.is_within() {
                link.send_bytes(&stream.farewell(ending));
            }
            if poll_fn(|cx| link.poll_sent(cx)).await.is_ok() && !is_idle {
                // Closing a socket at which acknowledgements still arrive resets the connection,
                // and the client loses what it has not read.
                link.end_output();
                while link.recv().await.is_ok_and(|bytes| !bytes.is_empty()) {}
            }
        };
        entry.timer.clear();
        // A timer treats zero as no limit.
        let _in_time = ctx.ticker().guard(grace.max(TICK), Box::pin(leave)).await;
    }

    /// Relays the rest of the server's current message, since an error in its middle would be read
    /// as part of it.
    async fn finish_message(&mut self) {
        loop {
            let bytes = self.from_server.as_deref().unwrap_or_default();
            let count = self.stream.finish_message(bytes);
            pass(&mut self.from_server, count, self.client.link);
            if !self.stream.is_within() {
                return;
            }
            if poll_fn(|cx| self.client.link.poll_sent(cx)).await.is_err() {
                return;
            }
            let more = poll_fn(|cx| self.server.link().poll_recv_more(cx, &mut self.from_server));
            if !matches!(more.await, Ok(1..)) {
                return;
            }
        }
    }
}

/// Sends the first `count` bytes.
fn pass(kept: &mut Option<Chunk>, count: usize, to: &mut Link) {
    let Some(chunk) = kept else { return };
    to.send_bytes(&chunk[..count]);
    chunk.advance(count);
    if chunk.is_empty() {
        *kept = None;
    }
}
