//! What one worker derives from the configuration and from where servers stand. A statement takes one snapshot of the configuration
//! and keeps it to its end; the pool takes the newest candidates at each attempt.

use std::ops::Deref;
use std::sync::Arc;
use std::time::Instant;

use quorumsql_config::{HostgroupId, Placement, Protocol, RuntimeConfig, Server, Variables};

use super::pick::is_candidate;
use super::{ServerRow, ServerRows};

/// A configuration as this worker uses it; derefs to it. Held behind an `Rc`, so that no reference count is shared among
/// workers per statement.
#[derive(Debug)]
pub struct Snapshot {
    config: Arc<RuntimeConfig>,
}

/// A server of a hostgroup with what all workers share of it.
#[derive(Debug)]
pub struct Candidate {
    /// The row as it stands.
    pub server: Arc<Server>,
    /// Limits, health and counters.
    pub row: Arc<ServerRow>,
    /// Whether new work may go there.
    pub open: bool,
}

/// A placement as one worker uses it: MySQL's and PostgreSQL's servers in the order of their hostgroups.
#[derive(Debug, Default)]
pub struct Candidates([Vec<Candidate>; 2]);

impl Candidate {
    /// Whether new work may go there, also by a placement that this worker has not seen yet.
    pub fn is_open(&self) -> bool {
        self.open && self.row.is_online()
    }

    /// Whether it is open and not shunned.
    pub fn takes_work(&self) -> bool {
        self.is_open() && !self.row.health.is_shunned()
    }

    /// Whether this data plane has not shunned it, or takes it back now.
    pub(super) fn is_healthy(&self, variables: &Variables) -> bool {
        !self.row.health.is_shunned() || self.row.health.try_recover(Instant::now(), variables)
    }
}

impl Candidates {
    pub(super) fn new(placement: &Placement, rows: &ServerRows) -> Self {
        Self([Protocol::Mysql, Protocol::Pgsql].map(|protocol| {
            let candidate = |server: &Arc<Server>| Candidate {
                server: Arc::clone(server),
                row: rows.row(protocol, server),
                open: is_candidate(server),
            };
            placement.servers(protocol).iter().map(candidate).collect()
        }))
    }

    /// All servers of a protocol.
    #[must_use]
    pub fn all(&self, protocol: Protocol) -> &[Candidate] {
        &self.0[protocol.index()]
    }

    /// The servers of a hostgroup; none if there is no such hostgroup.
    #[must_use]
    pub fn of(&self, protocol: Protocol, hostgroup: HostgroupId) -> &[Candidate] {
        let all = self.all(protocol);
        let start = all.partition_point(|candidate| candidate.server.hostgroup < hostgroup);
        let count =
            all[start..].partition_point(|candidate| candidate.server.hostgroup == hostgroup);
        &all[start..start + count]
    }
}

impl Snapshot {
    pub(super) fn new(config: Arc<RuntimeConfig>) -> Self {
        Self { config }
    }

    /// One protocol's variables. Borrow them from the snapshot on the query path: a clone of the `Arc` behind them writes to
    /// memory that all workers share.
    #[must_use]
    pub fn variables(&self, protocol: Protocol) -> &Variables {
        &self.config.side(protocol).variables
    }
}

impl Deref for Snapshot {
    type Target = RuntimeConfig;

    fn deref(&self) -> &RuntimeConfig {
        &self.config
    }
}
