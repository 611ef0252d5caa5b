//! Derives the kind of topology and the writer from the servers' states, and checks that the other
//! servers follow that writer.

use quorumsql_config::Protocol;
use quorumsql_proto::admin::{Topology, TopologyServer};
use quorumsql_topology::proof::{self, Doubt};
use quorumsql_topology::{
    DONOR, MemberState, ReplicationSource, SYNCED, ServerFacts, common_source, is_same_machine,
    is_source,
};

use crate::checks::findings::{Build as _, Check, Finding, Findings, Severity};
use crate::facts::answer::State;
use crate::facts::group::{Group, Kind, Server};
use crate::facts::tables::prefix;

/// The lag, in seconds, above which a replica gets a warning.
const MAX_LAG: u64 = 10;

/// The `check_type` that declares shared storage.
pub(crate) const SHARED_STORAGE: &str = "innodb_read_only";

/// The topology of a group.
pub(crate) struct Layout {
    pub(crate) kind: Kind,
    /// The writer's index in the group's servers; `None` if there is no writer, or more than one.
    pub(crate) writer: Option<usize>,
    /// Each server's `role`, as the API names it.
    roles: Vec<&'static str>,
    /// The servers form a multi-primary replication group.
    pub(crate) is_multi_primary: bool,
    /// The readers use the writer's storage, and replicate nothing.
    pub(crate) shares_storage: bool,
    /// No replica has a position to compare with the writer's.
    pub(crate) lacks_positions: bool,
    /// The [`Doubt`] that holds for the first replica, if every replica has one.
    pub(crate) doubt: Option<Doubt>,
}

/// A server whose state is known.
#[derive(Clone, Copy)]
struct Seen<'a> {
    index: usize,
    server: &'a Server,
    state: &'a State,
    facts: &'a ServerFacts,
}

impl PartialEq for Seen<'_> {
    fn eq(&self, other: &Self) -> bool {
        self.index == other.index
    }
}

struct Judge<'a> {
    group: &'a Group,
    seen: Vec<Seen<'a>>,
    /// The state of every server is known, so the absence of a writer or a source means something.
    is_complete: bool,
    found: Vec<Finding>,
}

/// Finds the group's topology, and reports its problems. `states` has one entry for each server.
pub(crate) fn judge(group: &Group, states: &[Option<&State>], findings: &mut Findings) -> Layout {
    let mut layout = Layout {
        kind: states
            .iter()
            .flatten()
            .next()
            .map_or(group.kind, |state| state.kind),
        writer: None,
        roles: vec!["unknown"; states.len()],
        is_multi_primary: false,
        shares_storage: false,
        lacks_positions: false,
        doubt: None,
    };
    if layout.kind == Kind::Hostgroup {
        layout.roles.fill("member");
        return layout;
    }
    let mut judge = Judge::new(group, states);
    if states
        .iter()
        .flatten()
        .any(|state| state.kind != layout.kind)
    {
        let message = "the servers do not replicate in the same way: only some are members of a \
            Galera cluster or replication group";
        judge
            .found
            .push(Finding::error(Check::Replication, message).action(NAME_ONE_TOPOLOGY));
        layout.kind = Kind::Unknown;
    } else if layout.kind == Kind::Replication {
        layout.writer = judge.primary_and_replicas();
        layout.shares_storage = judge.shares_storage();
        // Aurora's readers may come later, by discovery.
        let expects_replicas = layout.has_replicas() || layout.shares_storage;
        layout.lacks_positions = expects_replicas && judge.lacks_positions(layout.writer);
    } else {
        layout.writer = judge.members();
    }
    layout.doubt = layout.writer.and_then(|writer| judge.positions(writer));
    for Seen { index, facts, .. } in &judge.seen {
        layout.is_multi_primary |=
            matches!(facts, ServerFacts::Group(member) if !member.single_primary);
        layout.roles[*index] = match layout.kind {
            _ if layout.writer == Some(*index) => "writer",
            Kind::Replication if facts.read_only() == Some(true) => "replica",
            Kind::Replication if group.has_many_writers => "writer",
            Kind::Galera | Kind::GroupReplication => "member",
            _ => "unknown",
        };
    }
    (judge.found.into_iter()).for_each(|finding| findings.add(finding.of(group.protocol)));
    layout
}

