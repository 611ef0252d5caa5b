//! One statement's way through the cache, the same in both protocols.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use quorumsql_config::{HostgroupId, Protocol, ProtocolConfig};
use quorumsql_io::Ticker;
use quorumsql_io::ticker::micros;
use quorumsql_observe::stats::ProtocolCells;
use quorumsql_servers::consistency::Readers;
use quorumsql_servers::pool::ServerRow;
use tokio::sync::watch;

use super::store::{Claim, Found, Outcome, micros_of};
use super::{CacheKey, CachePolicy, CachedResult, QueryCache, Timeout, TimeoutKind};

/// No result is longer, whatever the variables say: MySQL splits longer rows into several packets.
const MAX_RESULT: usize = (16 << 20) - 1;

/// A statement that may be answered from the cache. Dropping it is always right.
#[derive(Debug)]
pub struct CachedRead {
    protocol: Protocol,
    key: CacheKey,
    policy: CachePolicy,
    /// Until when it waits for equal statements.
    deadline: u64,
    /// The time of the first lookup.
    began: u64,
    has_waited: bool,
    node_timeout: Option<Timeout>,
    /// The server's limit, as the session has set it or an equal statement has met it.
    server_timeout: Option<Timeout>,
    state: State,
}

#[derive(Debug)]
enum State {
    New,
    Waiting(watch::Receiver<Option<Outcome>>),
    /// It runs on a server, and this is its answer so far.
    Recording {
        claim: Claim,
        /// Its server had all that the writer had committed at this time.
        applied: u64,
        hostgroup: HostgroupId,
        /// When it was sent.
        sent: u64,
        bytes: Vec<u8>,
    },
    /// It runs on a server, and nothing is stored.
    Private,
}

/// What the session does next.
#[derive(Debug)]
pub enum CacheStep {
    /// It sends this.
    Hit(Arc<CachedResult>),
    /// It awaits [`CachedRead::wait`], and asks again.
    Wait,
    /// It runs the statement.
    Run,
    /// It runs the statement for the milliseconds that a wait has left of its time.
    RunFor(u32),
    /// It answers with the error of this limit, which the wait has used up.
    TimedOut(TimeoutKind),
}

impl CachedRead {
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

    /// Looks for the result. `limit` is the node's for the statement. Once the statement is to run,
    /// every later step says `Run`.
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
                self.deadline = now.saturating_add(micros_of(self.policy.patience));
            }
            State::Waiting(flight) => {
                let outcome = flight.borrow().clone();
                match outcome {
                    Some(Outcome::Result(result)) if result.suits(&self.policy) => {
                        stats.cache_shared.add(1);
                        return hit(result);
                    }
                    Some(Outcome::Abandoned(timeout)) => {
                        self.server_timeout = self.server_timeout.or(timeout)
                    }
                    // Waiting again would let all run one after another.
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

    /// The shorter of the two limits, if the statement has waited.
    fn timeout(&self) -> Option<Timeout> {
        let both = self.node_timeout.into_iter().chain(self.server_timeout);
        both.min().filter(|_| self.has_waited)
    }

    fn time_left(&self, now: u64) -> Option<Duration> {
        let waited = Duration::from_micros(now - self.began);
        Some(self.timeout()?.limit.saturating_sub(waited))
    }

    /// The limit for which the session's timer runs.
    pub fn timeout_kind(&self) -> TimeoutKind {
        self.timeout()
            .map_or(TimeoutKind::Node, |timeout| timeout.kind)
    }

    /// Others may wait for its answer, so a client that does not read must not hold it up.
    pub fn is_recording(&self) -> bool {
        matches!(self.state, State::Recording { .. })
    }

    /// If it waits for an equal statement: the end of that, of the patience, or of its time.
    pub fn wait(&self, ticker: &Ticker) -> Option<impl Future<Output = ()> + use<>> {
        let State::Waiting(flight) = &self.state else {
            return None;
        };
        let (mut flight, ticker) = (flight.clone(), ticker.clone());
        let now = micros();
        let patience = Duration::from_micros(self.deadline.saturating_sub(now));
        let left = self
            .time_left(now)
            .map_or(patience, |left| left.min(patience));
        // To the ticker, zero means no limit.
        let left = left.max(Duration::from_micros(1));
        Some(async move {
            let _is_late = ticker.guard(left, pin!(flight.changed())).await;
        })
    }

    /// The statement is sent to this server, perhaps not for the first time.
    pub fn on_sent(&mut self, readers: &Readers, side: &ProtocolConfig, row: &ServerRow) {
        if let State::Recording {
            claim,
            applied,
            hostgroup,
            sent,
            bytes,
        } = &mut self.state
        {
            (*hostgroup, *sent) = (row.hostgroup(), micros());
            let needed = self.policy.needed_of(*hostgroup);
            *applied = readers
                .proven_time((self.protocol, side), row, needed)
                .min(claim.asked);
            bytes.clear();
        }
    }

    /// The statement is being cancelled. Its answer is not shared even if it looks whole, as that
    /// of MySQL's `SLEEP()` does.
    pub fn abandon(&mut self) {
        self.end_recording(Outcome::Abandoned(self.server_timeout));
    }

    /// The server has ended the statement at its time limit. That may be a default of the account
    /// or the server, which the waiters learn only so.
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

    /// The client is sent `more` of the answer.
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

    /// The answer is whole. `check` gives the number of its rows if any session may be sent it.
    pub fn finish(
        &mut self,
        stats: &ProtocolCells,
        check: impl FnOnce(&mut [u8], &CachePolicy) -> Option<u64>,
    ) {
        // A time limit ends some of MySQL's functions without an error.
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
            return claim.tell(Outcome::Private);
        };
        let (now, length) = (micros(), bytes.len() as u64);
        let result = CachedResult {
            bytes: bytes.into(),
            rows,
            hostgroup,
            key: self.key.bytes().into(),
            asked: claim.asked,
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
            claim.tell(outcome);
        }
    }
}

impl Drop for CachedRead {
    fn drop(&mut self) {
        self.abandon();
    }
}
