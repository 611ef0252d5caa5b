//! Users that are not in the tables. A server is given the password that they send
//! (`pass_through`), or PostgreSQL is asked for their stored password (`auth_query`).
//!
//! ```text
//! login ─► Cache ─ not fresh ─► Lane: a place, the cache again, the pace ─► a task asks ─► Cache
//! ```
//! Each hostgroup has one lane for accounts that its servers have confirmed before and one for all
//! others, so that a flood of unknown names delays no known user.

pub(crate) mod auth_query;
mod cache;
mod lane;
pub(crate) mod pass_through;

use std::collections::HashMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use quorumsql_config::{HostgroupId, Protocol};
use quorumsql_io::driver;
use quorumsql_servers::login_limits::LoginLimits;
use quorumsql_servers::pool::{ConnectError, Fault, WorkerResources};
use quorumsql_servers::probe::{ProbeConnector, ProbedServer};
use tokio::sync::oneshot;

use crate::logins::{Unavailable, WorkerLogins};
use cache::{Answer, Cache, Known, Password};
use lane::Lane;

pub(crate) use cache::Key;

/// The most servers that one lookup tries.
const MAX_SERVERS: usize = 3;
/// The name that is looked up in place of a listed user whose conditions the client does not meet.
/// The client then gets the delays and errors of an unknown name, and never gets in.
const NOBODY: &str = "";

/// The state of lookups that all workers share.
#[derive(Default)]
pub(crate) struct Lookups {
    cache: Mutex<Cache>,
    /// The lanes by protocol, hostgroup, and whether they serve confirmed accounts.
    lanes: Mutex<HashMap<(Protocol, HostgroupId, bool), Arc<Lane>>>,
}

/// Why a server confirms no account.
enum Failure {
    /// The client is at fault.
    Refused(String),
    /// The configuration or the query is at fault, and other servers would say the same.
    Broken(String),
    /// Another server may do better.
    Unreachable(String),
}

impl From<ConnectError> for Failure {
    fn from(error: ConnectError) -> Self {
        match error.fault() {
            Fault::Client => Self::Broken(error.to_string()),
            Fault::Server | Fault::Unproven | Fault::Starting | Fault::Rotating | Fault::Full => {
                Self::Unreachable(error.to_string())
            }
        }
    }
}

/// One client's lookup.
struct Lookup<'a> {
    logins: &'a WorkerLogins,
    key: &'a Key,
    /// The client's address.
    client: &'a str,
    ttl: Duration,
    /// Pass-through: the password that is to be checked.
    given: Option<&'a Password>,
    /// `auth_query`: the start of a login that has failed. Older answers do not count, and the lookup
    /// is paced like that of an unknown name.
    failed_login: Option<Instant>,
}

impl Lookups {
    /// Notes that a login has failed against the cached answer, which may be outdated.
    fn doubt(&self, key: &Key) {
        self.cache.lock().doubt(key);
    }
}

