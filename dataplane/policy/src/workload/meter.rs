//! One allowance in use: what runs under it, and its token bucket. Times are microseconds.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use quorumsql_config::workload::{Allowance, OverAction};
use quorumsql_types::HostgroupId;

use super::refusal::{Cause, Verdict};
use super::{AdaptiveLimit, AdaptiveSample};

/// Names a meter. No id is given twice, so that one of a row that is gone finds nothing.
pub(super) type MeterId = u64;
pub(super) type Meters = BTreeMap<MeterId, Meter>;

/// One token, in the bucket's unit. A rate of one a second adds one unit a microsecond.
const TOKEN: i64 = 1_000_000;
/// Least and most time after which a client is told to try a full limit again.
const RETRY: [Duration; 2] = [Duration::from_millis(100), Duration::from_secs(2)];

/// A row of limits, a tenant, an adaptive limit, or a class that breakers watch.
#[derive(Debug, Default)]
pub(super) struct Meter {
    /// What a refusal calls it.
    pub(super) name: Arc<str>,
    /// `max_concurrency` and `max_rps` are this node's part.
    pub(super) allowance: Allowance,
    pub(super) over_action: OverAction,
    /// While it is a breaker's limit: when refused clients should try again.
    pub(super) breaker_retry: Option<Duration>,
    pub(super) running: u32,
    /// Statements in its queue.
    pub(super) queued: u32,
    /// Statements that it has refused.
    pub(super) refused: Refused,
    pub(super) adaptive: Option<Box<Adaptive>>,
    /// Units that were taken and have not come back yet: 0 is a full bucket.
    debt: i64,
    refilled: u64,
}

/// Refused statements by [`Verdict`].
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Refused {
    pub(super) rejected: u64,
    pub(super) shed: u64,
    pub(super) timeouts: u64,
}

impl Refused {
    pub(super) fn add(&mut self, verdict: Verdict) {
        match verdict {
            Verdict::Rejected | Verdict::Forbidden => self.rejected += 1,
            Verdict::Shed => self.shed += 1,
            Verdict::TimedOut => self.timeouts += 1,
        }
    }
}

/// What an adaptive limit needs beyond a number.
#[derive(Debug, Default)]
pub(super) struct Adaptive {
    /// `None` until the first is set.
    pub(super) limit: Option<AdaptiveLimit>,
    /// When the statements began that count, by their numbers, which grow with time.
    counted: BTreeMap<u64, u64>,
    pub(super) sample: AdaptiveSample,
}

impl Adaptive {
    fn new(hostgroup: HostgroupId) -> Self {
        let mut adaptive = Self::default();
        adaptive.sample.hostgroup = hostgroup;
        adaptive
    }
}

impl Meter {
    pub(super) fn new(name: Arc<str>, adaptive: Option<HostgroupId>) -> Self {
        Self {
            name,
            adaptive: adaptive.map(|hostgroup| Box::new(Adaptive::new(hostgroup))),
            ..Self::default()
        }
    }

    /// Brings it to the time `now`: tokens come back, and long statements stop counting.
    pub(super) fn advance(&mut self, now: u64) {
        let passed = i64::try_from(now.saturating_sub(self.refilled)).unwrap_or(i64::MAX);
        self.refilled = self.refilled.max(now);
        self.debt = (self.debt - passed.saturating_mul(self.rate()).min(self.debt)).max(0);
        let Some(adaptive) = &mut self.adaptive else {
            return;
        };
        let long = adaptive
            .limit
            .map_or(u128::MAX, |limit| limit.long.as_micros());
        while let Some(oldest) = adaptive.counted.first_entry()
            && u128::from(now.saturating_sub(*oldest.get())) > long
        {
            oldest.remove();
            adaptive.sample.long += 1;
            self.running -= 1;
        }
    }

    fn rate(&self) -> i64 {
        self.allowance.max_rps.into()
    }

    /// Sets this node's part. A lower rate owes no more than it could have run up.
    pub(super) fn set_allowance(&mut self, allowance: Allowance) {
        self.allowance = allowance;
        self.debt = self.debt.min(2 * self.rate() * TOKEN);
    }

    fn is_full(&self) -> bool {
        let most = self.allowance.max_concurrency;
        most > 0 && self.running >= most
    }

    pub(super) fn has_room(&self) -> bool {
        !self.is_full() && self.time_for(1).is_none_or(|time| time.is_zero())
    }

    /// The time until it has so many tokens; `None` = it has no rate.
    pub(super) fn time_for(&self, tokens: usize) -> Option<Duration> {
        let rate = Some(self.rate()).filter(|rate| *rate > 0)?;
        let tokens = i64::try_from(tokens).unwrap_or(i64::MAX);
        let missing = (tokens - rate)
            .saturating_mul(TOKEN)
            .saturating_add(self.debt);
        let missing = u64::try_from(missing).unwrap_or(0);
        Some(Duration::from_micros(missing.div_ceil(rate.unsigned_abs())))
    }

    /// Statement `number` begins, with room or without. What runs without a token is owed, up to
    /// one second's worth.
    pub(super) fn take(&mut self, number: u64, now: u64) {
        self.running += 1;
        self.debt = (self.debt + TOKEN).min(2 * self.rate() * TOKEN);
        if let Some(adaptive) = &mut self.adaptive {
            adaptive.counted.insert(number, now);
            adaptive.sample.peak = adaptive.sample.peak.max(self.running);
        }
    }

    /// Statement `number` has ended after `micros`.
    pub(super) fn give_back(&mut self, number: u64, micros: u64) {
        if let Some(adaptive) = &mut self.adaptive {
            adaptive.sample.times.record(micros);
            adaptive.sample.sum_micros += micros;
        }
        self.remove(number);
    }

    /// Statement `number` has not run after all, so its token comes back, too.
    pub(super) fn withdraw(&mut self, number: u64) {
        self.debt = (self.debt - TOKEN).max(0);
        self.remove(number);
    }

    fn remove(&mut self, number: u64) {
        if let Some(adaptive) = &mut self.adaptive
            && adaptive.counted.remove(&number).is_none()
        {
            adaptive.sample.long -= 1;
        } else {
            self.running -= 1;
        }
    }

    /// What it lacks.
    pub(super) fn shortage(&self) -> String {
        if self.is_full() || self.allowance.max_rps == 0 {
            format!("max_concurrency {}", self.allowance.max_concurrency)
        } else {
            format!("max_rps {}", self.allowance.max_rps)
        }
    }

    /// Why it refuses a statement; `what` has happened to that.
    pub(super) fn cause(&self, verdict: Verdict, what: &str) -> Cause {
        if let Some(retry_after) = self.breaker_retry {
            return Cause {
                verdict: Verdict::Shed,
                text: format!("{}: {what}", self.name),
                retry_after,
            };
        }
        let for_token = self.time_for(self.queued as usize + 1);
        let retry_after = match for_token.filter(|_| !self.is_full()) {
            Some(time) => time.max(Duration::from_millis(1)),
            None => self.allowance.queue_timeout.clamp(RETRY[0], RETRY[1]),
        };
        Cause {
            verdict,
            text: format!("{what} ({}: {})", self.name, self.shortage()),
            retry_after,
        }
    }
}
