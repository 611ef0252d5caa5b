//! The task that keeps a domain's evidence current. The verifier runs beside the executor, on
//! sessions of its own, so a slow login delays no failover.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::panic::AssertUnwindSafe;
use std::time::{Duration, Instant};

use futures::FutureExt as _;
use futures::future::{LocalBoxFuture, join_all};
use quorumsql_config::{ProbeAccount, Protocol, ServerAddress};
use quorumsql_replication::mysql::Mysql;
use quorumsql_replication::pgsql::Pgsql;
use quorumsql_replication::{Logins, within};
use quorumsql_servers::probe::ProbeConnector;
use quorumsql_topology::promotion::{
    Collations, Fitness, Harm, Obstacle, SortOrder, replication_options,
};
use quorumsql_topology::{Domain, DomainId, DomainState};

use crate::contact::Contact;
use crate::databases;
use crate::evidence::{Demand, Evidence, Report, is_newer};
use crate::login::LoginFailure;
use crate::parity::Settings;
use crate::profile::{Database, Member, Pair, Profile, Profiled};
use crate::trial::{Pass, Target, Trial};
use crate::users::Users;

/// The pause between two passes, and the time after which a pass begins no further login.
const INTERVAL: Duration = Duration::from_secs(2);
/// The most refused logins that are reported for one server.
const MAX_REFUSALS: usize = 10;

/// The configuration and the roles in force, for one pass.
pub struct Input {
    /// The domain to verify.
    pub domain: Domain,
    /// The roles of the domain's servers.
    pub state: DomainState,
    /// The accounts of the domain's clients.
    pub users: Users,
    /// The executor's logins.
    pub logins: Box<Logins<'static>>,
    /// The executor's timeout.
    pub timeout: Duration,
}

/// Keeps the `evidence` of a domain current. `input` gives `None` if the domain is gone.
pub fn verify<'a>(
    protocol: Protocol,
    input: &'a dyn Fn() -> Option<Input>,
    evidence: &'a Evidence,
    connector: &'a ProbeConnector,
) -> LocalBoxFuture<'a, ()> {
    match protocol {
        Protocol::Mysql => Box::pin(run::<Mysql>(input, evidence, connector)),
        Protocol::Pgsql => Box::pin(run::<Pgsql>(input, evidence, connector)),
    }
}

async fn run<S: Profiled>(
    input: &dyn Fn() -> Option<Input>,
    evidence: &Evidence,
    connector: &ProbeConnector,
) {
    let mut verifier = Verifier::<S> {
        contacts: BTreeMap::new(),
        profiles: BTreeMap::new(),
        users: Users::default(),
        trials: HashMap::new(),
        databases: databases::Survey::default(),
    };
    evidence.report.send_replace(Report::default());
    loop {
        // The panic hook logs a panic, which must not end the executor.
        let pass = AssertUnwindSafe(verifier.pass(input, evidence, connector));
        drop(pass.catch_unwind().await);
        drop(tokio::time::timeout(INTERVAL, evidence.wake.notified()).await);
    }
}

struct Verifier<S: Profiled> {
    contacts: BTreeMap<ServerAddress, Contact<S>>,
    profiles: BTreeMap<ServerAddress, Profile<S::Facts>>,
    users: Users,
    /// The key includes the password, so a new password starts anew.
    trials: HashMap<ProbeAccount, Trial>,
    databases: databases::Survey,
}

