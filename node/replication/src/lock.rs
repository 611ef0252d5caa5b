//! The leader's lock of a domain, as far as a session on a server depends on it.

use futures::future::LocalBoxFuture;
use quorumsql_config::{Protocol, ServerAddress};
use quorumsql_topology::management::Mark;

use crate::connection::Connection;
use crate::error::ExecutorError;
use crate::marks::Search;
use crate::server::Login;

/// The right to change the servers of one domain.
pub trait DomainLock {
    /// The id of this cluster.
    fn cluster(&self) -> &str;

    /// Whether this cluster has yet to manage the domain, and so yields to any account's claim.
    fn is_newcomer(&self) -> bool;

    /// The executor's current login for `server`.
    fn login(&self, server: &ServerAddress) -> Result<Login, ExecutorError>;

    /// Fails unless a quorum confirms, after this call began, that the lock is still held.
    fn confirm(&self) -> LocalBoxFuture<'_, Result<(), ExecutorError>>;
}

/// Fails if another cluster claims the server.
pub async fn check_unclaimed(
    lock: &dyn DomainLock,
    protocol: Protocol,
    connection: &mut Connection,
) -> Result<(), ExecutorError> {
    let search = Search {
        cluster: lock.cluster(),
        includes_unnamed: false,
    };
    let is_newcomer = lock.is_newcomer();
    let is_claim = |mark| mark == Mark::Claims || mark == Mark::Stranger && is_newcomer;
    let sessions = search.run(protocol, connection).await?;
    if sessions.iter().any(|session| is_claim(session.mark)) {
        return Err(ExecutorError::Claimed);
    }
    Ok(())
}
