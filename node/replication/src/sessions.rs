//! The sessions in which the executor keeps a domain protected and promotes a replica, with their
//! deadlines. [`FencedSessions`] opens them.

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

use crate::connection::Connection;
use crate::error::{ExecutorError, within};
use crate::fenced::{self, DomainLock, FencedSessions, Patience};
use crate::refusal::Refusal;
use crate::secrets::Secrets;
use crate::server::{Login, MAX_TRIALS, Monitor, Server, TIMEOUTS_IF_FAR, TRIAL_TIME};

/// How long a server's list of missing grants and settings is cached.
const LACKS_AGE: Duration = Duration::from_secs(2);

/// The sessions for the operations of `quorumsql_topology::promotion`.
pub struct Sessions<'a, S> {
    sessions: FencedSessions<'a, Session<S>>,
    connector: &'a ProbeConnector,
    secrets: RefCell<BTreeMap<ServerAddress, Secrets>>,
}

struct Session<S> {
    server: S,
    login: Login,
    /// The server's lacks, and when they were read.
    lacks: Option<(Vec<Lack>, Instant)>,
}

/// What one round asks of one server.
struct Questions<'a> {
    /// The servers among which the names of standbys are looked up.
    known: &'a BTreeSet<ServerAddress>,
    step: Option<Step>,
    probes_write: bool,
    monitor: Option<Monitor<'a>>,
}

impl<'a, S: Server> Sessions<'a, S> {
    /// Opens no session yet.
    pub fn new(lock: &'a dyn DomainLock, connector: &'a ProbeConnector) -> Self {
        Self {
            sessions: FencedSessions::new(lock),
            connector,
            secrets: RefCell::default(),
        }
    }

    /// Ends the reminders to change the password, and lets standbys try their password files again.
    pub fn acknowledge(&self) {
        (self.secrets.borrow().values()).for_each(Secrets::acknowledge);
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
        (self.secrets.borrow_mut()).retain(|server, _| known.contains(server));
        self.sessions.retain(|server, session| {
            let login = self.sessions.lock().login(server);
            known.contains(server) && login.is_ok_and(|login| login == session.login)
        });
        self.sessions.begin_round();
        let monitor = monitor.map(|account| Monitor {
            connector: self.connector,
            account,
            timeout,
        });
        let inspect = async |server: &ServerAddress| {
            if is_lost(state, sightings, server) {
                self.sessions.retain(|other, _| other != server);
                return (server.clone(), Err("it is down".into()));
            }
            let is_urgent = promotion.step.is_some();
            let is_far =
                domain.never_promotes(server) && !is_urgent && !self.sessions.is_open(server);
            let patience = Patience {
                limit: timeout * if is_far { TIMEOUTS_IF_FAR } else { 1 },
                is_urgent,
            };
            let questions = Questions {
                known: &known,
                step: promotion.step,
                probes_write: needs_write_probe(domain, state, sightings, server),
                monitor,
            };
            let inspection = self.sessions.inspect(
                server,
                patience,
                async |login| self.connect(login).await,
                async |session, _| session.inspect(&questions, self.connector).await,
            );
            (server.clone(), inspection.await)
        };
        let primary = match promotion.step {
            None => state.writers().next(),
            Some(Step::Promote) => promotion.target.as_ref(),
            Some(Step::Drain | Step::Revoke) => promotion.old_writer.as_ref(),
        };
        let (last, first): (Vec<_>, Vec<_>) = known
            .iter()
            .filter(|server| !is_skipped(domain, state, sightings, server))
            .partition(|server| Some(*server) == primary);
        let mut inspections =
            Inspections::from_iter(join_all(first.into_iter().map(&inspect)).await);
        inspections.extend(join_all(last.into_iter().map(&inspect)).await);
        inspections
    }

