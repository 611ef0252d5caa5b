//! Compares the collations of a domain's PostgreSQL servers. A standby has the writer's index files,
//! but sorts with the ICU and libc of its own host (manual, "ALTER COLLATION", Notes).
//!
//! The verifier's session shows the libraries and each database's default. Other collations take a
//! short *visit* to their database. A standby with the writer's libraries awaits no visit, so the
//! number of databases does not delay its promotion.

mod catalog;
mod verdict;

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use futures::future::join_all;
use quorumsql_config::{ProbeAccount, ServerAddress};
use quorumsql_servers::pool::ConnectError;
use quorumsql_topology::DomainState;
use quorumsql_topology::promotion::{Collations, SortOrder};

use self::catalog::{Overview, Versions};
use super::contact::Contact;
use super::profile::Profiled;
use super::trial::Pass;
use crate::executor::error::ExecutorError;
use crate::executor::server::Login;
use crate::executor::sessions::within;

/// The time after which a pass begins no further visit.
const VISITING_TIME: Duration = Duration::from_millis(300);
/// The average pause between repeated visits to a server with other libraries or a mismatch.
const SHORT_PAUSE: Duration = Duration::from_secs(2);
/// The average pause between repeated visits to any other server.
const LONG_PAUSE: Duration = Duration::from_secs(30);
/// The factor on a pause after a failure, which the server logs.
const BACKOFF: u32 = 30;
/// The most users that are tried in a database which refuses the executor.
const MAX_USERS: usize = 3;

/// The last findings on each server, also on those that no longer answer.
#[derive(Default)]
pub(super) struct Survey(BTreeMap<ServerAddress, Server>);

#[derive(Default)]
struct Server {
    overview: Overview,
    /// The last visit to each database of `overview` since the server's start.
    visits: BTreeMap<String, Visit>,
}

struct Visit {
    at: Instant,
    /// After a failure, the result of the visit before.
    used: BTreeMap<String, Versions>,
    failure: Option<String>,
}

/// A user whose password is not known to fail, with the databases in which the user has been seen.
pub(super) type User<'a> = (&'a ProbeAccount, &'a [String]);

impl Survey {
    pub(super) fn retain(&mut self, is_member: impl Fn(&ServerAddress) -> bool) {
        self.0.retain(|address, _| is_member(address));
    }

    /// Reads the overview of each server, and makes the visits that are due. Returns false if a server
    /// with other libraries has visits left.
    pub(super) async fn update<S: Profiled>(
        &mut self,
        contacts: &mut BTreeMap<ServerAddress, Contact<S>>,
        state: &DomainState,
        users: &[User<'_>],
        pass: &Pass<'_>,
    ) -> bool {
        let reads = contacts.values_mut().map(async |contact| {
            let read = catalog::overview(contact.session.as_mut()?.connection());
            Some((
                contact.login.clone(),
                within(pass.timeout, read).await.ok()?,
            ))
        });
        let mut logins = Vec::new();
        for (login, overview) in join_all(reads).await.into_iter().flatten() {
            self.0
                .entry(login.server.address.clone())
                .or_default()
                .on_overview(overview);
            logins.push(login);
        }

        let mut plans = BTreeMap::new();
        for login in &logins {
            let address = &login.server.address;
            let Some(server) = self.0.get(address) else {
                continue;
            };
            let references = self.references(state);
            let differs = server.has_other_libraries(&references);
            // A promotion waits for this pass, and a cutover must find no stray sessions.
            let is_moving = state.promotion.step.is_some() || state.cutover.is_some();
            if differs || !is_moving {
                let is_writer = state.writers().any(|writer| writer == address);
                let due = server.due(&references, is_writer, pass.request);
                plans.insert(address, (login, due, differs));
            }
        }
        let tours = self.0.iter_mut().filter_map(|(address, server)| {
            let (login, due, differs) = plans.remove(address)?;
            let users = if differs { users } else { &[] };
            Some(async move { server.visit(due, login, users, pass).await || !differs })
        });
        join_all(tours).await.into_iter().all(|is_done| is_done)
    }

    /// `None` if the server has never been read.
    pub(super) fn judge(&self, server: &ServerAddress, state: &DomainState) -> Option<Collations> {
        let mut found = verdict::judge(self.0.get(server)?, &self.references(state));
        let mut ackers = state.promotion.ackers.iter();
        if self.writer(state).is_none() && !ackers.all(|acker| self.0.contains_key(acker)) {
            // The server may have been compared only with itself.
            found.order = found.order.max(match found.mismatch {
                Some(_) => SortOrder::Pending,
                None => SortOrder::Unverified,
            });
        }
        Some(found)
    }

    fn writer(&self, state: &DomainState) -> Option<&Server> {
        self.0.get(
            state
                .writers()
                .next()
                .or(state.promotion.old_writer.as_ref())?,
        )
    }

    /// The servers that show how the writer sorts. A new leader may never have seen the writer. A
    /// domain is protected only while some synchronous replica sorts correctly, so a version on
    /// which all these replicas agree is correct.
    fn references(&self, state: &DomainState) -> Vec<&Server> {
        let promotion = &state.promotion;
        match self.writer(state) {
            Some(writer) => vec![writer],
            None => promotion
                .ackers
                .iter()
                .filter_map(|acker| self.0.get(acker))
                .collect(),
        }
    }
}

impl Server {
    fn on_overview(&mut self, overview: Overview) {
        // A restart may have loaded other libraries.
        let is_same_run = overview.started == self.overview.started;
        self.visits
            .retain(|database, _| is_same_run && overview.databases.contains_key(database));
        self.overview = overview;
    }

