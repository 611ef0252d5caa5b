//! The problems that will harm clients if nobody acts: certificates, disks, descriptors, clocks and
//! DNS.

use quorumsql_descriptors::Share;

use super::nodes::{own, trouble};
use crate::problems::finding::Severity::{Critical, Warning};
use crate::problems::finding::{Cause, Finding, Kind, Severity, Subject};
use crate::problems::observations::{Observations, host_of};
use crate::resources::certificates::{CertificateUse, Expiry};
use crate::servers::ServerState;

const DAY_S: i64 = 86_400;
/// The remaining validity below which a certificate is reported. Automatic renewals of 90-day
/// certificates happen at 30 days, and so raise nothing.
const CERTIFICATE_WARNING_S: i64 = 21 * DAY_S;
const MIB: u64 = 1 << 20;
/// A disk with this much free space is never low, however large the disk is.
const AMPLE_DISK: u64 = 5 << 30;
/// The space that the Raft log and SQLite's journal need, besides a snapshot's copy of the state.
const DISK_RESERVE: u64 = 8 * MIB;
/// The tolerated clock offset. An answer takes at most 2 s, so a measured offset is wrong by at
/// most 1 s.
const MAX_SKEW_MS: u64 = 2000;
/// The most host names or files whose errors a finding lists.
const MAX_NAMED: usize = 5;

pub(super) fn findings(seen: &Observations) -> Vec<Finding> {
    let certificates = seen.expiries.iter();
    let certificates = certificates.filter_map(|expiry| certificate(seen, *expiry));
    let others = [
        refused_files(seen),
        disk(seen),
        descriptors(seen),
        clock(seen),
        dns(seen),
    ];
    certificates.chain(others.into_iter().flatten()).collect()
}

fn severity(is_critical: bool) -> Severity {
    if is_critical { Critical } else { Warning }
}

fn certificate(seen: &Observations, (usage, not_after): Expiry) -> Option<Finding> {
    let left_s = not_after.saturating_sub_unsigned(seen.now_ms / 1000);
    let node = &seen.node.name;
    let shown_to = |whom| format!("The certificate that {node} shows to {whom}");
    let (what, victims, file) = match usage {
        CertificateUse::Server => (
            shown_to("clients"),
            "clients that verify it cannot connect",
            "the certificate that [tls] server_cert names, or tls/server-cert.pem in the data directory. \
             The latter takes effect with PROXYSQL RELOAD TLS on the node's admin port",
        ),
        CertificateUse::Peer => (
            shown_to("other nodes"),
            "the other nodes refuse its new connections",
            "tls/peer-cert.pem in the data directory",
        ),
        CertificateUse::PeerCa => (
            "A certificate authority of the nodes".into(),
            "the nodes cannot rely on the certificates that it has signed",
            "the authority in tls/ca.pem in the data directory of each node",
        ),
        CertificateUse::MysqlP2s => (
            shown_to("MySQL servers"),
            "servers that verify it refuse the node's logins",
            "the file that mysql-ssl_p2s_cert or mysql_servers_ssl_params names",
        ),
        CertificateUse::PgsqlP2s => (
            shown_to("PostgreSQL servers"),
            "servers that verify it refuse the node's logins",
            "the file that pgsql-ssl_p2s_cert or pgsql_servers_ssl_params names",
        ),
    };
    let when = match left_s {
        ..0 => format!("expired {} ago", span(left_s.unsigned_abs())),
        _ => format!("expires in {}", span(left_s.unsigned_abs())),
    };
    let subject = match usage {
        CertificateUse::PeerCa => Subject::Cluster,
        _ => own(&seen.node),
    };
    (left_s < CERTIFICATE_WARNING_S).then(|| Finding {
        name: usage.to_string(),
        summary: format!("{what} {when}."),
        cause: format!("Once it or a certificate of its chain has expired, {victims}."),
        action: format!("Renew {file}."),
        ..Finding::new(Kind::CertificateExpiring, severity(left_s < DAY_S), subject)
    })
}

