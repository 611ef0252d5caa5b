//! Our side of a client's connection: login and the loop over its commands.

pub(crate) mod begin;
mod commit;
pub(crate) mod drive;
pub(crate) mod mysql;
mod pace;
pub(crate) mod pgsql;
mod tunnel;
mod waits;

use std::future::poll_fn;
use std::task::Poll;

use quorumsql_config::Protocol;
use quorumsql_config::tls::{ClientTls, TlsError};
use quorumsql_io::{Link, TlsRole};
use quorumsql_wire::proxy_protocol::ProxyHeader;

use crate::worker::WorkerContext;
use crate::worker::session::SessionEntry;

/// Runs the login of the client at `address`: for as long as it may take, and unless its session is told to stop; `None` = it is not let in.
async fn login_with_timeout<T>(
    ctx: &WorkerContext,
    session: &SessionEntry,
    address: &str,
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
            ctx.logins.refusals.log(address, &text);
            None
        });
    if entrant.is_none() {
        ctx.stats(session.protocol()).aborted.add(1);
    }
    entrant
}

/// Takes a balancer's PROXY header off the first bytes of `link`, if there is one; `None` = the connection is to be closed.
async fn read_proxy_header(link: &mut Link, ctx: &WorkerContext, protocol: Protocol) -> Option<()> {
    let (peer, mut first) = (*link.peer_addr(), None);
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

/// The TLS handshake with a client that has asked for it; counted, and logged with its address if it fails. Then there is nothing to say to it
/// any more: TLS has its own alerts.
async fn accept_tls(
    link: &mut Link,
    tls: &ClientTls,
    ctx: &WorkerContext,
    protocol: Protocol,
) -> Result<(), TlsError> {
    let done = link
        .start_tls(TlsRole::Server(tls.config()))
        .await
        .map_err(TlsError::from);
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
