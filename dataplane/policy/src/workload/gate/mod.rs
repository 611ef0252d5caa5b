//! The gate makes the admission decisions of one protocol: run, queue, divert or refuse. It does no
//! I/O and reads no clock; callers pass the time in microseconds.
//!
//! After every change, [`Gate::dispatch`] admits all waiting statements that fit. A new statement
//! that fits therefore never overtakes a waiter that could have run.

mod settings;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use quorumsql_config::workload::{Class, OverAction};
use quorumsql_types::HostgroupId;
use tokio::sync::oneshot;

use super::meter::{Meter, MeterId, Meters};
use super::policy::{Demand, Policy};
use super::queue::{Place, Queue, Shares, Waiter};
use super::refusal::{Cause, Verdict};
use super::shedding::{self, Watched};
use super::{SessionHolds, Shedding};

/// The number of watched (class, hostgroup) pairs at which the idle ones are dropped. The bound is
/// needed because a hint can name any hostgroup.
const MAX_WATCHED: usize = 4096;
/// The minimum polling interval of a statement that waits for a rate token. The bucket holds one
/// second's tokens, so a late poll loses none.
const MIN_POLL_INTERVAL: Duration = Duration::from_millis(10);
/// The longest wait of a statement with [`SessionHolds::ReadLocks`].
const MAX_WAIT_WITH_LOCKS: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(super) struct Gate {
    policy: Arc<Policy>,
    meters: Meters,
    shares: Shares,
    queue: Queue,
    open: Vec<Shedding>,
    watched: BTreeMap<(Class, HostgroupId), Watched>,
    /// The number of live nodes; 0 counts as 1.
    nodes: u32,
    /// The sum of `max_connections` of each hostgroup.
    connections: BTreeMap<HostgroupId, u64>,
    /// The queue timeout of adaptive limits.
    connect_timeout: Duration,
    /// The last id given to a meter, a waiter or a grant.
    last_id: u64,
}

/// The right of one statement to run, until [`Gate::release`].
#[derive(Debug)]
pub(super) struct Grant {
    number: u64,
    demand: Demand,
    began: u64,
    /// The microseconds that the statement was queued.
    pub(super) waited: u64,
}

/// A waiting statement's handle to its queue entry. It ends with an answer or with [`Gate::leave`].
#[derive(Debug)]
pub(super) struct Queued {
    pub(super) number: u64,
    pub(super) deadline: u64,
    pub(super) answer: oneshot::Receiver<Result<Grant, Cause>>,
}

/// The gate's decision on a new statement.
#[derive(Debug)]
pub(super) enum Outcome {
    Run(Grant),
    Wait(Queued),
    Divert(HostgroupId),
    Refuse(Cause),
}

impl Gate {
    fn next_number(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }

    pub(super) fn arrive(
        &mut self,
        mut demand: Demand,
        standing: SessionHolds,
        may_divert: bool,
        now: u64,
    ) -> Outcome {
        self.dispatch(now);
        let needs_room = matches!(standing, SessionHolds::Nothing | SessionHolds::ReadLocks);
        if self.policy.config.may_shed(demand.class) {
            let meter = self.watch(demand.class, demand.hostgroup);
            // Insert the breaker's meter before the adaptive limit, whose queue is unbounded.
            let is_adaptive = |id| self.meters.get(id).is_some_and(|it| it.adaptive.is_some());
            let position = demand.meters.iter().position(is_adaptive);
            demand
                .meters
                .insert(position.unwrap_or(demand.meters.len()), meter);
            if needs_room && let Some(cause) = self.shed(&demand, now) {
                return self.refuse(&demand, meter, cause);
            }
        }
        for_each_meter(&mut self.meters, &demand, |meter| meter.advance(now));
        let lacking = || {
            let known = demand
                .meters
                .iter()
                .filter_map(|id| Some((*id, self.meters.get(id)?)));
            known.filter(|(_, meter)| !meter.has_room())
        };
        // With locks, only a configured limit rejects, never a breaker, and only classes that may
        // be shed.
        let rejects = |meter: &Meter| {
            meter.over_action == OverAction::Reject
                && (needs_room || demand.class.may_be_shed() && meter.breaker_retry.is_none())
        };
        if let Some((id, meter)) = lacking().find(|(_, meter)| rejects(meter)) {
            let cause = meter.cause(Verdict::Rejected, "limit reached");
            return self.refuse(&demand, id, cause);
        }
        let diverts = |(_, meter): (_, &Meter)| match meter.over_action {
            OverAction::Divert(hostgroup) if may_divert => Some(hostgroup),
            _ => None,
        };
        let home = lacking().next().map(|(id, _)| id);
        let other = lacking().find_map(diverts);
        match (home.filter(|_| needs_room), other) {
            (None, _) => Outcome::Run(self.grant(demand, now, now)),
            (Some(_), Some(hostgroup)) => Outcome::Divert(hostgroup),
            (Some(home), None) => self.enqueue(demand, home, standing, now),
        }
    }

