//! A meter enforces one allowance: it counts running statements against `max_concurrency`, and has
//! a token bucket for `max_rps`. Times are in microseconds.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use quorumsql_config::workload::{Allowance, OverAction};
use quorumsql_types::HostgroupId;

use super::refusal::{Cause, Verdict};
use super::{AdaptiveLimit, AdaptiveSample};

/// Identifies a meter. Ids are never reused, so the id of a removed row matches no meter.
pub(super) type MeterId = u64;
pub(super) type Meters = BTreeMap<MeterId, Meter>;

/// One token in bucket units, chosen so that a rate of one per second adds one unit per
/// microsecond.
const TOKEN: i64 = 1_000_000;
/// The minimum and maximum retry delay suggested to a client that hit a concurrency limit.
const RETRY: [Duration; 2] = [Duration::from_millis(100), Duration::from_secs(2)];

/// The usage of one limit row, tenant, adaptive limit, or class that breakers may shed.
#[derive(Debug, Default)]
pub(super) struct Meter {
    /// The name shown in refusals.
    pub(super) name: Arc<str>,
    /// `max_concurrency` and `max_rps` hold this node's share.
    pub(super) allowance: Allowance,
    pub(super) over_action: OverAction,
    /// For a breaker's meter, the retry delay suggested to refused clients.
    pub(super) breaker_retry: Option<Duration>,
    pub(super) running: u32,
    /// The number of statements in this meter's queue.
    pub(super) queued: u32,
    pub(super) refused: Refused,
    pub(super) adaptive: Option<Box<Adaptive>>,
    /// Bucket units that were taken and not yet refilled; 0 is a full bucket.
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

/// The additional state of an adaptive limit's meter.
#[derive(Debug, Default)]
pub(super) struct Adaptive {
    /// `None` until the governor sets the first limit.
    pub(super) limit: Option<AdaptiveLimit>,
    /// The start times of the statements that count against the limit, by grant number, so oldest
    /// first.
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

    /// Advances to the time `now`: refills tokens, and stops counting long statements against an
    /// adaptive limit.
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

    /// Sets this node's share, and caps the debt at the most that the new rate allows.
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

    /// The time until the bucket holds `tokens` tokens; `None` if there is no rate limit.
    pub(super) fn time_for(&self, tokens: usize) -> Option<Duration> {
        let rate = Some(self.rate()).filter(|rate| *rate > 0)?;
        let tokens = i64::try_from(tokens).unwrap_or(i64::MAX);
        let missing = (tokens - rate)
            .saturating_mul(TOKEN)
            .saturating_add(self.debt);
        let missing = u64::try_from(missing).unwrap_or(0);
        Some(Duration::from_micros(missing.div_ceil(rate.unsigned_abs())))
    }

    /// Counts the start of statement `number`, even if there is no room. A statement without a
    /// token overdraws the bucket, by at most one second's tokens.
    pub(super) fn take(&mut self, number: u64, now: u64) {
        self.running += 1;
        self.debt = (self.debt + TOKEN).min(2 * self.rate() * TOKEN);
        if let Some(adaptive) = &mut self.adaptive {
            adaptive.counted.insert(number, now);
        }
    }

    /// Counts the end of statement `number`, which ran for `micros`.
    pub(super) fn give_back(&mut self, number: u64, micros: u64) {
        if let Some(adaptive) = &mut self.adaptive {
            adaptive.sample.times.record(micros);
            adaptive.sample.sum_micros += micros;
        }
        self.remove(number);
    }

    /// Undoes [`Self::take`] for a statement that did not run, and refunds its token.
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

    /// Names the exhausted limit, for error messages.
    pub(super) fn shortage(&self) -> String {
        if self.is_full() || self.allowance.max_rps == 0 {
            format!("max_concurrency {}", self.allowance.max_concurrency)
        } else {
            format!("max_rps {}", self.allowance.max_rps)
        }
    }

    /// Builds the cause of a refusal. `what` describes the event, such as `queue full 2/2`.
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
