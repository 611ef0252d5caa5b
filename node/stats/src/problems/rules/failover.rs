//! Problems of failover domains: the leader's alerts, fences, and changes of the writer.

use std::collections::BTreeMap;
use std::time::Duration;

use quorumsql_proto::admin::Alert;
use quorumsql_topology::decide::{ACCEPT_IDENTITY, AlertKind, StatusAlert};
use quorumsql_topology::{DomainId, DomainKind, Reason, Role};

use super::acks;
use super::nodes::{FROM_SERVERS, isolation};
use super::servers::{self, NO_REPLICA};
use crate::problems::finding::Severity::{Critical, Info, Warning};
use crate::problems::finding::{Cause, Finding, Kind, Severity, Subject};
use crate::problems::observations::{DomainState, Observations};
use crate::servers::ServerState;

/// How long a change of the writer stays in the list.
const RECENT_MS: u64 = 10 * 60 * 1000;
/// The same once the former writer is a replica: long enough to explain the clients' errors, and
/// for a scrape of the metrics.
const RETURNED_MS: u64 = 30_000;
/// How long after a failover its lost reserve is listed without delay.
const JUST_NOW_MS: u64 = 10_000;
/// The separator between the fault and the remedy in an alert's message.
pub(super) const ADVICE: &str = " To do: ";

/// The alerts of a writer that answers no writes.
pub(super) const STALLS: [AlertKind; 4] = [
    AlertKind::StorageFull,
    AlertKind::StorageHung,
    AlertKind::AcksMissing,
    AlertKind::Stalled,
];

pub(super) fn findings(seen: &Observations) -> Vec<Finding> {
    let mut all = Vec::new();
    for domain in &seen.domains {
        all.extend(fence(seen, domain));
        all.extend(unproven(seen, domain));
        all.extend(writer_change(seen, domain));
        all.extend(undecided(domain));
        let mut by_name = BTreeMap::<&str, Vec<&Alert>>::new();
        for alert in &domain.alerts {
            by_name.entry(&alert.name).or_default().push(alert);
        }
        let alerts = by_name.into_iter();
        all.extend(alerts.filter_map(|(name, alerts)| alert(seen, domain, name, &alerts)));
    }
    all
}

fn subject(id: DomainId) -> Subject {
    Subject::Hostgroup(id.protocol, id.writer)
}

fn kind_of(alert: AlertKind) -> Kind {
    if STALLS.contains(&alert) {
        Kind::WritesStalled
    } else {
        Kind::FailoverAlert
    }
}

/// Identifies the problem that the leader reports for an alert.
pub(super) fn alert_of(domain: DomainId, alert: AlertKind) -> Cause {
    Cause::new(kind_of(alert), subject(domain)).named(alert.as_str())
}

fn fence(seen: &Observations, domain: &DomainState) -> Option<Finding> {
    domain.is_fenced.then(|| Finding {
        summary: format!(
            "{} is fenced on some nodes: they refuse its writes.",
            subject(domain.id)
        ),
        cause: format!(
            "No leader has confirmed the primary to {} in time.",
            seen.node.name
        ),
        action: "Repair the network between that node and the leader.".into(),
        causes: Vec::from_iter(isolation(seen)),
        ..Finding::new(Kind::NodeFenced, Critical, subject(domain.id))
    })
}

fn unproven(seen: &Observations, domain: &DomainState) -> Option<Finding> {
    let name = StatusAlert::WriterUnproven.as_str();
    let alert = domain.alerts.iter().find(|alert| alert.name == name)?;
    let (cause, advice) = alert.message.split_once(ADVICE)?;
    // The finding for a fence says more.
    (!domain.is_fenced).then(|| Finding {
        name: name.into(),
        summary: format!(
            "{} takes no writes or strong reads on nodes that have neither a leader nor the servers' word.",
            subject(domain.id)
        ),
        cause: sentence(&cause.replacen("this node", &seen.node.name, 1)),
        action: sentence(advice),
        causes: Vec::from_iter(isolation(seen)),
        ..Finding::new(Kind::FailoverAlert, Critical, subject(domain.id))
    })
}

