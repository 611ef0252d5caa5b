//! Admission control: caps on connections, requests, calls and result memory, and each user's
//! request rate.
//!
//! The caller passes the cap with each use, so a LOAD changes the cap at once.

mod rate;
mod usage;

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::{Notify, broadcast};
use tokio::time::Instant;

pub(crate) use self::rate::Bucket;
use self::rate::Rate;
use self::usage::{Obstacle, Usage};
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
    RequestsBy(Person),
    CallsOf(String),
    CallsBy(Person),
    CallsOn(String),
    ResultBytes,
}

/// One of the people who act as a user. All of a user's own tokens count as one person.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(crate) struct Person {
    pub(crate) user: String,
    pub(crate) subject: String,
}

impl Person {
    fn shares_with(&self, other: &Self) -> bool {
        self.user == other.user && self.subject != other.subject
    }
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
    usage: Mutex<Usage>,
    released: Notify,
    rates: Mutex<HashMap<String, Rate>>,
    /// Broadcasts the key of each request that a `notifications/cancelled` names.
    pub(crate) cancellations: broadcast::Sender<String>,
}

impl Default for Admission {
    fn default() -> Self {
        Self {
            usage: Mutex::default(),
            released: Notify::new(),
            rates: Mutex::default(),
            cancellations: broadcast::Sender::new(CANCELLATIONS),
        }
    }
}

impl Admission {
    /// Grants all demands or none. The error names the first capacity that is full.
    pub(crate) fn take(self: &Arc<Self>, demands: &[Demand]) -> Result<Permit, Capacity> {
        self.usage.lock().take(demands)?;
        Ok(Permit {
            admission: self.clone(),
            demands: demands.to_vec(),
        })
    }

    /// As [`Self::take`] for a call, but waits for room until `deadline`. While another person of
    /// the same user has more than an equal share, the call waits on until `last_deadline`.
    pub(crate) async fn wait(
        self: &Arc<Self>,
        person: Person,
        demands: &[Demand],
        deadline: Instant,
        last_deadline: Instant,
    ) -> Result<Permit, Capacity> {
        let mut demands = demands.to_vec();
        demands.push(Demand::one(Capacity::CallsBy(person.clone()), u32::MAX));
        let ticket = self.usage.lock().join(&person, &demands);
        let _waiter = Waiter {
            admission: self,
            ticket,
        };
        loop {
            let released = self.released.notified();
            let outcome = self.usage.lock().take_in_turn(ticket, &person, &demands);
            let (full, until) = match outcome {
                Ok(()) => {
                    return Ok(Permit {
                        admission: self.clone(),
                        demands,
                    });
                }
                Err(Obstacle::Full(full)) => (full, deadline),
                Err(Obstacle::OtherPerson(full)) => (full, last_deadline),
            };
            if Instant::now() >= until {
                return Err(full);
            }
            let _elapsed = tokio::time::timeout_at(until, released).await;
        }
    }

    /// How much of `capacity` is in use.
    pub(crate) fn used(&self, capacity: &Capacity) -> u64 {
        self.usage.lock().of(capacity)
    }

    /// Counts a request of `subject` as `user`. Returns false if the request exceeds `max_rps`.
    pub(crate) fn within_rate(&self, user: &User, subject: &str) -> bool {
        let now = Instant::now();
        let mut rates = self.rates.lock();
        let rate = rates
            .entry(user.name().into())
            .or_insert_with(|| Rate::new(now));
        rate.take(subject, user.row.max_rps, now)
    }

    /// Drops the rate buckets of users that `config` no longer has.
    pub(crate) fn forget_removed_users(&self, config: &Config) {
        self.rates
            .lock()
            .retain(|name, _| config.users.contains_key(name));
    }
}

/// A place among the waiting calls. Dropping it wakes the calls that have yielded to this one.
struct Waiter<'a> {
    admission: &'a Admission,
    ticket: u64,
}

impl Drop for Waiter<'_> {
    fn drop(&mut self) {
        self.admission.usage.lock().waiters.remove(&self.ticket);
        self.admission.released.notify_waiters();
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
        self.admission.usage.lock().release(&self.demands);
        self.admission.released.notify_waiters();
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use futures::FutureExt as _;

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
        assert!(admission.usage.lock().used.is_empty());
    }

    #[tokio::test]
    async fn a_person_without_a_share_outwaits_the_deadline_and_goes_first() {
        let admission = Arc::<Admission>::default();
        let demands = [Demand::one(Capacity::CallsOf("staff".into()), 2)];
        let now = Instant::now();
        let later = Instant::now() + Duration::from_secs(600);
        let call = |subject: &str, deadline| {
            let person = Person {
                user: "staff".into(),
                subject: subject.into(),
            };
            Box::pin(admission.wait(person, &demands, deadline, later))
        };
        let first = call("ann", now).await.unwrap();
        let _second = call("ann", now).await.unwrap();
        assert!(call("ann", now).await.is_err());
        let mut third = call("ann", later);
        let mut other = call("bo", now);
        assert!(third.as_mut().now_or_never().is_none());
        assert!(other.as_mut().now_or_never().is_none());
        drop(first);
        assert!(third.as_mut().now_or_never().is_none());
        let other = other.await.unwrap();
        assert!(
            call("cem", now).await.is_err(),
            "nobody has a slot to spare"
        );
        drop(other);
        assert!(third.await.is_ok());
        assert!(admission.usage.lock().waiters.is_empty());
    }
}
