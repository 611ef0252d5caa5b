//! One worker's view of the configuration and of the placement of servers.
//!
//! A statement keeps one [`Snapshot`] of the configuration until it is answered, even while it
//! waits for a connection. The placement is not part of the snapshot: the pool reads the newest
//! [`Candidates`] for each attempt.

use std::ops::Deref;
use std::sync::Arc;
use std::time::Instant;

use quorumsql_config::{HostgroupId, Placement, Protocol, RuntimeConfig, Server, Variables};

use super::acquire::pick::is_candidate;
use super::{ServerRow, ServerRows};

/// One worker's handle to a configuration, to which it derefs. Statements share it through an `Rc`,
/// so that they never touch a reference count that other workers use.
#[derive(Debug)]
pub struct Snapshot {
    config: Arc<RuntimeConfig>,
}

/// A server that the pool may pick for a hostgroup.
#[derive(Clone, Debug)]
pub struct Candidate {
    /// The server's settings and status in the placement.
    pub server: Arc<Server>,
    /// The limits, health and counters that all workers share.
    pub row: Arc<ServerRow>,
    /// Whether the placement allows new work on the server.
    pub open: bool,
}

/// One worker's copy of a placement: the servers of each protocol, sorted by hostgroup.
#[derive(Debug, Default)]
pub struct Candidates([Vec<Candidate>; 2]);

impl Candidate {
    /// Whether new work may go to the server. Also checks the shared row, because this worker may
    /// not have seen the newest placement yet.
    #[inline]
    pub fn is_open(&self) -> bool {
        self.open && self.row.is_online()
    }

    /// Whether the server is open, and has what its writer had committed at the time `since`.
    #[inline]
    pub(super) fn is_open_with(&self, since: u64) -> bool {
        self.is_open() && self.row.progress.has(since)
    }

    /// Whether the server is open and not shunned.
    pub fn takes_work(&self) -> bool {
        self.is_open() && !self.row.health.is_shunned()
    }

    /// Ends the server's shunning if that has expired. Returns `false` if the server stays shunned.
    #[inline]
    pub(super) fn try_recover(&self, variables: &Variables) -> bool {
        !self.row.health.is_shunned() || self.row.health.try_recover(Instant::now(), variables)
    }
}

impl Candidates {
    /// Only the servers that were placed anew since `before` are looked up in `rows`.
    pub(super) fn new(placement: &Placement, rows: &ServerRows, before: &Self) -> Self {
        Self([Protocol::Mysql, Protocol::Pgsql].map(|protocol| {
            let mut known = before.all(protocol).iter().peekable();
            let candidate = |server: &Arc<Server>| {
                let is_earlier = |it: &&Candidate| it.server.hostgroup < server.hostgroup;
                while known.next_if(is_earlier).is_some() {}
                let same = known.next_if(|it| Arc::ptr_eq(&it.server, server));
                same.cloned().unwrap_or_else(|| Candidate {
                    server: Arc::clone(server),
                    row: rows.row(protocol, server),
                    open: is_candidate(server),
                })
            };
            placement.servers(protocol).iter().map(candidate).collect()
        }))
    }

    /// All servers of a protocol.
    #[must_use]
    #[inline]
    pub fn all(&self, protocol: Protocol) -> &[Candidate] {
        &self.0[protocol.index()]
    }

    /// The servers of a hostgroup; none if there is no such hostgroup.
    #[must_use]
    #[inline]
    pub fn of(&self, protocol: Protocol, hostgroup: HostgroupId) -> &[Candidate] {
        let all = self.all(protocol);
        let start = all.partition_point(|candidate| candidate.server.hostgroup < hostgroup);
        let count =
            all[start..].partition_point(|candidate| candidate.server.hostgroup == hostgroup);
        &all[start..start + count]
    }

    /// `None` if the row has left the placement.
    pub(super) fn of_row(&self, row: &ServerRow) -> Option<&Candidate> {
        (self.of(row.protocol, row.hostgroup()).iter()).find(|candidate| candidate.row.id == row.id)
    }
}

impl Snapshot {
    pub(super) fn new(config: Arc<RuntimeConfig>) -> Self {
        Self { config }
    }

    /// One protocol's variables. On the query path, borrow them from here: cloning their `Arc`
    /// writes to memory that all workers share.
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