fn writer_change(seen: &Observations, domain: &DomainState) -> Option<Finding> {
    let change = domain.last_change.as_ref()?;
    let former = change.former.join(", ");
    let present = change.present.join(", ");
    let why = (change.reason.parse()).map_or("see the history", Reason::explanation);
    let author = match change.actor.as_str() {
        actor if actor.starts_with("auto:") => "the cluster",
        actor => actor,
    };
    let shares_storage = seen.members(domain).any(|it| it.shares_storage);
    let is_back = |former: &String| {
        let mut members = seen.members(domain);
        members.any(|server| server.address.to_string() == *former && is_replica(server))
    };
    let has_returned = change.former.iter().all(is_back);
    let way_back = match domain.kind {
        _ if change.reason == Reason::Cutover.as_str() => {
            "stays closed to clients, and follows for as long as you need the way back"
        }
        _ if domain.is_managed => "is a replica again",
        _ if shares_storage => "returns as a reader",
        DomainKind::Pair(_) => {
            "runs again only as a read-only replica of the primary: rewind or rebuild it first if \
             it has failed"
        }
        _ => "rejoins the running members without a bootstrap",
    };
    let (listed_ms, action) = if has_returned {
        (
            RETURNED_MS,
            format!("Nothing: {former} is a replica again."),
        )
    } else {
        (RECENT_MS, format!("Make sure that {former} {way_back}."))
    };
    (seen.now_ms.saturating_sub(change.time_ms) < listed_ms).then(|| {
        let mut causes = faults_of(seen, domain, &[Kind::ServerDown], |it| {
            change.former.iter().any(|former| former == it)
        });
        causes.extend(NO_REPLICA.map(|kind| alert_of(domain.id, kind)));
        Finding {
            since_ms: Some(change.time_ms),
            summary: format!(
                "The primary of {} has changed from {former} to {present}.",
                subject(domain.id)
            ),
            cause: format!("{former} lost the role: {why} (decided by {author})."),
            action,
            causes,
            ..Finding::new(Kind::WriterChanged, Info, subject(domain.id))
        }
    })
}

/// Whether a former writer follows its successor, and has a role in the domain again.
fn is_replica(server: &ServerState) -> bool {
    let follows = server.replication_fault.is_none() && !server.was_primary;
    let has_role = server.role.is_some_and(Role::serves) || !server.sources.is_empty();
    server.answers == Some(true) && follows && has_role
}

fn undecided(domain: &DomainState) -> Option<Finding> {
    domain.is_undecided.then(|| Finding {
        name: StatusAlert::Undecided.to_string(),
        summary: format!(
            "{} has no confirmed primary since the restore.",
            subject(domain.id)
        ),
        cause: "The servers do not show that the former cluster's primary is still the primary."
            .into(),
        action: format!(
            "FAILOVER EVALUATE {} says what is missing.",
            domain.id.in_sql()
        ),
        causes: vec![Cause::new(Kind::NoWriter, subject(domain.id))],
        ..Finding::new(Kind::FailoverAlert, Warning, subject(domain.id))
    })
}

/// Combines a domain's alerts of one name into one finding.
fn alert(
    seen: &Observations,
    domain: &DomainState,
    name: &str,
    alerts: &[&Alert],
) -> Option<Finding> {
    let known = name.parse().ok();
    let (severity, harm, usual_action) = match known {
        Some(kind) => judge(kind)?,
        None if name == StatusAlert::Inactive.as_str() => (
            Info,
            "has automatic failover turned off",
            "Turn it on, unless that is intended.",
        ),
        None if name == StatusAlert::Rebuild.as_str() => (
            Info,
            "has an order to rebuild a server",
            "SHOW FAILOVER STATUS {hostgroup} has the progress.",
        ),
        None if name == StatusAlert::RebuildKeptData.as_str() => (
            Warning,
            "has a rebuilt server whose old data may have writes that exist nowhere else",
            "Save what you need, and delete the old data. SHOW FAILOVER STATUS {hostgroup} has its place.",
        ),
        None if name == StatusAlert::RebuildStopped.as_str() => (
            Warning,
            "has a server whose rebuild has stopped",
            "Fix the named cause. The log of the agent on that host has the details.",
        ),
        None if name == StatusAlert::CutoverAbandoned.as_str() => (
            Warning,
            "was restored in the middle of a cutover: its databases may be closed",
            "SHOW FAILOVER STATUS {hostgroup} has the steps.",
        ),
        // A downtime or a quarantine is listed for its server.
        None => return None,
    };
    let parts =
        (alerts.iter()).map(|it| it.message.split_once(ADVICE).unwrap_or((&it.message, "")));
    let (faults, advice): (Vec<_>, Vec<_>) = parts.unzip();
    let action = match advice[..] {
        _ if known == Some(AlertKind::AcksMissing) => acks::remedy(seen, domain, usual_action),
        [advice, ..] if is_replaced_database(alerts) => sentence(advice),
        [advice] if !advice.is_empty() => sentence(advice),
        _ => usual_action.replace("{hostgroup}", &domain.id.in_sql()),
    };
    let (causes, fixes_cause) = known
        .map(|it| causes(seen, domain, it, alerts))
        .unwrap_or_default();
    let sentences = Vec::from_iter(faults.into_iter().map(sentence));
    let is_stall = known.is_some_and(|kind| STALLS.contains(&kind));
    Some(Finding {
        name: name.into(),
        unnoticed: if is_stall {
            seen.write_stall
        } else {
            Duration::ZERO
        },
        summary: format!("{} {harm}.", subject(domain.id)),
        cause: sentences.join(" "),
        action,
        causes,
        fixes_cause,
        is_lasting: known.is_some_and(|kind| follows_from_failover(seen, domain, kind)),
        ..Finding::new(
            known.map_or(Kind::FailoverAlert, kind_of),
            severity,
            subject(domain.id),
        )
    })
}

