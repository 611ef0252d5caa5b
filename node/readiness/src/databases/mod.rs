//! Surveys the databases of a domain's PostgreSQL servers. A standby has the writer's catalog and
//! index files, but takes libraries and locales from its own host, and sorts with its own ICU and
//! libc (manual, "ALTER COLLATION", Notes).
//!
//! The verifier's session shows those versions and each database's default collation. The rest takes
//! a short *visit* to the database. A standby with the writer's ICU and libc awaits no visit, so the
//! number of databases does not delay its promotion.

mod catalog;
mod collations;
mod parity;

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use futures::future::join_all;
use quorumsql_config::{ProbeAccount, ServerAddress};
use quorumsql_replication::{ExecutorError, Login, within};
use quorumsql_servers::pool::ConnectError;
use quorumsql_topology::DomainState;
use quorumsql_topology::promotion::{Collations, Fitness, SortOrder};

use self::catalog::{Contents, Overview, Versions};
use crate::contact::Contact;
use crate::parity::Needs;
use crate::profile::Profiled;
use crate::trial::Pass;

/// The time after which a pass begins no further visit.
const VISITING_TIME: Duration = Duration::from_millis(300);
/// How long an operator's command waits for the visits that no promotion awaits.
const COMMAND_PATIENCE: Duration = Duration::from_secs(2);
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
    /// The last trial of the databases' locales since the server's start.
    host: Option<Host>,
}

struct Host {
    at: Instant,
    needs: Needs,
}

struct Visit {
    at: Instant,
    /// After a failure, the result of the visit before.
    contents: Contents,
    failure: Option<String>,
    /// The role that was let in. The next visit begins with it, because the server logs refusals.
    user: Option<String>,
}

impl Visit {
    fn has_tried_all_of(&self, other: &Self) -> bool {
        let mut needs = other.contents.needs.0.keys();
        needs.all(|need| self.contents.needs.0.contains_key(need))
    }
}

/// The work of one pass on one server.
struct Plan<'a> {
    login: &'a Login,
    /// The databases to visit.
    due: Vec<String>,
    /// The server's promotion would wait for the visits.
    is_awaited: bool,
    /// A promotion or a cutover is under way.
    is_moving: bool,
}

/// A user whose password is not known to fail, with the databases in which the user has been seen.
pub(super) type User<'a> = (&'a ProbeAccount, &'a [String]);

impl Survey {
    pub(super) fn retain(&mut self, is_member: impl Fn(&ServerAddress) -> bool) {
        self.0.retain(|address, _| is_member(address));
    }

    /// Reads the overview of each server, and makes the visits that are due. Returns false if a server
    /// with other libraries has visits left, or an operator's command waits for some.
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