    /// Runs an operation on the session that brought the server's last inspection.
    pub async fn run(
        &self,
        server: &ServerAddress,
        operation: &Operation,
        timeout: Duration,
    ) -> Result<(), ExecutorError> {
        let work = async |session: &mut Session<S>| {
            let limit = match operation {
                Operation::TakeOver(_) => timeout + TRIAL_TIME * MAX_TRIALS,
                Operation::Attach { .. } if session.login.may_lag => timeout * TIMEOUTS_IF_FAR,
                _ => timeout,
            };
            match within(limit, session.server.run(operation, self.connector)).await {
                Err(error) if !error.is_lock_conflict() => Err(error),
                // After a conflict the session stays, so that it can list the blockers.
                outcome => Ok(outcome),
            }
        };
        self.sessions.with(server, work).await?
    }

    async fn connect(&self, login: Login) -> Result<Session<S>, ExecutorError> {
        let connection = self
            .connector
            .connect(&login.server, &login.account)
            .await?;
        let mut server = S::new(connection, login.clone());
        let address = login.server.address.clone();
        server.recall(
            self.secrets
                .borrow_mut()
                .entry(address)
                .or_default()
                .clone(),
        );
        Ok(Session {
            server,
            login,
            lacks: None,
        })
    }
}

/// Whether `server` is not worth an attempt. A deposed writer that most nodes have lost must not slow
/// down every round.
fn is_lost(state: &DomainState, sightings: &Sightings, server: &ServerAddress) -> bool {
    let is_offline =
        (state.roles.get(server)).is_some_and(|assignment| assignment.role == Role::Offline);
    let is_deposed = is_offline && state.promotion.target.as_ref() != Some(server);
    (sightings.get(server)).is_some_and(|seen| seen.is_down || seen.is_contested && is_deposed)
}

impl<S: Server> fenced::Session for Session<S> {
    fn connection(&mut self) -> &mut Connection {
        self.server.connection()
    }

    async fn end_other_sessions(&mut self) -> Result<(), ExecutorError> {
        self.server.end_other_sessions().await
    }
}

impl<S: Server> Session<S> {
    async fn inspect(
        &mut self,
        questions: &Questions<'_>,
        connector: &ProbeConnector,
    ) -> Result<Inspection, ExecutorError> {
        let lacks = self.lacks(questions).await?;
        // A missing grant is the likeliest cause of a failure, and the more helpful message.
        let explain = |error| match lacks.iter().find(|lack| lack.is_unmet()) {
            Some(lack) => Refusal::Lack(lack.problem.clone()).into(),
            None => error,
        };
        let mut inspection = self
            .server
            .inspect(questions.known)
            .await
            .map_err(explain)?;
        let is_draining = questions.step == Some(Step::Drain) && inspection.is_writable;
        if is_draining || matches!(inspection.hold, Some(Hold::Blocked(_))) {
            inspection.long_statements = self.server.long_statements().await?;
        }
        if questions.probes_write && inspection.is_writable {
            inspection.fails_write_probe = self.server.fails_write_probe(connector).await?;
        }
        Ok(Inspection {
            lacks,
            ..inspection
        })
    }

    /// The server's lacks. A promotion spends no time on a server that had none.
    async fn lacks(&mut self, questions: &Questions<'_>) -> Result<Vec<Lack>, ExecutorError> {
        if let Some((lacks, read_at)) = &self.lacks {
            let is_spared = questions.step.is_some() && lacks.is_empty();
            if is_spared || read_at.elapsed() < LACKS_AGE {
                return Ok(lacks.clone());
            }
        }
        let lacks = Box::pin(self.server.lacks(questions.monitor)).await?;
        let earlier = self.lacks.replace((lacks.clone(), Instant::now()));
        // MySQL and MariaDB give a new global privilege only to new sessions.
        if earlier.is_some_and(|(earlier, _)| !may_end(&earlier) && may_end(&lacks)) {
            return Err(ExecutorError::GrantsChanged);
        }
        Ok(lacks)
    }
}

/// Whether a server with these lacks lets the executor end other accounts' sessions.
fn may_end(lacks: &[Lack]) -> bool {
    (lacks.iter()).all(|lack| lack.kind != LackKind::Optional(Purpose::EndSessions))
}