    /// Returns the meter of a class that breakers may shed, creating it on first use.
    fn watch(&mut self, class: Class, hostgroup: HostgroupId) -> MeterId {
        if let Some(watched) = self.watched.get(&(class, hostgroup)) {
            return watched.meter;
        }
        if self.watched.len() >= MAX_WATCHED {
            let meters = &mut self.meters;
            self.watched.retain(|_, watched| {
                let is_busy = |meter: &Meter| meter.running + meter.queued > 0;
                meters.get(&watched.meter).is_some_and(is_busy)
                    || meters.remove(&watched.meter).is_none()
            });
        }
        let meter = self.next_number();
        self.meters.insert(meter, Meter::default());
        self.watched.insert((class, hostgroup), Watched::new(meter));
        self.limit_watched(class, hostgroup);
        meter
    }

    /// The cause, if an open breaker refuses the statement outright.
    fn shed(&mut self, demand: &Demand, now: u64) -> Option<Cause> {
        let open = shedding::strictest(&self.open, demand.class, demand.hostgroup)?;
        let watched = self.watched.get_mut(&(demand.class, demand.hostgroup))?;
        let most = self.meters.get(&watched.meter)?.allowance.max_concurrency;
        watched.judge(open, demand, (most, &self.shares), now)
    }

    fn enqueue(
        &mut self,
        demand: Demand,
        home: MeterId,
        standing: SessionHolds,
        now: u64,
    ) -> Outcome {
        let meter = &self.meters[&home];
        let most = meter.allowance.max_queue;
        let mut timeout = meter.allowance.queue_timeout;
        if standing == SessionHolds::ReadLocks {
            timeout = timeout.min(MAX_WAIT_WITH_LOCKS);
        }
        if meter.queued >= most {
            let cause = meter.cause(
                Verdict::Rejected,
                &format!("queue full {}/{most}", meter.queued),
            );
            match self.queue.victim(home, &demand, &self.shares) {
                Some(victim) => self.evict(victim, cause),
                None => return self.refuse(&demand, home, cause),
            }
        }
        if let Some(meter) = self.meters.get_mut(&home) {
            meter.queued += 1;
            if let Some(adaptive) = &mut meter.adaptive {
                adaptive.sample.was_full = true;
            }
        }
        let number = self.next_number();
        let (sender, answer) = oneshot::channel();
        let waiter = Waiter {
            number,
            arrived: now,
            answer: sender,
        };
        self.queue.push(demand, home, waiter);
        Outcome::Wait(Queued {
            number,
            deadline: now.saturating_add(timeout.as_micros().try_into().unwrap_or(u64::MAX)),
            answer,
        })
    }

    /// Counts a refusal for the statement's tenant and for the meter `by`.
    fn count_refusal(&mut self, demand: &Demand, by: MeterId, verdict: Verdict) {
        self.shares.get_mut(demand.tenant).refused.add(verdict);
        if let Some(meter) = self.meters.get_mut(&by) {
            meter.refused.add(verdict);
        }
    }

    fn refuse(&mut self, demand: &Demand, by: MeterId, cause: Cause) -> Outcome {
        self.count_refusal(demand, by, cause.verdict);
        Outcome::Refuse(cause)
    }

    /// Counts a vector search by a tenant that is not allowed any.
    pub(super) fn forbid(&mut self, demand: &Demand) {
        let refused = &mut self.shares.get_mut(demand.tenant).refused;
        refused.add(Verdict::Forbidden);
    }

    fn take_out(&mut self, place: Place) -> Option<(Waiter, Demand, MeterId)> {
        let (waiter, demand, home) = self.queue.remove(place)?;
        if let Some(meter) = self.meters.get_mut(&home) {
            meter.queued -= 1;
        }
        Some((waiter, demand, home))
    }

    /// Removes a waiting statement from the queue and refuses it.
    fn evict(&mut self, place: Place, cause: Cause) {
        if let Some((waiter, demand, home)) = self.take_out(place) {
            self.count_refusal(&demand, home, cause.verdict);
            // The send fails only if the waiter is gone.
            let _ = waiter.answer.send(Err(cause));
        }
    }

