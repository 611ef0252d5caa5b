//! Hostgroups that clients need and that have no server.

use quorumsql_config::{Protocol, ServerAddress};
use quorumsql_topology::{DomainId, DomainKind, Role};

use super::servers::own_fault;
use crate::problems::finding::Severity::Critical;
use crate::problems::finding::{Cause, Finding, Kind, Subject, prefix};
use crate::problems::observations::{DomainState, EmptyHostgroup, Observations, Purpose};
use crate::servers::{Exclusion, ServerState};

/// The most servers whose state a finding describes.
const MAX_NAMED: usize = 5;

pub(super) fn findings(seen: &Observations) -> impl Iterator<Item = Finding> {
    (seen.empty_hostgroups.iter()).filter_map(|hostgroup| finding(seen, hostgroup))
}

/// The problem of the most needed hostgroup that is empty and could be served by one of `servers`.
pub(super) fn lacking(
    seen: &Observations,
    protocol: Protocol,
    servers: &[ServerAddress],
) -> Option<Cause> {
    let empty = seen.empty_hostgroups.of_servers(protocol, servers);
    let hostgroup = empty.min_by_key(|hostgroup| (hostgroup.purpose, hostgroup.id))?;
    let kind = match hostgroup.purpose {
        Purpose::Writer | Purpose::Default => Kind::NoWriter,
        Purpose::Destination => Kind::NoServer,
        Purpose::Unused => return None,
    };
    Some(Cause::new(kind, Subject::Hostgroup(protocol, hostgroup.id)))
}

fn finding(seen: &Observations, hostgroup: &EmptyHostgroup) -> Option<Finding> {
    let protocol = hostgroup.protocol;
    let writer = hostgroup.id;
    let (kind, harm) = match hostgroup.purpose {
        Purpose::Writer => (
            Kind::NoWriter,
            "no writer (primary) that answers: writes wait and fail",
        ),
        Purpose::Default => (
            Kind::NoWriter,
            "no writer (primary) that answers: its users' statements wait and fail",
        ),
        Purpose::Destination => (
            Kind::NoServer,
            "no server that answers: statements for it wait and fail",
        ),
        Purpose::Unused => return None,
    };
    let servers = hostgroup.servers.iter();
    let mut servers = Vec::from_iter(servers.filter_map(|it| seen.server(protocol, it)));
    servers.sort_by_key(|server| !server.was_primary);
    let states = servers.iter().take(MAX_NAMED).map(|server| state(server));
    let cause = if servers.is_empty() {
        format!("It has no row in runtime_{}_servers.", prefix(protocol))
    } else {
        format!("{}.", Vec::from_iter(states).join("; "))
    };
    let subject = Subject::Hostgroup(protocol, writer);
    let domain = seen.domain(DomainId { protocol, writer });
    // A replica that this node cannot reach does not explain why a domain has no writer.
    let needed = servers
        .iter()
        .filter(|it| domain.is_none() || it.was_primary);
    let own = Cause::new(kind, subject.clone());
    let other = lacking(seen, protocol, &hostgroup.servers).filter(|other| *other != own);
    let causes = needed.filter_map(|server| own_fault(seen, server));
    Some(Finding {
        summary: format!("{subject} has {harm}."),
        causes: causes.chain(other).collect(),
        cause,
        action: action(&servers, domain),
        ..Finding::new(kind, Critical, subject)
    })
}

/// Why a server does not serve the hostgroup.
fn state(server: &ServerState) -> String {
    let why = match &server.exclusion {
        _ if server.answers == Some(false) => format!("does not answer ({})", server.error),
        Some(Exclusion::Status(status)) => format!("was set {} by an operator", status.as_str()),
        Some(Exclusion::Quarantine) => "was quarantined by an operator".into(),
        Some(Exclusion::Downtime) => "is in maintenance mode (downtime)".into(),
        Some(Exclusion::Lag(why) | Exclusion::Shunned(why)) => format!("is out of use ({why})"),
        None if server.read_only == Some(true) => "is read-only".into(),
        None if server.role == Some(Role::Writer) => {
            "is the primary, but gets no statements here: a failover is under way, or its weight \
             is 0"
                .into()
        }
        None if server.domain.is_some() => {
            "answers, but the cluster has not made it the primary".into()
        }
        None => "has weight 0, or a local override takes it out".into(),
    };
    format!("{} {why}", server.address)
}

/// The remedy for an empty hostgroup. `domain` is set for the writer hostgroup of a domain.
fn action(servers: &[&ServerState], domain: Option<&DomainState>) -> String {
    if servers.is_empty() {
        return "Add a server to the hostgroup, or point the users and rules that name it at \
                another."
            .into();
    }
    let could_serve = |server: &&&ServerState| {
        server.answers != Some(false) && (domain.is_none() || server.read_only != Some(true))
    };
    let able = Vec::from_iter(servers.iter().filter(could_serve));
    if let Some(undo) = able.iter().find_map(|server| undo_exclusion(server)) {
        return undo;
    }
    let Some(domain) = domain else {
        return "Bring a server of the hostgroup back, or add one that works. If a replica has been \
                promoted, a former primary must be rewound or rebuilt before it runs again."
            .into();
    };
    let hostgroup = domain.id.in_sql();
    let none_answers = servers.iter().all(|server| server.answers == Some(false));
    let remedy = match domain.kind {
        _ if domain.is_frozen
            && (domain.is_managed || domain.awaits_writer || !able.is_empty()) =>
        {
            format!("The domain is frozen: run FAILOVER UNFREEZE {hostgroup}.")
        }
        _ if domain.is_managed => {
            return format!(
                "Do not change replication by hand: the cluster promotes a replica itself. SHOW \
                 FAILOVER STATUS {hostgroup} has the step, and what it waits for."
            );
        }
        DomainKind::Pair(_) if !able.is_empty() => {
            return format!(
                "Remove what keeps the writable server from the role: FAILOVER EVALUATE {hostgroup} names it."
            );
        }
        DomainKind::Pair(_) if servers.len() == 1 || none_answers => {
            "No replica can be promoted. Bring the primary back: its log and the network show the \
             fault. If another server has taken over, add that one instead."
                .into()
        }
        DomainKind::Pair(_) if domain.awaits_writer => {
            super::failover::sentence(&domain.id.advice_without_writer())
        }
        DomainKind::Pair(_) => {
            "Promote the replica that is furthest ahead, in the database or with your failover \
             manager; the nodes follow. After that the former primary must be rewound or rebuilt \
             as a replica before it runs again."
                .into()
        }
        DomainKind::Galera(_) | DomainKind::GroupReplication(_) => {
            "Give the members a majority again. If all are down, bootstrap only the one with the \
             newest data."
                .into()
        }
    };
    format!("{remedy} FAILOVER EVALUATE {hostgroup} gives the details.")
}

/// The command that undoes an operator's exclusion of a server.
pub(super) fn undo_exclusion(server: &ServerState) -> Option<String> {
    let address = &server.address;
    let prefix = prefix(server.protocol);
    Some(match server.exclusion.as_ref()? {
        Exclusion::Status(_) => format!(
            "To use {address} again, set its status to ONLINE in {prefix}_servers, and run LOAD {} \
             SERVERS TO RUNTIME.",
            prefix.to_uppercase()
        ),
        Exclusion::Quarantine => {
            format!("If the data of {address} is right, run FAILOVER RELEASE '{address}'.")
        }
        Exclusion::Downtime => {
            format!("When the work on {address} is done, run FAILOVER END DOWNTIME '{address}'.")
        }
        Exclusion::Lag(_) | Exclusion::Shunned(_) => return None,
    })
}
