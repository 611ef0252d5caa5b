//! The committed configuration as a whole, and the lookups that span several of its tables.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use quorumsql_types::{HostgroupId, Protocol};

use crate::accounts::{ANY_NAME, Accounts, ProbeAccount};
use crate::hostgroups::{Hostgroups, ReplicationPair};
use crate::origin::Origin;
use crate::placement::Placement;
use crate::rules::RuleSet;
use crate::tls::ClientTls;
use crate::user::User;
use crate::variables::Variables;
use crate::whitelist::{Account, Mode, Whitelist};
use crate::workload::WorkloadConfig;

/// What is in force on a node. Published in one step, so that rules never name a hostgroup whose servers are yet to come; a part
/// that has not changed keeps its `Arc`, and nothing is derived from it anew.
#[derive(Clone, Debug, Default)]
pub struct RuntimeState {
    /// What the cluster has committed.
    pub config: Arc<RuntimeConfig>,
    /// What this node observes.
    pub placement: Arc<Placement>,
}

/// Everything that is committed and that a worker needs to serve, of one log index.
#[derive(Clone, Debug, Default)]
pub struct RuntimeConfig {
    /// Log index of the last entry that is part of this configuration.
    pub index: u64,
    /// Number of the last change of RUNTIME.
    pub revision: u64,
    /// The MySQL side.
    pub mysql: Arc<ProtocolConfig>,
    /// The PostgreSQL side.
    pub pgsql: Arc<ProtocolConfig>,
}

impl RuntimeConfig {
    /// The side that `protocol` names.
    #[must_use]
    pub fn side(&self, protocol: Protocol) -> &Arc<ProtocolConfig> {
        match protocol {
            Protocol::Mysql => &self.mysql,
            Protocol::Pgsql => &self.pgsql,
        }
    }
}

/// One protocol's part of the configuration.
#[derive(Clone, Debug, Default)]
pub struct ProtocolConfig {
    /// Active frontend users by name.
    pub users: HashMap<String, Arc<User>>,
    /// Accounts on the servers, names of databases, and how other users are looked up.
    pub accounts: Arc<Accounts>,
    /// Active rules, compiled.
    pub rules: Arc<RuleSet>,
    /// The firewall's rows. They count only if [`Variables::firewall_enabled`].
    pub firewall: Arc<Whitelist>,
    /// Routes, limits, tenants and breakers; `None` = there is no active row.
    pub workload: Option<Arc<WorkloadConfig>>,
    /// The writer and reader hostgroups of each domain: replication pairs, Galera clusters, replication groups.
    pub pairs: Vec<ReplicationPair>,
    /// Attributes by hostgroup.
    pub hostgroups: Hostgroups,
    /// Variables with an effect.
    pub variables: Arc<Variables>,
    /// What clients that ask for TLS get; `None` = it is not offered.
    pub client_tls: Option<Arc<ClientTls>>,
    /// The monitor's account; `None` = the monitor is disabled.
    pub monitor: Option<Arc<ProbeAccount>>,
}

impl ProtocolConfig {
    /// Whether statements are timed: for their digests, or for the breakers.
    #[inline]
    pub fn times_statements(&self) -> bool {
        self.variables.query_digests || self.workload.is_some()
    }

    /// Whether `hostgroup` is the writer hostgroup of a domain.
    pub fn is_writer(&self, hostgroup: HostgroupId) -> bool {
        self.pairs.iter().any(|pair| pair.writer == hostgroup)
    }

    /// The hostgroup where what `hostgroup` has is written.
    #[inline]
    pub fn writer_of(&self, hostgroup: HostgroupId) -> HostgroupId {
        let pair = self.pairs.iter().find(|pair| pair.reader == hostgroup);
        pair.map_or(hostgroup, |pair| pair.writer)
    }

    /// Whether it is the writer or the reader hostgroup of one.
    pub fn is_in_domain(&self, hostgroup: HostgroupId) -> bool {
        self.pairs
            .iter()
            .any(|pair| pair.writer == hostgroup || pair.reader == hostgroup)
    }

    /// How long a statement may run: the `timeout` of its rules in milliseconds, else its hostgroup's, else the variable. Zero = no limit.
    pub fn query_timeout(&self, rule: Option<u32>, hostgroup: HostgroupId) -> Duration {
        let default = self
            .hostgroups
            .of(hostgroup)
            .query_timeout
            .unwrap_or(self.variables.default_query_timeout);
        rule.filter(|millis| *millis > 0)
            .map_or(default, |millis| Duration::from_millis(millis.into()))
    }

    /// The row whose settings apply to a user: its own, or `*` if it is looked up.
    #[must_use]
    pub fn user(&self, name: &str) -> Option<&Arc<User>> {
        self.users.get(name).or_else(|| self.template_for(name))
    }

    /// The same for a session, which gets `*` only if it has logged in by it.
    pub fn user_of(&self, origin: &Origin) -> Option<&Arc<User>> {
        if origin.is_looked_up {
            self.user(&origin.user)
        } else {
            self.users.get(&*origin.user)
        }
    }

    /// The `client_address` of the firewall's rows that apply to a session, and what they say.
    pub fn firewall_account<'a>(&self, origin: &'a Origin) -> (&'a str, Option<&Account>) {
        let name = if origin.is_looked_up {
            self.firewall_name(&origin.user)
        } else {
            &origin.user
        };
        self.firewall.account(name, &origin.client_addr)
    }

    /// The row `*`, if servers are asked about this name. An inactive row keeps its user out.
    pub fn template_for(&self, name: &str) -> Option<&Arc<User>> {
        let template = self.users.get(ANY_NAME)?;
        (!self.accounts.names.contains(name) && self.accounts.has_lookups()).then_some(template)
    }

    /// The name by which the firewall's tables know a user: `*` for a looked-up one without rows there.
    pub fn firewall_name<'a>(&self, user: &'a str) -> &'a str {
        if self.template_for(user).is_some() && !self.firewall.has_rows(user) {
            ANY_NAME
        } else {
            user
        }
    }

    /// Whether the firewall must see all that this client sends.
    pub fn protects(&self, origin: &Origin) -> bool {
        self.variables.firewall_enabled
            && Account::mode(self.firewall_account(origin).1) == Mode::Protecting
    }

    /// Whether a session of `user` goes past the rules. One that the firewall protects is an
    /// ordinary session.
    pub fn forwards_fast(&self, user: &User, origin: &Origin) -> bool {
        user.options.fast_forward && !self.protects(origin)
    }
}
