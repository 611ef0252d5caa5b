//! What a client hears when the node has no descriptor for its session.

use std::net::SocketAddr;
use std::os::fd::AsFd;
use std::pin::pin;
use std::rc::Rc;

use quorumsql_config::Protocol;
use quorumsql_errors::NodeError;
use quorumsql_io::Link;
use quorumsql_observe::stats::client_errors::RefusalCause;
use quorumsql_wire::mysql::PacketWriter;
use quorumsql_wire::pgsql::error_fields::ErrorFields;
use rustix::net::getpeername;
use tokio::sync::oneshot;

use super::{pgsql, read_proxy_header};
use crate::worker::WorkerContext;

const REASON: &str =
    "no file descriptors are left for clients: raise this node's limit of open files";

/// Counts and logs the refusal of `client`, and returns the error as the first bytes of a server.
pub(crate) fn note(ctx: &WorkerContext, protocol: Protocol, client: &str) -> Vec<u8> {
    ctx.stats(protocol).denied_limit.add(1);
    ctx.logins.refusals.log(client, REASON);
    ctx.note_refused_login(protocol, "", client, REASON, RefusalCause::Denied);
    let error = NodeError::TooManyConnections;
    match protocol {
        Protocol::Mysql => {
            let mut bytes = Vec::new();
            // An error in place of the greeting has no SQLSTATE.
            PacketWriter::new(&mut bytes, 0).packet(|out| {
                out.push(0xff);
                out.extend(error.mysql().number.to_le_bytes());
                out.extend(error.text(protocol).as_bytes());
            });
            bytes
        }
        Protocol::Pgsql => ErrorFields::fatal(error).to_bytes(),
    }
}

/// The address of a socket's client, for the log.
pub(crate) fn client_of(socket: impl AsFd) -> String {
    let peer = getpeername(socket).ok().flatten();
    peer.and_then(|peer| SocketAddr::try_from(peer).ok())
        .map_or_else(|| "localhost".into(), |peer| peer.ip().to_string())
}

/// Refuses a PostgreSQL client after its startup packet, or sooner if `cut` completes. libpq hides
/// an error that comes before TLS is negotiated, and a cancel request must work on a full node.
pub(crate) async fn converse(mut link: Link, ctx: Rc<WorkerContext>, cut: oneshot::Receiver<()>) {
    let limit = (ctx.config().variables(Protocol::Pgsql)).connect_timeout_client;
    let wants_session = {
        let hearing = pin!(async {
            read_proxy_header(&mut link, &ctx, Protocol::Pgsql).await?;
            pgsql::await_startup(&mut link, &ctx).await
        });
        tokio::select! {
            biased;
            heard = ctx.ticker().guard(limit, hearing) => !matches!(heard, Ok(None)),
            _ = cut => true,
        }
    };
    if wants_session {
        let error = note(&ctx, Protocol::Pgsql, &link.peer_addr().host());
        link.send_bytes(&error);
    }
}
