//! Queries one server for its replication position, using the monitor's account.

use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use quorumsql_config::ProbeAccount;
use quorumsql_errors::{ServerErrorKind, SqlstateClass};
use quorumsql_io::ticker::micros;
use quorumsql_positions::proof::Report;

use super::inquiry::{Inquiry, Role};
use crate::machine::Machine;
use crate::pool::{ConnectError, DatabaseUse, Fault, Gate, WorkerResources};
use crate::probe::{ProbeConnection, ProbeConnector, ProbedServer};

/// Timeout for one query, including the login.
const QUERY_TIMEOUT: Duration = Duration::from_secs(3);
/// Pause after a failed query.
pub(super) const RETRY_PAUSE: Duration = Duration::from_millis(250);
/// A connection is closed after this time without a query.
pub(super) const IDLE_TIME: Duration = Duration::from_secs(30);
/// How long to wait before querying a server again that has no position, in microseconds.
const ABSENT_TIME: u64 = 10_000_000;
/// The lifetime of a connection whose [`Inquiry::may_improve`], in microseconds.
const LOGIN_AGE: u64 = 5_000_000;

/// Reads the position of one server in one role. The connection is opened on first use.
pub(super) struct PositionSource {
    connector: Rc<ProbeConnector>,
    worker: Rc<WorkerResources>,
    pub(super) server: ProbedServer,
    account: Option<Arc<ProbeAccount>>,
    role: Role,
    open: Option<(ProbeConnection, Inquiry)>,
    /// The time of the last login.
    opened: u64,
    /// The machine that the last login has reached.
    pub(super) machine: Option<Machine>,
    absent_until: u64,
    /// The last query has failed, and the log has said so.
    has_failed: bool,
}

impl PositionSource {
    pub(super) fn new(
        connector: Rc<ProbeConnector>,
        worker: Rc<WorkerResources>,
        server: ProbedServer,
        account: Option<Arc<ProbeAccount>>,
        role: Role,
    ) -> Self {
        Self {
            connector,
            worker,
            server,
            account,
            role,
            open: None,
            opened: 0,
            machine: None,
            absent_until: 0,
            has_failed: false,
        }
    }

    /// Another source for the same address, without a connection yet.
    pub(super) fn sibling(&self) -> Self {
        let connector = Rc::clone(&self.connector);
        let worker = Rc::clone(&self.worker);
        let server = self.server.clone();
        let account = self.account.clone();
        Self::new(connector, worker, server, account, self.role)
    }

    pub(super) fn close(&mut self) {
        self.open = None;
    }

    fn gate(&self) -> &Arc<Gate> {
        self.worker.rows.gate(self.server.protocol)
    }

    /// Waits until a `PAUSE` of the monitor's database requires the open connection to be closed.
    async fn must_close(&self) {
        match self.account.as_ref().filter(|_| self.is_open()) {
            Some(account) => self.gate().pause_begun(&account.database).await,
            None => std::future::pending().await,
        }
    }

    fn is_open(&self) -> bool {
        self.open.is_some()
    }

    /// Queries the current position. `None` is a transient failure, of which only the first in a
    /// row is logged. A permanent failure gives a report without a position.
    pub(super) async fn ask(&mut self) -> Option<Report> {
        let answer = self.try_ask().await;
        let had_failed = std::mem::replace(&mut self.has_failed, answer.is_err());
        if let (Err(error), false) = (&answer, had_failed) {
            tracing::warn!(
                "read consistency: cannot read the position of {}: {error}",
                self.server.address
            );
        }
        answer.ok()
    }

    async fn try_ask(&mut self) -> Result<Report, ConnectError> {
        if micros() < self.absent_until {
            return Ok(Report::default());
        }
        let used = self
            .account
            .as_ref()
            .map(|account| self.gate().enter(&account.database));
        if used.as_ref().is_some_and(DatabaseUse::is_paused) {
            self.close();
            return Err(std::io::Error::other("the monitor's database is paused").into());
        }
        let asked = {
            let ticker = self.worker.ticker().clone();
            let asking = pin!(self.ask_on_any_connection());
            ticker.guard(QUERY_TIMEOUT, asking).await
        };
        let report = match asked.unwrap_or(Err(ConnectError::Timeout)) {
            Err(error) if is_permanent(&error) => {
                tracing::debug!(server = %self.server.address, %error, "no position");
                Report::default()
            }
            answer => answer?,
        };
        if report.position.is_none() {
            self.absent_until = micros() + ABSENT_TIME;
            self.close();
        }
        Ok(report)
    }

