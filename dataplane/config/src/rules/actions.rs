//! The rarely used rule columns. They share one box, so most statements carry only a null pointer.

use std::fmt;

use quorumsql_types::HostgroupId;

use crate::workload::Class;

/// The longest delay of a statement, in milliseconds.
pub const MAX_DELAY: u64 = 3_600_000;

/// The rarely used actions of rules and comment hints. `None` means not set.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct RuleActions {
    /// `cache_ttl`, in milliseconds.
    pub cache_ttl: Option<u64>,
    /// `cache_empty_result`.
    pub cache_empty_result: Option<bool>,
    /// `cache_timeout`, in milliseconds.
    pub cache_timeout: Option<u64>,
    /// `retries`.
    pub retries: Option<u32>,
    /// `delay`, in milliseconds.
    pub delay: Option<u64>,
    /// `reconnect`.
    pub reconnect: Option<bool>,
    /// `sticky_conn`.
    pub sticky_conn: Option<bool>,
    /// `next_query_flagIN`.
    pub next_query_flag_in: Option<u32>,
    /// `mirror_hostgroup`.
    pub mirror_hostgroup: Option<HostgroupId>,
    /// `mirror_flagOUT`.
    pub mirror_flag_out: Option<u32>,
    /// `gtid_from_hostgroup`.
    pub gtid_from_hostgroup: Option<HostgroupId>,
    /// `log`.
    pub log: Option<bool>,
    /// `attributes.workload_class`.
    pub workload_class: Option<Class>,
    /// `attributes.plan_reuse`.
    pub plan_reuse: Option<bool>,
    /// `attributes.pipeline_reads`.
    pub pipeline_reads: Option<bool>,
    /// The hint `workload_class`.
    pub hinted_class: Option<Class>,
    /// The hints `max_lag_ms` and `min_epoch_ms`: the replica lag that a read accepts, in
    /// milliseconds.
    pub max_lag: Option<u64>,
    /// The hint `create_new_connection`.
    pub new_connection: Option<bool>,
}

impl RuleActions {
    /// Boxes the actions, or returns `None` if none is set.
    pub fn boxed(self) -> Option<Box<Self>> {
        (self != Self::default()).then(|| Box::new(self))
    }

    /// Overwrites each action that the `later` rule sets.
    pub fn overwrite(&mut self, later: &Self) {
        *self = Self {
            cache_ttl: later.cache_ttl.or(self.cache_ttl),
            cache_empty_result: later.cache_empty_result.or(self.cache_empty_result),
            cache_timeout: later.cache_timeout.or(self.cache_timeout),
            retries: later.retries.or(self.retries),
            delay: later.delay.or(self.delay),
            reconnect: later.reconnect.or(self.reconnect),
            sticky_conn: later.sticky_conn.or(self.sticky_conn),
            next_query_flag_in: later.next_query_flag_in.or(self.next_query_flag_in),
            mirror_hostgroup: later.mirror_hostgroup.or(self.mirror_hostgroup),
            mirror_flag_out: later.mirror_flag_out.or(self.mirror_flag_out),
            gtid_from_hostgroup: later.gtid_from_hostgroup.or(self.gtid_from_hostgroup),
            log: later.log.or(self.log),
            workload_class: later.workload_class.or(self.workload_class),
            plan_reuse: later.plan_reuse.or(self.plan_reuse),
            pipeline_reads: later.pipeline_reads.or(self.pipeline_reads),
            hinted_class: later.hinted_class.or(self.hinted_class),
            max_lag: later.max_lag.or(self.max_lag),
            new_connection: later.new_connection.or(self.new_connection),
        };
    }
}

/// Lists the actions that are set, as `name=value`.
impl fmt::Display for RuleActions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let hostgroup = |id: Option<HostgroupId>| id.map(|id| u64::from(id.0));
        let columns = [
            ("cache_ttl", self.cache_ttl),
            ("cache_empty_result", self.cache_empty_result.map(u64::from)),
            ("cache_timeout", self.cache_timeout),
            ("retries", self.retries.map(u64::from)),
            ("delay", self.delay),
            ("reconnect", self.reconnect.map(u64::from)),
            ("sticky_conn", self.sticky_conn.map(u64::from)),
            ("next_query_flagIN", self.next_query_flag_in.map(u64::from)),
            ("mirror_hostgroup", hostgroup(self.mirror_hostgroup)),
            ("mirror_flagOUT", self.mirror_flag_out.map(u64::from)),
            ("gtid_from_hostgroup", hostgroup(self.gtid_from_hostgroup)),
            ("log", self.log.map(u64::from)),
            ("plan_reuse", self.plan_reuse.map(u64::from)),
            ("pipeline_reads", self.pipeline_reads.map(u64::from)),
            ("max_lag_ms", self.max_lag),
            ("create_new_connection", self.new_connection.map(u64::from)),
        ];
        let set = columns.map(|(name, value)| Some(format!("{name}={}", value?)));
        let class = self.workload_class.or(self.hinted_class);
        let set = (set.into_iter()).chain([class.map(|class| format!("workload_class={class}"))]);
        f.write_str(&set.flatten().collect::<Vec<_>>().join(", "))
    }
}
