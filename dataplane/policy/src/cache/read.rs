//! The state machine of one statement that uses the cache, for both protocols.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use quorumsql_config::{HostgroupId, Protocol, ProtocolConfig};
use quorumsql_io::Ticker;
use quorumsql_io::ticker::micros;
use quorumsql_observe::stats::ProtocolCells;
use quorumsql_servers::consistency::Readers;
use quorumsql_servers::machine::Machine;
use quorumsql_servers::pool::ServerRow;
use tokio::sync::watch;

use super::store::{Claim, Found, Outcome, micros_of};
use super::{CacheKey, CachePolicy, CachedResult, QueryCache, Timeout, TimeoutKind};

/// The hard limit on a result's size, whatever the variables say. MySQL splits longer rows into
/// several packets.
const MAX_RESULT: usize = (16 << 20) - 1;

/// A statement that may be answered from the cache, or whose result may be stored there. Safe to
/// drop in any state: statements that wait for it are woken.
#[derive(Debug)]
pub struct CachedRead {
    protocol: Protocol,
    key: CacheKey,
    policy: CachePolicy,
    /// The time at which the statement stops waiting for identical statements.
    deadline: u64,
    /// The time of the first lookup.
    began: u64,
    has_waited: bool,
    node_timeout: Option<Timeout>,
    /// The server's time limit, as set by the session or as hit by an identical statement.
    server_timeout: Option<Timeout>,
    state: State,
}

#[derive(Debug)]
enum State {
    New,
    Waiting(watch::Receiver<Option<Outcome>>),
    /// The statement runs on a server, and `bytes` holds its result so far.
    Recording {
        claim: Claim,
        /// The server had applied everything that the writer had committed at this time.
        applied: u64,
        hostgroup: HostgroupId,
        /// The time at which the statement was sent.
        sent: u64,
        bytes: Vec<u8>,
    },
    /// The statement runs on a server, and its result is not stored.
    Private,
}

/// The session's next action after a cache lookup.
#[derive(Debug)]
pub enum CacheStep {
    /// Send this result to the client.
    Hit(Arc<CachedResult>),
    /// Await [`CachedRead::wait`], then call [`CachedRead::step`] again.
    Wait,
    /// Run the statement on a server.
    Run,
    /// Run the statement with this timeout in milliseconds, which is what remains after waiting.
    RunFor(u32),
    /// Answer with this timeout's error, because waiting used up the time limit.
    TimedOut(TimeoutKind),
}

impl CachedRead {
    /// `server_timeout` is the statement time limit that the session has set on the server.
    pub fn new(
        protocol: Protocol,
        key: CacheKey,
        policy: CachePolicy,
        server_timeout: Option<Timeout>,
    ) -> Self {
        Self {
            protocol,
            key,
            policy,
            deadline: 0,
            began: 0,
            has_waited: false,
            node_timeout: None,
            server_timeout,
            state: State::New,
        }
    }

    /// Looks up the result. `limit` is the node's timeout for the statement; zero means none. Once
    /// a step has told the session to run the statement, every later step returns `Run`.
    pub fn step(
        &mut self,
        cache: &Arc<QueryCache>,
        stats: &ProtocolCells,
        limit: Duration,
    ) -> CacheStep {
        let now = micros();
        let hit = |result: Arc<CachedResult>| {
            stats.cache_hits.add(1);
            stats.cache_bytes_out.add(result.bytes.len() as u64);
            CacheStep::Hit(result)
        };
        match &self.state {
            State::Recording { .. } | State::Private => return CacheStep::Run,
            State::New => {
                stats.cache_gets.add(1);
                (self.began, self.node_timeout) = (now, Timeout::new(TimeoutKind::Node, limit));
                self.deadline = now.saturating_add(micros_of(self.policy.max_wait));
            }
            State::Waiting(flight) => {
                let outcome = flight.borrow().clone();
                match outcome {
                    Some(Outcome::Result(result)) if result.has_required_writes(&self.policy) => {
                        stats.cache_shared.add(1);
                        return hit(result);
                    }
                    Some(Outcome::Abandoned(timeout)) => {
                        self.server_timeout = self.server_timeout.or(timeout)
                    }
                    // Stop waiting: otherwise all waiters would run one after another.
                    Some(_) => self.deadline = now,
                    None => {}
                }
            }
        }
        let left = self.time_left(now);
        if left == Some(Duration::ZERO) {
            stats.cache_misses.add(1);
            return CacheStep::TimedOut(self.timeout_kind());
        }
        match cache.find(&self.key, &self.policy, now < self.deadline, now) {
            Found::Result(result) => hit(result),
            Found::Flight(flight) => {
                (self.state, self.has_waited) = (State::Waiting(flight), true);
                CacheStep::Wait
            }
            Found::Nothing(claim) => {
                stats.cache_misses.add(1);
                self.state = State::Recording {
                    claim,
                    applied: 0,
                    hostgroup: self.policy.hostgroup,
                    sent: now,
                    bytes: Vec::new(),
                };
                let millis = left.and_then(|left| u32::try_from(left.as_millis() + 1).ok());
                millis.map_or(CacheStep::Run, CacheStep::RunFor)
            }
        }
    }

