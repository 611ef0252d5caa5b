//! Publishes the outcome of a catalog reader's attempt to all workers.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use quorumsql_config::Protocol;

use super::Catalogs;
use super::accounts::Failure;
use super::budget::Priority;
use super::catalog::Catalog;
use super::database::Key;
use super::quota::{Quota, Snapshot};
use super::reader::{ReadResult, Reader};
use super::sequences::Tables;
use super::state::{Freshness, State};

/// The time beyond that of the last read from which an attempt is taken to wait for a lock. A wait
/// costs the server nothing.
const LOCK_WAIT: Duration = Duration::from_secs(1);

/// The facts about an attempt, apart from its outcome.
pub(super) struct Attempt {
    /// The newest ticket that the attempt serves.
    ticket: u64,
    began: Instant,
    pub(super) priority: Priority,
    max_cost: Duration,
    /// See [`Requests::must_read`](super::requests::Requests::must_read).
    pub(super) must_read: bool,
    pub(super) snapshot: Option<Snapshot>,
    /// PostgreSQL: the tables that the attempt's poll has listed.
    pub(super) tables: Option<Arc<Tables>>,
}

impl Attempt {
    /// Begins an attempt that serves all requests so far.
    pub(super) fn begin(state: &mut State) -> Self {
        state.attempt_began = Some(Instant::now());
        state.ddl.note_attempt();
        Self {
            priority: state.requests.priority(),
            max_cost: state.read_time + LOCK_WAIT,
            ticket: state.requests.issued,
            began: Instant::now(),
            must_read: std::mem::take(&mut state.requests.must_read),
            snapshot: None,
            tables: None,
        }
    }

    /// Takes the time that the attempt has `spent` on the server from the budget of `priority`.
    pub(super) fn charge(&self, quota: &Quota, priority: Priority, spent: Duration) {
        let cost = spent.min(self.max_cost);
        quota.budgets.lock().charge(priority, cost, Instant::now());
    }
}

/// Publishes an attempt's outcome. Without a new catalog, the last one stays.
pub(super) fn publish(reader: &Reader, attempt: Attempt, outcome: Result<ReadResult, Failure>) {
    let Reader { catalogs, database } = reader;
    count(reader, &attempt, &outcome);
    let mut guard = database.state.lock();
    let state = &mut *guard;
    let catalog = Arc::clone(&state.catalog);
    let was_in_doubt = state.requests.is_in_doubt();
    let outcome = outcome.or_else(|failure| match failure {
        Failure::NotGranted(text) => Ok(ReadResult {
            refusal: Some(text),
            ..ReadResult::default()
        }),
        other => Err(other),
    });
    let had_lapsed = state.has_lapsed;
    state.attempt_began = None;
    state.requests.is_unreachable = matches!(outcome, Err(Failure::Unreachable(_)));
    let mut ticket = attempt.ticket;
    let is_cleared = match outcome {
        Ok(mut result) => {
            let postponed = std::mem::take(&mut result.postponed);
            if result.catalog.is_some() {
                state.read_time = attempt.began.elapsed();
            }
            adopt(catalogs, &database.key, state, result);
            ticket = (state.demand).note_verdict(ticket, &postponed, &state.catalog);
            state.ddl.note_verdict();
            state.tables = attempt.tables.filter(|_| state.ddl.is_read());
            state.judge_ddl(Instant::now());
            state.freshness = Freshness {
                verified: Some(attempt.began),
                snapshot: attempt.snapshot,
            };
            true
        }
        Err(failure) => {
            // MySQL's reader may have no other account than the one that has been locked.
            if database.key.protocol == Protocol::Mysql
                && matches!(failure, Failure::Denied(_))
                && state.connections.accounts.is_some()
            {
                note_accounts(catalogs, &database.key, state, "denied");
            }
            state.requests.must_read |= attempt.must_read;
            state.note_failure(failure, attempt.began, Instant::now())
        }
    };
    debug_assert!(!is_cleared || !state.catalog.is_never_read());
    if is_cleared {
        let asked = std::mem::take(&mut state.connections.asked);
        state.connections.missed.merge(&asked);
    }
    if state.has_lapsed != had_lapsed {
        log_lapse(&database.key, state);
    }
    (state.requests).note_attempt(ticket, is_cleared, Instant::now());
    if was_in_doubt || state.requests.is_in_doubt() || !Arc::ptr_eq(&catalog, &state.catalog) {
        database.advance_epoch();
    }
    let is_for_everybody = state.catalog.is_for_everybody && state.problem.is_none();
    drop(guard);
    if database.key.protocol == Protocol::Mysql {
        catalogs.databases.note_common(database, is_for_everybody);
    }
    database.attempts.send_replace(());
}

