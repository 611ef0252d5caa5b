//! The executor's sessions on the servers of one domain, with their deadlines.
//!
//! A session begins in this order: connect, confirm the lock with a quorum, see that no other cluster
//! claims the server, end the account's other sessions. A paused leader has therefore lost its
//! session on every server that its successor has inspected, and fails a check on any new session.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use futures::future::join_all;
use quorumsql_config::ServerAddress;
use quorumsql_servers::probe::ProbeConnector;
use quorumsql_topology::management::Mark;
use quorumsql_topology::promotion::{
    Hold, Inspection, Inspections, Lack, LackKind, Operation, Purpose, Sightings, Step, is_skipped,
    needs_write_probe,
};
use quorumsql_topology::{DomainId, Role};

use super::connection::Connection;
use super::error::ExecutorError;
use super::failures::Failures;
use super::marks::Search;
use super::prepare::login;
use super::secrets::Secrets;
use super::server::{Login, MAX_TRIALS, Monitor, Server, TIMEOUTS_IF_FAR, TRIAL_TIME};
use crate::holder::Holder;
use crate::view::DomainView;

/// How long a server's list of missing grants and settings is cached.
const LACKS_AGE: Duration = Duration::from_secs(2);
/// The pause before a server that gave no inspection is asked again: during a promotion, and
/// otherwise.
pub(super) const RETRIES: (Duration, Duration) =
    (Duration::from_millis(100), Duration::from_secs(1));

pub(super) struct Sessions<'a, S> {
    holder: &'a Holder,
    id: DomainId,
    token: u64,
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

/// Runs `work`, and fails after `limit`.
pub(super) async fn within<T>(
    limit: Duration,
    work: impl Future<Output = Result<T, ExecutorError>>,
) -> Result<T, ExecutorError> {
    let late = |_| ExecutorError::Timeout(limit);
    tokio::time::timeout(limit, work).await.map_err(late)?
}

/// Whether a server with these lacks lets the executor end other accounts' sessions.
fn may_end(lacks: &[Lack]) -> bool {
    (lacks.iter()).all(|lack| lack.kind != LackKind::Optional(Purpose::EndSessions))
}

impl<'a, S: Server> Sessions<'a, S> {
    pub(super) fn new(
        holder: &'a Holder,
        id: DomainId,
        token: u64,
        connector: &'a ProbeConnector,
    ) -> Self {
        let (idle, failures) = Default::default();
        Self {
            holder,
            id,
            token,
            connector,
            idle,
            failures,
            secrets: RefCell::default(),
        }
    }

    /// Ends the reminders to change the password, and lets standbys try their password files again.
    pub(super) fn acknowledge(&self) {
        self.secrets
            .borrow()
            .values()
            .for_each(Secrets::acknowledge);
    }

    /// Inspects the members and the synchronous replicas. The primary comes last, so that its
    /// position includes everything that the replicas had received.
    pub(super) async fn inspect(
        &self,
        view: &DomainView,
        sightings: &Sightings,
        timeout: Duration,
    ) -> Inspections {
        let promotion = &view.state.promotion;
        let known: BTreeSet<_> = sightings.keys().chain(&promotion.ackers).cloned().collect();
        self.idle
            .borrow_mut()
            .retain(|server, _| known.contains(server));
        (self.secrets.borrow_mut()).retain(|server, _| known.contains(server));
        self.failures.forget_expired();
        let primary = match promotion.step {
            None => view.state.writers().next(),
            Some(Step::Promote) => promotion.target.as_ref(),
            Some(Step::Drain | Step::Revoke) => promotion.old_writer.as_ref(),
        };
        let inspect = async |server: &ServerAddress| {
            // A deposed writer that most nodes have lost must not slow down every round.
            let is_deposed = (view.state.roles.get(server))
                .is_some_and(|one| one.role == Role::Offline)
                && promotion.target.as_ref() != Some(server);
            if (sightings.get(server))
                .is_some_and(|one| one.is_down || one.is_contested && is_deposed)
            {
                self.idle.borrow_mut().remove(server);
                return (server.clone(), Err("it is down".into()));
            }
            let is_far = view.domain.never_promotes(server)
                && promotion.step.is_none()
                && !self.idle.borrow().contains_key(server);
            let probes = needs_write_probe(&view.domain, &view.state, sightings, server);
            let inspection = within(
                timeout * if is_far { TIMEOUTS_IF_FAR } else { 1 },
                self.inspect_one(server, &known, promotion.step, probes),
            );
            let pause = promotion.step.map_or(RETRIES.1, |_| RETRIES.0);
            let result = self.failures.attempt(server, pause, inspection).await;
            (server.clone(), result)
        };
        let (last, first): (Vec<_>, Vec<_>) = known
            .iter()
            .filter(|server| !is_skipped(&view.domain, &view.state, sightings, server))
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
                    let lacks = self.lacks(&mut session.server).await?;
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

    async fn lacks(&self, server: &mut S) -> Result<Vec<Lack>, ExecutorError> {
        let node = &self.holder.node;
        let account = node
            .dataplane
            .config()
            .side(self.id.protocol)
            .monitor
            .clone();
        let monitor = account.as_deref().map(|account| Monitor {
            connector: self.connector,
            account,
            timeout: node.variables().executor_timeout,
        });
        Box::pin(server.lacks(monitor)).await
    }

    /// Runs an operation on the session that brought the server's last inspection. On another
    /// session, the server may have restarted since, and the operation would rest on old facts.
    pub(super) async fn run(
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
        let login = login(&self.holder.effective(), self.id, server)
            .map_err(ExecutorError::Precondition)?;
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
        confirm_lock(self.holder, self.id, self.token).await?;
        check_unclaimed(self.holder, self.id, server.connection()).await?;
        server.end_other_sessions().await?;
        Ok(Session {
            server,
            login,
            lacks: None,
        })
    }
}

/// Fails if another cluster claims the server.
pub(super) async fn check_unclaimed(
    holder: &Holder,
    id: DomainId,
    connection: &mut Connection,
) -> Result<(), ExecutorError> {
    let search = Search {
        cluster: &holder.node.consensus.identity().cluster_id,
        includes_unnamed: false,
    };
    let status = holder
        .domains
        .borrow()
        .get(&id)
        .and_then(|held| held.status());
    let is_newcomer = status.is_some_and(|status| status.is_newcomer);
    let is_claim = |mark| mark == Mark::Claims || mark == Mark::Stranger && is_newcomer;
    let sessions = search.run(id.protocol, connection).await?;
    if sessions.iter().any(|session| is_claim(session.mark)) {
        return Err(ExecutorError::Claimed);
    }
    Ok(())
}

/// Fails unless a quorum confirms that `holder` still has the domain's lock with this `token`.
pub(super) async fn confirm_lock(
    holder: &Holder,
    id: DomainId,
    token: u64,
) -> Result<(), ExecutorError> {
    let node = &holder.node;
    let has_token = || {
        let lock = holder.effective().states.record(id).and_then(|it| it.lock);
        lock.is_some_and(|lock| lock.token == token)
    };
    // One missed heartbeat must not undo a cutover. Half the timeout lets this error precede the
    // caller's, which would blame the server.
    let deadline = Instant::now() + node.variables().executor_timeout / 2;
    loop {
        if node.catch_up().await
            && node.consensus.confirmed_leader(holder.term).is_some()
            && has_token()
        {
            return Ok(());
        }
        if !has_token() || Instant::now() >= deadline {
            let lost = "no quorum confirms this node's lock";
            return Err(ExecutorError::precondition(lost));
        }
        tokio::time::sleep(RETRIES.0).await;
    }
}