impl<S: Profiled> Verifier<S> {
    async fn pass(
        &mut self,
        input: &dyn Fn() -> Option<Input>,
        evidence: &Evidence,
        connector: &ProbeConnector,
    ) {
        let Demand {
            answering, request, ..
        } = evidence.demand.lock().clone();
        let satisfied = evidence.report.borrow().request;
        let Some(input) = input() else {
            return;
        };
        let domain = &input.domain;
        let id = domain.id;
        let pass = Pass {
            connector,
            timeout: input.timeout,
            request: request.filter(|_| is_newer(request, satisfied)),
        };
        self.users = input.users;
        self.follow(&*input.logins, domain, &answering);
        self.visit(&pass).await;

        let state = &input.state;
        let mut is_complete = match state.writers().next() {
            Some(writer) => self.try_users(writer, &pass).await,
            None => true,
        };
        let writer = state
            .writers()
            .next()
            .or(state.promotion.old_writer.as_ref());
        if id.protocol == Protocol::Pgsql {
            // A leader that has never reached the writer has tried no user. PostgreSQL locks no account.
            let usable =
                self.users
                    .accounts
                    .iter()
                    .filter_map(|account| match self.trials.get(account) {
                        Some(trial) => trial
                            .works_on(writer?)
                            .then_some((account, &trial.used[..])),
                        None => Some((account, &[][..])),
                    });
            let users: Vec<_> = usable.collect();
            is_complete &=
                Box::pin(
                    self.databases
                        .update(&mut self.contacts, state, &users, &pass),
                )
                .await;
        }
        let judge = |server: &ServerAddress| {
            let mut fitness = self.judge_logins(id, server, writer);
            self.judge_followers(domain, server, &mut fitness);
            if let Some(writer) = writer.filter(|writer| *writer != server) {
                self.judge_settings(server, writer, &mut fitness);
            }
            if id.protocol == Protocol::Pgsql {
                self.judge_collations(server, state, &mut fitness);
                self.databases.judge_parity(server, state, &mut fitness);
            }
            (server.clone(), fitness)
        };
        evidence.report.send_replace(Report {
            fitness: self.contacts.keys().map(judge).collect(),
            request: if is_complete { request } else { satisfied },
        });
        if !is_complete {
            evidence.wake.notify_one();
        }
    }

    /// Keeps a contact for each member that answers, and forgets deleted servers and users.
    fn follow(
        &mut self,
        logins: &Logins<'_>,
        domain: &Domain,
        answering: &BTreeSet<ServerAddress>,
    ) {
        let mut before = std::mem::take(&mut self.contacts);
        for server in answering {
            if let Ok(login) = logins(server) {
                let kept = before
                    .remove(server)
                    .filter(|contact| contact.login == login);
                (self.contacts).insert(server.clone(), kept.unwrap_or_else(|| Contact::new(login)));
            }
        }
        self.profiles
            .retain(|server, _| domain.member(server).is_some());
        self.databases
            .retain(|server| domain.member(server).is_some());
        self.trials.retain(|account, trial| {
            trial
                .attempts
                .retain(|server, _| domain.member(server).is_some());
            self.users.accounts.contains(account)
        });
    }

    async fn visit(&mut self, pass: &Pass<'_>) {
        let profiles = &self.profiles;
        let visits = self.contacts.iter_mut().map(async |(server, contact)| {
            Some((
                server.clone(),
                contact.visit(profiles.get(server), pass).await?,
            ))
        });
        let read = join_all(visits).await;
        self.profiles.extend(read.into_iter().flatten());
    }

    /// Tries the logins that are due, the oldest first. Returns false if the time has run out.
    async fn try_users(&mut self, writer: &ServerAddress, pass: &Pass<'_>) -> bool {
        let reached = self
            .contacts
            .iter()
            .filter(|(_, contact)| contact.session.is_some());
        let targets = reached.filter_map(|(server, contact)| {
            let epoch = self.profiles.get(server)?.epoch.clone();
            Some(Target {
                server: contact.login.server.clone(),
                epoch,
            })
        });
        let (own, replicas): (Vec<_>, Vec<_>) =
            targets.partition(|target| target.server.address == *writer);
        let session = (self.contacts.get_mut(writer)).and_then(|contact| contact.session.as_mut());
        let Some((own, session)) = own.first().zip(session) else {
            return true;
        };
        let mut accounts: Vec<_> = self.users.accounts.iter().collect();
        accounts.sort_by_cached_key(|account| {
            Some(self.trials.get(*account)?.attempts.get(writer)?.at)
        });
        let began = Instant::now();
        for account in accounts {
            let trial = self.trials.entry(account.clone()).or_default();
            if !trial.is_due(own, &replicas, pass) {
                continue;
            }
            if began.elapsed() > INTERVAL {
                return false;
            }
            let databases = within(pass.timeout, session.databases(&account.user, &trial.used));
            let Ok(databases) = databases.await else {
                break;
            };
            let name = account.database.clone();
            let databases = databases.unwrap_or_else(|| {
                vec![Database {
                    name,
                    is_used: false,
                }]
            });
            trial.run(account, &databases, (own, &replicas), pass).await;
        }
        true
    }

