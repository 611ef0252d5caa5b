//! The alerts that follow from roles and observations. Each alert names the fault and the remedy.

use std::collections::BTreeSet;
use std::time::Duration;

use quorumsql_types::Protocol;

use super::draft::Draft;
use super::memory::Topic;
use super::plan::AlertKind;
use super::server::DraftServer;
use super::{overrides, request};
use crate::promotion::DIVERGED;
use crate::verdict::Verdict;
use crate::{GroupFacts, Readers, Reason, Role, ServerFacts, Vote};

/// The command that the alert `wrong_cluster` advises if the whole database has a new identity.
pub const ACCEPT_IDENTITY: &str = "FAILOVER ACCEPT IDENTITY";
/// A server that takes longer to start may never accept connections, like a standby with `hot_standby=off`.
const SLOW_START: Duration = Duration::from_secs(60);

/// How long a replica may be away or stopped without an alert, which covers a change of its source.
const REPLICA_PATIENCE: Duration = Duration::from_secs(3);
/// How long another tool has to make a read-only former primary follow, and the monitors to see that.
const REJOIN_PATIENCE: Duration = Duration::from_secs(10);

/// Adds all current alerts to the draft.
pub(super) fn raise(draft: &mut Draft<'_>) {
    // The alert `rebuild` tells of a server whose data is being replaced.
    let state = draft.state;
    for at in draft.select(|server| !server.in_downtime && !state.is_rebuilding(server.address())) {
        of_role(draft, at);
        of_votes(draft, at);
        let server = draft.servers[at];
        // The executor's own alert gives the advice for a former writer.
        let is_advised = draft.is_managed() && server.after.latched && !server.is_exempt();
        if !server.is_writer() && !server.member.disabled && !is_advised {
            of_unreached_replica(draft, at);
            of_stopped_replica(draft, at);
        }
    }
    of_domain(draft);
    unknown_members(draft);
    draft.alerts.sort();
}

fn of_role(draft: &mut Draft<'_>, at: usize) {
    let server = draft.servers[at];
    let name = server.address();
    let role = server.after.role;
    let reason = server.after.reason;
    let hostgroup = draft.domain.id.in_sql();
    let rejoin = "make it a read-only replica of the primary";
    // An alert advises a command only if the command would be accepted.
    let is_rebuilt = reason == Reason::WrongCluster
        && request::common_identity(draft).is_ok_and(|common| Some(common) != draft.identity);
    let (kind, advice) = match reason {
        _ if server.after == overrides::NAMED => return,
        // The executor raises `needs_rejoin`.
        _ if draft.is_managed() && server.after.latched && reason != Reason::WrongCluster => return,
        Reason::WrongCluster if !is_rebuilt => {
            (AlertKind::WrongCluster, "correct or delete its row".into())
        }
        Reason::TwoWritable if draft.obstacle(at).is_some() => {
            (AlertKind::TwoWritable, rejoin.into())
        }
        Reason::Diverged if server.is_writable() || draft.fault(at).is_some() => {
            (AlertKind::Diverged, rejoin.into())
        }
        // The executor replaces this text once it has a diagnosis.
        Reason::Diverged if draft.is_managed() => (
            AlertKind::Diverged,
            "wait while the cluster attaches it, or finds out why it cannot follow".into(),
        ),
        Reason::WrongCluster => (
            AlertKind::WrongCluster,
            format!(
                "correct or delete its row; if the whole database was rebuilt: {ACCEPT_IDENTITY} {hostgroup}"
            ),
        ),
        Reason::TwoWritable => (
            AlertKind::TwoWritable,
            format!(
                "{rejoin}; if it should be the primary: FAILOVER PROMOTE '{name}' IN {hostgroup} FORCE"
            ),
        ),
        Reason::StaleTimeline => (
            AlertKind::StaleTimeline,
            "stop it, and rewind or rebuild it as a standby of the primary".into(),
        ),
        Reason::Diverged => {
            if draft.note(at, Topic::Rejoining).duration < REJOIN_PATIENCE {
                return;
            }
            (
                AlertKind::Diverged,
                format!("{rejoin}; if its data is known to be right: FAILOVER RELEASE '{name}'"),
            )
        }
        Reason::Inconsistent => (AlertKind::Inconsistent, "set super_read_only on it".into()),
        Reason::LastResort => (AlertKind::LastResort, "bring another member back".into()),
        _ => return,
    };
    draft.alert(
        kind,
        Some(at),
        format!(
            "{name} is {role}: {}. To do: {advice}",
            reason.explanation()
        ),
    );
    if let Some(writer) = draft
        .writer()
        .map(|writer| draft.servers[writer])
        .filter(DraftServer::is_writable)
        && matches!(reason, Reason::TwoWritable | Reason::StaleTimeline)
        && server.is_writable()
        && server.timeline() != writer.timeline()
    {
        let text = format!(
            "{name} and {} are both primaries, on different timelines: each may have rows that the other lacks",
            writer.address()
        );
        draft.alert(AlertKind::SplitBrainDatabase, Some(at), text);
    }
}

