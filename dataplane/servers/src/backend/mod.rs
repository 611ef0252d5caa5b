//! Connections to servers: logging in, and what is known of each.

pub mod mysql;
pub mod pgsql;

use std::fmt::Display;
use std::future::Future;
use std::io;
use std::time::Duration;

use quorumsql_config::tls::{Connector, ServerTls, TlsError};
use quorumsql_config::{Protocol, Server, ServerAddress};
use quorumsql_io::{ChunkPool, Link, Ticker, TlsRole, driver};
use rustls::pki_types::ServerName;
use tokio::sync::oneshot;

use crate::dialer::Dialer;
use crate::known_servers::{Fingerprint, UnknownServer};
use crate::pool::WorkerResources;

/// A server to log in at, with what a login needs of this node.
#[derive(Clone, Copy)]
pub struct LoginTarget<'a> {
    pub(crate) address: &'a ServerAddress,
    pub(crate) tls: &'a ServerTls,
    pub(crate) dialer: &'a Dialer,
    /// Of the thread that the connection will belong to.
    pub(crate) chunks: &'a ChunkPool,
}

impl<'a> LoginTarget<'a> {
    /// For a connection of a worker.
    pub fn of_worker(worker: &'a WorkerResources, server: &'a Server) -> Self {
        Self {
            address: &server.address,
            tls: &server.tls,
            dialer: &worker.dialer,
            chunks: worker.chunks(),
        }
    }

    /// With the TLS settings that this server has for `user`.
    fn for_user(self, user: &str) -> Self {
        let tls = self.tls.of_user(user);
        Self { tls, ..self }
    }

    /// Opens a socket.
    async fn connect(&self, protocol: Protocol) -> io::Result<Link> {
        self.dialer.names[protocol.index()]
            .connect(self.address, self.chunks)
            .await
    }

    /// Asked before a login reveals a password to the server itself, which does it by encrypting it with `key`, or by sending it as it is.
    /// A server that an authority vouches for may have it, and so may a Unix socket and, in plain text, this machine.
    fn may_read_password(
        &self,
        link: &Link,
        key: Option<Fingerprint>,
    ) -> Result<(), Box<UnknownServer>> {
        let certificate = || {
            Some(Fingerprint::of_certificate(
                link.tls()?.peer_certificates()?.first()?,
            ))
        };
        let vouched = self.address.port == 0 || link.tls().is_some() && self.tls.verifies();
        match key.or_else(certificate) {
            Some(seen) if !vouched => self
                .dialer
                .known_servers
                .check(self.address, seen)
                .map_err(Box::new),
            _ => Ok(()),
        }
    }
}

/// What a server says of commits that wait for the acknowledgement of a synchronous replica.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub enum AckWait {
    /// It has no synchronous replication.
    #[default]
    Never,
    /// It has, or does not say.
    Possible,
    /// Other connections wait now.
    Others,
    /// The connection in question waits now.
    Own,
}

impl AckWait {
    /// Of a server with synchronous replication, by the maximum of "it is the connection in question" (0, 1) over those that wait.
    pub(crate) fn of_waiters(is_own: Option<&[u8]>) -> Self {
        is_own.map_or(Self::Possible, |is_own| {
            if is_own == b"1" {
                Self::Own
            } else {
                Self::Others
            }
        })
    }
}

/// How long it may take to stop a statement on its server.
pub const STOP_LIMIT: Duration = Duration::from_secs(5);

/// Stops a statement by a connection of its own, without waiting for it. What is returned is ready when the server has done so, and an error if
/// that is not known: until then, the next statement would be hit.
pub fn stop_in_background<E: Display>(
    ticker: &Ticker,
    request: String,
    work: impl Future<Output = Result<(), E>> + 'static,
) -> oneshot::Receiver<()> {
    let ((done, over), ticker) = (oneshot::channel(), ticker.clone());
    driver::spawn(async move {
        match ticker.guard(STOP_LIMIT, Box::pin(work)).await {
            // Whoever asked may be gone.
            Ok(Ok(())) => drop(done.send(())),
            Ok(Err(error)) => tracing::warn!("{request} failed: {error}"),
            Err(error) => tracing::warn!("{request} failed: {error}"),
        }
    });
    over
}

/// Starts TLS with a server that has agreed to it. Not cancel-safe: drop the link when it fails.
async fn start_tls(link: &mut Link, connector: &Connector, host: &str) -> Result<(), TlsError> {
    let name = ServerName::try_from(host.to_owned())
        .map_err(|_| TlsError::Setup(format!("{host:?} is no name that a certificate can have")))?;
    Ok(link
        .start_tls(TlsRole::Client(connector.config()?, name))
        .await?)
}
