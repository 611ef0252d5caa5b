//! Ties the executor's sessions to this leader's lock of a domain.

use std::time::{Duration, Instant};

use futures::future::LocalBoxFuture;
use quorumsql_config::ServerAddress;
use quorumsql_replication::{DomainLock, ExecutorError, Login};
use quorumsql_topology::DomainId;

use crate::accounts::login;
use crate::holder::Holder;

/// The pause before a quorum is asked again.
const RETRY: Duration = Duration::from_millis(100);

/// The lock that `holder` has taken with `token`.
pub(super) struct Lock<'a> {
    pub(super) holder: &'a Holder,
    pub(super) id: DomainId,
    pub(super) token: u64,
}

impl Lock<'_> {
    /// Whether the state in force on this node shows the lock with this token.
    fn has_token(&self) -> bool {
        let effective = self.holder.effective();
        let lock = effective
            .states
            .record(self.id)
            .and_then(|record| record.lock);
        lock.is_some_and(|lock| lock.token == self.token)
    }
}

impl DomainLock for Lock<'_> {
    fn cluster(&self) -> String {
        self.holder.node.consensus.identity().cluster_id
    }

    fn is_newcomer(&self) -> bool {
        let status = self.holder.held(self.id).and_then(|held| held.status());
        status.is_some_and(|status| status.is_newcomer)
    }

    fn login(&self, server: &ServerAddress) -> Result<Login, ExecutorError> {
        login(&self.holder.effective(), self.id, server)
    }

    fn confirm(&self) -> LocalBoxFuture<'_, Result<(), ExecutorError>> {
        let node = &self.holder.node;
        // One missed heartbeat must not undo a cutover. Half the timeout lets this error precede the
        // caller's, which would blame the server.
        let deadline = Instant::now() + node.variables().executor_timeout / 2;
        Box::pin(async move {
            loop {
                if node.catch_up().await
                    && node.consensus.confirmed_leader(self.holder.term).is_some()
                    && self.has_token()
                {
                    return Ok(());
                }
                if !self.has_token() || Instant::now() >= deadline {
                    return Err(ExecutorError::LockUnconfirmed);
                }
                tokio::time::sleep(RETRY).await;
            }
        })
    }
}
