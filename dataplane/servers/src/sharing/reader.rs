//! The catalog reader: a task that keeps one database's catalog current for as long as statements
//! need it.

use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use quorumsql_config::{Protocol, Server, ServerStatus};
use quorumsql_io::driver;

use super::accounts::{Accounts, Failure};
use super::catalog::Catalog;
use super::changes::ChangeDetector;
use super::database::{Database, Key, MAX_READERS, State};
use super::progress::Progress;
use super::{Catalogs, mysql, pgsql};
use crate::pool::DatabaseUse;

/// Ticks between two polls (two seconds).
const POLL_TICKS: u64 = 20;
/// A reader ends after this time without a statement.
const IDLE_LIMIT: Duration = Duration::from_secs(60);
/// The time limit of one read attempt.
const ATTEMPT_LIMIT: Duration = Duration::from_secs(300);

/// The result of a read attempt.
#[derive(Default)]
pub(super) struct ReadResult {
    /// `None` if the catalog is unchanged.
    pub(super) catalog: Option<Catalog>,
    /// See [`State::accounts`].
    pub(super) accounts: Option<String>,
    /// Why the server refuses to show its code.
    pub(super) refusal: Option<String>,
}

/// The state that lets a reader see cheaply that nothing has changed on its server.
#[derive(Default)]
pub(super) struct PollState {
    pub(super) pgsql: Progress,
    /// MySQL: a hash of the last full read.
    pub(super) hash: u64,
    pub(super) changes: ChangeDetector,
}

/// Starts the reader of `database` on this worker. Statements wait for its first result.
///
/// A PAUSE of `client_name` ends the reader. A client that uses another name for the database then
/// starts a new one.
pub(super) fn start(
    catalogs: &Rc<Catalogs>,
    database: &Arc<Database>,
    state: &mut State,
    client_name: &str,
) {
    let used = catalogs
        .worker
        .rows
        .gate(database.key.protocol)
        .enter(client_name);
    if is_drained(catalogs, &used) {
        state.done = state.wanted;
        state.has_gone_without = true;
        return;
    }
    let Ok(place) = Arc::clone(&catalogs.databases.readers).try_acquire_owned() else {
        state.problem = Some(format!("more than {MAX_READERS} databases are in use"));
        (state.done, state.has_gone_without) = (state.wanted, true);
        return;
    };
    (state.has_reader, state.done) = (true, state.wanted);
    database.request_read(state);
    let (catalogs, database) = (Rc::clone(catalogs), Arc::clone(database));
    driver::spawn(async move {
        Box::pin(read_while_needed(&catalogs, &database, &used)).await;
        drop(place);
    });
}

/// Whether the database is paused, and no transaction is left that could need its catalog.
fn is_drained(catalogs: &Catalogs, used: &DatabaseUse) -> bool {
    used.is_paused()
        && catalogs
            .worker
            .rows
            .ledger(Protocol::Pgsql)
            .count(Some(used.database()))
            == 0
}

