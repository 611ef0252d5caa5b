//! Takes servers out of use on this node alone, by the monitor's observations and regardless of
//! their roles. No failover decision is needed, so this also works in a frozen domain and without a
//! quorum. Pure.

use quorumsql_config::{HostgroupId, ServerStatus};
use quorumsql_topology::{Domain, DomainKind, DomainState, Observation, ServerFacts, Vote};

use super::rows::ServerRow;

/// A status other than ONLINE, with the reason.
type Exclusion = (ServerStatus, String);

/// The limits against which observations are compared.
#[derive(Clone, Copy)]
pub(super) struct Limits {
    /// `default_max_latency_ms`; 0 = none.
    pub(super) max_latency_ms: u64,
    /// `monitor_slave_lag_when_null`, in seconds.
    pub(super) lag_when_null: u64,
}

/// A member's domain, and the member's part in that domain.
#[derive(Clone, Copy)]
pub(super) struct Seat<'d, 's> {
    pub(super) domain: &'d Domain,
    pub(super) state: Option<&'s DomainState>,
    pub(super) writes: bool,
    /// Some writer of the domain keeps up, and can take over from a writer whose applier queue is
    /// too long.
    pub(super) relieved: bool,
}

/// Why a server in a hostgroup outside all domains is out of use, if it is.
pub(super) fn outside_domains(
    row: &ServerRow,
    seen: &Observation,
    limits: Limits,
) -> Option<Exclusion> {
    unreachable(seen)
        .or_else(|| lagging(row, seen, limits))
        .or_else(|| slow(row, seen, limits))
}

/// Why a member of a domain is out of use in `hostgroup`, if it is.
pub(super) fn in_domain(
    seat: Seat<'_, '_>,
    hostgroup: HostgroupId,
    row: &ServerRow,
    seen: &Observation,
    limits: Limits,
) -> Option<Exclusion> {
    if seat
        .domain
        .kind
        .group()
        .is_some_and(|group| group.offline == hostgroup)
    {
        return unreachable(seen);
    }
    let behind = || match seat.domain.kind {
        // Lag never removes the only writer. A Galera member's queue already affects its role.
        DomainKind::Pair(_) if !seat.writes => lagging(row, seen, limits),
        DomainKind::GroupReplication(group) if !seat.writes || seat.relieved => {
            queued(seen, group.max_transactions_behind)
        }
        _ => None,
    };
    unreachable(seen)
        .or_else(|| withheld(seat, hostgroup, seen))
        .or_else(|| unfit(seat, hostgroup, seen))
        .or_else(behind)
        .or_else(|| slow(row, seen, limits))
}

/// Whether a member of a replication group is reachable and keeps up with the group.
pub(super) fn keeps_up(domain: &Domain, seen: &Observation) -> bool {
    unreachable(seen).is_none()
        && domain
            .kind
            .group()
            .is_some_and(|group| queued(seen, group.max_transactions_behind).is_none())
}

fn unreachable(seen: &Observation) -> Option<Exclusion> {
    Some((ServerStatus::Unreachable, seen.local.unreachable.clone()?))
}

/// Ends all work on a writer whose host name resolves, on this node, to a machine that the cluster
/// has not accepted as the writer.
fn withheld(seat: Seat<'_, '_>, hostgroup: HostgroupId, seen: &Observation) -> Option<Exclusion> {
    let is_only_writer =
        hostgroup == seat.domain.id.writer && !seat.domain.has_independent_writers();
    let why = "its name leads this node to another machine than the cluster's primary";
    (is_only_writer && seen.withheld && seen.vote != Vote::UpUnknown)
        .then(|| (ServerStatus::Unreachable, why.into()))
}

/// Shuns a server whose last answer shows that it cannot serve. The answer is ignored once the
/// monitor is locked out, because an old answer must not keep the server out for ever.
fn unfit(seat: Seat<'_, '_>, hostgroup: HostgroupId, seen: &Observation) -> Option<Exclusion> {
    let facts = seen
        .facts
        .as_ref()
        .filter(|_| seen.vote != Vote::UpUnknown)?;
    let (identity, timeline) = seat
        .state
        .map_or((None, 0), |state| state.lineage(seat.domain));
    let why = match quorumsql_topology::fault(facts, identity, timeline) {
        Some(reason) => reason.explanation(),
        None if matches!(&**facts, ServerFacts::Mysql(facts) if facts.offline_mode) => {
            "it is in offline_mode"
        }
        None if hostgroup == seat.domain.id.writer && facts.read_only() == Some(true) => {
            "it is read-only"
        }
        None => return None,
    };
    Some((ServerStatus::Shunned, why.into()))
}

fn lagging(row: &ServerRow, seen: &Observation, limits: Limits) -> Option<Exclusion> {
    if seen.local.exceeds_max_lag {
        return Some((ServerStatus::Lagging, "its lag is above max_lag_ms".into()));
    }
    let why = match seen.local.lag.first()? {
        Some(_) => "its replication lag is above max_replication_lag",
        None => {
            "its replication lag is NULL, and monitor_slave_lag_when_null is above max_replication_lag"
        }
    };
    seen.local
        .lags(row.max_replication_lag, limits.lag_when_null)
        .then(|| (ServerStatus::Lagging, why.into()))
}

/// Takes a group member out of use while its applier queue is longer than `limit`.
fn queued(seen: &Observation, limit: u64) -> Option<Exclusion> {
    let status = match seen
        .local
        .applier_queue
        .map(|queue| limit > 0 && queue > limit)
    {
        [_, true] => ServerStatus::Lagging,
        [true, false] => ServerStatus::Shunned,
        [false, false] => return None,
    };
    Some((
        status,
        "its applier queue is longer than max_transactions_behind".into(),
    ))
}

fn slow(row: &ServerRow, seen: &Observation, limits: Limits) -> Option<Exclusion> {
    let limit = if row.max_latency_ms > 0 {
        row.max_latency_ms
    } else {
        limits.max_latency_ms
    };
    (limit > 0 && seen.local.latency_us > limit.saturating_mul(1000)).then(|| {
        (
            ServerStatus::Shunned,
            format!("its pings take more than {limit} ms"),
        )
    })
}
