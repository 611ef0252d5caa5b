//! One statement's way through the cache, the same in both protocols.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use quorumsql_io::ticker::micros;
use tokio::sync::watch;

use super::store::{Claim, Found, Outcome, micros_of};
use super::{CacheKey, CachePolicy, CachedResult};
use crate::config::{HostgroupId, Protocol, ProtocolConfig};
use crate::pool::ServerRow;
use crate::worker::WorkerContext;

/// No result is longer, whatever the variables say: MySQL splits longer rows into several packets.
const MAX_RESULT: usize = (16 << 20) - 1;

/// A statement that may be answered from the cache. Dropping it is always right.
#[derive(Debug)]
pub(crate) struct CachedRead {
    protocol: Protocol,
    key: CacheKey,
    policy: CachePolicy,
    /// Until when it waits for equal statements.
    deadline: u64,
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
        bytes: Vec<u8>,
    },
    /// It runs on a server, and nothing is stored.
    Private,
}

/// What the session does next.
#[derive(Debug)]
pub(crate) enum CacheStep {
    /// It sends this.
    Hit(Arc<CachedResult>),
    /// It awaits [`CachedRead::wait`], and asks again.
    Wait,
    /// It runs the statement.
    Run,
}

impl CachedRead {
    pub(crate) fn new(protocol: Protocol, key: CacheKey, policy: CachePolicy) -> Self {
        Self {
            protocol,
            key,
            policy,
            deadline: 0,
            state: State::New,
        }
    }

    /// Looks for the result. Once it has said `Run`, it always does.
    pub(crate) fn step(&mut self, ctx: &WorkerContext) -> CacheStep {
        let (stats, now) = (ctx.stats(self.protocol), micros());
        let hit = |result: Arc<CachedResult>| {
            stats.cache_hits.add(1);
            stats.cache_bytes_out.add(result.bytes.len() as u64);
            CacheStep::Hit(result)
        };
        match &self.state {
            State::Recording { .. } | State::Private => return CacheStep::Run,
            State::New => {
                stats.cache_gets.add(1);
                self.deadline = now.saturating_add(micros_of(self.policy.patience));
            }
            State::Waiting(flight) => {
                let outcome = flight.borrow().clone();
                match outcome {
                    Some(Outcome::Result(result)) if result.suits(&self.policy) => {
                        stats.cache_shared.add(1);
                        return hit(result);
                    }
                    // Waiting again would let all run one after another.
                    Some(_) => self.deadline = now,
                    None => {}
                }
            }
        }
        let cache = &ctx.shared().caches[self.protocol.index()];
        match cache.find(&self.key, &self.policy, now < self.deadline, now) {
            Found::Result(result) => hit(result),
            Found::Flight(flight) => {
                self.state = State::Waiting(flight);
                CacheStep::Wait
            }
            Found::Nothing(claim) => {
                stats.cache_misses.add(1);
                let (applied, bytes) = (0, Vec::new());
                self.state = State::Recording {
                    claim,
                    applied,
                    bytes,
                };
                CacheStep::Run
            }
        }
    }

    /// Others may wait for its answer, so a client that does not read must not hold it up.
    pub(crate) fn is_recording(&self) -> bool {
        matches!(self.state, State::Recording { .. })
    }

    /// If it waits for an equal statement: the end of that, or of the patience.
    pub(crate) fn wait(&self, ctx: &WorkerContext) -> Option<impl Future<Output = ()> + use<>> {
        let State::Waiting(flight) = &self.state else {
            return None;
        };
        let (mut flight, ticker) = (flight.clone(), ctx.ticker().clone());
        let left = Duration::from_micros(self.deadline.saturating_sub(micros()).max(1));
        Some(async move {
            let _is_late = ticker.guard(left, pin!(flight.changed())).await;
        })
    }

    /// The statement is sent, perhaps not for the first time, to this server of `hostgroup`.
    pub(crate) fn on_sent(
        &mut self,
        side: &ProtocolConfig,
        hostgroup: HostgroupId,
        row: &ServerRow,
    ) {
        if let State::Recording {
            claim,
            applied,
            bytes,
        } = &mut self.state
        {
            let is_reader = side.writer_of(hostgroup) != hostgroup;
            *applied = if is_reader {
                row.progress.applied().min(claim.asked)
            } else {
                claim.asked
            };
            bytes.clear();
        }
    }

    /// The client is sent `more` of the answer.
    pub(crate) fn record(&mut self, ctx: &WorkerContext, more: &[u8]) {
        let State::Recording { bytes, .. } = &mut self.state else {
            return;
        };
        let settings = &self.policy.settings;
        if bytes.len() + more.len() <= settings.max_result.min(settings.size).min(MAX_RESULT) {
            bytes.extend_from_slice(more);
        } else {
            ctx.stats(self.protocol).cache_too_large.add(1);
            self.keep_private();
        }
    }

    /// The answer is whole. `check` gives the number of its rows if any session may be sent it.
    pub(crate) fn finish(
        &mut self,
        ctx: &WorkerContext,
        check: impl FnOnce(&mut [u8], &CachePolicy) -> Option<u64>,
    ) {
        let State::Recording {
            claim,
            applied,
            mut bytes,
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
            key: self.key.bytes().into(),
            asked: claim.asked,
            applied,
            stored: now,
            expires: now.saturating_add(micros_of(self.policy.ttl)),
        };
        if claim.store(result, settings.size) {
            let stats = ctx.stats(self.protocol);
            stats.cache_sets.add(1);
            stats.cache_bytes_in.add(length);
        }
    }

    fn keep_private(&mut self) {
        if let State::Recording { claim, .. } = std::mem::replace(&mut self.state, State::Private) {
            claim.tell(Outcome::Private);
        }
    }
}