fn of_votes(draft: &mut Draft<'_>, at: usize) {
    let server = draft.servers[at];
    let name = server.address();
    let ballot = server.ballot;
    let split = server.verdict == Verdict::Partial
        || ballot.count(Vote::is_down) > 0 && ballot.count(Vote::is_reachable) > 0;
    if server.is_writer() && split && draft.note(at, Topic::PartlyVisible).persists() {
        let text =
            format!("only some nodes reach the primary {name}; SHOW FAILOVER VERDICTS says which");
        draft.alert(AlertKind::WriterPartiallyVisible, Some(at), text);
    }
    if server.is_starting() && draft.note(at, Topic::Starting).duration >= SLOW_START {
        draft.alert(
            AlertKind::Starting,
            Some(at),
            format!(
                "{name} has been starting or shutting down for more than a minute; see its log"
            ),
        );
    }
    let answering = ballot
        .observations
        .iter()
        .filter(|(_, one)| matches!(one.vote, Vote::Up | Vote::UpUnknown));
    let unreadable = server
        .facts
        .is_some_and(|facts| facts.read_only().is_none())
        .then_some("read_only is neither on nor off");
    if let Some(error) = answering
        .filter_map(|(_, one)| one.error.as_deref())
        .min()
        .or(unreadable)
    {
        let protocol = draft.domain.id.protocol_name();
        let text = format!(
            "{name} answers, but the monitor cannot read all of its state: {error}. To do: check {protocol}-monitor_username, its password, \
             privileges and connection limit"
        );
        draft.alert(AlertKind::UpUnknown, Some(at), text);
    }
}

/// Raises the alert for a server that is dead, or whose row has a wrong name or port.
fn of_unreached_replica(draft: &mut Draft<'_>, at: usize) {
    let server = draft.servers[at];
    let error = server
        .ballot
        .all()
        .filter_map(|one| one.error.as_deref())
        .min();
    let is_unreached =
        server.verdict == Verdict::Down || server.verdict == Verdict::Unknown && error.is_some();
    if is_unreached && draft.note(at, Topic::Unreached).duration >= REPLICA_PATIENCE {
        // In a managed domain, a former primary is latched.
        let is_broken_replica = draft.is_managed() && server.after == DIVERGED;
        let was_primary =
            !is_broken_replica && server.after.was_primary(server.ballot.last_facts());
        let is_pgsql = draft.domain.id.protocol == Protocol::Pgsql;
        let advice = if is_pgsql && server.after.reason == Reason::WrongCluster {
            "bring it back in its own cluster, or correct or delete its row"
        } else {
            draft.domain.kind.way_back(was_primary)
        };
        let text = format!(
            "no node reaches {}: {}. To do: {advice}",
            server.address(),
            error.unwrap_or("it is down"),
        );
        draft.alert(AlertKind::ReplicaDown, Some(at), text);
    }
}

