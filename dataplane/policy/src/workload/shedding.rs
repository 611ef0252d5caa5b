//! Load shedding: the effect of an open breaker's level on each workload class.

use std::collections::BTreeMap;

use quorumsql_config::workload::Class;
use quorumsql_types::HostgroupId;

use super::Shedding;
use super::meter::MeterId;
use super::policy::Demand;
use super::queue::{Shares, TenantId};
use super::refusal::{Cause, Verdict};

/// A tenant counts towards the fair shares of a class for this long after its last statement.
const ACTIVE_MICROS: u64 = 10_000_000;

/// The effect of a breaker level on a class.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Effect {
    None,
    /// The concurrency is halved.
    Half,
    /// The concurrency drops to a tenth, and tenants of priority 0 are held to their fair share.
    Tenth,
    Refuse,
}

impl Shedding {
    fn covers(&self, class: Class, hostgroup: HostgroupId) -> bool {
        self.level > 0
            && class.may_be_shed()
            && self.classes.contains(&class)
            && (self.hostgroups.is_empty() || self.hostgroups.contains(&hostgroup))
    }

    pub(super) fn effect(&self, class: Class) -> Effect {
        match (class, self.level) {
            (Class::Oltp | Class::VectorWrite, _) | (Class::Analytic, 1) => Effect::None,
            (Class::Vector | Class::Mcp, 1) | (Class::Analytic, 2) => Effect::Half,
            (Class::Vector, 2) => Effect::Tenth,
            _ => Effect::Refuse,
        }
    }

    /// The description of the breaker in error messages.
    pub(super) fn name(&self) -> String {
        format!(
            "breaker '{}' level {} ({})",
            self.breaker, self.level, self.reason
        )
    }

    pub(super) fn cause(&self, detail: &str) -> Cause {
        Cause {
            verdict: Verdict::Shed,
            text: format!("{}{detail}", self.name()),
            retry_after: self.retry_after,
        }
    }
}

/// The `open` breaker that sheds `class` in `hostgroup` most strictly.
pub(super) fn strictest(
    open: &[Shedding],
    class: Class,
    hostgroup: HostgroupId,
) -> Option<&Shedding> {
    let covering = open.iter().filter(|one| one.covers(class, hostgroup));
    covering.max_by_key(|one| (one.level, std::cmp::Reverse(one.trial_pct)))
}

/// The shedding state of one class in one hostgroup. Its meter is unlimited while all breakers are
/// closed.
#[derive(Debug)]
pub(super) struct Watched {
    pub(super) meter: MeterId,
    /// While a breaker is open, the number of statements that were running when it opened.
    pub(super) running_at_open: Option<u32>,
    /// Accumulates `trial_pct`; one trial statement runs for each full hundred.
    trials: u32,
    /// For each tenant, the number of running statements and the time of the latest.
    tenants: BTreeMap<TenantId, (u32, u64)>,
}

impl Watched {
    pub(super) fn new(meter: MeterId) -> Self {
        Self {
            meter,
            running_at_open: None,
            trials: 0,
            tenants: BTreeMap::new(),
        }
    }

    /// The cause, if `open` refuses the statement outright. `most` is the class's current
    /// concurrency limit.
    pub(super) fn judge(
        &mut self,
        open: &Shedding,
        demand: &Demand,
        (most, shares): (u32, &Shares),
        now: u64,
    ) -> Option<Cause> {
        match open.effect(demand.class) {
            Effect::Refuse => {
                self.trials += u32::from(open.trial_pct);
                let is_trial = self.trials >= 100;
                self.trials %= 100;
                (!is_trial).then(|| open.cause(""))
            }
            Effect::Tenth if self.has_used_share(demand.tenant, most, shares, now) => {
                Some(open.cause(": the tenant has its share"))
            }
            _ => None,
        }
    }

    fn has_used_share(&mut self, tenant: TenantId, most: u32, shares: &Shares, now: u64) -> bool {
        let own = self.tenants.entry(tenant).or_default();
        own.1 = now;
        let running = u64::from(own.0);
        let share = shares.get(tenant);
        self.tenants
            .retain(|_, (running, last)| *running > 0 || *last + ACTIVE_MICROS >= now);
        let weights = self
            .tenants
            .keys()
            .map(|id| u64::from(shares.get(*id).weight));
        let fair = u64::from(most) * u64::from(share.weight) / weights.sum::<u64>().max(1);
        share.priority == 0 && running >= fair.max(1)
    }

    /// Counts the start of a statement of `tenant`.
    pub(super) fn take(&mut self, tenant: TenantId, now: u64) {
        let own = self.tenants.entry(tenant).or_default();
        *own = (own.0 + 1, now);
    }

    /// Counts the end of a statement of `tenant`.
    pub(super) fn give_back(&mut self, tenant: TenantId) {
        if let Some((running, _)) = self.tenants.get_mut(&tenant) {
            *running -= 1;
        }
    }

    /// Forgets the tenants that a LOAD has removed.
    pub(super) fn retain(&mut self, shares: &Shares) {
        self.tenants
            .retain(|id, (running, _)| *running > 0 || shares.0.contains_key(id));
    }
}
