//! The client side of both protocols: logging in to a server, tracking the state of each
//! connection, and running the proxy's internal commands on it.
//!
//! [`mysql`] and [`pgsql`] each implement the pool's [`Dialect`](crate::pool::Dialect). This module
//! has their common parts: the login target, the TLS start and background cancellation.

pub mod mysql;
pub mod pgsql;

use std::fmt::Display;
use std::future::Future;
use std::io;
use std::net::IpAddr;
use std::time::Duration;

use quorumsql_config::tls::{Connector, ServerTls, TlsError};
use quorumsql_config::{Protocol, Server, ServerAddress};
use quorumsql_descriptors::Share;
use quorumsql_io::{ChunkPool, Link, Ticker, TlsRole, driver};
use rustls::pki_types::ServerName;
use tokio::sync::oneshot;

use crate::dialer::Dialer;
use crate::known_servers::{Credential, Fingerprint, UnknownServer};
use crate::login_limits;
use crate::passwords::ServerUser;
use crate::pool::WorkerResources;

/// The server to log in to, and the resources of this node that a login needs.
#[derive(Clone, Copy)]
pub struct LoginTarget<'a> {
    pub(crate) address: &'a ServerAddress,
    /// The IP address to use instead of the one that the host name has now.
    pub(crate) ip: Option<IpAddr>,
    pub(crate) tls: &'a ServerTls,
    pub(crate) dialer: &'a Dialer,
    /// The descriptors that the connection may use.
    pub(crate) share: Share,
    /// The buffers of the thread that will own the connection.
    pub(crate) chunks: &'a ChunkPool,
}

impl<'a> LoginTarget<'a> {
    /// The target for a connection that `worker` opens to `server`.
    pub fn of_worker(worker: &'a WorkerResources, server: &'a Server) -> Self {
        Self {
            address: &server.address,
            ip: None,
            tls: &server.tls,
            dialer: &worker.dialer,
            share: Share::Server,
            chunks: worker.chunks(),
        }
    }

    /// Selects the TLS settings that the server has for `user`.
    fn for_user(self, user: &str) -> Self {
        let tls = self.tls.of_user(user);
        Self { tls, ..self }
    }

    fn server_user(&self, user: &str) -> ServerUser {
        ServerUser {
            address: self.address.clone(),
            user: user.into(),
        }
    }

    async fn connect(&self, protocol: Protocol) -> io::Result<Link> {
        self.dialer.names[protocol.index()]
            .connect(self.address, self.ip, self.share, self.chunks)
            .await
            .inspect(|_| login_limits::note_connected())
    }

    /// Runs one step of authentication, on the hashing thread if the step derives a key slowly.
    async fn run_auth_step<T: Send + 'static>(
        &self,
        is_slow: bool,
        step: impl FnOnce() -> T + Send + 'static,
    ) -> io::Result<T> {
        if !is_slow {
            return Ok(step());
        }
        let done = self.dialer.hashing.run(&self.address.host, step).await;
        done.ok_or_else(|| io::Error::other("no key could be derived"))
    }

    /// Checks whether the server may learn the password. `key` is the RSA key that would encrypt
    /// the password, or `None` if the login sends it as it is.
    ///
    /// A server with a verified certificate and a Unix socket are trusted. Any other server's key
    /// or certificate must be known to the node. Without either, the login sends a password only to
    /// this machine, so there is nothing to check.
    fn may_read_password(
        &self,
        link: &Link,
        key: Option<Fingerprint>,
    ) -> Result<(), Box<UnknownServer>> {
        let certificate = || {
            let der = link.tls()?.peer_certificates()?.first()?;
            Some((Credential::Certificate, Fingerprint::of_certificate(der)))
        };
        let vouched = self.address.port == 0 || link.tls().is_some() && self.tls.verifies();
        match key.map(|key| (Credential::Key, key)).or_else(certificate) {
            Some((kind, seen)) if !vouched => self
                .dialer
                .known_servers
                .check(self.address, self.tls.mode(), kind, seen)
                .map_err(Box::new),
            _ => Ok(()),
        }
    }
}

/// Whether commits on a server are waiting for a synchronous replica to acknowledge them.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub enum AckWait {
    /// The server has no synchronous replication.
    #[default]
    Never,
    /// The server has synchronous replication or does not say; no commit is seen waiting.
    Possible,
    /// Commits of other connections are waiting.
    Others,
    /// The commit of the connection that was asked about is waiting.
    Own,
}

impl AckWait {
    /// Interprets `MAX(id = <connection asked about>)` over the waiting connections of a server
    /// with synchronous replication. NULL means that no connection waits.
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

/// The time limit for cancelling a statement on its server.
pub const STOP_LIMIT: Duration = Duration::from_secs(5);

/// Runs `work`, which cancels a statement over a separate connection, as a background task.
/// `request` names the work in the log.
///
/// The receiver completes when the server has processed the cancellation, and fails if the outcome
/// is unknown. Until then the cancellation could hit the connection's next statement.
pub fn stop_in_background<E: Display>(
    ticker: &Ticker,
    request: String,
    work: impl Future<Output = Result<(), E>> + 'static,
) -> oneshot::Receiver<()> {
    let (done, over) = oneshot::channel();
    let ticker = ticker.clone();
    driver::spawn(async move {
        match ticker.guard(STOP_LIMIT, Box::pin(work)).await {
            // The caller may have dropped the receiver.
            Ok(Ok(())) => drop(done.send(())),
            Ok(Err(error)) => tracing::warn!("{request} failed: {error}"),
            Err(error) => tracing::warn!("{request} failed: {error}"),
        }
    });
    over
}

/// Starts TLS after the server has agreed to it. Not cancel-safe: drop the link on failure.
async fn start_tls(link: &mut Link, connector: &Connector, host: &str) -> Result<(), TlsError> {
    let name = ServerName::try_from(host.to_owned())
        .map_err(|_| TlsError::Setup(format!("{host:?} is no name that a certificate can have")))?;
    Ok(link
        .start_tls(TlsRole::Client(connector.config()?, name))
        .await?)
}
