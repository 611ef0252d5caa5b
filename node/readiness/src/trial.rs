//! Tries one user's login on the servers of a domain.
//!
//! The writer goes first. A login that the writer refuses is no fault of a replica, and is not tried
//! there.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use futures::future::join_all;
use quorumsql_config::{ProbeAccount, Protocol, ServerAddress};
use quorumsql_servers::probe::{ProbeConnection, ProbeConnector, ProbedServer};

use crate::attempt::{Attempt, USER_PAUSE};
use crate::login::{FailureKind, LoginFailure, log_in};
use crate::profile::{Database, Epoch};

/// The conditions of one pass of the verifier.
pub(crate) struct Pass<'a> {
    pub(crate) connector: &'a ProbeConnector,
    /// The limit for one login or one query.
    pub(crate) timeout: Duration,
    /// The time of an operator's command that waits for the pass.
    pub(crate) request: Option<Instant>,
}

impl Pass<'_> {
    async fn log_in(
        &self,
        server: &ProbedServer,
        account: &ProbeAccount,
    ) -> Result<ProbeConnection, LoginFailure> {
        log_in(self.connector, server, account, self.timeout).await
    }

    /// Logs in with a password that has just worked on the writer, or that the replicas keep sending
    /// anyway. PostgreSQL itself counts no failures, so such a login may be repeated freely there.
    pub(crate) async fn log_in_again(
        &self,
        server: &ProbedServer,
        account: &ProbeAccount,
    ) -> Result<ProbeConnection, LoginFailure> {
        self.log_in(server, account).await.map_err(|mut failure| {
            if server.protocol == Protocol::Pgsql && failure.is_refusal() {
                failure.kind = FailureKind::Access;
            }
            failure
        })
    }
}

/// A server on which logins are tried.
pub(crate) struct Target {
    pub(crate) server: ProbedServer,
    pub(crate) epoch: Epoch,
}

/// The logins of one user.
#[derive(Default)]
pub(crate) struct Trial {
    pub(crate) attempts: BTreeMap<ServerAddress, Attempt>,
    /// The PostgreSQL databases in which the user has been seen.
    pub(crate) used: Vec<String>,
}

impl Trial {
    fn is_due_on(&self, target: &Target, pass: &Pass<'_>) -> bool {
        let last = self.attempts.get(&target.server.address);
        last.is_none_or(|last| last.is_due(&target.epoch, USER_PAUSE, pass.request, Instant::now()))
    }

    /// Whether [`Self::run`] has anything to try.
    pub(crate) fn is_due(&self, writer: &Target, replicas: &[Target], pass: &Pass<'_>) -> bool {
        let works = self.failure(&writer.server.address).is_none();
        self.is_due_on(writer, pass)
            || works && replicas.iter().any(|replica| self.is_due_on(replica, pass))
    }

    pub(crate) fn failure(&self, server: &ServerAddress) -> Option<&LoginFailure> {
        self.attempts.get(server)?.failure.as_ref()
    }

    /// Whether `server` has been tried, and has not refused the last login.
    pub(crate) fn works_on(&self, server: &ServerAddress) -> bool {
        self.attempts.contains_key(server)
            && !self.failure(server).is_some_and(LoginFailure::is_refusal)
    }

    /// Logs in to the writer, and then to the replicas.
    pub(crate) async fn run(
        &mut self,
        account: &ProbeAccount,
        databases: &[Database],
        (writer, replicas): (&Target, &[Target]),
        pass: &Pass<'_>,
    ) {
        let began = Instant::now();
        let used = databases.iter().filter(|database| database.is_used);
        self.used = used.map(|database| database.name.clone()).collect();
        let accepted = accepted_logins(account, databases, &writer.server, pass).await;
        self.record(writer, accepted.as_ref().err().cloned(), began);
        let Ok(accepted) = accepted else { return };
        let due = (replicas.iter()).filter(|replica| {
            self.failure(&replica.server.address).is_none() || self.is_due_on(replica, pass)
        });
        let outcomes = due.map(async |replica| {
            for account in &accepted {
                if let Err(failure) = pass.log_in_again(&replica.server, account).await {
                    return (replica, Some(failure));
                }
            }
            (replica, None)
        });
        for (replica, failure) in join_all(outcomes.collect::<Vec<_>>()).await {
            self.record(replica, failure, began);
        }
    }

    fn record(&mut self, target: &Target, failure: Option<LoginFailure>, at: Instant) {
        let server = &target.server.address;
        let attempt = Attempt::new(self.attempts.get(server), failure, &target.epoch, at);
        self.attempts.insert(server.clone(), attempt);
    }
}

/// The logins that `writer` accepts: to each used database, or else to the first other database.
async fn accepted_logins(
    account: &ProbeAccount,
    databases: &[Database],
    writer: &ProbedServer,
    pass: &Pass<'_>,
) -> Result<Vec<ProbeAccount>, LoginFailure> {
    let mut accepted = Vec::new();
    let mut last = LoginFailure::inconclusive("the role is missing, or may connect to no database");
    for database in databases {
        if !database.is_used && !accepted.is_empty() {
            break;
        }
        let account = ProbeAccount {
            database: database.name.clone(),
            ..account.clone()
        };
        match pass.log_in(writer, &account).await {
            Ok(_) => accepted.push(account),
            Err(failure) if failure.kind == FailureKind::Access => last = failure,
            Err(failure) => return Err(failure),
        }
    }
    if accepted.is_empty() {
        Err(last)
    } else {
        Ok(accepted)
    }
}
