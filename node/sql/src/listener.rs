//! Accepts the clients of one protocol, and serves each client in a separate task.

use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use quorumsql_config::tls::ClientTls;
use quorumsql_descriptors::{Position, Share};
use quorumsql_observe::logs::RefusalLog;
use quorumsql_raft::{PendingLogin, PendingLogins};
use quorumsql_servers::hashing::Hashing;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;

use super::database::{Database, Face, Parameters};

/// Returns the current TLS settings for a protocol's clients, so that a reload needs no new listener.
pub type CurrentTls = Arc<dyn Fn(Face) -> Arc<ClientTls> + Send + Sync>;

/// The TLS options of a listener.
#[derive(Clone, Default)]
pub struct ServeOptions {
    /// The TLS settings that are offered to clients; `None` = plain text only.
    pub tls: Option<CurrentTls>,
    /// Clients that do not use TLS are refused.
    pub require_tls: bool,
}

impl ServeOptions {
    /// The TLS settings for a new client. `None` if the database disables TLS and the listener does not require TLS.
    pub(crate) fn offered_tls(
        &self,
        face: Face,
        parameters: &Parameters,
    ) -> Option<Arc<ClientTls>> {
        let offered = self.require_tls || !parameters.plain;
        self.tls
            .as_ref()
            .filter(|_| offered)
            .map(|current| current(face))
    }
}

/// The most sessions of one listener, including pending logins. Further clients are refused.
const MAX_SESSIONS: usize = 1536;
/// The most pending logins of one listener. A further client closes the oldest pending login.
const MAX_PENDING_LOGINS: usize = 512;

/// Time that a client has to log in.
pub(crate) const LOGIN_TIME: Duration = Duration::from_secs(10);
/// The time from a client's password to the refusal. No check takes this long, so the timing reveals nothing.
pub(crate) const REFUSAL_TIME: Duration = Duration::from_millis(200);

/// The pause after a failed `accept`, as when no file descriptors are left.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// The shortest time between two log lines about a failed `accept`.
const TELL_AGAIN: Duration = Duration::from_secs(10);

/// Serves clients until the future is dropped, which also ends all sessions.
pub async fn serve<D: Database>(
    face: Face,
    listener: TcpListener,
    database: Arc<D>,
    options: ServeOptions,
) {
    let places = Arc::new(Semaphore::new(MAX_SESSIONS));
    let pending_logins = PendingLogins::new(MAX_PENDING_LOGINS);
    let counter = AtomicU32::new(1);
    let logins = Arc::new(Logins::default());
    let serving_since = Instant::now();
    let mut told = None::<Instant>;
    let mut sessions = JoinSet::new();
    loop {
        let accepted = tokio::select! {
            accepted = listener.accept() => accepted,
            Some(ended) = sessions.join_next() => {
                if let Err(error) = ended
                    && !error.is_cancelled()
                {
                    tracing::error!(?face, %error, "sql session failed");
                }
                continue;
            }
        };
        match accepted {
            Ok((socket, peer)) => {
                let peer = peer.ip().to_canonical();
                let position = Position::of(&socket);
                let place = if position.is_within(Share::Brief) {
                    let place = Arc::clone(&places).try_acquire_owned();
                    place.map_err(|_| format!("{MAX_SESSIONS} sessions are open"))
                } else {
                    Err("no file descriptors are left for admin sessions; quorumsql ctl still works".into())
                };
                if let Err(reason) = &place {
                    logins.refusals.log(&peer.to_string(), reason);
                }
                let client = Client {
                    serving_since,
                    peer,
                    connection_id: counter.fetch_add(1, Ordering::Relaxed),
                    logins: Arc::clone(&logins),
                    is_surplus: place.is_err(),
                };
                let database = Arc::clone(&database);
                let options = options.clone();
                let crowded = pending_logins.admit(position, |pending_login| {
                    sessions.spawn(async move {
                        converse(face, socket, client, pending_login, database, options).await;
                        drop(place);
                    })
                });
                if crowded {
                    tracing::debug!(
                        ?face,
                        "too many clients have not logged in: the oldest is closed"
                    );
                }
                // An evicted connection frees its descriptor only when its task runs.
                tokio::task::yield_now().await;
            }
            Err(error) => {
                if told.is_none_or(|told| told.elapsed() >= TELL_AGAIN) {
                    told = Some(Instant::now());
                    tracing::warn!(?face, %error, "sql listener cannot accept");
                }
                tokio::time::sleep(ACCEPT_PAUSE).await;
            }
        }
    }
}

/// The state that all logins of one listener share.
#[derive(Debug, Default)]
pub(crate) struct Logins {
    /// Runs the expensive password checks.
    pub(crate) hashing: Hashing,
    /// Logs refused logins.
    pub(crate) refusals: RefusalLog,
}

/// A client before login.
#[derive(Clone, Debug)]
pub(crate) struct Client {
    /// The start of the listener, for the uptime.
    pub(crate) serving_since: Instant,
    pub(crate) peer: IpAddr,
    pub(crate) connection_id: u32,
    pub(crate) logins: Arc<Logins>,
    /// Whether the listener is full, so that the login must answer "too many connections".
    pub(crate) is_surplus: bool,
}

impl Client {
    /// Runs one step of the login. An expensive step (`is_dear`) is queued for the hashing threads.
    pub(crate) async fn step<T: Send + 'static>(
        &self,
        is_dear: bool,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> io::Result<T> {
        if !is_dear {
            return Ok(work());
        }
        let done = self.logins.hashing.run(&self.peer.to_string(), work).await;
        done.ok_or_else(|| io::Error::other("the password could not be checked"))
    }
}

async fn converse<D: Database>(
    face: Face,
    socket: TcpStream,
    client: Client,
    pending_login: PendingLogin,
    database: Arc<D>,
    options: ServeOptions,
) {
    if let Err(error) = socket.set_nodelay(true) {
        tracing::debug!(%error, "nodelay");
    }
    let peer = client.peer;
    let ended = match face {
        Face::Mysql => {
            super::mysql::converse(socket, client, pending_login, database, options).await
        }
        Face::Pgsql => {
            super::pgsql::converse(socket, client, pending_login, database, options).await
        }
    };
    if let Err(error) = ended {
        tracing::debug!(?face, %peer, %error, "sql client gone");
    }
}