    fn has_other_libraries(&self, references: &[&Self]) -> bool {
        references
            .iter()
            .any(|other| other.overview.libraries != self.overview.libraries)
    }

    fn uses_collations_in(&self, database: &str) -> bool {
        self.visits
            .get(database)
            .is_some_and(|visit| !visit.used.is_empty())
    }

    /// The databases to visit, the longest unvisited first. `request` is the time of an operator's
    /// command.
    fn due(&self, references: &[&Self], is_writer: bool, request: Option<Instant>) -> Vec<String> {
        let differs = self.has_other_libraries(references);
        let count = u32::try_from(self.overview.databases.len()).unwrap_or(u32::MAX);
        let is_old = |visit: &Visit| {
            let is_suspect = differs || visit.used.values().any(Versions::differ);
            let pause = if is_suspect { SHORT_PAUSE } else { LONG_PAUSE };
            let factor = if visit.failure.is_some() { BACKOFF } else { 1 };
            visit.at.elapsed() >= pause * count * factor || request.is_some_and(|at| at > visit.at)
        };
        let mut due = Vec::new();
        for (name, database) in &self.overview.databases {
            // The sample of the libraries lacks libc if `initdb` has found no locale.
            let is_used = references
                .iter()
                .chain([&self])
                .any(|server| server.uses_collations_in(name));
            let is_wanted = differs || is_used || is_writer && !database.is_limited;
            if is_wanted && self.visits.get(name).is_none_or(is_old) {
                due.push(name.clone());
            }
        }
        due.sort_by_key(|name| self.visits.get(name).map(|visit| visit.at));
        due
    }

    /// Returns false if the time has run out.
    async fn visit(
        &mut self,
        databases: Vec<String>,
        login: &Login,
        users: &[User<'_>],
        pass: &Pass<'_>,
    ) -> bool {
        let began = Instant::now();
        for database in databases {
            let at = Instant::now();
            if at - began > VISITING_TIME {
                return false;
            }
            let visit = match within(pass.timeout, read(&database, login, users, pass)).await {
                Ok(used) => Visit {
                    at,
                    used,
                    failure: None,
                },
                Err(error) => Visit {
                    at,
                    used: self
                        .visits
                        .remove(&database)
                        .map(|earlier| earlier.used)
                        .unwrap_or_default(),
                    failure: Some(error.to_string()),
                },
            };
            self.visits.insert(database, visit);
        }
        true
    }
}

/// Reads a database as the executor, or else as a user: the executor needs access only to `postgres`.
async fn read(
    database: &str,
    login: &Login,
    users: &[User<'_>],
    pass: &Pass<'_>,
) -> Result<BTreeMap<String, Versions>, ExecutorError> {
    let connect = async |account: &ProbeAccount| {
        let account = ProbeAccount {
            database: database.into(),
            ..account.clone()
        };
        pass.connector.connect(&login.server, &account).await
    };
    let refusal = match connect(&login.account).await {
        Err(refusal @ ConnectError::Server { .. }) => refusal,
        probe => return catalog::used(probe?).await,
    };
    let mut users = users.to_vec();
    users.sort_by_key(|(account, seen_in)| {
        account.user != database && seen_in.iter().all(|name| name != database)
    });
    for (account, _) in users.into_iter().take(MAX_USERS) {
        if let Ok(probe) = connect(account).await {
            return catalog::used(probe).await;
        }
    }
    Err(refusal.into())
}