const NAME_ONE_TOPOLOGY: &str = "Name only the servers of one primary or cluster. Unrelated \
    servers need a ctl setup and a user of their own.";

fn list(servers: &[Seen<'_>]) -> String {
    let names: Vec<_> = servers.iter().map(|seen| seen.server.to_string()).collect();
    names.join(" and ")
}

impl<'a> Judge<'a> {
    fn new(group: &'a Group, states: &[Option<&'a State>]) -> Self {
        let mut judge = Self {
            group,
            seen: Vec::new(),
            is_complete: states
                .iter()
                .all(|state| state.is_some_and(|state| state.facts.is_ok())),
            found: Vec::new(),
        };
        for (index, (server, state)) in group.servers.iter().zip(states).enumerate() {
            let Some(state) = state else { continue };
            let same = (judge.seen.iter()).find(|other| {
                is_same_machine(other.state.machine.as_deref(), state.machine.as_deref())
            });
            match (&state.facts, same) {
                (Err(why), _) if state.is_from_monitor => {
                    let message = format!("the monitor cannot read its role: {why}");
                    judge
                        .found
                        .push(Finding::error(Check::Replication, message).at(server));
                }
                (Err(_), _) => {}
                // Managed services may point two names at one machine for a while.
                (Ok(_), Some(same)) => {
                    let severity = if server.is_new {
                        Severity::Error
                    } else {
                        Severity::Warning
                    };
                    let message = format!("this is the same server as {}", same.server);
                    let finding = Finding::new(severity, Check::Replication, message);
                    judge
                        .found
                        .push(finding.at(server).action("Use one name for each server."));
                }
                (Ok(facts), None) => judge.seen.push(Seen {
                    index,
                    server,
                    state,
                    facts,
                }),
            }
        }
        judge
    }

    fn error(&mut self, seen: &Seen<'_>, message: impl Into<String>, action: impl Into<String>) {
        self.found.push(
            Finding::error(Check::Replication, message)
                .at(seen.server)
                .action(action),
        );
    }

    fn warn(&mut self, seen: &Seen<'_>, message: impl Into<String>, action: &str) {
        self.found.push(
            Finding::warning(Check::Replication, message)
                .at(seen.server)
                .action(action),
        );
    }

    fn no_writer(&mut self) {
        if self.is_complete && !self.group.servers.is_empty() {
            let message = format!(
                "no server of hostgroup {} is writable",
                self.group.hostgroups[0]
            );
            let action = if self.group.executor.is_some() && self.group.decided_writer.is_some() {
                "quorumsql ctl failover status says what the promotion waits for."
            } else {
                "Name the primary too, and see that its row is ONLINE. If it is lost, promote a replica."
            };
            self.found
                .push(Finding::error(Check::Replication, message).action(action));
        }
    }

    /// Whether the domain is declared to use shared storage, or every reader reports shared
    /// storage.
    fn shares_storage(&self) -> bool {
        let shares = |seen: &Seen<'_>| seen.state.traits.shares_storage;
        let mut readers = (self.seen.iter()).filter(|seen| seen.facts.read_only() == Some(true));
        self.group.check_type == SHARED_STORAGE
            || self.seen.iter().any(shares) && readers.all(shares)
    }

    fn lacks_positions(&self, writer: Option<usize>) -> bool {
        let lacks = |seen: &Seen<'_>| {
            seen.state
                .traits
                .report
                .iter()
                .any(|report| report.position.is_none())
        };
        let (writers, replicas): (Vec<Seen<'_>>, Vec<_>) =
            (self.seen.iter().copied()).partition(|seen| Some(seen.index) == writer);
        // MySQL's readers on shared storage apply no GTIDs, even if the writer has some.
        self.group.protocol == Protocol::Mysql && self.shares_storage()
            || writers.iter().any(lacks)
            || !replicas.is_empty() && replicas.iter().all(lacks)
    }

    /// Warns of each replica whose position proves nothing. Returns [`Layout::doubt`].
    fn positions(&mut self, writer: usize) -> Option<Doubt> {
        let seen = self.seen.clone();
        let report = |seen: &Seen<'a>| seen.state.traits.report.as_ref();
        let relay = |id| {
            seen.iter()
                .filter_map(report)
                .find(|report| report.server_id == id)
        };
        let writers = report(seen.iter().find(|server| server.index == writer)?)?;
        let has_one_origin =
            !self.group.has_many_writers && seen[0].state.kind == Kind::Replication;
        let mut doubts = Vec::new();
        for replica in seen.iter().filter(|server| server.index != writer) {
            let name = replica.server.to_string();
            let doubt = report(replica).and_then(|own| {
                // The servers were asked at the same time, so a sound replica may seem ahead.
                let is_sure = |doubt: &Doubt| has_one_origin && *doubt != Doubt::Ahead;
                let checked = proof::check(writers, own, relay, self.group.vouched.contains(&name));
                checked
                    .err()
                    .or_else(|| proof::excess(writers, own).filter(is_sure))
            });
            // A lack of positions matters only to a split, which has a finding of its own.
            let has_error = |finding: &Finding| {
                finding.server.address == name && finding.cause.severity == Severity::Error
            };
            if let Some(doubt) = doubt.as_ref().filter(|doubt| !doubt.lacks_position())
                && !self.found.iter().any(has_error)
            {
                let message = format!("reads that must see a write avoid it: {doubt}");
                self.warn(replica, message, doubt.remedy());
            }
            doubts.push(doubt);
        }
        doubts.into_iter().reduce(|first, next| next.and(first))?
    }

    /// Checks a primary with asynchronous replicas. Returns the writer.
    fn primary_and_replicas(&mut self) -> Option<usize> {
        let (writable, read_only): (Vec<_>, Vec<_>) =
            (self.seen.iter().copied()).partition(|seen| seen.facts.read_only() == Some(false));
        let replicates_from = |replica: Seen<'_>, source: Seen<'_>| {
            let address = source.server.address();
            replica != source && replica.facts.replicates_from(&address, source.facts) == Some(true)
        };
        let primary = common_source(&writable, self.seen.iter().copied(), replicates_from);
        let decided = self.group.decided_writer.clone();
        let is_decided = |seen: &Seen<'_>| Some(seen.server.to_string()) == decided;
        let writer = match (&writable[..], primary) {
            ([], _) => {
                self.no_writer();
                None
            }
            ([only], _) => Some(*only),
            ([first, ..], _) if self.group.has_many_writers => Some(*first),
            (_, Some(primary)) => {
                for replica in writable.iter().filter(|seen| **seen != primary) {
                    let action = "On it, run SET GLOBAL read_only = 1, and put read_only = 1 into its \
                        configuration file.";
                    self.error(
                        replica,
                        "the replica is writable, and would count as a second primary",
                        action,
                    );
                    self.replica(replica, Some(&primary));
                }
                Some(primary)
            }
            // A switchover leaves the former primary of PostgreSQL writable.
            _ if self.group.executor.is_some() && writable.iter().any(is_decided) => {
                for former in writable.iter().filter(|seen| !is_decided(seen)) {
                    let action = "quorumsql ctl failover status says how to bring it back.";
                    self.error(
                        former,
                        "it is a second primary, and gets no traffic",
                        action,
                    );
                }
                writable.iter().copied().find(is_decided)
            }
            _ => {
                let message = format!(
                    "two writers (primaries): {} are writable, and only one may be",
                    list(&writable)
                );
                let action = format!(
                    "If one is a former primary, it may have writes that the other lacks: compare \
                     them, then rebuild it as a read-only replica. {NAME_ONE_TOPOLOGY}"
                );
                self.found
                    .push(Finding::error(Check::Replication, message).action(action));
                None
            }
        };
        for replica in &read_only {
            self.replica(replica, writer.as_ref());
        }
        writer.map(|writer| writer.index)
    }

    fn replica(&mut self, replica: &Seen<'_>, writer: Option<&Seen<'_>>) {
        let is_pgsql = self.group.protocol == Protocol::Pgsql;
        if matches!(replica.facts, ServerFacts::Pgsql(facts) if !facts.in_recovery) {
            let message = "the server is no standby, but has default_transaction_read_only on";
            return self.error(
                replica,
                message,
                "Turn that off if it is the primary, or leave it out.",
            );
        }
        let ours = writer.and_then(|writer| writer.facts.cluster_identity());
        if let (Some(ours), Some(theirs)) = (ours, replica.facts.cluster_identity())
            && ours != theirs
        {
            let message = format!(
                "the standby follows another source: its system identifier is {theirs}, the primary's is {ours}"
            );
            return self.error(replica, message, NAME_ONE_TOPOLOGY);
        }
        // The sources are unknown if the monitor lacks the privilege, which is a separate finding.
        // Replicas that share the writer's storage have no source.
        let shares_storage = self.shares_storage() || self.group.check_type.contains("innodb");
        let Some(sources) = replica.facts.sources().filter(|_| !shares_storage) else {
            return;
        };
        // A primary that does not answer has its own finding, and explains why nothing arrives.
        if writer.is_none() && !self.is_complete && sources.iter().all(|source| source.applying) {
            return;
        }
        let start = if is_pgsql {
            "After a restart of the primary, it needs 5 s to reconnect. Otherwise see its log and primary_conninfo. If replay is paused: SELECT pg_wal_replay_resume(). With automatic failover, ctl failover status names the cause."
        } else {
            "See Last_IO_Error and Last_SQL_Error in SHOW REPLICA STATUS, then START REPLICA. If the primary is lost, see ctl failover status first: a start can discard the relay log."
        };
        if sources.is_empty() && is_pgsql {
            return self.error(
                replica,
                "replication is stopped: the standby receives no WAL",
                start,
            );
        } else if sources.is_empty() {
            let message = "the server is read-only, and replicates from no source";
            return self.error(
                replica,
                message,
                "Make it a replica of the primary, or leave it out.",
            );
        }
        if let Some(stopped) = sources.iter().find(|source| !source.is_running()) {
            let what = if stopped.receiving {
                "applies"
            } else {
                "receives"
            };
            self.error(
                replica,
                format!("replication is stopped: the replica {what} no changes"),
                start,
            );
        } else if let Some(lag) = replica.state.lag.filter(|lag| *lag > MAX_LAG) {
            let action = "Reads with strong consistency avoid it until it has caught up.";
            self.warn(replica, format!("the replica lags by {lag} s"), action);
        }
        let Some(writer) = writer.filter(|_| self.is_complete) else {
            return;
        };
        let running = sources.iter().filter(|source| source.receiving);
        let others = || {
            self.seen
                .iter()
                .filter(|other| other.index != replica.index)
        };
        let matches =
            running.map(|source| (others().map(|other| likeness(source, other)).max(), source));
        let Some((likeness, source)) = matches.max_by_key(|(likeness, _)| *likeness) else {
            return;
        };
        let source = format!("{}:{}", source.host, source.port);
        let writer = writer.server;
        match likeness {
            Some(Likeness::Same) => {}
            Some(Likeness::Possible) => self.warn(
                replica,
                format!("the replica follows {source}, which may be another source than the primary {writer}"),
                "Ignore this if that address leads to the primary or one of its replicas.",
            ),
            Some(Likeness::Other) | None => self.error(
                replica,
                format!("the replica follows another source, {source}, and not the primary {writer}"),
                "Point it at the primary or leave it out. If that source is a replica of the primary, name it too.",
            ),
        }
    }

    /// Checks a Galera cluster or a replication group. Returns the writer.
    fn members(&mut self) -> Option<usize> {
        let mut candidates = Vec::new();
        let seen = self.seen.clone();
        let cluster = seen
            .iter()
            .find(|member| member.facts.cluster_identity().is_some());
        for member in &seen {
            let (is_in_service, may_write, size) = match member.facts {
                ServerFacts::Galera(facts) => (
                    facts.primary && facts.ready && [DONOR, SYNCED].contains(&facts.local_state),
                    !facts.read_only,
                    facts.cluster_size as usize,
                ),
                ServerFacts::Group(facts) => (
                    facts.state == MemberState::Online,
                    facts.primary && !facts.read_only,
                    facts.members.len(),
                ),
                _ => continue,
            };
            let other = cluster
                .filter(|first| first.facts.cluster_identity() != member.facts.cluster_identity());
            if !is_in_service {
                let message =
                    "the member is not synced with a primary component, or not ONLINE in its group";
                self.error(member, message, "See its error log, and let it rejoin.");
            } else if let Some(other) = other {
                let message = format!("it belongs to another cluster than {}", other.server);
                self.error(member, message, NAME_ONE_TOPOLOGY);
            } else {
                candidates.extend(may_write.then_some(*member));
                let known = self.group.servers.len();
                if size > known {
                    let message = format!(
                        "the cluster has {size} members, but only {known} are in service here"
                    );
                    let action = "Name them all in ctl setup: any of them may become the primary.";
                    self.found
                        .push(Finding::warning(Check::Replication, message).action(action));
                }
            }
        }
        if candidates.is_empty() {
            self.no_writer();
        }
        let is_decided =
            |candidate: &&Seen<'_>| Some(candidate.server.to_string()) == self.group.decided_writer;
        let writer = candidates.iter().find(is_decided).or(candidates.first());
        writer.map(|writer| writer.index)
    }
}

