//! The waits of a request before it acquires a connection, and of a session for its client.

use std::time::Duration;

use quorumsql_config::{HostgroupId, Variables};
use quorumsql_io::driver;
use quorumsql_observe::logs;
use quorumsql_policy::workload::{Refusal, Ticket};
use quorumsql_servers::sharing::CatalogWait;

use super::account::SessionDialect;
use super::admission::{Admission, TransactionSlot};
use super::cache::Cache;
use super::session_core::SessionCore;
use super::writer_proof::await_proof;
use crate::worker::session::SessionEntry;
use crate::worker::vacate::await_vacancy;

/// How long an idle session keeps a connection that it holds as a precaution, so that pools shrink
/// and the session outlives a failover.
pub(crate) const IDLE_HOLD: Duration = Duration::from_secs(1);

/// A wait of a request before it asks for a connection.
pub(crate) enum Wait {
    /// The end of a rule's delay.
    Delay(Duration),
    /// The proof of the server of this writer hostgroup, for at most this time.
    Proof(HostgroupId, Duration),
    /// The end of the database's pause.
    Resume,
    /// MySQL: the turn of a new transaction in the first phase of a drain.
    Turn,
    /// The verdict on stored code that shows a read to be no write.
    Catalog(CatalogWait),
    /// The verdict on the session's last write, whose connection is gone, for at most this time.
    Verdict(Duration),
    /// PostgreSQL: the end of the idle connections to a database that the request drops by force.
    Vacancy(Box<str>),
    /// The result of another session's equal statement.
    CachedResult,
    /// A slot under the workload limits.
    Slot,
}

impl Wait {
    /// Waits. Only the wait for a slot can end in a refusal.
    pub(crate) async fn finish<D: SessionDialect, P, T>(
        &self,
        core: &SessionCore<D, P>,
        entry: &SessionEntry,
        cache: &Cache<T>,
        admission: &mut Admission,
    ) -> Result<(), Box<Refusal>> {
        if matches!(self, Self::Resume | Self::Turn | Self::Slot) {
            entry.log.enter(logs::Phase::Queue);
        }
        match self {
            Self::Delay(delay) => driver::sleep(*delay).await,
            // The request's next pass finds out whether the proof has come.
            Self::Proof(writer, limit) => {
                Box::pin(await_proof(&core.ctx, D::PROTOCOL, *writer, *limit)).await;
            }
            Self::Resume => {
                let database = core.account.key.client().1;
                Box::pin(core.ctx.rows.gate(D::PROTOCOL).resumed(database)).await;
            }
            Self::Turn => entry.await_turn().await,
            Self::Catalog(wait) => wait.finish(&core.ctx.catalogs).await,
            Self::Verdict(limit) => Box::pin(core.hold.await_verdict(*limit)).await,
            Self::Vacancy(database) => {
                Box::pin(await_vacancy(&core.ctx, database, entry.id())).await
            }
            Self::CachedResult => {
                if let Some(wait) = cache.wait(core.scope()) {
                    wait.await;
                }
            }
            Self::Slot => return admission.turn().await,
        }
        Ok(())
    }
}

/// The state of a session that waits for its client, which decides the time limit.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Idle {
    /// A workload slot for a statement that is prepared but not executed. The slot is freed at the
    /// limit; in the other cases the session ends.
    WithSlot,
    InTransaction,
    Plain,
}

impl Idle {
    #[inline]
    pub(crate) fn of(slot: &TransactionSlot, in_transaction: bool) -> Self {
        if slot.awaits_execution() {
            Self::WithSlot
        } else if in_transaction {
            Self::InTransaction
        } else {
            Self::Plain
        }
    }

    #[inline]
    pub(crate) fn limit(self, variables: &Variables) -> Duration {
        match self {
            Self::WithSlot => Ticket::EXECUTION_LIMIT,
            Self::InTransaction => variables.max_transaction_idle_time,
            Self::Plain => variables.wait_timeout,
        }
    }
}
