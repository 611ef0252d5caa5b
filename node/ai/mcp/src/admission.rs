//! Admission control: caps on connections, requests, calls and result memory, and each user's
//! request rate.
//!
//! The caller passes the cap with each use, so a LOAD changes the cap at once.

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::{Notify, broadcast};
use tokio::time::Instant;

use crate::config::Config;
use crate::user::User;

/// How many cancellations a running call may leave unread before it misses one.
const CANCELLATIONS: usize = 256;

/// A resource that has a cap. The strings are user names, except for the target id in `CallsOn`.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(crate) enum Capacity {
    Connections,
    Requests,
    RequestsOf(String),
    CallsOf(String),
    CallsOn(String),
    ResultBytes,
}

/// A request for `amount` of a capacity whose total is `cap`.
#[derive(Clone, Debug)]
pub(crate) struct Demand {
    capacity: Capacity,
    amount: u64,
    cap: u64,
}

impl Demand {
    /// Asks for one of `cap` slots.
    pub(crate) fn one(capacity: Capacity, cap: u32) -> Self {
        Self {
            capacity,
            amount: 1,
            cap: cap.into(),
        }
    }

    /// Asks for a result's memory. A result above the budget takes the whole budget, and so runs
    /// alone.
    pub(crate) fn memory(bytes: u64, budget: u64) -> Self {
        Self {
            capacity: Capacity::ResultBytes,
            amount: bytes.min(budget),
            cap: budget,
        }
    }
}

/// This worker's use of each capacity, and the users' request rates.
pub(crate) struct Admission {
    used: Mutex<HashMap<Capacity, u64>>,
    released: Notify,
    rates: Mutex<HashMap<String, Bucket>>,
    /// Broadcasts the key of each request that a `notifications/cancelled` names.
    pub(crate) cancellations: broadcast::Sender<String>,
}

impl Default for Admission {
    fn default() -> Self {
        Self {
            used: Mutex::default(),
            released: Notify::new(),
            rates: Mutex::default(),
            cancellations: broadcast::Sender::new(CANCELLATIONS),
        }
    }
}

impl Admission {
    /// Grants all demands or none. The error names the first capacity that is full.
    pub(crate) fn take(self: &Arc<Self>, demands: &[Demand]) -> Result<Permit, Capacity> {
        let mut used = self.used.lock();
        for Demand {
            capacity,
            amount,
            cap,
        } in demands
        {
            if used.get(capacity).unwrap_or(&0) + amount > *cap {
                return Err(capacity.clone());
            }
        }
        for demand in demands {
            *used.entry(demand.capacity.clone()).or_default() += demand.amount;
        }
        Ok(Permit {
            admission: self.clone(),
            demands: demands.to_vec(),
        })
    }

    /// As [`Self::take`], but waits for room until `deadline`.
    pub(crate) async fn wait(
        self: &Arc<Self>,
        demands: &[Demand],
        deadline: Instant,
    ) -> Result<Permit, Capacity> {
        loop {
            let released = self.released.notified();
            let full = match self.take(demands) {
                Ok(permit) => return Ok(permit),
                Err(full) => full,
            };
            if Instant::now() >= deadline
                || tokio::time::timeout_at(deadline, released).await.is_err()
            {
                return Err(full);
            }
        }
    }

    /// How much of `capacity` is in use.
    pub(crate) fn used(&self, capacity: &Capacity) -> u64 {
        self.used.lock().get(capacity).copied().unwrap_or(0)
    }

    /// Counts a request of `user`. Returns false if the request exceeds `max_rps`.
    pub(crate) fn within_rate(&self, user: &User) -> bool {
        let now = Instant::now();
        let mut rates = self.rates.lock();
        let bucket = rates.entry(user.name().into()).or_insert(Bucket::full(now));
        bucket.take(user.row.max_rps, now)
    }

    /// Drops the rate buckets of users that `config` no longer has.
    pub(crate) fn forget_removed_users(&self, config: &Config) {
        self.rates
            .lock()
            .retain(|name, _| config.users.contains_key(name));
    }
}

/// Granted demands. Dropping the permit releases them.
pub(crate) struct Permit {
    admission: Arc<Admission>,
    demands: Vec<Demand>,
}

impl Permit {
    /// Moves the share of `capacity` to a permit of its own.
    pub(crate) fn split_off(&mut self, capacity: &Capacity) -> Self {
        Self {
            admission: self.admission.clone(),
            demands: self
                .demands
                .extract_if(.., |demand| demand.capacity == *capacity)
                .collect(),
        }
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        let mut used = self.admission.used.lock();
        for demand in &self.demands {
            match used.get_mut(&demand.capacity) {
                Some(count) if *count > demand.amount => *count -= demand.amount,
                _ => drop(used.remove(&demand.capacity)),
            }
        }
        drop(used);
        self.admission.released.notify_waiters();
    }
}

/// A token bucket that holds the requests of two seconds.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Bucket {
    tokens: f64,
    filled: Instant,
}

impl Bucket {
    pub(crate) fn full(now: Instant) -> Self {
        Self {
            tokens: f64::INFINITY,
            filled: now,
        }
    }

    pub(crate) fn take(&mut self, per_second: u32, now: Instant) -> bool {
        let rate = f64::from(per_second);
        let earned = now.saturating_duration_since(self.filled).as_secs_f64() * rate;
        self.tokens = (self.tokens + earned).min(2.0 * rate);
        self.filled = self.filled.max(now);
        let has_one = self.tokens >= 1.0;
        self.tokens -= f64::from(has_one);
        has_one
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn demands_are_met_together_or_not_at_all() {
        let admission = Arc::<Admission>::default();
        let call = |bytes| {
            [
                Demand::one(Capacity::Requests, 2),
                Demand::memory(bytes, 100),
            ]
        };
        let mut first = admission.take(&call(60)).unwrap();
        assert_eq!(admission.take(&call(60)).err(), Some(Capacity::ResultBytes));
        assert_eq!(admission.used(&Capacity::Requests), 1);
        let memory = first.split_off(&Capacity::ResultBytes);
        drop(first);
        assert_eq!(admission.used(&Capacity::Requests), 0);
        assert_eq!(admission.used(&Capacity::ResultBytes), 60);
        drop(memory);
        assert!(admission.take(&call(1_000)).is_ok());
        assert!(admission.used.lock().is_empty());
    }

    #[test]
    fn a_bucket_allows_a_burst_of_two_seconds_and_then_the_rate() {
        let start = Instant::now();
        let mut bucket = Bucket::full(start);
        let mut taken = |ms| {
            let now = start + Duration::from_millis(ms);
            (0..100).filter(|_| bucket.take(10, now)).count()
        };
        assert_eq!([taken(0), taken(500), taken(60_000)], [20, 5, 20]);
    }
}
