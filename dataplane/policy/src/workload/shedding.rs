//! What the level of an open breaker means for each class.

use std::collections::BTreeMap;

use quorumsql_config::workload::Class;
use quorumsql_types::HostgroupId;

use super::Shedding;
use super::meter::MeterId;
use super::policy::Demand;
use super::queue::{Shares, TenantId};
use super::refusal::{Cause, Verdict};

/// A tenant has a share of a class while its last statement of it is at most so old.
const ACTIVE_MICROS: u64 = 10_000_000;

/// What a level does to a class.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Effect {
    None,
    /// Half as many run at once.
    Half,
    /// A tenth as many, and no tenant of priority 0 more than its share of that.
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

    /// What clients read of it.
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

/// Of the `open` breakers, the one that sheds a class in a hostgroup most.
pub(super) fn strictest(
    open: &[Shedding],
    class: Class,
    hostgroup: HostgroupId,
) -> Option<&Shedding> {
    let covering = open.iter().filter(|one| one.covers(class, hostgroup));
    covering.max_by_key(|one| (one.level, std::cmp::Reverse(one.trial_pct)))
}

/// A class in a hostgroup that breakers watch. Its meter has no limit while they are closed.
#[derive(Debug)]
pub(super) struct Watched {
    pub(super) meter: MeterId,
    /// While a breaker is open: what ran when it opened.
    pub(super) ran: Option<u32>,
    /// Adds up `trial_pct`; a statement runs for each full hundred.
    trials: u32,
    /// Each tenant's running statements, and when it sent the last.
    tenants: BTreeMap<TenantId, (u32, u64)>,
}

impl Watched {
    pub(super) fn new(meter: MeterId) -> Self {
        Self {
            meter,
            ran: None,
            trials: 0,
            tenants: BTreeMap::new(),
        }
    }

    /// Why `open` refuses a statement at once; `None` = it does not. `most` may run.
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
            Effect::Tenth if self.has_its_share(demand.tenant, most, shares, now) => {
                Some(open.cause(": the tenant has its share"))
            }
            _ => None,
        }
    }

    fn has_its_share(&mut self, tenant: TenantId, most: u32, shares: &Shares, now: u64) -> bool {
        let own = self.tenants.entry(tenant).or_default();
        own.1 = now;
        let (running, share) = (u64::from(own.0), shares.get(tenant));
        self.tenants
            .retain(|_, (running, last)| *running > 0 || *last + ACTIVE_MICROS >= now);
        let weights = self
            .tenants
            .keys()
            .map(|id| u64::from(shares.get(*id).weight));
        let fair = u64::from(most) * u64::from(share.weight) / weights.sum::<u64>().max(1);
        share.priority == 0 && running >= fair.max(1)
    }

    /// A statement of `tenant` begins.
    pub(super) fn take(&mut self, tenant: TenantId, now: u64) {
        let own = self.tenants.entry(tenant).or_default();
        *own = (own.0 + 1, now);
    }

    /// One has ended.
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