async fn read_while_needed(catalogs: &Catalogs, database: &Arc<Database>, used: &DatabaseUse) {
    let mut reading: Option<(Accounts<'_>, PollState)> = None;
    loop {
        let (wanted, is_asked) = {
            let state = database.state.lock();
            (state.wanted, state.wanted > state.done)
        };
        let began = Instant::now();
        let outcome = match server_of(catalogs, &database.key) {
            Some(server) => {
                reading.take_if(|(accounts, _)| {
                    accounts.server.address != server.address || accounts.server.tls != server.tls
                });
                let (accounts, poll_state) = reading.get_or_insert_with(|| {
                    (
                        Accounts::new(catalogs, database, used, &server),
                        PollState::default(),
                    )
                });
                attempt(&database.key, accounts, poll_state, is_asked).await
            }
            None => Err(Failure::Unreachable(
                "no server of the hostgroup is ONLINE".into(),
            )),
        };
        publish(catalogs, database, wanted, outcome);
        let is_connected = reading
            .as_ref()
            .is_some_and(|(accounts, _)| accounts.is_connected());
        let is_needed =
            |last: Instant| last.elapsed() < IDLE_LIMIT && (is_connected || last > began);
        if !pause(catalogs, database, used, is_needed).await {
            return;
        }
    }
}

/// Waits for the next attempt; returns `false` if the reader must end. `is_needed` gets the time of
/// the catalog's last use.
async fn pause(
    catalogs: &Catalogs,
    database: &Database,
    used: &DatabaseUse,
    is_needed: impl Fn(Instant) -> bool,
) -> bool {
    let until = catalogs.worker.ticker().now() + POLL_TICKS;
    loop {
        {
            let mut state = database.state.lock();
            let is_due = catalogs.worker.ticker().now() >= until;
            if state.wanted > state.done {
                return true;
            }
            if std::mem::take(&mut state.must_stop)
                || is_drained(catalogs, used)
                || is_due && !state.used.is_some_and(&is_needed)
            {
                state.has_reader = false;
                database.epoch.fetch_add(1, Ordering::Release);
                return false;
            }
            if is_due {
                return true;
            }
        }
        let paused = async {
            catalogs
                .worker
                .rows
                .gate(database.key.protocol)
                .pause_begun(used.database())
                .await;
            catalogs.worker.ticker().next_tick().await;
        };
        tokio::select! {
            () = paused => {}
            () = database.wake.notified() => {}
            () = catalogs.worker.ticker().reaches(until) => {}
        }
    }
}

/// The server to read from: the writer or, while there is none, one of its replicas.
fn server_of(catalogs: &Catalogs, key: &Key) -> Option<Arc<Server>> {
    let (config, candidates) = (catalogs.worker.config(), catalogs.worker.candidates());
    let pairs = &config.side(key.protocol).pairs;
    let readers = pairs
        .iter()
        .filter(|pair| pair.writer == key.hostgroup)
        .map(|pair| pair.reader);
    std::iter::once(key.hostgroup)
        .chain(readers)
        .flat_map(|hostgroup| candidates.of(key.protocol, hostgroup))
        .find(|candidate| candidate.open && candidate.server.status == ServerStatus::Online)
        .map(|candidate| Arc::clone(&candidate.server))
}

/// Makes one read attempt. Gives up when another server becomes the one to read from, because this
/// server may be frozen.
async fn attempt(
    key: &Key,
    accounts: &mut Accounts<'_>,
    poll_state: &mut PollState,
    is_asked: bool,
) -> Result<ReadResult, Failure> {
    let (catalogs, address, began) = (
        accounts.catalogs,
        accounts.server.address.clone(),
        Instant::now(),
    );
    let given_up = async {
        while began.elapsed() < ATTEMPT_LIMIT
            && server_of(catalogs, key).is_some_and(|server| server.address == address)
        {
            catalogs.worker.ticker().next_tick().await;
        }
    };
    let answer = async {
        match key.protocol {
            Protocol::Mysql => mysql::read(accounts, poll_state, is_asked).await,
            Protocol::Pgsql => pgsql::read(accounts, poll_state).await,
        }
    };
    tokio::select! {
        biased;
        answer = answer => answer,
        () = given_up => Err(Failure::Unreachable(format!("{address} has not answered"))),
    }
}

/// Publishes an attempt's outcome to all workers. Without a new catalog, the last one stays.
fn publish(
    catalogs: &Catalogs,
    database: &Arc<Database>,
    wanted: u64,
    outcome: Result<ReadResult, Failure>,
) {
    let renew = || {
        catalogs
            .worker
            .dialer
            .new_defaults
            .fetch_add(1, Ordering::Relaxed)
            + 1
    };
    let answer = outcome.or_else(|failure| match failure {
        Failure::Refused(text) => Ok(ReadResult {
            refusal: Some(text),
            ..ReadResult::default()
        }),
        Failure::Unreachable(text) => Err(text),
    });
    let mut state = database.state.lock();
    match answer {
        Err(text) => state.problem = Some(text),
        Ok(ReadResult {
            catalog,
            accounts,
            refusal,
        }) => {
            if refusal.is_some()
                && state.catalog.is_read
                && database.key.protocol == Protocol::Pgsql
            {
                state.catalog = Arc::new(state.catalog.without_proofs());
            }
            state.has_gone_without |= refusal.is_some() && !state.catalog.is_read;
            (state.problem, state.answered) = (refusal, Some(Instant::now()));
            if let Some(accounts) = accounts
                && state
                    .accounts
                    .replace(accounts.clone())
                    .is_some_and(|before| before != accounts)
            {
                renew();
            }
            if let Some(catalog) = catalog {
                if catalog.is_stricter_than(&state.catalog) {
                    log_verdicts(&database.key, &state.catalog, &catalog);
                    if state.catalog.is_read || state.has_gone_without {
                        state.oldest_connection = renew();
                    }
                }
                state.catalog = Arc::new(catalog);
            }
        }
    }
    state.done = wanted;
    let is_for_everybody = state.catalog.is_for_everybody && state.problem.is_none();
    database.epoch.fetch_add(1, Ordering::Release);
    drop(state);
    if database.key.protocol == Protocol::Mysql {
        catalogs.databases.note_common(database, is_for_everybody);
    }
    database.attempts.send_replace(());
}

fn log_verdicts(key: &Key, before: &Catalog, now: &Catalog) {
    for (name, schema) in &now.schemas {
        let verdict = now.verdict(name);
        if let Some(cause) = schema
            .objects
            .first()
            .filter(|_| verdict != before.verdict(name))
        {
            let database = if key.protocol == Protocol::Mysql {
                &*schema.name
            } else {
                &key.scope
            };
            tracing::warn!(
                hostgroup = key.hostgroup.0,
                database,
                verdict,
                cause,
                "stored code limits connection sharing; the table stats_*_sharing lists it"
            );
        }
    }
}

/// Runs `judge` on another thread, because a large catalog would hold up this worker's clients.
pub(super) async fn judge_off_worker(
    catalogs: &Catalogs,
    judge: impl FnOnce() -> Catalog + Send + 'static,
) -> Result<Catalog, Failure> {
    let judged = catalogs.databases.judging.run("", judge).await;
    judged.ok_or_else(|| Failure::Unreachable("the node has no thread to read the catalog".into()))
}
