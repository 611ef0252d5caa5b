//! The admission queue, with weighted fair scheduling among tenants.
//!
//! Statements with equal demands wait in one lane, in order of arrival. Among the lanes whose
//! meters have room, the highest class goes first, then the highest tenant priority; the remaining
//! tenants take turns by weight.

use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};

use quorumsql_config::workload::Class;
use tokio::sync::oneshot;

use super::gate::Grant;
use super::meter::{MeterId, Refused};
use super::policy::Demand;
use super::refusal::Cause;

/// The weight of statements without a tenant, equal to the default of the `weight` column.
const DEFAULT_WEIGHT: u32 = 100;

/// A tenant's meter id. `None` stands for all statements without a tenant.
pub(super) type TenantId = Option<MeterId>;

/// A tenant's scheduling state and counters.
#[derive(Clone, Copy, Debug)]
pub(super) struct Share {
    pub(super) weight: u32,
    pub(super) priority: u32,
    /// Grows by `weight` in each round that the tenant competes in. The highest credit wins the
    /// round.
    credit: i64,
    pub(super) admitted: u64,
    pub(super) refused: Refused,
    pub(super) sum_micros: u64,
    pub(super) wait_micros: u64,
}

impl Default for Share {
    fn default() -> Self {
        Self {
            weight: DEFAULT_WEIGHT,
            priority: 0,
            credit: 0,
            admitted: 0,
            refused: Refused::default(),
            sum_micros: 0,
            wait_micros: 0,
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct Shares(pub(super) BTreeMap<TenantId, Share>);

impl Shares {
    pub(super) fn get(&self, tenant: TenantId) -> Share {
        self.0.get(&tenant).copied().unwrap_or_default()
    }

    /// A tenant that a LOAD has removed is treated as no tenant.
    pub(super) fn get_mut(&mut self, tenant: TenantId) -> &mut Share {
        let tenant = tenant.filter(|_| self.0.contains_key(&tenant));
        self.0.entry(tenant).or_default()
    }

    /// The scheduling rank; a lower rank is served first.
    fn rank(&self, demand: &Demand) -> (Class, Reverse<u32>) {
        (demand.class, Reverse(self.get(demand.tenant).priority))
    }
}

#[derive(Debug)]
pub(super) struct Waiter {
    /// Increases in order of arrival.
    pub(super) number: u64,
    pub(super) arrived: u64,
    pub(super) answer: oneshot::Sender<Result<Grant, Cause>>,
}

/// The waiting statements that have the same demand, oldest first. A lane is never empty.
#[derive(Debug)]
pub(super) struct Lane {
    pub(super) demand: Demand,
    /// The meter whose queue the statements count against.
    pub(super) home: MeterId,
    pub(super) waiters: VecDeque<Waiter>,
}

/// The index of a lane, and a statement's position in that lane.
pub(super) type Place = (usize, usize);

#[derive(Debug, Default)]
pub(super) struct Queue {
    pub(super) lanes: Vec<Lane>,
}

impl Queue {
    pub(super) fn push(&mut self, demand: Demand, home: MeterId, waiter: Waiter) {
        let is_match = |lane: &&mut Lane| lane.home == home && lane.demand == demand;
        match self.lanes.iter_mut().find(is_match) {
            Some(lane) => lane.waiters.push_back(waiter),
            None => self.lanes.push(Lane {
                demand,
                home,
                waiters: [waiter].into(),
            }),
        }
    }

    pub(super) fn find(&self, number: u64) -> Option<Place> {
        self.lanes.iter().enumerate().find_map(|(index, lane)| {
            let waiters = &lane.waiters;
            let position = waiters.binary_search_by_key(&number, |waiter| waiter.number);
            Some((index, position.ok()?))
        })
    }

    /// Removes a statement, and returns it with its lane's demand and meter.
    pub(super) fn remove(&mut self, (index, position): Place) -> Option<(Waiter, Demand, MeterId)> {
        let lane = self.lanes.get_mut(index)?;
        let taken = (
            lane.waiters.remove(position)?,
            lane.demand.clone(),
            lane.home,
        );
        if lane.waiters.is_empty() {
            self.lanes.swap_remove(index);
        }
        Some(taken)
    }

    /// Picks the next statement among the lanes that have room, by smooth weighted round robin.
    /// Only competing tenants gain or lose credit, so an idle tenant cannot save any up.
    pub(super) fn next(
        &self,
        shares: &mut Shares,
        has_room: impl Fn(&Demand) -> bool,
    ) -> Option<Place> {
        let lanes = self.lanes.iter().enumerate();
        let mut ready: Vec<_> = lanes.filter(|(_, lane)| has_room(&lane.demand)).collect();
        let best = ready
            .iter()
            .map(|(_, lane)| shares.rank(&lane.demand))
            .min()?;
        ready.retain(|(_, lane)| shares.rank(&lane.demand) == best);
        // Each tenant competes once, with its oldest statement.
        ready.sort_by_key(|(_, lane)| (lane.demand.tenant, lane.waiters[0].number));
        ready.dedup_by_key(|(_, lane)| lane.demand.tenant);
        let mut total = 0;
        for (_, lane) in &ready {
            let share = shares.get_mut(lane.demand.tenant);
            share.credit += i64::from(share.weight);
            total += i64::from(share.weight);
        }
        let (index, lane) = ready.into_iter().max_by_key(|(_, lane)| {
            let credit = shares.get_mut(lane.demand.tenant).credit;
            (credit, Reverse(lane.waiters[0].number))
        })?;
        shares.get_mut(lane.demand.tenant).credit -= total;
        Some((index, 0))
    }

    /// Picks a statement to evict from the full queue of `home` in favour of `newcomer`: the newest
    /// of the lowest rank, from the tenant with the most waiters relative to its weight. Returns
    /// `None` if the newcomer has no better claim. Without eviction, the busiest tenant could fill
    /// the queue and keep others from being scheduled at all.
    pub(super) fn victim(
        &self,
        home: MeterId,
        newcomer: &Demand,
        shares: &Shares,
    ) -> Option<Place> {
        let lanes = || {
            self.lanes
                .iter()
                .enumerate()
                .filter(|(_, lane)| lane.home == home)
        };
        let mut waiting = BTreeMap::from([(newcomer.tenant, 1)]);
        for (_, lane) in lanes() {
            *waiting.entry(lane.demand.tenant).or_default() += lane.waiters.len() as u64;
        }
        let burden = |demand: &Demand| {
            let weight = u64::from(shares.get(demand.tenant).weight.max(1));
            (
                shares.rank(demand),
                (waiting[&demand.tenant] << 32) / weight,
            )
        };
        let (index, lane) = lanes().max_by_key(|(_, lane)| burden(&lane.demand))?;
        (burden(&lane.demand) > burden(newcomer)).then(|| (index, lane.waiters.len() - 1))
    }
}