/// Whether the alerts say that the whole database has a new identity, as after `pg_upgrade`.
fn is_replaced_database(alerts: &[&Alert]) -> bool {
    alerts.iter().all(|alert| {
        alert.name == AlertKind::WrongCluster.as_str() && alert.message.contains(ACCEPT_IDENTITY)
    })
}

/// Whether an alert tells what the death of the writer has just cost. Whoever reads of the failover
/// must also read that the next one could be refused.
fn follows_from_failover(seen: &Observations, domain: &DomainState, kind: AlertKind) -> bool {
    let has_just_failed_over = domain.last_change.as_ref().is_some_and(|change| {
        change.reason == Reason::WriterDown.as_str()
            && seen.now_ms.saturating_sub(change.time_ms) < JUST_NOW_MS
    });
    has_just_failed_over && matches!(kind, AlertKind::FailoverAtRisk | AlertKind::NeedsRejoin)
}

/// Gives `text` a full stop, and a capital unless it begins with a name or a setting.
pub(super) fn sentence(text: &str) -> String {
    let mut text = format!("{}.", text.trim_end_matches('.'));
    let first = text.split([' ', ',']).next().unwrap_or_default();
    if first != "quorumsql" && first.bytes().all(|it| it.is_ascii_lowercase()) && !first.is_empty()
    {
        text[..1].make_ascii_uppercase();
    }
    text
}

/// The problems of these kinds that the chosen members of a domain may have.
fn faults_of(
    seen: &Observations,
    domain: &DomainState,
    kinds: &[Kind],
    is_chosen: impl Fn(&str) -> bool,
) -> Vec<Cause> {
    let members = (seen.members(domain)).filter(|server| is_chosen(&server.address.to_string()));
    let of_kind = |kind: &Kind| {
        Vec::from_iter(
            members
                .clone()
                .map(|it| Cause::new(*kind, servers::subject(it))),
        )
    };
    kinds.iter().flat_map(of_kind).collect()
}