        let mut plans = self.plans(&logins, state, pass);
        let tours = self.0.iter_mut().filter_map(|(address, server)| {
            let plan = plans.remove(address)?;
            Some(async move {
                server.try_locales(plan.login, plan.is_moving, pass).await;
                server.visit(plan.due, plan.login, users, pass).await || !plan.is_awaited
            })
        });
        let is_complete = join_all(tours).await.into_iter().all(|is_done| is_done);
        // The visits to the writer may have shown what to try on the standbys.
        let is_commanded = (pass.request).is_some_and(|at| at.elapsed() < COMMAND_PATIENCE);
        let has_more =
            || (self.plans(&logins, state, pass).values()).any(|plan| !plan.due.is_empty());
        is_complete && !(is_commanded && has_more())
    }

    fn plans<'a>(
        &self,
        logins: &'a [Login],
        state: &DomainState,
        pass: &Pass<'_>,
    ) -> BTreeMap<&'a ServerAddress, Plan<'a>> {
        let references = self.references(state);
        // A promotion waits for this pass, and a cutover must find no stray sessions.
        let is_moving = state.promotion.step.is_some() || state.cutover.is_some();
        // A new leader has to rank the standbys of a writer that it has never seen.
        let is_blind = self.writer(state).is_none() && state.cutover.is_none();
        let plan = |login: &'a Login| {
            let address = &login.server.address;
            let server = self.0.get(address)?;
            let differs = server.has_other_libraries(&references);
            let is_writer = state.writers().any(|writer| writer == address);
            let is_first = is_blind && server.visits.is_empty();
            let plan = Plan {
                login,
                due: server.due(&references, is_writer || is_first, pass.request),
                is_awaited: differs,
                is_moving,
            };
            (differs || is_first || !is_moving).then_some((address, plan))
        };
        logins.iter().filter_map(plan).collect()
    }

    /// Adds the findings of `parity` to the fitness of `address`.
    pub(super) fn judge_parity(
        &self,
        address: &ServerAddress,
        state: &DomainState,
        fitness: &mut Fitness,
    ) {
        let Some(server) = self.0.get(address) else {
            return;
        };
        if state.writers().any(|writer| writer == address) {
            fitness.unlogged_tables = parity::unlogged_tables(server);
        } else {
            parity::judge_standby((address, server), self.writer(state), fitness);
        }
    }

    /// `None` if the server has never been read.
    pub(super) fn judge(&self, server: &ServerAddress, state: &DomainState) -> Option<Collations> {
        let mut found = collations::judge(self.0.get(server)?, &self.references(state));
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
        self.host.take_if(|_| !is_same_run);
        self.overview = overview;
    }

    fn has_other_libraries(&self, references: &[&Self]) -> bool {
        references
            .iter()
            .any(|other| other.overview.libraries != self.overview.libraries)
    }

    /// Whether `database` is known to use a collation or a library of the host.
    fn depends_on_host(&self, database: &str) -> bool {
        self.visits.get(database).is_some_and(|visit| {
            !visit.contents.used.is_empty() || !visit.contents.needs.0.is_empty()
        })
    }

    /// The databases to visit, the longest unvisited first. `explores` adds those of which nothing is
    /// known. `request` is the time of an operator's command.
    fn due(&self, references: &[&Self], explores: bool, request: Option<Instant>) -> Vec<String> {
        let differs = self.has_other_libraries(references);
        let count = u32::try_from(self.overview.databases.len()).unwrap_or(u32::MAX);
        let is_old = |visit: &Visit| {
            let is_suspect = differs || visit.contents.used.values().any(Versions::differ);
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
                .any(|server| server.depends_on_host(name));
            let is_wanted = differs || is_used || explores && !database.is_limited;
            let is_outdated = |visit: &Visit| {
                let mut models = references
                    .iter()
                    .filter_map(|server| server.visits.get(name));
                is_old(visit)
                    || models.any(|model| model.at > visit.at && !visit.has_tried_all_of(model))
            };
            if is_wanted && self.visits.get(name).is_none_or(is_outdated) {
                due.push(name.clone());
            }
        }
        due.sort_by_key(|name| self.visits.get(name).map(|visit| visit.at));
        due
    }

    async fn try_locales(&mut self, login: &Login, is_moving: bool, pass: &Pass<'_>) {
        let is_old = |host: &Host| {
            host.at.elapsed() >= LONG_PAUSE || pass.request.is_some_and(|at| at > host.at)
        };
        if (self.host.as_ref()).is_some_and(|host| is_moving || !is_old(host)) {
            return;
        }
        let at = Instant::now();
        let trial = async {
            let probe = pass
                .connector
                .connect(&login.server, &login.account)
                .await?;
            catalog::locales(probe).await
        };
        if let Ok(needs) = within(pass.timeout, trial).await {
            self.host = Some(Host { at, needs });
        }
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
            let earlier = self.visits.remove(&database);
            let user = earlier.as_ref().and_then(|visit| visit.user.as_deref());
            let result = within(pass.timeout, read(&database, login, users, user, pass)).await;
            let visit = match result {
                Ok((contents, user)) => Visit {
                    at,
                    contents,
                    failure: None,
                    user: Some(user),
                },
                Err(error) => Visit {
                    at,
                    contents: earlier.map(|visit| visit.contents).unwrap_or_default(),
                    failure: Some(error.to_string()),
                    user: None,
                },
            };
            self.visits.insert(database, visit);
        }
        true
    }
}

/// Reads a database as the executor, or else as a user: the executor needs access only to `postgres`.
/// `last_user` is tried first. Returns the user that was let in.
async fn read(
    database: &str,
    login: &Login,
    users: &[User<'_>],
    last_user: Option<&str>,
    pass: &Pass<'_>,
) -> Result<(Contents, String), ExecutorError> {
    let mut users = users.to_vec();
    users.sort_by_key(|(account, seen_in)| {
        account.user != database && seen_in.iter().all(|name| name != database)
    });
    let users = users.iter().take(MAX_USERS).map(|(account, _)| *account);
    let mut accounts: Vec<_> = [&login.account].into_iter().chain(users).collect();
    accounts.sort_by_key(|account| last_user != Some(account.user.as_str()));
    let mut refusal = None;
    for account in accounts {
        let account = ProbeAccount {
            database: database.into(),
            ..account.clone()
        };
        match pass.connector.connect(&login.server, &account).await {
            Err(error @ ConnectError::Server { .. }) => refusal = refusal.or(Some(error)),
            probe => return Ok((catalog::contents(probe?).await?, account.user)),
        }
    }
    Err(refusal.map_or(ExecutorError::NoRow, ExecutorError::from))
}
