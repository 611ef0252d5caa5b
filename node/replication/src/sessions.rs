//! The executor's sessions on the servers of one domain, with their deadlines.
//!
//! A session begins in this order: connect, confirm the lock with a quorum, see that no other cluster
//! claims the server, end the account's other sessions. A paused leader has therefore lost its
//! session on every server that its successor has inspected, and fails a check on any new session.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use futures::future::join_all;
use quorumsql_config::{ProbeAccount, ServerAddress};
use quorumsql_servers::probe::ProbeConnector;
use quorumsql_topology::promotion::{
    Hold, Inspection, Inspections, Lack, LackKind, Operation, Purpose, Sightings, Step, is_skipped,
    needs_write_probe,
};
use quorumsql_topology::{Domain, DomainState, Role};

use crate::error::{ExecutorError, within};
use crate::failures::Failures;
use crate::lock::{DomainLock, check_unclaimed};
use crate::secrets::Secrets;
use crate::server::{Login, MAX_TRIALS, Monitor, Server, TIMEOUTS_IF_FAR, TRIAL_TIME};

/// How long a server's list of missing grants and settings is cached.
const LACKS_AGE: Duration = Duration::from_secs(2);
/// The pause before a server that gave no inspection is asked again: during a promotion, and
/// otherwise.
pub const RETRIES: (Duration, Duration) = (Duration::from_millis(100), Duration::from_secs(1));

/// The sessions for the operations of `quorumsql_topology::promotion`.
pub struct Sessions<'a, S> {
    lock: &'a dyn DomainLock,
    connector: &'a ProbeConnector,
    /// The sessions that are not in use. A session is taken out for each use, so that dropping the
    /// work closes the session.
    idle: RefCell<BTreeMap<ServerAddress, Session<S>>>,
    failures: Failures,
    secrets: RefCell<BTreeMap<ServerAddress, Secrets>>,
}

struct Session<S> {
    server: S,
    login: Login,
    lacks: Option<(Vec<Lack>, Instant)>,
}

/// Whether a server with these lacks lets the executor end other accounts' sessions.
fn may_end(lacks: &[Lack]) -> bool {
    (lacks.iter()).all(|lack| lack.kind != LackKind::Optional(Purpose::EndSessions))
}

impl<'a, S: Server> Sessions<'a, S> {
    /// Opens no session yet.
    pub fn new(lock: &'a dyn DomainLock, connector: &'a ProbeConnector) -> Self {
        let (idle, failures) = Default::default();
        Self {
            lock,
            connector,
            idle,
            failures,
            secrets: RefCell::default(),
        }
    }

    /// Ends the reminders to change the password, and lets standbys try their password files again.
    pub fn acknowledge(&self) {
        self.secrets
            .borrow()
            .values()
            .for_each(Secrets::acknowledge);
    }

    /// Inspects the members and the synchronous replicas. The primary comes last, so that its
    /// position includes everything that the replicas had received.
    pub async fn inspect(
        &self,
        domain: &Domain,
        state: &DomainState,
        sightings: &Sightings,
        monitor: Option<&ProbeAccount>,
        timeout: Duration,
    ) -> Inspections {
        let promotion = &state.promotion;
        let known: BTreeSet<_> = sightings.keys().chain(&promotion.ackers).cloned().collect();
        self.idle
            .borrow_mut()
            .retain(|server, _| known.contains(server));
        (self.secrets.borrow_mut()).retain(|server, _| known.contains(server));
        self.failures.forget_expired();
        let monitor = monitor.map(|account| Monitor {
            connector: self.connector,
            account,
            timeout,
        });
        let primary = match promotion.step {
            None => state.writers().next(),
            Some(Step::Promote) => promotion.target.as_ref(),
            Some(Step::Drain | Step::Revoke) => promotion.old_writer.as_ref(),
        };
        let inspect = async |server: &ServerAddress| {
            // A deposed writer that most nodes have lost must not slow down every round.
            let is_deposed = (state.roles.get(server)).is_some_and(|one| one.role == Role::Offline)
                && promotion.target.as_ref() != Some(server);
            if (sightings.get(server))
                .is_some_and(|one| one.is_down || one.is_contested && is_deposed)
            {
                self.idle.borrow_mut().remove(server);
                return (server.clone(), Err("it is down".into()));
            }
            let is_far = domain.never_promotes(server)
                && promotion.step.is_none()
                && !self.idle.borrow().contains_key(server);
            let probes = needs_write_probe(domain, state, sightings, server);
            let inspection = within(
                timeout * if is_far { TIMEOUTS_IF_FAR } else { 1 },
                self.inspect_one(server, &known, promotion.step, probes, monitor),
            );
            let pause = promotion.step.map_or(RETRIES.1, |_| RETRIES.0);
            let result = self.failures.attempt(server, pause, inspection).await;
            (server.clone(), result)
        };
        let (last, first): (Vec<_>, Vec<_>) = known
            .iter()
            .filter(|server| !is_skipped(domain, state, sightings, server))
            .partition(|server| Some(*server) == primary);
        let mut inspections: Inspections = join_all(first.into_iter().map(&inspect))
            .await
            .into_iter()
            .collect();
        inspections.extend(join_all(last.into_iter().map(&inspect)).await);
        inspections
    }