    /// The shorter of the node's and the server's time limit, if the statement has waited.
    fn timeout(&self) -> Option<Timeout> {
        let both = self.node_timeout.into_iter().chain(self.server_timeout);
        both.min().filter(|_| self.has_waited)
    }

    fn time_left(&self, now: u64) -> Option<Duration> {
        let waited = Duration::from_micros(now - self.began);
        Some(self.timeout()?.limit.saturating_sub(waited))
    }

    /// The setting whose error the client gets if the session's timer expires.
    pub fn timeout_kind(&self) -> TimeoutKind {
        self.timeout()
            .map_or(TimeoutKind::Node, |timeout| timeout.kind)
    }

    /// Whether the result is being recorded. Other statements may be waiting for it, so the session
    /// must not let a slow client stall the recording.
    pub fn is_recording(&self) -> bool {
        matches!(self.state, State::Recording { .. })
    }

    /// If the statement waits for an identical one, returns a future that completes when that one
    /// ends, `cache_timeout` passes, or the statement's time limit expires.
    pub fn wait(&self, ticker: &Ticker) -> Option<impl Future<Output = ()> + use<>> {
        let State::Waiting(flight) = &self.state else {
            return None;
        };
        let mut flight = flight.clone();
        let ticker = ticker.clone();
        let now = micros();
        let max_wait = Duration::from_micros(self.deadline.saturating_sub(now));
        let left = self
            .time_left(now)
            .map_or(max_wait, |left| left.min(max_wait));
        // The ticker would take zero for no limit.
        let left = left.max(Duration::from_micros(1));
        Some(async move {
            let _is_late = ticker.guard(left, pin!(flight.changed())).await;
        })
    }

    /// Notes that the statement is being sent to `machine`, behind the address of `row`. A retry
    /// restarts the recording.
    pub fn on_sent(
        &mut self,
        readers: &Readers,
        side: &ProtocolConfig,
        row: &ServerRow,
        machine: Option<Machine>,
    ) {
        if let State::Recording {
            claim,
            applied,
            hostgroup,
            sent,
            bytes,
        } = &mut self.state
        {
            (*hostgroup, *sent) = (row.hostgroup(), micros());
            let needed = self.policy.required_time(*hostgroup);
            *applied = readers
                .proven_time((self.protocol, side), (row, machine), needed)
                .min(claim.started);
            bytes.clear();
        }
    }

    /// Gives up the recording because the statement is being cancelled. The result is not shared
    /// even if it looks complete, as that of a cancelled MySQL `SLEEP()` does.
    pub fn abandon(&mut self) {
        self.end_recording(Outcome::Abandoned(self.server_timeout));
    }

    /// Notes that the server aborted the statement at its time limit. The limit may be a default of
    /// the account or the server, so waiters can learn it only this way.
    pub fn on_server_timeout(&mut self, kind: TimeoutKind) {
        self.server_timeout = self
            .server_timeout
            .or(Timeout::new(kind, self.time_on_server()));
        self.abandon();
    }

    fn time_on_server(&self) -> Duration {
        match self.state {
            State::Recording { sent, .. } => Duration::from_micros(micros() - sent),
            _ => Duration::ZERO,
        }
    }

    /// Appends the next bytes sent to the client. Stops recording if the result grows too large.
    pub fn record(&mut self, stats: &ProtocolCells, more: &[u8]) {
        let State::Recording { bytes, .. } = &mut self.state else {
            return;
        };
        let settings = &self.policy.settings;
        if bytes.len() + more.len() <= settings.max_result.min(settings.size).min(MAX_RESULT) {
            bytes.extend_from_slice(more);
        } else {
            stats.cache_too_large.add(1);
            self.end_recording(Outcome::Private);
        }
    }

    /// Ends the recording and stores the complete result. `check` returns the row count, or `None`
    /// if the result must not be shared with other sessions.
    pub fn finish(
        &mut self,
        stats: &ProtocolCells,
        check: impl FnOnce(&mut [u8], &CachePolicy) -> Option<u64>,
    ) {
        // Some MySQL functions return early without an error when the time limit expires.
        if self
            .server_timeout
            .is_some_and(|timeout| self.time_on_server() >= timeout.limit)
        {
            return self.abandon();
        }
        let State::Recording {
            claim,
            applied,
            mut bytes,
            hostgroup,
            ..
        } = std::mem::replace(&mut self.state, State::Private)
        else {
            return;
        };
        let settings = &self.policy.settings;
        let rows = check(&mut bytes, &self.policy);
        let Some(rows) = rows.filter(|rows| *rows > 0 || settings.stores_empty_result) else {
            return claim.notify_waiters(Outcome::Private);
        };
        let now = micros();
        let length = bytes.len() as u64;
        let result = CachedResult {
            bytes: bytes.into(),
            rows,
            hostgroup,
            key: self.key.bytes().into(),
            started: claim.started,
            applied,
            stored: now,
            expires: now.saturating_add(micros_of(self.policy.ttl)),
        };
        if claim.store(result, settings.size) {
            stats.cache_sets.add(1);
            stats.cache_bytes_in.add(length);
        }
    }

    fn end_recording(&mut self, outcome: Outcome) {
        if let State::Recording { claim, .. } = std::mem::replace(&mut self.state, State::Private) {
            claim.notify_waiters(outcome);
        }
    }
}

impl Drop for CachedRead {
    fn drop(&mut self) {
        self.abandon();
    }
}