impl Lookup<'_> {
    fn known(&self) -> Known {
        let cache = self.logins.lookups.cache.lock();
        let now = Instant::now();
        let Some(began) = self.failed_login else {
            return cache.get(self.key, self.given, self.ttl, now);
        };
        match cache.get(self.key, self.given, now - began, now) {
            Known::Stale => Known::Nothing,
            other => other,
        }
    }

    /// The answer from the cache, or else from a server through `ask`.
    async fn run(
        self,
        ask: impl AsyncFn(&ProbeConnector, &ProbedServer) -> Result<Answer, Failure> + 'static,
    ) -> Result<Answer, Unavailable> {
        let usable = |answer| match answer {
            Answer::Broken => Err(Unavailable),
            answer => Ok(answer),
        };
        let logins = self.logins;
        let key = self.key;
        let is_confirmed = match self.known() {
            Known::Fresh(answer) => return usable(answer),
            Known::Stale => true,
            Known::Nothing => false,
        };
        let id = (key.protocol, key.hostgroup, is_confirmed);
        let lane = Arc::clone(logins.lookups.lanes.lock().entry(id).or_default());
        let place = lane.place(self.client).await.ok_or(Unavailable)?;
        if let Known::Fresh(answer) = self.known() {
            return usable(answer);
        }
        while !is_confirmed && !lane.take_token() {
            logins.worker.ticker().next_tick().await;
        }
        let connector = ProbeConnector::of_worker(&logins.worker);
        // In pass-through, each login is a client's own attempt.
        let connector = if key.passes_through() {
            connector
        } else {
            connector.for_clients()
        };
        let shared = Arc::clone(&logins.shared);
        let worker = Rc::clone(&logins.worker);
        let key = key.clone();
        let given = self.given.cloned();
        let client = self.client.to_owned();
        let is_free_if_found = !is_confirmed && self.failed_login.is_none();
        let (tell, told) = oneshot::channel();
        // Use a separate task, which outlives the client: MySQL blocks a host that leaves many
        // logins unfinished.
        driver::spawn(async move {
            let began = Instant::now();
            let hostgroup = key.hostgroup.0;
            let answer = ask_servers(&worker, &key, &connector, ask).await;
            if let Err(Failure::Refused(why) | Failure::Broken(why) | Failure::Unreachable(why)) =
                &answer
            {
                let text = format!("hostgroup {hostgroup} does not confirm the user: {why}");
                shared.refusals.log(&client, &text);
            }
            let answer = match answer {
                Ok(answer) => Ok(answer),
                Err(Failure::Refused(_)) => Ok(Answer::Refused),
                Err(Failure::Broken(_)) => Ok(Answer::Broken),
                Err(Failure::Unreachable(_)) => Err(Unavailable),
            };
            if let Ok(answer) = &answer {
                let mut cache = shared.lookups.cache.lock();
                cache.put(key, given.as_ref(), answer.clone(), began);
            }
            if is_free_if_found && matches!(answer, Ok(Answer::Account(_))) {
                lane.return_token();
            }
            drop(place);
            // The client may be gone.
            let _ = tell.send(answer);
        });
        usable(told.await.unwrap_or(Err(Unavailable))?)
    }
}

/// Asks the servers in turn, until one answers. A lookup that meets a cutover's fence waits, and
/// then asks the side that serves.
async fn ask_servers(
    worker: &WorkerResources,
    key: &Key,
    connector: &ProbeConnector,
    ask: impl AsyncFn(&ProbeConnector, &ProbedServer) -> Result<Answer, Failure>,
) -> Result<Answer, Failure> {
    let variables = Arc::clone(&worker.config().side(key.protocol).variables);
    let cutovers = worker.rows.cutovers(key.protocol);
    loop {
        let version = cutovers.version();
        let mut answer = Err(Failure::Unreachable(
            "it has no server that is ONLINE".into(),
        ));
        let servers = servers(worker, key);
        for (at, server) in servers.iter().enumerate() {
            if cutovers.is_closing(key.hostgroup) || !matches!(answer, Err(Failure::Unreachable(_)))
            {
                break;
            }
            let limits = if at + 1 < servers.len() {
                LoginLimits::brief(&variables)
            } else {
                LoginLimits::patient(&variables, 0)
            };
            let asking = Box::pin(ask(connector, server));
            let asked = limits.guard(worker.ticker(), asking).await;
            answer = asked.unwrap_or_else(|_| Err(ConnectError::Timeout.into()));
        }
        let has_met_cutover =
            cutovers.hold(key.hostgroup).is_some() || cutovers.version() != version;
        if !has_met_cutover || matches!(answer, Ok(_) | Err(Failure::Refused(_))) {
            return answer;
        }
        cutovers.released(key.hostgroup).await;
    }
}

/// The servers to ask, in order: the writers, which know of a change first, then their readers.
/// Shunned servers come last.
fn servers(worker: &WorkerResources, key: &Key) -> Vec<ProbedServer> {
    let config = worker.config();
    let candidates = worker.candidates();
    let protocol = key.protocol;
    let pair = config.side(protocol).pair_of_writer(key.hostgroup);
    let readers = pair.map(|pair| pair.reader);
    let mut open: Vec<_> = std::iter::once(key.hostgroup)
        .chain(readers)
        .flat_map(|hostgroup| candidates.of(protocol, hostgroup))
        .filter(|candidate| candidate.open)
        // Through a Unix socket, MySQL may let the node's own user in with any password.
        .filter(|candidate| protocol == Protocol::Pgsql || candidate.server.address.port != 0)
        .collect();
    open.sort_by_key(|candidate| !candidate.takes_work());
    let mut servers: Vec<ProbedServer> = Vec::new();
    for server in open.iter().map(|candidate| &candidate.server) {
        if servers.len() < MAX_SERVERS && servers.iter().all(|one| one.address != server.address) {
            servers.push(ProbedServer {
                protocol,
                address: server.address.clone(),
                tls: server.tls.clone(),
            });
        }
    }
    servers
}
