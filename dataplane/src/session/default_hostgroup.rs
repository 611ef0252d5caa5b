//! The hostgroup for statements that no rule routes.

use quorumsql_config::mapping::Mapping;
use quorumsql_config::workload::Class;
use quorumsql_config::{HostgroupId, ReadConsistency, RuntimeConfig, User};

/// A session's default hostgroup, from the rows of its database and its user. The session reads
/// these rows again between transactions.
#[derive(Clone, Copy, Debug)]
pub(crate) struct DefaultHostgroup {
    hostgroup: HostgroupId,
    read_consistency: Option<ReadConsistency>,
    workload_class: Option<Class>,
    /// The log index of the configuration in which the rows were read; 0 after the login.
    index: u64,
    /// The session is private or has `fast_forward`: no statement leaves the hostgroup.
    is_fixed: bool,
    /// The hostgroup comes from the session's database, whatever the user's row says.
    is_of_database: bool,
}

impl DefaultHostgroup {
    /// The default hostgroup of a user that logs in.
    pub(crate) fn new(user: &User) -> Self {
        Self {
            hostgroup: user.default_hostgroup,
            read_consistency: user.read_consistency,
            workload_class: user.workload_class,
            index: 0,
            is_fixed: false,
            is_of_database: false,
        }
    }

    /// Applies the mapping of the client's user and database.
    pub(crate) fn mapped(self, mapping: &Mapping<'_>) -> Self {
        Self {
            hostgroup: mapping.hostgroup.unwrap_or(self.hostgroup),
            is_of_database: mapping.hostgroup.is_some(),
            ..self
        }
    }

    /// Fixes the hostgroup if `is_fixed`.
    pub(crate) fn fixed_if(self, is_fixed: bool) -> Self {
        Self { is_fixed, ..self }
    }

    pub(crate) fn set_fixed(&mut self, is_fixed: bool) {
        self.is_fixed = is_fixed;
    }

    #[inline]
    pub(crate) fn is_fixed(&self) -> bool {
        self.is_fixed
    }

    #[inline]
    pub(crate) fn get(&self) -> HostgroupId {
        self.hostgroup
    }

    /// The hostgroup, if the database's row has chosen it.
    pub(super) fn of_database(&self) -> Option<HostgroupId> {
        self.is_of_database.then_some(self.hostgroup)
    }

    /// Whether the rows have yet to be read in `config`.
    #[inline]
    pub(crate) fn is_behind(&self, config: &RuntimeConfig) -> bool {
        self.index != config.index
    }

    /// Takes the values of `next`, which were read in `config`.
    pub(super) fn adopt(&mut self, next: Self, config: &RuntimeConfig) {
        *self = Self {
            index: config.index,
            is_fixed: self.is_fixed,
            ..next
        };
    }

    /// The user's own read consistency.
    pub(crate) fn read_consistency(&self) -> Option<ReadConsistency> {
        self.read_consistency
    }

    /// The user's own workload class.
    #[inline]
    pub(crate) fn workload_class(&self) -> Option<Class> {
        self.workload_class
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    pub(crate) fn user(default_hostgroup: u32) -> User {
        User::new("app", "", HostgroupId(default_hostgroup), 1)
    }
}
