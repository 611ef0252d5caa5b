//! The sources of server discovery, and the rules for adding and removing their rows.
//!
//! Discovery is quick to add and slow to remove. A needlessly added server is checked like any
//! other before it gets traffic, while a wrong removal ends the server's sessions.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use quorumsql_types::{HostgroupId, Protocol, ServerAddress};

use crate::{Assignment, Domain, DomainState, Phase, Reason, Role, words};

/// The most servers that one source adds.
pub const MAX_SERVERS: usize = 128;

/// An active row of `discovery_sources` or of `mysql_aws_aurora_hostgroups`.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Source {
    /// The protocol of the servers.
    pub protocol: Protocol,
    /// The hostgroup of new rows.
    pub hostgroup: HostgroupId,
    /// A DNS name, or the suffix that turns an Aurora instance name into a host name.
    pub name: String,
    /// The port of the servers.
    pub port: u16,
    /// The method of discovery.
    pub kind: SourceKind,
    /// The time between two lookups.
    pub interval: Duration,
    /// How long a server must be missing from the answers before its row is removed.
    pub remove_after: Duration,
    /// The `weight` of new rows; `None` uses the weight in `servers_defaults`.
    pub weight: Option<u32>,
    /// The `max_replication_lag` of new rows.
    pub max_replication_lag: u32,
}

words! {
    /// A method of discovery.
    SourceKind {
        /// Each address of a name is a server.
        Dns = "dns",
        /// Each instance of a cluster lists all instances.
        Aurora = "aurora",
    }
}

impl Source {
    /// Whether the source adds members to `domain`.
    pub fn feeds(&self, domain: &Domain) -> bool {
        domain.id.protocol == self.protocol && domain.hostgroups().contains(&self.hostgroup)
    }
}

/// The settings of a row of `mysql_aws_aurora_hostgroups`, apart from the hostgroups.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Aurora {
    /// The cluster's list of instances.
    pub source: Source,
    /// `check_timeout_ms`.
    pub timeout: Duration,
    /// Replaces `mysql-monitor_writer_is_also_reader`.
    pub writer_is_also_reader: bool,
    /// The lag above which a reader gets no reads.
    pub lag_limit: LagLimit,
}

/// The columns of `mysql_aws_aurora_hostgroups` about lag.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LagLimit {
    /// `max_lag_ms`.
    pub max_ms: u64,
    /// `add_lag_ms`.
    pub add_ms: u64,
    /// `min_lag_ms`.
    pub min_ms: u64,
    /// `lag_num_checks`: the number of recent readings, of which the worst counts.
    pub checks: usize,
}

impl LagLimit {
    /// Whether one reading is above the limit, by ProxySQL's estimate.
    pub fn is_exceeded_by(self, lag_ms: u64) -> bool {
        lag_ms.saturating_add(self.add_ms).max(self.min_ms) > self.max_ms
    }
}

/// The time since which each server has been missing from a source's answers. A new leader starts
/// with an empty map.
#[derive(Debug, Default)]
pub struct Absences(BTreeMap<ServerAddress, Instant>);

impl Absences {
    /// Records the source's `own` servers that an answer lacks, and returns the servers that have
    /// been missing for long enough. An empty answer is no evidence, so it resets all absences.
    pub fn overdue(
        &mut self,
        source: &Source,
        own: &BTreeSet<ServerAddress>,
        listed: &BTreeSet<ServerAddress>,
        now: Instant,
    ) -> Vec<ServerAddress> {
        let earlier = std::mem::take(&mut self.0);
        if listed.is_empty() {
            return Vec::new();
        }
        for server in own.difference(listed) {
            let since = earlier.get(server).copied().unwrap_or(now);
            self.0.insert(server.clone(), since);
        }
        // A single answer never removes a server, however long the interval is.
        let patience = source.remove_after.max(2 * source.interval);
        let overdue = self.0.iter().filter(|(_, since)| now - **since >= patience);
        overdue.map(|(server, _)| server.clone()).collect()
    }
}

/// Whether discovery may remove `server` from a domain. No member is removed while no writer takes
/// writes, because any member may be about to become the writer.
pub fn may_remove(
    state: &DomainState,
    server: &ServerAddress,
    takes_writes: impl Fn(&ServerAddress) -> bool,
) -> bool {
    let is_kept = |assignment: &Assignment| {
        assignment.role == Role::Writer || *assignment == Assignment::latched(Reason::Operator)
    };
    state.phase == Phase::Open
        && !state.frozen
        && state.writers().any(takes_writes)
        && !state.downtimes.contains(server)
        && !state.roles.get(server).is_some_and(is_kept)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn server(name: char) -> ServerAddress {
        ServerAddress {
            host: name.to_string().into(),
            port: 1,
        }
    }

    #[test]
    fn a_server_goes_only_after_an_unbroken_absence_from_good_answers() {
        let source = Source {
            protocol: Protocol::Mysql,
            hostgroup: HostgroupId(20),
            name: "db".into(),
            port: 1,
            kind: SourceKind::Dns,
            interval: Duration::from_secs(5),
            remove_after: Duration::from_secs(30),
            weight: None,
            max_replication_lag: 0,
        };
        let servers = |names: &str| -> BTreeSet<_> { names.chars().map(server).collect() };
        let mut absences = Absences::default();
        let start = Instant::now();
        for (second, listed, expected) in [
            (0, "a", ""),
            (29, "ac", ""),
            (30, "a", "b"),
            (31, "", ""),
            (100, "", ""),
            (101, "a", ""),
            (131, "ab", "c"),
            (132, "ac", ""),
        ] {
            let now = start + Duration::from_secs(second);
            let overdue = absences.overdue(&source, &servers("abc"), &servers(listed), now);
            assert_eq!(overdue, Vec::from_iter(servers(expected)), "{second}");
        }
    }

    #[test]
    fn the_writer_never_goes_and_nobody_goes_without_it() {
        let roles = [
            ('w', Assignment::new(Role::Writer, Reason::FollowDatabase)),
            ('r', Assignment::new(Role::Reader, Reason::FollowDatabase)),
            ('d', Assignment::new(Role::Reader, Reason::FollowDatabase)),
            ('l', Assignment::latched(Reason::TwoWritable)),
            ('q', Assignment::latched(Reason::Operator)),
        ];
        let mut state = DomainState {
            phase: Phase::Open,
            roles: roles.map(|(name, role)| (server(name), role)).into(),
            downtimes: [server('d')].into(),
            ..DomainState::default()
        };
        let removable = |state: &DomainState, is_up: bool| -> String {
            let may_go = |name: &char| may_remove(state, &server(*name), |_| is_up);
            "wrdlqn".chars().filter(may_go).collect()
        };
        assert_eq!(removable(&state, true), "rln");
        assert_eq!(removable(&state, false), "");
        state.frozen = true;
        assert_eq!(removable(&state, true), "");
    }
}