    fn judge_logins(
        &self,
        id: DomainId,
        server: &ServerAddress,
        writer: Option<&ServerAddress>,
    ) -> Fitness {
        let mut fitness = Fitness {
            unverified: self.users.unverified.clone(),
            ..Fitness::default()
        };
        if let Some(contact) = self.contacts.get(server)
            && let Some(failure) = contact.failure()
        {
            let who = format!("the failover user {}", contact.login.account.user);
            add_failure(&mut fitness, id, server, &who, failure);
        }
        for account in &self.users.accounts {
            let user = &account.user;
            let trial = self.trials.get(account);
            let on_writer = trial
                .zip(writer)
                .and_then(|(trial, writer)| trial.failure(writer));
            let attempt = trial.and_then(|trial| trial.attempts.get(server));
            let why = match (on_writer, attempt.map(|attempt| &attempt.failure)) {
                // A writer that has just died must not hide a replica's refusal.
                (_, Some(Some(failure))) if !on_writer.is_some_and(LoginFailure::is_refusal) => {
                    add_failure(&mut fitness, id, server, user, failure);
                    continue;
                }
                (Some(failure), _) => format!("it fails on the primary: {}", failure.text),
                (None, None) => "not tried yet".into(),
                (None, Some(_)) => continue,
            };
            fitness
                .unverified
                .push(format!("the login of {user} ({why})"));
        }
        fitness.obstacles.truncate(MAX_REFUSALS);
        fitness
    }

    fn judge_collations(&self, server: &ServerAddress, state: &DomainState, fitness: &mut Fitness) {
        fitness.collations = self.databases.judge(server, state).unwrap_or(Collations {
            order: SortOrder::Unverified,
            mismatch: None,
        });
        if matches!(
            fitness.collations.order,
            SortOrder::Unverified | SortOrder::Pending
        ) {
            fitness
                .unverified
                .push(format!("the collations of {server} (not all are read)"));
        }
    }

    /// The profile of a lost writer is kept, so the comparison still ranks the targets.
    fn judge_settings(
        &self,
        server: &ServerAddress,
        writer: &ServerAddress,
        fitness: &mut Fitness,
    ) {
        let settings = |server| Some(&self.profiles.get(server)?.settings);
        let both = settings(writer).zip(settings(server));
        if let Some((model, own)) = both {
            (fitness.obstacles).extend(Settings::obstacle((writer, model), (server, own)));
        }
        if !both.is_some_and(|(model, own)| model.is_complete() && own.is_complete()) {
            (fitness.unverified).push(format!("the settings of {server} (not all are read)"));
        }
    }

    fn judge_followers(&self, domain: &Domain, candidate: &ServerAddress, fitness: &mut Fitness) {
        let options = replication_options(domain.id.protocol, &domain.policy.replication_options);
        let options = options.unwrap_or_default();
        for (follower, contact) in &self.contacts {
            if contact.session.is_none() {
                (fitness.unverified).push(format!("{follower} ({})", contact.error));
            }
            let both = self
                .profiles
                .get(candidate)
                .zip(self.profiles.get(follower));
            if let Some((own, other)) = both.filter(|_| follower != candidate) {
                S::judge(&mut Pair {
                    candidate: Member {
                        address: candidate,
                        facts: &own.facts,
                    },
                    follower: Member {
                        address: follower,
                        facts: &other.facts,
                    },
                    profiles: &self.profiles,
                    follower_ip: contact.ip,
                    options: &options,
                    fitness,
                });
            }
        }
    }
}

/// Records that the login of `who` on `server` has failed.
fn add_failure(
    fitness: &mut Fitness,
    id: DomainId,
    server: &ServerAddress,
    who: &str,
    failure: &LoginFailure,
) {
    let text = &failure.text;
    if !failure.is_refusal() {
        return (fitness.unverified).push(format!("the login of {who} on {server} ({text})"));
    }
    let action = match id.protocol {
        Protocol::Mysql => {
            "with CREATE USER or ALTER USER, unlock the account and give it the configured password \
             and a plugin that this server has; on a replica, first SET sql_log_bin = 0"
        }
        Protocol::Pgsql if text.contains("pg_hba.conf") => {
            "let its pg_hba.conf allow that login from every node, and reload"
        }
        Protocol::Pgsql => {
            "let the role log in with the configured password, and compare the server's \
             pg_hba.conf and TLS settings with the primary's"
        }
    };
    fitness.obstacles.push(Obstacle {
        cause: Harm::LocksOut,
        server: server.clone(),
        problem: format!("it refuses the login of {who} ({text})"),
        remedy: format!("{action}. Then run FAILOVER PREPARE {}", id.in_sql()),
    });
}