/// How sure it is that a replica's source is a given server.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Likeness {
    Other,
    Possible,
    Same,
}

/// Compares a replica's `source` with the server `other`. Servers often know each other by other
/// names than the nodes use, and unrelated servers often share a `server_id`. So the id, the port
/// and the server's own count of replicas are all compared.
fn likeness(source: &ReplicationSource, other: &Seen<'_>) -> Likeness {
    let has_other_id = matches!(other.facts, ServerFacts::Mysql(_))
        && !is_source(source, &other.server.address(), Some(other.facts));
    // The count may have been read while the replica was reconnecting.
    let is_named = source.is_at(&other.server.host, other.server.port);
    if has_other_id || other.state.replicas == Some(0) && !is_named {
        Likeness::Other
    } else if source.port == other.server.port || Some(source.port) == other.state.port {
        Likeness::Same
    } else {
        Likeness::Possible
    }
}

impl Layout {
    /// Whether any server but the writer can take reads.
    pub(crate) fn has_replicas(&self) -> bool {
        self.roles.len() > 1
    }

    pub(crate) fn message(&self, group: &Group, has_tls: impl Fn(usize) -> bool) -> Topology {
        let kind = match self.kind {
            Kind::Unknown => "unknown",
            Kind::Replication if self.shares_storage => "shared_storage",
            Kind::Replication if self.has_replicas() => "replication",
            Kind::Replication => "single",
            Kind::Galera => "galera",
            Kind::GroupReplication => "group_replication",
            Kind::Hostgroup => "hostgroup",
        };
        let server = |(index, server): (usize, &Server)| TopologyServer {
            address: server.to_string(),
            role: self.roles[index].into(),
            tls: has_tls(index),
        };
        Topology {
            protocol: prefix(group.protocol).into(),
            hostgroup: group.hostgroups[0],
            kind: kind.into(),
            servers: group.servers.iter().enumerate().map(server).collect(),
        }
    }
}

#[cfg(test)]
mod tests;