/// The possible causes of the alerts of one kind, and whether the alerts' remedy replaces the
/// cause's remedy.
fn causes(
    seen: &Observations,
    domain: &DomainState,
    kind: AlertKind,
    alerts: &[&Alert],
) -> (Vec<Cause>, bool) {
    use AlertKind as Alert;
    let no_writer = vec![Cause::new(Kind::NoWriter, subject(domain.id))];
    let others = |kinds: &[Alert]| Vec::from_iter(kinds.iter().map(|it| alert_of(domain.id, *it)));
    let of_any = |kinds: &[Kind]| faults_of(seen, domain, kinds, |_| true);
    // A fault of one server does not explain the alert of another server.
    let of_own = |kinds: &[Kind]| {
        faults_of(seen, domain, kinds, |server| {
            alerts.iter().any(|it| it.server == server)
                && alerts.iter().all(|it| {
                    it.server == server || it.server.is_empty() && kind == Alert::FailoverAtRisk
                })
        })
    };
    let out_of_use = [Kind::ServerDown, Kind::ReplicaStopped];
    match kind {
        Alert::StaleData
        | Alert::AmbiguousWriter
        | Alert::PromotionRefused
        | Alert::PromotionWaits
        | Alert::Blocked => (no_writer, true),
        Alert::WrongCluster if is_replaced_database(alerts) => (no_writer, true),
        Alert::FollowerBroken => (of_own(&[Kind::ServerDown]), false),
        Alert::NeedsRejoin => (of_own(&[Kind::ServerDown]), true),
        Alert::Starting => ([of_own(&[Kind::ServerDown]), no_writer].concat(), false),
        Alert::Unprepared => (
            [of_own(&[Kind::ServerDown]), others(&[Alert::UpUnknown])].concat(),
            false,
        ),
        Alert::FailoverAtRisk | Alert::ZoneAtRisk
            if alerts.iter().all(|it| it.server.is_empty()) =>
        {
            (
                [
                    of_any(&out_of_use),
                    others(&[Alert::NeedsRejoin, Alert::Ineffective]),
                ]
                .concat(),
                false,
            )
        }
        Alert::FailoverAtRisk => (
            of_own(&[Kind::ServerDown, Kind::ReplicaStopped, Kind::ReplicaLagging]),
            false,
        ),
        Alert::Unprotected => {
            let alerts = others(&[Alert::NeedsRejoin, Alert::Ineffective, Alert::Unprepared]);
            let replicas = acks::causes(seen, domain);
            (
                [no_writer, replicas, of_any(&out_of_use), alerts].concat(),
                false,
            )
        }
        Alert::AcksMissing => (
            [
                acks::causes(seen, domain),
                of_any(&out_of_use),
                others(&[Alert::Unprotected]),
            ]
            .concat(),
            false,
        ),
        Alert::Stalled => (
            [
                no_writer,
                others(&[Alert::StorageFull, Alert::StorageHung, Alert::AcksMissing]),
                of_own(&[Kind::LockWaits]),
            ]
            .concat(),
            false,
        ),
        Alert::ReadersEmpty | Alert::LastResort => (of_any(&[Kind::ServerDown]), false),
        Alert::TwoWritable | Alert::StaleTimeline => (others(&[Alert::SplitBrainDatabase]), false),
        Alert::WriterPartiallyVisible => {
            let nodes = seen
                .node
                .members
                .iter()
                .map(|it| Subject::Node(it.name.clone()));
            let cut_off = nodes.map(|node| Cause::new(Kind::NodeCutOff, node).named(FROM_SERVERS));
            (cut_off.chain(no_writer).collect(), false)
        }
        _ => (Vec::new(), false),
    }
}