fn refused_files(seen: &Observations) -> Option<Finding> {
    let faults = &seen.tls_faults[..seen.tls_faults.len().min(MAX_NAMED)];
    (!faults.is_empty()).then(|| Finding {
        summary: format!(
            "Node {} refuses changed TLS files, and keeps using the former ones.",
            seen.node.name
        ),
        cause: format!("{}.", faults.join("; ")),
        action: "Correct the files before the node restarts, because a restart loses the former \
                 ones. The node then loads the files by itself."
            .into(),
        ..Finding::new(Kind::CertificateRefused, Warning, own(&seen.node))
    })
}

/// The problem of a certificate of this node that has expired.
pub(super) fn expired(seen: &Observations, wanted: CertificateUse) -> Option<Cause> {
    let (_, not_after) = seen.expiries.iter().find(|(usage, _)| *usage == wanted)?;
    (not_after.saturating_sub_unsigned(seen.now_ms / 1000) < 0)
        .then(|| Cause::new(Kind::CertificateExpiring, own(&seen.node)).named(wanted.as_str()))
}

fn disk(seen: &Observations) -> Option<Finding> {
    let disk = seen.resources.disk?;
    let node = &seen.node;
    let is_critical = disk.free_bytes < DISK_RESERVE + disk.state_bytes;
    let is_low = disk.free_bytes < AMPLE_DISK.min(disk.size_bytes / 10);
    (is_low || is_critical).then(|| Finding {
        summary: format!("Node {} has little free disk space.", node.name),
        cause: format!(
            "The disk of its data directory has {} MiB free of {} MiB. On a full disk the node \
             misses failovers and changes.",
            disk.free_bytes / MIB,
            disk.size_bytes / MIB
        ),
        action: "Free some space on that disk, or enlarge it. Delete nothing from the data \
                 directory but query logs and dumps."
            .into(),
        // If the full disk has already stopped consensus, making room is not the whole remedy.
        causes: Vec::from_iter(is_critical.then(|| trouble(node, "consensus_stopped"))),
        ..Finding::new(Kind::DiskLow, severity(is_critical), own(node))
    })
}

/// Whether the descriptors that clients may use are filled to `percent`.
fn fills_descriptors(seen: &Observations, percent: u64) -> bool {
    let both = seen.resources.open_fds.zip(seen.resources.max_fds);
    both.is_some_and(|(open, limit)| open * 100 / Share::Client.ceiling(limit).max(1) >= percent)
}

/// The problem of this node's descriptors, if none are left.
pub(super) fn lack_of_descriptors(seen: &Observations) -> Option<Cause> {
    fills_descriptors(seen, 97).then(|| Cause::new(Kind::DescriptorsLow, own(&seen.node)))
}

fn descriptors(seen: &Observations) -> Option<Finding> {
    let resources = &seen.resources;
    let name = &seen.node.name;
    let limit = resources.max_fds?;
    let needed = resources.needed_fds;
    let is_used_up = lack_of_descriptors(seen).is_some();
    let harm = if is_used_up {
        "has used up its file descriptors: new clients are refused"
    } else if limit < needed {
        "has too few file descriptors for the configured clients"
    } else if fills_descriptors(seen, 85) {
        "has few file descriptors left"
    } else {
        return None;
    };
    let advised = if limit < needed {
        needed
    } else {
        limit.saturating_mul(2)
    };
    Some(Finding {
        summary: format!("Node {name} {harm}."),
        cause: format!(
            "Its limit of open files is {limit}, and {} are open. The max_connections of its \
             clients and servers need a limit of {needed}.",
            resources.open_fds.unwrap_or_default()
        ),
        action: format!(
            "Raise the limit of open files to {advised} or more (LimitNOFILE of the service, or \
             ulimit -n), and restart the node."
        ),
        ..Finding::new(Kind::DescriptorsLow, severity(is_used_up), own(&seen.node))
    })
}

