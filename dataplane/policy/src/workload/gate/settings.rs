//! The gate's control interface: configuration, breaker and adaptive limits, and statistics.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use quorumsql_config::workload::{Allowance, Class, Limit, Scope, WorkloadConfig};
use quorumsql_types::HostgroupId;

use super::Gate;
use crate::workload::meter::{Meter, MeterId};
use crate::workload::policy::Policy;
use crate::workload::shedding::{self, Effect};
use crate::workload::{AdaptiveLimit, AdaptiveSample, LimitRow, Shedding, TenantRow};

/// The lower of two limits, where 0 means unlimited.
fn lower(one: u32, other: u32) -> u32 {
    let set = [one, other].into_iter().filter(|most| *most > 0);
    set.min().unwrap_or(0)
}

impl Gate {
    /// Installs a new configuration; [`Self::set_pools`] must follow to apply its allowances. A row
    /// with the same criteria as an old one keeps its meter, including running and waiting
    /// statements.
    pub(in crate::workload) fn configure(&mut self, config: Arc<WorkloadConfig>) -> Arc<Policy> {
        let watched: Vec<_> = self.watched.values().map(|one| one.meter).collect();
        let mut old = std::mem::take(&mut self.meters);
        self.meters
            .extend(watched.iter().filter_map(|id| old.remove_entry(id)));
        let mut ids: HashMap<_, _> = old.iter().map(|(id, it)| (it.name.clone(), *id)).collect();
        let mut meter = |name: String, adaptive: Option<HostgroupId>| {
            let name = Arc::<str>::from(name);
            let id = *ids
                .entry(Arc::clone(&name))
                .or_insert_with(|| self.next_number());
            let new = || Meter::new(name, adaptive);
            self.meters
                .entry(id)
                .or_insert_with(|| old.remove(&id).unwrap_or_else(new));
            id
        };
        let of_limit = |limit: &Limit| {
            let adaptive = limit.hostgroup.filter(|_| limit.is_adaptive);
            let own = meter(limit.to_string(), None);
            (
                own,
                adaptive.map(|_| meter(format!("adaptive {limit}"), adaptive)),
            )
        };
        let limits = config.limits.iter().map(of_limit).collect();
        let names = config
            .tenants
            .iter()
            .map(|row| format!("tenant '{}'", row.name));
        let tenants: Vec<_> = names.map(|name| meter(name, None)).collect();
        let meters = &self.meters;
        (self.shares.0).retain(|id, _| id.is_none_or(|id| meters.contains_key(&id)));
        for (row, id) in config.tenants.iter().zip(&tenants) {
            let share = self.shares.0.entry(Some(*id)).or_default();
            (share.weight, share.priority) = (row.weight.max(1), row.priority);
        }
        (self.watched.values_mut()).for_each(|watched| watched.retain(&self.shares));
        self.policy = Arc::new(Policy {
            config,
            limits,
            tenants,
        });
        Arc::clone(&self.policy)
    }

    /// Sets each hostgroup's total `max_connections` and recomputes all allowances.
    /// `connect_timeout` is how long a statement may wait for a connection.
    pub(in crate::workload) fn set_pools(
        &mut self,
        connections: BTreeMap<HostgroupId, u64>,
        connect_timeout: Duration,
        now: u64,
    ) {
        (self.connections, self.connect_timeout) = (connections, connect_timeout);
        self.apply(now);
    }

    pub(in crate::workload) fn set_nodes(&mut self, nodes: u32, now: u64) {
        if std::mem::replace(&mut self.nodes, nodes) != nodes {
            self.apply(now);
        }
    }

