//! Cancelling what a server runs (pgsql-dataplane.md 4.10).

use std::rc::Rc;

use quorumsql_wire::pgsql::startup;
use tokio::sync::oneshot;

use super::login::encrypt;
use crate::backend::stop_in_background;
use crate::config::{Protocol, ServerAddress};
use crate::tls::{ServerTls, TlsError};
use crate::worker::WorkerContext;

/// Where and how to cancel.
#[derive(Clone, Debug)]
pub(crate) struct CancelKey {
    pub(crate) address: ServerAddress,
    pub(crate) tls: ServerTls,
    pub(crate) pid: u32,
    pub(crate) secret: Box<[u8]>,
}

/// Ready when the server has got the request, or nobody tries any more.
pub(crate) type CancelRequest = oneshot::Receiver<()>;

/// Sends a cancel request on a connection of its own, in the background. The server answers with nothing but closing.
pub(crate) fn send_cancel(ctx: &Rc<WorkerContext>, key: CancelKey) -> CancelRequest {
    let worker = Rc::clone(ctx);
    stop_in_background(ctx.ticker(), format!("a cancel request to {}", key.address), async move {
        let mut link = worker.logins.names[Protocol::Pgsql.index()].connect(&key.address, worker.chunks()).await?;
        encrypt(&mut link, &key.address, &key.tls).await?;
        let mut request = Vec::with_capacity(16);
        startup::cancel_request(&mut request, key.pid, &key.secret);
        link.send_bytes(&request).await?;
        // Until the server has closed, the signal may still be on its way.
        while !link.recv().await?.is_empty() {}
        Ok::<_, TlsError>(())
    })
}