/// Raises the alert for a reader that does not replicate although the writer is healthy.
fn of_stopped_replica(draft: &mut Draft<'_>, at: usize) {
    let server = draft.servers[at];
    let writer = draft.writer().map(|writer| draft.servers[writer]);
    let (Some(writer), Some(facts)) = (writer, server.facts) else {
        return;
    };
    if !writer.is_writable() || server.after.role != Role::Reader || !server.is_read_only() {
        return;
    }
    let needs_source = draft.domain.kind.needs_source(writer.applied().is_some());
    let Some(why) = facts.replication_fault(needs_source) else {
        return;
    };
    if draft.note(at, Topic::Stopped).duration >= REPLICA_PATIENCE {
        let text = format!(
            "{} does not replicate: {why}. To do: repair its replication; without \
             max_replication_lag it keeps serving reads",
            server.address()
        );
        draft.alert(AlertKind::ReplicaStopped, Some(at), text);
    }
}

fn of_domain(draft: &mut Draft<'_>) {
    let domain = draft.domain;
    let hostgroup = draft.domain.id.in_sql();
    let cannot_write = |server: &DraftServer<'_>| {
        server.is_down(&domain.policy) || server.is_read_only() || server.member.disabled
    };
    let mut writers = draft
        .servers
        .iter()
        .filter(|server| draft.first || server.is_writer());
    let is_planned = |server: &DraftServer<'_>| server.after.reason == Reason::Switchover;
    let is_switching = draft.is_promoting()
        && draft.servers.iter().any(|server| {
            draft.state.promotion.old_writer.as_ref() == Some(server.address())
                && is_planned(server)
        });
    if !draft.servers.is_empty()
        && !is_switching
        && writers.all(|server| !server.in_downtime && cannot_write(server))
    {
        let mut text =
            format!("no server takes writes; FAILOVER EVALUATE {hostgroup} says why for each");
        if domain.is_managed() && !draft.is_managed() && !draft.first {
            text += &format!(". To do: {}", domain.id.advice_without_writer());
        }
        draft.alert(AlertKind::NoWritableServer, None, text);
    }
    if let Some(settings) = domain
        .kind
        .group()
        .filter(|settings| settings.readers != Readers::All)
    {
        let reads = |role| {
            role == Role::Reader || role == Role::Backup && settings.readers == Readers::Backups
        };
        if draft.writer().is_some() && !draft.servers.iter().any(|server| reads(server.after.role))
        {
            let has_backups = draft
                .servers
                .iter()
                .any(|server| server.after.role == Role::Backup);
            let advice = if has_backups {
                "set writer_is_also_reader=2 to let the backups read"
            } else {
                "bring another member back"
            };
            let text = format!(
                "no server is left for hostgroup {}, so the primary reads. To do: {advice}",
                domain.reader.0
            );
            draft.alert(AlertKind::ReadersEmpty, None, text);
        }
    }
    if draft.state.frozen {
        draft.alert(
            AlertKind::Frozen,
            None,
            format!("no role changes automatically until FAILOVER UNFREEZE {hostgroup}"),
        );
    }
    if draft.state.blocked {
        let text = format!(
            "primaries failed too often; none that fails is replaced until failover-openings_window_ms has passed, or until FAILOVER ACK {hostgroup}"
        );
        draft.alert(AlertKind::Blocked, None, text);
    }
}

/// Raises an alert for each member of the replication group that has no row.
fn unknown_members(draft: &mut Draft<'_>) {
    fn group(facts: Option<&ServerFacts>) -> Option<&GroupFacts> {
        if let ServerFacts::Group(facts) = facts? {
            Some(facts)
        } else {
            None
        }
    }
    let Some(view) = draft.writer().and_then(|at| group(draft.servers[at].facts)) else {
        return;
    };
    let ids: BTreeSet<&str> = draft
        .servers
        .iter()
        .filter_map(|server| Some(group(server.ballot.last_facts())?.id.as_str()))
        .collect();
    for member in view
        .members
        .iter()
        .filter(|member| !ids.contains(member.id.as_str()))
    {
        if !draft
            .domain
            .members
            .iter()
            .any(|known| *known.address.host == *member.host && known.address.port == member.port)
        {
            let text = format!(
                "{}:{} is a member of the group and could be elected; add it to mysql_servers",
                member.host, member.port
            );
            draft.alert(AlertKind::UnknownMember, None, text);
        }
    }
}