    /// Recomputes this node's allowance for every meter.
    fn apply(&mut self, now: u64) {
        let policy = Arc::clone(&self.policy);
        for (row, id) in policy.config.tenants.iter().zip(&policy.tenants) {
            self.set_allowance(*id, self.node_share(row.allowance), now);
        }
        for (row, (id, adaptive)) in policy.config.limits.iter().zip(&policy.limits) {
            let mut allowance = self.node_share(row.allowance);
            allowance.max_concurrency = lower(allowance.max_concurrency, self.by_connections(row));
            if let Some(meter) = self.set_allowance(*id, allowance, now) {
                meter.over_action = row.over_action;
            }
            // Waiting for an adaptive limit replaces waiting for a connection, so it has the same
            // bounds.
            if let Some(meter) = adaptive.and_then(|id| self.meters.get_mut(&id)) {
                (meter.allowance.max_queue, meter.allowance.queue_timeout) =
                    (u32::MAX, self.connect_timeout);
            }
        }
        self.limit_all_watched();
        self.dispatch(now);
    }

    fn set_allowance(&mut self, id: MeterId, allowance: Allowance, now: u64) -> Option<&mut Meter> {
        let meter = self.meters.get_mut(&id)?;
        meter.advance(now);
        meter.set_allowance(allowance);
        Some(meter)
    }

    /// This node's share of an allowance.
    fn node_share(&self, allowance: Allowance) -> Allowance {
        let nodes = match allowance.scope {
            Scope::Node => 1,
            Scope::Cluster => self.nodes.max(1),
        };
        Allowance {
            max_concurrency: allowance.max_concurrency.div_ceil(nodes),
            max_rps: allowance.max_rps.div_ceil(nodes),
            ..allowance
        }
    }

    /// The concurrency that `max_connections_pct` allows; 0 = unlimited.
    fn by_connections(&self, row: &Limit) -> u32 {
        let all = row.hostgroup.and_then(|id| self.connections.get(&id));
        let most = all.zip(row.max_connections_pct);
        most.map_or(0, |(all, percent)| {
            let most = all * u64::from(percent) / 100;
            u32::try_from(most).unwrap_or(u32::MAX).max(1)
        })
    }

    /// Replaces the set of open breakers, and refuses the waiting statements of classes that they
    /// shed completely.
    pub(in crate::workload) fn set_shedding(&mut self, open: Vec<Shedding>, now: u64) {
        if self.open == open {
            return;
        }
        self.open = open;
        self.limit_all_watched();
        while let Some((index, cause)) =
            self.queue.lanes.iter().enumerate().find_map(|(at, lane)| {
                let class = lane.demand.class;
                let open = shedding::strictest(&self.open, class, lane.demand.hostgroup)?;
                (open.effect(class) == Effect::Refuse && open.trial_pct == 0)
                    .then(|| (at, open.cause("")))
            })
        {
            self.evict((index, 0), cause);
        }
        self.dispatch(now);
    }

    fn limit_all_watched(&mut self) {
        let pairs: Vec<_> = self.watched.keys().copied().collect();
        for (class, hostgroup) in pairs {
            self.limit_watched(class, hostgroup);
        }
    }

    /// Sets the limit that the open breakers impose on a watched class. The limit is a fraction of
    /// the class's configured limit, and uses that limit's queue settings.
    pub(super) fn limit_watched(&mut self, class: Class, hostgroup: HostgroupId) {
        let rows = self.policy.config.limits.iter().zip(&self.policy.limits);
        let own = rows
            .filter(|(row, _)| row.is_of_whole_class(class, hostgroup))
            .filter_map(|(_, (id, _))| self.meters.get(id))
            .filter(|meter| meter.allowance.max_concurrency > 0)
            .min_by_key(|meter| meter.allowance.max_concurrency)
            .map(|meter| (meter.allowance, meter.over_action));
        let Some(watched) = self.watched.get_mut(&(class, hostgroup)) else {
            return;
        };
        let Some(meter) = self.meters.get_mut(&watched.meter) else {
            return;
        };
        let Some(open) = shedding::strictest(&self.open, class, hostgroup) else {
            (watched.running_at_open, meter.allowance.max_concurrency) = (None, 0);
            return;
        };
        let running_at_open = *watched.running_at_open.get_or_insert(meter.running);
        let (allowance, over_action) = own.unwrap_or_default();
        let whole = own.map_or(running_at_open, |(own, _)| own.max_concurrency);
        meter.allowance = Allowance {
            max_concurrency: match open.effect(class) {
                Effect::None | Effect::Refuse => 0,
                Effect::Half => (whole / 2).max(1),
                Effect::Tenth => (whole / 10).max(1),
            },
            max_rps: 0,
            ..allowance
        };
        (meter.name, meter.over_action) = (open.name().into(), over_action);
        meter.breaker_retry = Some(open.retry_after);
    }