/// The finding for clock skew. Each node compares its clock with the median, so only the deviating
/// node reports.
fn clock(seen: &Observations) -> Option<Finding> {
    let node = &seen.node.name;
    let offsets = &seen.peers.clock_offsets_ms;
    let mut clocks = Vec::from_iter(offsets.iter().map(|(name, ms)| (*ms, name)));
    clocks.push((0, node));
    clocks.sort();
    let (offset_ms, reference) = clocks[(clocks.len() - 1) / 2];
    let side = if offset_ms < 0 { "ahead of" } else { "behind" };
    (offset_ms.unsigned_abs() > MAX_SKEW_MS).then(|| Finding {
        summary: format!(
            "The clock of node {node} is {} {side} that of {reference}.",
            span((offset_ms.unsigned_abs() + 500) / 1000)
        ),
        cause: "The clocks are skewed. Certificates and tokens expire at the wrong time, and the \
                times in logs and history disagree."
            .into(),
        action: "Synchronize the clocks of the nodes' hosts with NTP.".into(),
        ..Finding::new(Kind::ClockSkew, Warning, own(&seen.node))
    })
}

/// The DNS problem, if a server is silent because its name does not resolve.
pub(super) fn unresolved(seen: &Observations, server: &ServerState) -> Option<Cause> {
    let error = seen.dns_failures.get(&*server.address.host)?;
    let is_cause = server.answers == Some(false) && server.error.contains(error);
    is_cause.then(|| Cause::new(Kind::DnsFailing, Subject::Names))
}

/// The problem of the dead host that has this name, if any. Container platforms withdraw the name
/// of a dead host, which is no fault of DNS.
fn dead_host(seen: &Observations, name: &str) -> Option<Cause> {
    let mut lost = seen
        .node
        .members
        .iter()
        .filter(|it| it.role == "unreachable");
    if let Some(member) = lost.find(|member| host_of(member) == name) {
        return Some(Cause::new(
            Kind::NodeLost,
            Subject::Node(member.name.clone()),
        ));
    }
    let mut silent = seen.servers.iter().filter(|it| it.answers == Some(false));
    let server = silent.find(|it| *it.address.host == *name && unresolved(seen, it).is_none())?;
    Some(Cause::new(
        Kind::ServerDown,
        super::servers::subject(server),
    ))
}

fn dns(seen: &Observations) -> Option<Finding> {
    let failures = &seen.dns_failures;
    let (first, _) = failures.first_key_value()?;
    let names = match failures.len() {
        1 => format!("the host name {first}"),
        count => format!("{count} host names of servers or nodes"),
    };
    let errors = failures.iter().take(MAX_NAMED);
    let errors = Vec::from_iter(errors.map(|(name, error)| format!("{name}: {error}")));
    let deaths: Option<Vec<_>> = failures.keys().map(|name| dead_host(seen, name)).collect();
    let causes = lack_of_descriptors(seen).into_iter();
    let has_victim = seen
        .servers
        .iter()
        .any(|server| unresolved(seen, server).is_some());
    let (harm, outlook) = if has_victim {
        (": connections fail", "")
    } else {
        (
            "",
            " Addresses that the node already knows stay in use, but a restart or a new address needs DNS.",
        )
    };
    Some(Finding {
        summary: format!("DNS does not resolve {names}{harm}."),
        cause: format!("On {}, {}.{outlook}", seen.node.name, errors.join("; ")),
        action: "Repair the DNS record or the resolver of that node, or correct the name if it \
                 is mistyped."
            .into(),
        causes: causes.chain(deaths.unwrap_or_default()).collect(),
        ..Finding::new(Kind::DnsFailing, Warning, Subject::Names)
    })
}

fn span(seconds: u64) -> String {
    match seconds {
        0..120 => format!("{seconds} s"),
        120..7200 => format!("{} minutes", seconds / 60),
        7200..172_800 => format!("{} hours", seconds / 3600),
        _ => format!("{} days", seconds / 86_400),
    }
}