    /// Inspects one server. A cached session may have ended with a restart of the server, so a
    /// failure is retried on a new session.
    async fn inspect_one(
        &self,
        server: &ServerAddress,
        known: &BTreeSet<ServerAddress>,
        step: Option<Step>,
        probes_write: bool,
        monitor: Option<Monitor<'_>>,
    ) -> Result<Inspection, ExecutorError> {
        let is_urgent = step.is_some();
        let was_open = self.idle.borrow().contains_key(server);
        let attempt = async || {
            let mut session = self.take(server).await?;
            let (lacks, read_at) = match session.lacks.take() {
                Some((lacks, at)) if at.elapsed() < LACKS_AGE || is_urgent && lacks.is_empty() => {
                    (lacks, at)
                }
                earlier => {
                    let lacks = Box::pin(session.server.lacks(monitor)).await?;
                    // MySQL and MariaDB give a new global privilege only to new sessions.
                    if earlier.is_some_and(|(earlier, _)| !may_end(&earlier) && may_end(&lacks)) {
                        return Err(ExecutorError::precondition("its grants have changed"));
                    }
                    (lacks, Instant::now())
                }
            };
            let inspection = session.server.inspect(known).await;
            // Report a missing grant instead, which is the likeliest cause and the more helpful
            // message.
            let mut inspection = inspection.map_err(|error| {
                lacks
                    .iter()
                    .find(|lack| lack.is_unmet())
                    .map_or(error, |lack| ExecutorError::precondition(&lack.problem))
            })?;
            let is_draining = step == Some(Step::Drain) && inspection.is_writable;
            if is_draining || matches!(inspection.hold, Some(Hold::Blocked(_))) {
                inspection.long_statements = session.server.long_statements().await?;
            }
            if probes_write && inspection.is_writable {
                inspection.fails_write_probe =
                    session.server.fails_write_probe(self.connector).await?;
            }
            session.lacks = Some((lacks.clone(), read_at));
            self.idle.borrow_mut().insert(server.clone(), session);
            Ok(Inspection {
                lacks,
                ..inspection
            })
        };
        match attempt().await {
            Err(_) if was_open => attempt().await,
            result => result,
        }
    }

    /// Runs an operation on the session that brought the server's last inspection. On another
    /// session, the server may have restarted since, and the operation would rest on old facts.
    pub async fn run(
        &self,
        server: &ServerAddress,
        operation: &Operation,
        timeout: Duration,
    ) -> Result<(), ExecutorError> {
        let session = self.idle.borrow_mut().remove(server);
        let mut session =
            session.ok_or_else(|| ExecutorError::precondition("the connection has ended"))?;
        let limit = match operation {
            Operation::TakeOver(_) => timeout + TRIAL_TIME * MAX_TRIALS,
            Operation::Attach { .. } if session.login.may_lag => timeout * TIMEOUTS_IF_FAR,
            _ => timeout,
        };
        let run = async { Ok(session.server.run(operation, self.connector).await) };
        let result = within(limit, run).await?;
        if result.is_ok() || result.as_ref().is_err_and(ExecutorError::is_lock_conflict) {
            self.idle.borrow_mut().insert(server.clone(), session);
        }
        result
    }

    async fn take(&self, server: &ServerAddress) -> Result<Session<S>, ExecutorError> {
        let login = self.lock.login(server)?;
        let kept = self.idle.borrow_mut().remove(server);
        if let Some(session) = kept.filter(|session| session.login == login) {
            return Ok(session);
        }
        let connection = self.connector.connect(&login.server, &login.account).await;
        let secrets = (self.secrets.borrow_mut().entry(server.clone()))
            .or_default()
            .clone();
        let mut server = S::new(connection?, login.clone());
        server.recall(secrets);
        self.lock.confirm().await?;
        check_unclaimed(self.lock, login.server.protocol, server.connection()).await?;
        server.end_other_sessions().await?;
        Ok(Session {
            server,
            login,
            lacks: None,
        })
    }
}
