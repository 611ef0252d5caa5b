//! The committed configuration as a whole, and the lookups that span several of its tables.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use quorumsql_types::{HostgroupId, Protocol};

use crate::accounts::{ANY_NAME, Accounts, ProbeAccount};
use crate::hostgroups::{Hostgroups, ReplicationPair};
use crate::origin::Origin;
use crate::pairs::Pairs;
use crate::placement::Placement;
use crate::rules::RuleSet;
use crate::tls::ClientTls;
use crate::user::User;
use crate::variables::Variables;
use crate::whitelist::{Account, Mode, Whitelist};
use crate::workload::WorkloadConfig;

/// The configuration and server placement that are in effect on a node.
///
/// Both are published in one step, so that a rule never names a hostgroup whose servers are not yet
/// known. An unchanged part keeps its `Arc`, so readers need not rebuild what they derive from it.
#[derive(Clone, Debug, Default)]
pub struct RuntimeState {
    /// The configuration that the cluster has committed.
    pub config: Arc<RuntimeConfig>,
    /// The servers of each hostgroup, as this node sees them.
    pub placement: Arc<Placement>,
}

/// The committed configuration that workers need, as of one Raft log index.
#[derive(Clone, Debug, Default)]
pub struct RuntimeConfig {
    /// The index of the last Raft log entry that this configuration includes.
    pub index: u64,
    /// The revision of the last change to the RUNTIME layer.
    pub revision: u64,
    /// The configuration for MySQL.
    pub mysql: Arc<ProtocolConfig>,
    /// The configuration for PostgreSQL.
    pub pgsql: Arc<ProtocolConfig>,
}

impl RuntimeConfig {
    /// The configuration for `protocol`.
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
    /// Backend accounts, database mappings, and the settings for looking up users without a row.
    pub accounts: Arc<Accounts>,
    /// Active rules, compiled.
    pub rules: Arc<RuleSet>,
    /// The firewall whitelist. It applies only if [`Variables::firewall_enabled`] is set.
    pub firewall: Arc<Whitelist>,
    /// Workload routes, limits, tenants and breakers; `None` if there is no active row.
    pub workload: Option<Arc<WorkloadConfig>>,
    /// The writer and reader hostgroups of each failover domain: a replication pair, a Galera
    /// cluster or a replication group.
    pub pairs: Pairs,
    /// Attributes by hostgroup.
    pub hostgroups: Hostgroups,
    /// The global variables.
    pub variables: Arc<Variables>,
    /// The TLS settings for clients; `None` if TLS is not offered.
    pub client_tls: Option<Arc<ClientTls>>,
    /// The monitor's account; `None` if the monitor is disabled.
    pub monitor: Option<Arc<ProbeAccount>>,
}

impl ProtocolConfig {
    /// Whether statements are timed, for digest statistics or for the workload breakers.
    #[inline]
    pub fn times_statements(&self) -> bool {
        self.variables.query_digests || self.workload.is_some()
    }

    /// Whether `hostgroup` is the writer hostgroup of a failover domain.
    pub fn is_writer(&self, hostgroup: HostgroupId) -> bool {
        self.pair_of_writer(hostgroup).is_some()
    }

    /// The hostgroups of the failover domain whose writer hostgroup is `writer`.
    pub fn pair_of_writer(&self, writer: HostgroupId) -> Option<ReplicationPair> {
        self.pairs.of_writer(writer)
    }

    /// The writer hostgroup of a reader hostgroup. Any other hostgroup is its own writer.
    #[inline]
    pub fn writer_of(&self, hostgroup: HostgroupId) -> HostgroupId {
        let pair = self.pairs.of_reader(hostgroup);
        pair.map_or(hostgroup, |pair| pair.writer)
    }

    /// Whether `hostgroup` is the writer or the reader hostgroup of a failover domain.
    pub fn is_in_domain(&self, hostgroup: HostgroupId) -> bool {
        self.pairs.of(hostgroup).is_some()
    }

    /// The time limit of a statement: `rule` (the rules' `timeout` in milliseconds), else the
    /// hostgroup's `default_query_timeout`, else the global one. Zero means no limit.
    #[inline]
    pub fn query_timeout(&self, rule: Option<u32>, hostgroup: HostgroupId) -> Duration {
        let default = self
            .hostgroups
            .of(hostgroup)
            .query_timeout
            .unwrap_or(self.variables.default_query_timeout);
        rule.filter(|millis| *millis > 0)
            .map_or(default, |millis| Duration::from_millis(millis.into()))
    }

    /// Whether a session shares its connections to `hostgroup` with others while it lasts.
    pub fn multiplexes(&self, origin: &Origin, hostgroup: HostgroupId) -> bool {
        let of_pool = || self.mapping(&origin.user, &origin.schema).ok()?.multiplex;
        let of_hostgroup = self.hostgroups.of(hostgroup).multiplex;
        let may_differ = self.accounts.pools.has_mode(!of_hostgroup);
        may_differ.then(of_pool).flatten().unwrap_or(of_hostgroup)
    }

    /// The row whose settings apply to a user: its own, or the wildcard row `*` for a looked-up
    /// user.
    #[must_use]
    pub fn user(&self, name: &str) -> Option<&Arc<User>> {
        self.users.get(name).or_else(|| self.template_for(name))
    }

    /// The row whose settings apply to a session. A session gets the wildcard row only if it logged
    /// in through that row.
    pub fn user_of(&self, origin: &Origin) -> Option<&Arc<User>> {
        if origin.is_looked_up {
            self.user(&origin.user)
        } else {
            self.users.get(&*origin.user)
        }
    }

    /// The whitelist account that applies to a session, with its `client_address`.
    pub fn firewall_account<'a>(&self, origin: &'a Origin) -> (&'a str, Option<&Account>) {
        let name = if origin.is_looked_up {
            self.firewall_name(&origin.user)
        } else {
            &origin.user
        };
        self.firewall.account(name, &origin.client_addr)
    }

    /// The wildcard row `*`, if `name` is to be looked up on the servers. A name with any row of
    /// its own is never looked up, so an inactive row locks its user out.
    pub fn template_for(&self, name: &str) -> Option<&Arc<User>> {
        let template = self.users.get(ANY_NAME)?;
        (!self.accounts.names.contains(name) && self.accounts.has_lookups()).then_some(template)
    }

    /// The user's name in the firewall tables: `*` for a looked-up user without rows there.
    pub fn firewall_name<'a>(&self, user: &'a str) -> &'a str {
        if self.template_for(user).is_some() && !self.firewall.has_rows(user) {
            ANY_NAME
        } else {
            user
        }
    }

    /// Whether the firewall is enabled and in PROTECTING mode for this client, and so must see all
    /// its statements.
    pub fn protects(&self, origin: &Origin) -> bool {
        self.variables.firewall_enabled
            && Account::mode(self.firewall_account(origin).1) == Mode::Protecting
    }

    /// Whether a session of `user` bypasses the query rules (`fast_forward`). A session that the
    /// firewall protects never does.
    pub fn forwards_fast(&self, user: &User, origin: &Origin) -> bool {
        user.options.fast_forward && !self.protects(origin)
    }
}