/// The severity, the harm and the remedy of an alert. `None` for conditions that each node detects
/// locally, so that these are also listed without a leader.
#[rustfmt::skip]
fn judge(kind: AlertKind) -> Option<(Severity, &'static str, &'static str)> {
    use AlertKind as Alert;
    Some(match kind {
        Alert::NoWritableServer | Alert::ReplicaDown | Alert::ReplicaStopped => return None,
        Alert::StaleData => (Critical, "holds its writes: the promoted server lacks transactions",
            "Apply the missing transactions there. Only if they are gone for good, accept the loss with FAILOVER PROMOTE 'HOST:PORT' IN {hostgroup} FORCE."),
        Alert::AmbiguousWriter => (Critical, "holds its writes: it is unclear which server is the primary",
            "Make all servers but the true primary read-only."),
        Alert::SeveralMachines => (Critical, "holds the writes of some nodes: one name leads to several machines",
            "Make the name resolve alike on all nodes."),
        Alert::TwoComponents => (Critical, "is split into two parts that both claim to be primary",
            "Stop the wrong part."),
        Alert::SplitBrainDatabase => (Critical, "has two primaries on different timelines",
            "Stop the quarantined primary, and look there for rows that the current primary lacks."),
        Alert::Stalled => (Critical, "has a primary that answers health checks, but no writes",
            "Look for locks, long statements and a slow disk on the primary."),
        Alert::AcksMissing => (Critical, "has a primary whose commits wait for a synchronous replica",
            "Bring a synchronous replica back."),
        Alert::StorageHung => (Critical, "has a primary whose storage hangs",
            "Check the primary's storage. FAILOVER SWITCHOVER {hostgroup} TO 'HOST:PORT' moves the primary without a loss."),
        Alert::StorageFull => (Critical, "has a primary whose storage is full",
            "Free some space on the primary."),
        Alert::PromotionRefused => (Critical, "holds its writes: a promotion could lose acknowledged writes",
            "Bring back the named server or the old primary. Only if both are gone for good, accept the loss with FAILOVER PROMOTE 'HOST:PORT' IN {hostgroup} FORCE."),
        Alert::PromotionWaits => (Critical, "holds its writes: a step of its promotion takes long",
            "Look at the named server. FAILOVER ABORT {hostgroup} goes back to the old primary, unless a replica is being promoted already."),
        Alert::Unprotected => (Warning, "is unprotected: a primary that fails is not replaced",
            "Bring a replica back. FAILOVER PREPARE {hostgroup} tells whether one lacks a grant or a setting."),
        Alert::FailoverAtRisk => (Warning, "has failed the readiness check, a rehearsal of a failover",
            "Apply the remedies that FAILOVER PREPARE {hostgroup} lists, while the primary lives."),
        Alert::ZoneAtRisk => (Warning, "would take no writes after the loss of its primary's zone",
            "Bring back or add replicas in other segments."),
        Alert::Unprepared => (Warning, "has a server that lacks a grant or a setting for promotion",
            "Apply the remedies that FAILOVER PREPARE {hostgroup} lists."),
        Alert::PasswordExposed => (Warning, "has a server on which others may read the failover user's password",
            "Apply the remedy that SHOW FAILOVER STATUS {hostgroup} gives, and change the password."),
        Alert::Ineffective => (Warning, "has a server on which a change of replication has no effect",
            "Fix the named cause, then run FAILOVER ACK {hostgroup}."),
        Alert::NeedsRejoin => (Warning, "has a former primary that is no replica yet, and gets no traffic",
            "Bring it back as a replica, never as a primary. SHOW FAILOVER STATUS {hostgroup} has the steps."),
        Alert::TwoWritable | Alert::StaleTimeline => (Warning, "has a second primary, which gets no traffic",
            "Stop that server, and rewind or rebuild it as a read-only replica of the primary."),
        Alert::Diverged => (Warning, "has a server whose data may differ from the primary's",
            "Make that server a read-only replica of the primary; rewind or rebuild it if needed."),
        Alert::WrongCluster => (Warning, "has a server of another database cluster",
            "Correct or delete that server's row."),
        Alert::FollowerBroken => (Warning, "has a side that no longer follows: a cutover to that side would be refused",
            "Repair the logical replication. If that side is no longer needed, drop its subscriptions and slots, and delete its rows."),
        Alert::Inconsistent => (Warning, "has a secondary that is writable",
            "Set super_read_only on that server."),
        Alert::LastResort => (Warning, "writes to a member that is desynced or behind",
            "Bring another member back."),
        Alert::ReadersEmpty => (Warning, "has no reader, so the primary serves the reads",
            "Bring another member back."),
        Alert::UnknownMember => (Warning, "lacks a row for a member that could be elected",
            "Add the member to mysql_servers."),
        Alert::WriterPartiallyVisible => (Warning, "has a primary that only some nodes reach",
            "Repair the network. SHOW FAILOVER VERDICTS names the nodes."),
        Alert::UpUnknown => (Warning, "has a server whose state the monitor cannot read",
            "Correct the password and the grants of the monitor's account."),
        Alert::Starting => (Warning, "has a server that has been starting for over a minute",
            "Read that server's log."),
        Alert::Blocked => (Warning, "is blocked: a primary that fails is not replaced",
            "Find out why the primaries have failed so often. To end the block early, run FAILOVER ACK {hostgroup}."),
        Alert::Watching => (Info, "is not managed yet: the cluster first watches its servers",
            "Wait, or run FAILOVER TAKE OVER {hostgroup}."),
        Alert::NotManaging => (Warning, "is only watched: this cluster replaces no primary that fails",
            "Stop one of the clusters, or run FAILOVER TAKE OVER {hostgroup}."),
        Alert::OtherCluster => (Warning, "shares its servers with another quorumsql cluster",
            "Stop one of the clusters."),
        Alert::Frozen => (Info, "is frozen: a primary that fails is not replaced",
            "Run FAILOVER UNFREEZE {hostgroup} when the maintenance is over."),
    })
}