fn count(reader: &Reader, attempt: &Attempt, outcome: &Result<ReadResult, Failure>) {
    let stats = reader.catalogs.worker.stats(reader.database.key.protocol);
    let counter = match outcome {
        Ok(result) if result.catalog.is_some() => &stats.catalog_reads,
        Ok(_) => &stats.catalog_polls,
        Err(_) => &stats.catalog_failures,
    };
    counter.add(1);
    let micros = attempt.began.elapsed().as_micros();
    stats.catalog_micros.add(micros.try_into().unwrap_or(0));
}

fn adopt(catalogs: &Catalogs, key: &Key, state: &mut State, result: ReadResult) {
    let loses_proofs = state.catalog.is_read() && key.protocol == Protocol::Pgsql;
    if result.refusal.is_some() && (loses_proofs || state.catalog.is_never_read()) {
        state.catalog = Arc::new(state.catalog.without_proofs());
    }
    state.note_answer(result.refusal, Instant::now());
    if let Some(accounts) = result.accounts {
        note_accounts(catalogs, key, state, &accounts);
    }
    if let Some(catalog) = result.catalog {
        if catalog.is_stricter_than(&state.catalog, &state.connections.missed) {
            log_verdicts(key, &state.catalog, &catalog);
            let may_have_run = state.catalog.is_read() && !result.has_only_unused_code;
            if may_have_run || state.connections.were_unjudged {
                state.connections.oldest = catalogs.worker.dialer.next_generation();
            }
        }
        state.catalog = Arc::new(catalog);
    }
    if let Some(cause) = state.missing_grant() {
        (catalogs.databases).log_missing_grant(key.protocol, key.hostgroup, cause);
    }
}

/// Keeps new sessions off the present connections if `accounts` differs from the last such hash. The
/// first reader that sees a change of the server does so for all databases and users.
fn note_accounts(catalogs: &Catalogs, key: &Key, state: &mut State, accounts: &str) {
    let dialer = &catalogs.worker.dialer;
    let of_server = accounts.split('/').next().unwrap_or_default();
    if (state.connections).note_accounts(accounts, dialer, Instant::now())
        && (state.quota.as_ref()).is_none_or(|quota| quota.note_accounts(of_server))
    {
        (dialer.oldest_login(key.protocol)).fetch_max(dialer.next_generation(), Ordering::Relaxed);
    }
}

/// Logs that a catalog cannot be read, or can be read again.
fn log_lapse(key: &Key, state: &State) {
    let hostgroup = key.hostgroup.0;
    let catalog = &*key.scope;
    match state.problem.as_ref().filter(|_| state.has_lapsed) {
        // A client has a wrong password or database, and is told so.
        Some(Failure::Denied(_)) if state.catalog.is_never_read() => {}
        Some(failure) => tracing::warn!(
            hostgroup,
            catalog,
            cause = failure.text(),
            "triggers, views and functions cannot be checked, so connections are cleaned between clients; see stats_*_sharing"
        ),
        None => tracing::info!(
            hostgroup,
            catalog,
            "triggers, views and functions are checked again"
        ),
    }
}

fn log_verdicts(key: &Key, before: &Catalog, now: &Catalog) {
    for (name, schema) in &now.schemas {
        let verdict = now.verdict(name);
        if let Some(cause) = schema.objects.first()
            && verdict != before.verdict(name)
        {
            let database = match key.protocol {
                Protocol::Mysql => &*schema.name,
                Protocol::Pgsql => &key.scope,
            };
            tracing::warn!(
                hostgroup = key.hostgroup.0,
                database,
                verdict,
                cause,
                "triggers, views or functions limit transaction pooling; the table stats_*_sharing lists them"
            );
        }
    }
}
