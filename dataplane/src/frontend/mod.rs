//! The client side of the proxy: logins, and the sessions of both protocols.
//!
//! [`mysql`] and [`pgsql`] contain the protocol-specific code. Each step of a request is a folder of
//! the same name in both, and `run.rs` shows the order of the steps. The shared logic is
//! in [`crate::session::parts`]. [`drive`] is the event loop of every session, and [`tunnel`]
//! forwards replication traffic unchanged. This module has the login steps that both protocols
//! share: the timeout, the PROXY header and the TLS handshake.

pub(crate) mod drive;
mod mysql;
mod pace;
mod pgsql;
pub(crate) mod refusal;
mod tunnel;

use std::future::poll_fn;
use std::rc::Rc;
use std::task::Poll;

use quorumsql_config::Protocol;
use quorumsql_config::tls::{ClientTls, TlsError};
use quorumsql_io::{Endpoint, Link, TlsRole};
use quorumsql_wire::proxy_protocol::ProxyHeader;

use crate::worker::session::{SessionEntry, SessionGuard};
use crate::worker::{Handler, WorkerContext};

/// A client that has not logged in yet. `W` is the state that the sessions of its protocol share
/// on this worker.
struct PendingLogin<W> {
    link: Link,
    session: SessionGuard,
    ctx: Rc<WorkerContext>,
    worker: Rc<W>,
}

/// One worker's handlers for MySQL and PostgreSQL clients.
pub(crate) fn handlers() -> [Handler; 2] {
    [handler(mysql::spawn), handler(pgsql::spawn)]
}

fn handler<W: Default + 'static>(spawn: fn(PendingLogin<W>)) -> Handler {
    let worker = Rc::<W>::default();
    Box::new(move |link, session, ctx, resume| {
        session.view.client.set(*link.peer_addr());
        let worker = Rc::clone(&worker);
        if let Some(resume) = resume {
            return resume(link, session, ctx, worker);
        }
        spawn(PendingLogin {
            link,
            session,
            ctx,
            worker,
        });
    })
}

/// Runs only the login and returns whether it succeeds, for tests.
#[cfg(test)]
pub(crate) async fn logs_in(link: Link, session: SessionGuard, ctx: Rc<WorkerContext>) -> bool {
    match session.protocol() {
        Protocol::Mysql => {
            mysql::logs_in(PendingLogin {
                link,
                session,
                ctx,
                worker: Rc::default(),
            })
            .await
        }
        Protocol::Pgsql => {
            pgsql::logs_in(PendingLogin {
                link,
                session,
                ctx,
                worker: Rc::default(),
            })
            .await
        }
    }
}

/// Runs the login of the client at `address`. Returns `None` if the login fails, exceeds
/// `connect_timeout_client`, or is interrupted by a signal to the session.
async fn login_with_timeout<T>(
    ctx: &WorkerContext,
    session: &SessionEntry,
    address: Endpoint,
    login: impl Future<Output = Option<T>>,
) -> Option<T> {
    let limit = ctx
        .config()
        .variables(session.protocol())
        .connect_timeout_client;
    let mut login = Box::pin(login);
    let until_told = poll_fn(|cx| match session.poll_interrupt(cx) {
        Poll::Ready(_) => Poll::Ready(None),
        Poll::Pending => login.as_mut().poll(cx),
    });
    let entrant = ctx
        .ticker()
        .guard(limit, until_told)
        .await
        .unwrap_or_else(|_| {
            let text = format!(
                "Closing not established client connection after {}ms",
                limit.as_millis()
            );
            ctx.logins.refusals.log(&address.host(), &text);
            None
        });
    if entrant.is_none() {
        ctx.stats(session.protocol()).aborted.add(1);
    }
    entrant
}

/// Consumes a load balancer's PROXY header at the start of `link`, if there is one. Returns `None`
/// if the connection must be closed.
async fn read_proxy_header(link: &mut Link, ctx: &WorkerContext, protocol: Protocol) -> Option<()> {
    let peer = *link.peer_addr();
    let mut first = None;
    let (length, client) = loop {
        poll_fn(|cx| link.poll_recv_more(cx, &mut first))
            .await
            .ok()
            .filter(|count| *count > 0)?;
        match ProxyHeader::decode(first.as_ref()?) {
            ProxyHeader::Incomplete => {}
            ProxyHeader::Absent => break (0, None),
            ProxyHeader::Present { length, client } => break (length, client),
            ProxyHeader::Malformed => {
                ctx.logins
                    .refusals
                    .log(&peer.host(), "malformed PROXY header");
                return None;
            }
        }
    };
    first.as_mut()?.advance(length);
    link.unread(first?);
    match (client, peer.ip()) {
        (None, _) => {}
        (Some(client), Some(ip))
            if ctx
                .config()
                .variables(protocol)
                .proxy_protocol_networks
                .contains(ip) =>
        {
            link.set_peer_addr(client)
        }
        _ => ctx.logins.refusals.warn(
            &peer.host(),
            "PROXY header ignored: this peer is not in mysql- or pgsql-proxy_protocol_networks",
        ),
    }
    Some(())
}

/// Runs and counts the TLS handshake with a client. A failure is logged with the client's address;
/// the client has received a TLS alert and needs no other response.
async fn accept_tls(
    link: &mut Link,
    tls: &ClientTls,
    ctx: &WorkerContext,
    protocol: Protocol,
) -> Result<(), TlsError> {
    let handshake = async {
        let hello = link.recv().await?;
        let config = tls.config_for(&hello);
        link.unread(hello);
        link.start_tls(TlsRole::Server(config)).await
    };
    let done = handshake.await.map_err(TlsError::from);
    let cells = ctx.stats(protocol);
    match &done {
        Ok(()) => cells.tls_handshakes.add(1),
        Err(error) => {
            cells.tls_failed.add(1);
            ctx.logins.refusals.log(
                &link.peer_addr().host(),
                &format!("TLS handshake failed: {error}"),
            );
        }
    }
    done
}