    pub(in crate::workload) fn set_adaptive(
        &mut self,
        hostgroup: HostgroupId,
        limit: AdaptiveLimit,
        now: u64,
    ) {
        for meter in self.meters.values_mut() {
            let adaptive = meter.adaptive.as_mut();
            if let Some(adaptive) = adaptive.filter(|one| one.sample.hostgroup == hostgroup) {
                adaptive.limit = Some(limit);
                meter.allowance.max_concurrency = limit.concurrency.max(1);
            }
        }
        self.dispatch(now);
    }

    pub(in crate::workload) fn take_samples(&mut self, now: u64) -> Vec<AdaptiveSample> {
        let sample = |meter: &mut Meter| {
            meter.advance(now);
            let running = meter.running;
            let queued = meter.queued;
            let sample = &mut meter.adaptive.as_mut()?.sample;
            let next = AdaptiveSample {
                hostgroup: sample.hostgroup,
                long: sample.long,
                was_full: queued > 0,
                ..AdaptiveSample::default()
            };
            Some(AdaptiveSample {
                running,
                queued,
                ..std::mem::replace(sample, next)
            })
        };
        let samples = self.meters.values_mut().filter_map(sample).collect();
        self.dispatch(now);
        samples
    }

    pub(in crate::workload) fn tenant_rows(&self) -> Vec<TenantRow> {
        let rows = self.policy.config.tenants.iter().zip(&self.policy.tenants);
        let by_name: BTreeMap<_, _> = rows.map(|(row, id)| (&row.name, *id)).collect();
        let mut queued = BTreeMap::new();
        for lane in &self.queue.lanes {
            *queued.entry(lane.demand.tenant).or_default() += lane.waiters.len() as u64;
        }
        let row = |(name, id): (&Arc<str>, MeterId)| {
            let share = self.shares.get(Some(id));
            TenantRow {
                tenant: Arc::clone(name),
                weight: share.weight,
                priority: share.priority,
                running: self.meters[&id].running.into(),
                queued: queued.get(&Some(id)).copied().unwrap_or(0),
                queries: share.admitted,
                rejected: share.refused.rejected,
                shed: share.refused.shed,
                queue_timeouts: share.refused.timeouts,
                sum_micros: share.sum_micros,
                wait_micros: share.wait_micros,
            }
        };
        by_name.into_iter().map(row).collect()
    }

    pub(in crate::workload) fn limit_rows(&self) -> Vec<LimitRow> {
        let row = |(limit, (id, adaptive)): (&Limit, &(MeterId, Option<MeterId>))| {
            let own = &self.meters[id];
            let both = || {
                [own]
                    .into_iter()
                    .chain(adaptive.map(|id| &self.meters[&id]))
            };
            LimitRow {
                limit: limit.clone(),
                concurrency: both().fold(0, |most, it| lower(most, it.allowance.max_concurrency)),
                rps: own.allowance.max_rps,
                running: own.running.into(),
                queued: both().map(|meter| u64::from(meter.queued)).sum(),
                rejected: own.refused.rejected,
                queue_timeouts: both().map(|meter| meter.refused.timeouts).sum(),
            }
        };
        let rows = self.policy.config.limits.iter().zip(&self.policy.limits);
        rows.map(row).collect()
    }
}