    fn grant(&mut self, demand: Demand, arrived: u64, now: u64) -> Grant {
        let number = self.next_number();
        let waited = now.saturating_sub(arrived);
        for_each_meter(&mut self.meters, &demand, |meter| meter.take(number, now));
        if let Some(watched) = self.watched_by(&demand) {
            watched.take(demand.tenant, now);
        }
        let share = self.shares.get_mut(demand.tenant);
        share.admitted += u64::from(!demand.is_counted);
        share.wait_micros += waited;
        Grant {
            number,
            demand,
            began: now,
            waited,
        }
    }

    fn watched_by(&mut self, demand: &Demand) -> Option<&mut Watched> {
        let watched = self.watched.get_mut(&(demand.class, demand.hostgroup));
        watched.filter(|watched| demand.meters.contains(&watched.meter))
    }

    /// Releases the grant of a finished statement, and admits waiters.
    pub(super) fn release(&mut self, grant: Grant, now: u64) {
        self.give_back(&grant, now);
        self.dispatch(now);
    }

    /// Releases the grant of a statement that did not run and will ask again.
    pub(super) fn withdraw(&mut self, grant: &Grant, now: u64) {
        for_each_meter(&mut self.meters, &grant.demand, |meter| {
            meter.withdraw(grant.number)
        });
        if let Some(watched) = self.watched_by(&grant.demand) {
            watched.give_back(grant.demand.tenant);
        }
        self.dispatch(now);
    }

    fn give_back(&mut self, grant: &Grant, now: u64) {
        let micros = now.saturating_sub(grant.began);
        for_each_meter(&mut self.meters, &grant.demand, |meter| {
            meter.give_back(grant.number, micros)
        });
        if let Some(watched) = self.watched_by(&grant.demand) {
            watched.give_back(grant.demand.tenant);
        }
        self.shares.get_mut(grant.demand.tenant).sum_micros += micros;
    }

    /// Admits waiting statements until none fits.
    fn dispatch(&mut self, now: u64) {
        for lane in &self.queue.lanes {
            for_each_meter(&mut self.meters, &lane.demand, |meter| meter.advance(now));
        }
        while !self.queue.lanes.is_empty() {
            let has_room = |demand: &Demand| {
                let mut meters = demand.meters.iter().filter_map(|id| self.meters.get(id));
                meters.all(Meter::has_room)
            };
            let next = self.queue.next(&mut self.shares, has_room);
            let Some((waiter, demand, _)) = next.and_then(|place| self.take_out(place)) else {
                return;
            };
            let grant = self.grant(demand, waiter.arrived, now);
            if let Err(Ok(grant)) = waiter.answer.send(Ok(grant)) {
                self.give_back(&grant, now);
            }
        }
    }

    /// Polls for a waiting statement: admits waiters for which time has made room, and enforces the
    /// statement's deadline. Returns the time until the next poll, or `None` once the statement is
    /// answered.
    pub(super) fn poll(&mut self, queued: &Queued, now: u64) -> Option<Duration> {
        self.dispatch(now);
        let place @ (index, position) = self.queue.find(queued.number)?;
        let lane = &self.queue.lanes[index];
        let meters = || {
            lane.demand
                .meters
                .iter()
                .filter_map(|id| self.meters.get(id))
        };
        if now >= queued.deadline {
            let waited = queued
                .deadline
                .saturating_sub(lane.waiters[position].arrived);
            let what = format!("queue timeout {}ms", waited / 1000);
            // Some meter lacks room, or `dispatch` would have admitted the statement.
            let cause = meters()
                .find(|meter| !meter.has_room())?
                .cause(Verdict::TimedOut, &what);
            self.evict(place, cause);
            return None;
        }
        let for_tokens = meters()
            .filter_map(|meter| meter.time_for(position + 1))
            .max();
        let left = Duration::from_micros(queued.deadline - now);
        Some(for_tokens.map_or(left, |time| time.max(MIN_POLL_INTERVAL).min(left)))
    }

    /// Cancels a wait. If the statement was admitted in the meantime, releases its grant.
    pub(super) fn leave(&mut self, queued: &mut Queued, now: u64) {
        if let Some(place) = self.queue.find(queued.number) {
            self.take_out(place);
        } else if let Ok(Ok(grant)) = queued.answer.try_recv() {
            self.release(grant, now);
        }
    }
}

/// Updates each meter of `demand`, skipping those whose row a LOAD has removed.
fn for_each_meter(meters: &mut Meters, demand: &Demand, mut update: impl FnMut(&mut Meter)) {
    for id in &demand.meters {
        if let Some(meter) = meters.get_mut(id) {
            update(meter);
        }
    }
}

#[cfg(test)]
mod tests;
