//! Matches statements against the rows of `workload_limits`.

use std::fmt;

use quorumsql_types::HostgroupId;
use quorumsql_wire::sql::quote;

use super::{Class, Limit, OverAction, Tenant, WorkloadConfig};
use crate::origin::Origin;

impl WorkloadConfig {
    /// Whether any limit, tenant or breaker exists, so that statements may need admission control.
    pub fn has_limits(&self) -> bool {
        !(self.limits.is_empty() && self.tenants.is_empty() && self.breakers.is_empty())
    }

    /// Whether statements of `class` may need admission control.
    pub fn concerns(&self, class: Class) -> bool {
        !self.tenants.is_empty()
            || self.may_shed(class)
            || self.limits.iter().any(|limit| limit.has_class(class))
    }

    /// Whether a breaker may shed this class.
    pub fn may_shed(&self, class: Class) -> bool {
        let mut breakers = self.breakers.iter();
        class.may_be_shed() && breakers.any(|breaker| breaker.classes.contains(&class))
    }

    /// Whether a limit may divert this class.
    pub fn diverts(&self, class: Class) -> bool {
        let diverts = |limit: &Limit| matches!(limit.over_action, OverAction::Divert(_));
        let mut limits = self.limits.iter();
        limits.any(|limit| diverts(limit) && limit.has_class(class))
    }

    /// The hostgroups to which limits may divert a read of `class` from `hostgroup`.
    pub fn divert_targets(
        &self,
        class: Class,
        hostgroup: HostgroupId,
    ) -> impl Iterator<Item = HostgroupId> {
        let applies = move |limit: &&Limit| {
            limit.has_class(class) && limit.hostgroup.is_none_or(|own| own == hostgroup)
        };
        self.limits
            .iter()
            .filter(applies)
            .filter_map(|limit| match limit.over_action {
                OverAction::Divert(target) => Some(target),
                _ => None,
            })
    }

    /// Finds the tenant and the limits that can apply to any statement from `origin`.
    pub fn account(&self, origin: &Origin) -> Account {
        let tenant = self.tenant_of(origin);
        let name = tenant.map(|position| &self.tenants[position].name);
        let is_its = |limit: &Limit| {
            limit.tenant.as_ref().is_none_or(|own| Some(own) == name)
                && limit
                    .username
                    .as_ref()
                    .is_none_or(|own| **own == *origin.user)
        };
        let mut limits: Vec<_> = (0..self.limits.len())
            .filter(|position| is_its(&self.limits[*position]))
            .collect();
        limits.sort_by_key(|position| std::cmp::Reverse(self.limits[*position].specificity()));
        Account { tenant, limits }
    }
}

/// The tenant and the candidate limits of one user and schema, as positions in [`WorkloadConfig`].
#[derive(Debug)]
pub struct Account {
    tenant: Option<usize>,
    /// The most specific limit comes first.
    limits: Vec<usize>,
}

/// The properties of a statement that limits match on, besides its [`Account`].
#[derive(Clone, Copy, Debug)]
pub struct Criteria {
    /// The statement's workload class.
    pub class: Class,
    /// The hostgroup that the statement is routed to.
    pub hostgroup: HostgroupId,
    /// The hash of the statement's digest text.
    pub digest: u64,
}

impl Account {
    /// The position of a statement's tenant. A mirrored copy counts against no tenant.
    pub fn tenant_position(&self, class: Class) -> Option<usize> {
        self.tenant.filter(|_| class != Class::Mirror)
    }

    /// The tenant of a statement.
    pub fn tenant<'a>(&self, config: &'a WorkloadConfig, class: Class) -> Option<&'a Tenant> {
        config.tenants.get(self.tenant_position(class)?)
    }

    /// The positions of the limits that a statement matches.
    pub fn limits<'a>(
        &'a self,
        config: &'a WorkloadConfig,
        statement: Criteria,
    ) -> impl Iterator<Item = usize> + 'a {
        let positions = self.limits.iter().copied();
        positions.filter(move |position| config.limits[*position].matches(statement))
    }
}

impl Limit {
    /// Mirrored copies match only rows that name their class.
    fn has_class(&self, class: Class) -> bool {
        self.class
            .map_or(class != Class::Mirror, |own| own == class)
    }

    fn matches(&self, statement: Criteria) -> bool {
        self.has_class(statement.class)
            && self.hostgroup.is_none_or(|own| own == statement.hostgroup)
            && self.digest.is_none_or(|own| own == statement.digest)
    }

    /// Whether the limit covers all statements of `class` in `hostgroup`, regardless of tenant,
    /// user and digest.
    pub fn is_of_whole_class(&self, class: Class, hostgroup: HostgroupId) -> bool {
        self.class == Some(class)
            && self.hostgroup.is_none_or(|own| own == hostgroup)
            && (&self.tenant, &self.username, self.digest) == (&None, &None, None)
    }

    fn specificity(&self) -> [bool; 5] {
        [
            self.digest.is_some(),
            self.username.is_some(),
            self.tenant.is_some(),
            self.class.is_some(),
            self.hostgroup.is_some(),
        ]
    }
}

/// Names the limit by its criteria, which are unique among the rows.
impl fmt::Display for Limit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let criteria = [
            self.class.map(|class| format!("class={class}")),
            self.hostgroup.map(|id| format!("hostgroup={}", id.0)),
            (self.tenant.as_deref()).map(|name| format!("tenant={}", quote::string(name))),
            (self.username.as_deref()).map(|name| format!("username={}", quote::string(name))),
            self.digest.map(|digest| format!("digest=0x{digest:016X}")),
        ];
        let named: Vec<_> = criteria.into_iter().flatten().collect();
        if named.is_empty() {
            f.write_str("limit for all statements")
        } else {
            write!(f, "limit {}", named.join(" "))
        }
    }
}
