//! The sessions that may change a server, for promotions and cutovers alike.
//!
//! **No statement of a former leader takes effect on a server after its successor's inspection
//! with a session of the same kind.**
//!
//! A database server knows no fencing token, so the sessions stand in for one:
//!
//! 1. A session opens in this order: connect, confirm the lock with a quorum, see that no other
//!    cluster claims the server, end the other sessions of its kind and wait until they are gone.
//! 2. If a former leader's session connected before the successor listed the sessions, the successor
//!    ends it. If it connected later, the lock had changed hands, and its confirmation fails.
//! 3. Only an inspection opens a session. An operation runs on the session that brought the last
//!    inspection, or fails: on a new one, the server may have restarted or changed hands since.
//! 4. A session is taken out for each use, so work that fails or is dropped closes its session. The
//!    next inspection then ends whatever still runs there, as it would for a former leader.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::LocalBoxFuture;
use quorumsql_config::{Protocol, ServerAddress};
use quorumsql_topology::management::Mark;

use crate::connection::Connection;
use crate::error::{ExecutorError, within};
use crate::failures::Failures;
use crate::marks::Search;
use crate::server::Login;

/// The right to change the servers of one domain.
pub trait DomainLock {
    /// The id of this cluster.
    fn cluster(&self) -> String;

    /// Whether this cluster has yet to manage the domain, and so yields to any account's claim.
    fn is_newcomer(&self) -> bool;

    /// The executor's current login for `server`.
    fn login(&self, server: &ServerAddress) -> Result<Login, ExecutorError>;

    /// Fails unless a quorum confirms, after this call began, that the lock is still held.
    fn confirm(&self) -> LocalBoxFuture<'_, Result<(), ExecutorError>>;
}

/// One kind of session. A new session ends only the sessions of its own kind.
#[expect(async_fn_in_trait, reason = "sessions never leave their thread")]
pub trait Session {
    /// The connection on which the server is asked for other clusters' claims.
    fn connection(&mut self) -> &mut Connection;

    /// Ends the server's other sessions of this kind, and returns when they are gone.
    async fn end_other_sessions(&mut self) -> Result<(), ExecutorError>;
}

/// Whether a session has served an earlier inspection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Age {
    /// The session was opened for this inspection.
    New,
    /// The session was kept from an earlier inspection.
    Kept,
}

/// How long an inspection may take, and how soon it is repeated after a failure.
#[derive(Clone, Copy, Debug)]
pub struct Patience {
    /// The limit for the inspection, with the opening of a session.
    pub limit: Duration,
    /// Clients wait, so a server that has failed is soon asked again.
    pub is_urgent: bool,
}

/// At most one session on each server of a domain.
pub struct FencedSessions<'a, S> {
    lock: &'a dyn DomainLock,
    /// The sessions that are not in use.
    idle: RefCell<BTreeMap<ServerAddress, S>>,
    failures: Failures,
}

impl<'a, S: Session> FencedSessions<'a, S> {
    /// Opens no session yet.
    pub fn new(lock: &'a dyn DomainLock) -> Self {
        Self {
            lock,
            idle: RefCell::default(),
            failures: Failures::default(),
        }
    }

    /// The lock that the sessions rest on.
    pub fn lock(&self) -> &'a dyn DomainLock {
        self.lock
    }

    /// Whether `server` has a session that is not in use.
    pub fn is_open(&self, server: &ServerAddress) -> bool {
        self.idle.borrow().contains_key(server)
    }

    /// Closes the sessions for which `keep` returns false.
    pub fn retain(&self, keep: impl FnMut(&ServerAddress, &mut S) -> bool) {
        self.idle.borrow_mut().retain(keep);
    }

    /// Ends the pauses that are over. None ends within a round, or two silent servers would each be
    /// asked again while the round waits for the other.
    pub fn begin_round(&self) {
        self.failures.forget_expired();
    }

    /// Ends the pauses of the servers that have failed.
    pub fn forget_failures(&self) {
        self.failures.clear();
    }

    /// Runs `read` on the kept session. That session may have ended with a restart of the server, so
    /// after a failure `read` runs on a new session from `connect`. The error is a text, because the
    /// rules only show it.
    pub async fn inspect<T>(
        &self,
        server: &ServerAddress,
        patience: Patience,
        connect: impl AsyncFnOnce(Login) -> Result<S, ExecutorError>,
        read: impl AsyncFn(&mut S, Age) -> Result<T, ExecutorError>,
    ) -> Result<T, String> {
        let inspection = async {
            match self
                .with(server, async |kept| read(kept, Age::Kept).await)
                .await
            {
                Ok(value) => return Ok(value),
                Err(ExecutorError::SessionEnded(_)) => {}
                Err(error) => {
                    tracing::debug!(%server, %error, "replacing a session that has failed")
                }
            }
            let mut session = self.open(server, connect).await?;
            let value = read(&mut session, Age::New).await?;
            self.keep(server, session);
            Ok(value)
        };
        let inspection = Box::pin(within(patience.limit, inspection));
        (self
            .failures
            .attempt(server, patience.is_urgent, inspection))
        .await
    }

    /// Runs `work` on the session that brought the server's last inspection, and closes that session
    /// unless the work succeeds.
    pub async fn with<T>(
        &self,
        server: &ServerAddress,
        work: impl AsyncFnOnce(&mut S) -> Result<T, ExecutorError>,
    ) -> Result<T, ExecutorError> {
        let session = self.idle.borrow_mut().remove(server);
        let mut session = session.ok_or_else(|| ExecutorError::SessionEnded(server.clone()))?;
        let value = work(&mut session).await?;
        self.keep(server, session);
        Ok(value)
    }

    /// The order of these steps is the fence; see the module's header.
    async fn open(
        &self,
        server: &ServerAddress,
        connect: impl AsyncFnOnce(Login) -> Result<S, ExecutorError>,
    ) -> Result<S, ExecutorError> {
        let login = self.lock.login(server)?;
        let protocol = login.server.protocol;
        let mut session = connect(login).await?;
        self.lock.confirm().await?;
        check_unclaimed(self.lock, protocol, session.connection()).await?;
        session.end_other_sessions().await?;
        tracing::debug!(%server, "opened a session, and ended the earlier ones");
        Ok(session)
    }

    fn keep(&self, server: &ServerAddress, session: S) {
        let other = self.idle.borrow_mut().insert(server.clone(), session);
        debug_assert!(other.is_none(), "{server} has two sessions");
    }
}

/// Fails if another cluster claims the server.
async fn check_unclaimed(
    lock: &dyn DomainLock,
    protocol: Protocol,
    connection: &mut Connection,
) -> Result<(), ExecutorError> {
    let search = Search {
        cluster: &lock.cluster(),
    };
    let is_newcomer = lock.is_newcomer();
    let is_claim = |mark| mark == Mark::Claims || mark == Mark::Stranger && is_newcomer;
    let sessions = search.run(protocol, connection).await?;
    if sessions.iter().any(|session| is_claim(session.mark)) {
        return Err(ExecutorError::Claimed);
    }
    Ok(())
}