    async fn ask_on_any_connection(&mut self) -> Result<Report, ConnectError> {
        // Retry on a new connection: the old one may have been closed although the server is
        // healthy.
        if let Some(open) = self
            .open
            .take()
            .filter(|(open, _)| !open.has_stale_address())
            .filter(|(_, inquiry)| !inquiry.may_improve() || micros() < self.opened + LOGIN_AGE)
            && let Ok(report) = self.ask_on(open).await
        {
            return Ok(report);
        }
        let open = Box::pin(self.connect()).await?;
        self.ask_on(open).await
    }

    async fn connect(&mut self) -> Result<(ProbeConnection, Inquiry), ConnectError> {
        self.machine = None;
        let disabled = || ConnectError::Unusable("the monitor is disabled".into());
        let account = self.account.as_ref().ok_or_else(disabled)?;
        let mut connection = self.connector.connect(&self.server, account).await?;
        connection.uses.push(self.gate().enter(&account.database));
        self.opened = micros();
        self.machine = connection.machine().await?;
        if self.role == Role::Reader && self.machine.is_none() {
            let reason = "the server does not say which machine it is";
            return Err(ConnectError::Unusable(reason.into()));
        }
        let inquiry = Inquiry::begin(&mut connection, self.server.protocol, self.role).await?;
        Ok((connection, inquiry))
    }

    /// Runs the position query, and keeps the connection if the query succeeds.
    async fn ask_on(
        &mut self,
        (mut connection, mut inquiry): (ProbeConnection, Inquiry),
    ) -> Result<Report, ConnectError> {
        let report = inquiry.ask(&mut connection).await?;
        self.open = Some((connection, inquiry));
        Ok(report)
    }
}

/// Waits for `demand`. A `PAUSE` or a wait of [`IDLE_TIME`] closes the connections meanwhile.
pub(super) async fn idle_until<T>(
    sources: &mut [PositionSource],
    demand: impl Future<Output = T>,
) -> T {
    let mut demand = pin!(demand);
    if let Some(open) = sources.iter().find(|source| source.is_open()) {
        {
            let must_close = pin!(open.must_close());
            tokio::select! {
                biased;
                demanded = &mut demand => return demanded,
                _ = open.worker.ticker().guard(IDLE_TIME, must_close) => {}
            }
        }
        sources.iter_mut().for_each(PositionSource::close);
    }
    demand.await
}

/// Whether retrying is useless: the account cannot log in, or the server does not support or permit
/// the query.
fn is_permanent(error: &ConnectError) -> bool {
    match error {
        ConnectError::Server { error, fault } if error.code == 0 => {
            // A writer that has just become a standby answers with SQLSTATE class 55. So does
            // Aurora's writer, for good, unless its `wal_level` is `logical`.
            let may_pass = error.sqlstate_class() == SqlstateClass::ObjectState
                && !error.message.contains("wal_level");
            *fault == Fault::Client && !may_pass
        }
        ConnectError::Server { error, .. } => {
            error.kind() == ServerErrorKind::UnknownVariable
                || matches!(
                    error.sqlstate_class(),
                    SqlstateClass::Authorization | SqlstateClass::SyntaxOrAccess
                )
        }
        ConnectError::Unusable(_)
        | ConnectError::UnfitPassword(_)
        | ConnectError::UnreadablePassword(_) => true,
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_writer_of_aurora_has_no_position_for_good() {
        for (message, expected) in [
            ("wal_level must be set to 'logical'", true),
            ("recovery is in progress", false),
        ] {
            let error = crate::pool::ServerError {
                code: 0,
                sqlstate: *b"55000",
                message: message.into(),
                raw: Vec::new(),
            };
            let fault = Fault::Client;
            assert_eq!(
                is_permanent(&ConnectError::Server { error, fault }),
                expected
            );
        }
    }
}
