//! Places the configured servers in hostgroups by their committed roles. Pure. This node's own
//! observations can only take a server out of use: see `narrowing`.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use quorumsql_config::{Demotion, HostgroupId, Protocol, ServerAddress, ServerStatus};
use quorumsql_topology::promotion::SWITCHED_OVER;
use quorumsql_topology::{
    Assignment, Domain, DomainKind, DomainMember, DomainState, Observation, Observations, Readers,
    Reason, Role, RoleAttributes, ServerFacts, restored,
};

use super::attributes::AttributeRows;
use super::narrowing::{self, Limits};
use super::rows::ServerRow;

/// The inputs for placing one protocol's servers, besides rows and roles.
pub(super) struct Conditions<'a> {
    pub(super) protocol: Protocol,
    /// `None` if the monitor is off.
    pub(super) observations: Option<&'a Observations>,
    /// `monitor_writer_is_also_reader`, for pairs.
    pub(super) writer_is_also_reader: bool,
    pub(super) limits: Limits,
    pub(super) attributes: &'a AttributeRows,
}

/// A server in a hostgroup.
#[derive(Clone, PartialEq, Debug)]
pub(super) struct Placed<'a> {
    /// The server's row in this hostgroup, or else its first row in the domain.
    pub(super) row: &'a ServerRow,
    /// The row whose weight and limits count: `row`, unless `role_attributes` says otherwise.
    pub(super) attributes: &'a ServerRow,
    pub(super) hostgroup: HostgroupId,
    pub(super) status: ServerStatus,
    /// The ping time; 0 if unknown.
    pub(super) latency_us: u64,
    /// Why the server is out of use.
    pub(super) trouble: Option<Arc<str>>,
    /// The address at which the monitor reached the server. Set only in a domain's writer
    /// hostgroup, for a server with a host name.
    pub(super) probed_at: Option<IpAddr>,
}

/// All servers of one protocol.
#[derive(Default)]
pub(super) struct ServerLayout<'a> {
    pub(super) servers: BTreeMap<(HostgroupId, &'a ServerAddress), Placed<'a>>,
    pub(super) demotions: Vec<Demotion>,
    /// A member of each hostgroup that this node has not probed yet. Such a member is left out, so
    /// that a node that has just started does not use a stale writer.
    pub(super) unprobed: BTreeMap<HostgroupId, &'a ServerAddress>,
}

/// Places the servers of `rows`, which include all rows of `domains`. A domain has no state while the cluster has not finalized the upgrade that
/// brings failover.
pub(super) fn place<'a>(
    rows: &[&'a ServerRow],
    domains: &[(&'a Domain, Option<&DomainState>)],
    conditions: &Conditions<'_>,
) -> ServerLayout<'a> {
    let by_key = rows
        .iter()
        .map(|&row| ((row.hostgroup, &row.address), row))
        .collect();
    let mut placer = Placer {
        rows: by_key,
        conditions,
        layout: ServerLayout::default(),
    };
    let managed: HashSet<HostgroupId> = domains
        .iter()
        .flat_map(|(domain, _)| domain.hostgroups())
        .collect();
    for &row in rows.iter().filter(|row| !managed.contains(&row.hostgroup)) {
        let out = conditions.observed(&row.address).and_then(|seen| {
            narrowing::outside_domains(row, seen, conditions.limits(row.hostgroup))
        });
        placer.insert(row, row, row.hostgroup, out);
    }
    for (domain, state) in domains {
        placer.place_domain(domain, *state);
    }
    placer.layout
}

impl Conditions<'_> {
    fn limits(&self, hostgroup: HostgroupId) -> Limits {
        let own = self
            .attributes
            .get(&hostgroup)
            .and_then(|row| row.lag_when_null);
        Limits {
            lag_when_null: own.map_or(self.limits.lag_when_null, u64::from),
            ..self.limits
        }
    }

    fn observed(&self, address: &ServerAddress) -> Option<&Observation> {
        self.observations?.get(&(self.protocol, address.clone()))
    }

    fn read_only(&self, member: &DomainMember) -> Option<bool> {
        self.observed(&member.address)?
            .facts
            .as_deref()
            .and_then(ServerFacts::read_only)
    }

    /// Whether the rows name more writers than the domain may have, so that writes must wait for
    /// the first decision. Writes do not wait if no decision will come: when decisions are off, or
    /// when the monitor finds no writable server.
    fn has_rival_writers(&self, domain: &Domain) -> bool {
        let configured = domain
            .members
            .iter()
            .filter(|member| member.hostgroup == domain.id.writer && !member.disabled);
        let mut rivals = configured
            .map(|member| self.read_only(member))
            .filter(|read_only| *read_only != Some(true));
        domain.policy.active
            && !domain.has_independent_writers()
            && rivals.clone().count() > domain.kind.group().map_or(1, |group| group.max_writers)
            && rivals.any(|read_only| read_only.is_some())
    }

    /// The role that places a member; `None` if the member stays in the hostgroups of its rows.
    fn assignment(
        &self,
        domain: &Domain,
        state: Option<&DomainState>,
        member: &DomainMember,
    ) -> Option<Assignment> {
        if let Some(state) = state.filter(|state| state.is_decided(domain)) {
            let assignment = state.assignment(domain, member);
            let is_unconfirmed = assignment.role == Role::Writer
                && self.observations.is_some()
                && restored::objection(domain, state, &member.address, |server| {
                    let seen = self.observed(server)?;
                    Some(restored::Answer {
                        facts: seen.fresh_facts()?,
                        machine: seen.fresh_machine(),
                    })
                })
                .is_some();
            return Some(if is_unconfirmed {
                Assignment::new(Role::Excluded, Reason::New)
            } else {
                assignment
            });
        }
        if state.is_some_and(|state| state.roles.is_empty())
            && member.hostgroup == domain.id.writer
            && self.has_rival_writers(domain)
        {
            return Some(Assignment::new(Role::Reader, Reason::New));
        }
        if self.read_only(member)? {
            return Some(Assignment::new(Role::Reader, Reason::FollowDatabase));
        }
        let undisputed = domain
            .members
            .iter()
            .all(|other| other == member || self.read_only(other) == Some(true));
        match state.filter(|_| !undisputed) {
            // While the cluster cannot decide yet, each node follows the servers' `read_only`. The
            // same holds for a new domain with only one writable server.
            None => Some(Assignment::new(Role::Writer, Reason::FollowDatabase)),
            // All rows were replaced: this may be a quarantined server under a new name.
            Some(state) => {
                (!state.roles.is_empty()).then_some(Assignment::new(Role::Excluded, Reason::New))
            }
        }
    }

    /// The hostgroups for a role, each with the server's status there.
    fn hostgroups(
        &self,
        domain: &Domain,
        assignment: Assignment,
    ) -> Vec<(HostgroupId, ServerStatus)> {
        use ServerStatus::{OfflineHard, Online, Shunned, Unreachable};
        let writer = domain.id.writer;
        let reader = domain.reader;
        let reading = |reads: bool| reads.then_some((reader, Online));
        let writer_is_also_reader = (domain.aurora.as_ref())
            .map_or(self.writer_is_also_reader, |it| it.writer_is_also_reader);
        let places = match (assignment.role, domain.kind.group()) {
            (Role::Reader, _) => [reading(true), None, None],
            (Role::Writer, None) => [Some((writer, Online)), reading(writer_is_also_reader), None],
            (_, None) => [
                Some((
                    reader,
                    if may_drain(assignment) {
                        Shunned
                    } else {
                        Unreachable
                    },
                )),
                None,
                None,
            ],
            (Role::Writer, Some(group)) => [
                Some((writer, Online)),
                reading(group.readers == Readers::All),
                None,
            ],
            (Role::Backup, Some(group)) => {
                let standing_by =
                    matches!(domain.kind, DomainKind::Galera(_)).then_some((writer, Shunned));
                [
                    Some((group.backup, Online)),
                    standing_by,
                    reading(group.readers != Readers::ReadOnly),
                ]
            }
            (Role::Offline, Some(group)) => [Some((group.offline, Online)), None, None],
            (Role::Quarantined | Role::Excluded, Some(group)) => {
                [Some((group.offline, OfflineHard)), None, None]
            }
        };
        places.into_iter().flatten().collect()
    }
}

/// Whether running work may finish on a server that has been given `assignment`.
fn may_drain(assignment: Assignment) -> bool {
    use Reason::{Desynced, Diverged, Donor, Maintenance, New, QueueTooLong, TwoWritable};
    let harmless = matches!(
        assignment.reason,
        Maintenance | Desynced | Donor | QueueTooLong | Diverged | TwoWritable | New
    );
    assignment.role.serves() || harmless && !assignment.latched || assignment == SWITCHED_OVER
}

/// How long running work may continue on a former writer. A group member that stays writable could
/// commit such work after the next writer is opened, so a domain with fencing allows no time.
fn drain(domain: &Domain, assignment: Assignment) -> Duration {
    let stays_writable = domain.kind.group().is_some() && assignment.role != Role::Reader;
    let fenced = stays_writable && domain.policy.minority.fences();
    // A former primary that is writable beside its successor would acknowledge writes that are lost.
    let is_rival = domain.kind.group().is_none() && assignment.reason == Reason::TwoWritable;
    // After a switchover, reads may finish, but no replica would confirm a write.
    let is_revoked = assignment == SWITCHED_OVER;
    if may_drain(assignment) && !fenced && !is_rival && !is_revoked {
        domain.policy.drain
    } else {
        Duration::ZERO
    }
}

struct Placer<'a, 'c> {
    rows: HashMap<(HostgroupId, &'a ServerAddress), &'a ServerRow>,
    conditions: &'c Conditions<'c>,
    layout: ServerLayout<'a>,
}

impl<'a> Placer<'a, '_> {
    fn place_domain(&mut self, domain: &'a Domain, state: Option<&DomainState>) {
        let keeps_up = |writer| {
            self.conditions
                .observed(writer)
                .is_some_and(|seen| narrowing::keeps_up(domain, seen))
        };
        let relieved = state.is_some_and(|state| state.writers().any(keeps_up));
        let mut writers = Vec::new();
        for member in &domain.members {
            let assignment = self.conditions.assignment(domain, state, member);
            let writes = assignment.map_or(member.hostgroup == domain.id.writer, |assignment| {
                assignment.role == Role::Writer
            });
            let seat = narrowing::Seat {
                domain,
                state,
                writes,
                relieved,
            };
            match assignment {
                Some(assignment) => {
                    for (hostgroup, status) in self.conditions.hostgroups(domain, assignment) {
                        let out = (status != ServerStatus::Online).then(|| {
                            (
                                status,
                                format!("{} ({})", assignment.role, assignment.reason),
                            )
                        });
                        self.put(seat, member, hostgroup, out);
                    }
                }
                None => {
                    for hostgroup in domain.hostgroups() {
                        if self.rows.contains_key(&(hostgroup, &member.address)) {
                            self.put(seat, member, hostgroup, None);
                        }
                    }
                }
            }
            if writes {
                writers.push((seat, member));
            } else {
                let drain =
                    assignment.map_or(domain.policy.drain, |assignment| drain(domain, assignment));
                let protocol = domain.id.protocol;
                let hostgroup = domain.id.writer;
                let address = member.address.clone();
                self.layout.demotions.push(Demotion {
                    protocol,
                    hostgroup,
                    address,
                    drain,
                });
            }
        }
        // The writer serves the reads if the domain has no usable reader.
        if !domain
            .members
            .iter()
            .any(|member| self.is_usable(domain.reader, member))
        {
            for (seat, member) in writers {
                self.put(seat, member, domain.reader, None);
            }
        }
    }

    fn is_usable(&self, hostgroup: HostgroupId, member: &'a DomainMember) -> bool {
        self.layout
            .servers
            .get(&(hostgroup, &member.address))
            .is_some_and(|one| one.status == ServerStatus::Online && one.attributes.weight > 0)
    }

    /// Puts a member into a hostgroup of its domain. `out` is set if the member's role keeps it out
    /// of use there.
    fn put(
        &mut self,
        seat: narrowing::Seat<'a, '_>,
        member: &'a DomainMember,
        hostgroup: HostgroupId,
        out: Option<(ServerStatus, String)>,
    ) {
        let Some(row) = self.row(member, hostgroup) else {
            return;
        };
        let observed = self.conditions.observed(&member.address);
        if observed.is_none() && self.conditions.observations.is_some() && !row.is_offline() {
            self.layout.unprobed.insert(hostgroup, &member.address);
            return;
        }
        let attributes = self
            .inherited(seat.domain, hostgroup)
            .filter(|_| seat.writes)
            .unwrap_or(row);
        let narrowed = observed.and_then(|seen| {
            narrowing::in_domain(
                seat,
                hostgroup,
                attributes,
                seen,
                self.conditions.limits(hostgroup),
            )
        });
        let out = match (out, narrowed) {
            (Some((ServerStatus::Shunned, _)), down @ Some((ServerStatus::Unreachable, _))) => down,
            (out, narrowed) => out.or(narrowed),
        };
        let placed = self.insert(row, attributes, hostgroup, out);
        if hostgroup == seat.domain.id.writer && !seat.domain.has_independent_writers() {
            placed.probed_at = observed.and_then(|seen| seen.local.probed_at);
        }
    }

    fn row(&self, member: &'a DomainMember, hostgroup: HostgroupId) -> Option<&'a ServerRow> {
        [hostgroup, member.hostgroup]
            .into_iter()
            .find_map(|hostgroup| self.rows.get(&(hostgroup, &member.address)).copied())
    }

    /// The row whose attributes a writer inherits under `role_attributes`: the row of the member
    /// with the highest weight in the writer hostgroup.
    fn inherited(&self, domain: &'a Domain, hostgroup: HostgroupId) -> Option<&'a ServerRow> {
        match domain.policy.role_attributes {
            RoleAttributes::Own => None,
            RoleAttributes::Writer if hostgroup != domain.id.writer => None,
            RoleAttributes::Writer | RoleAttributes::Both => {
                let configured = domain
                    .members
                    .iter()
                    .filter(|member| member.hostgroup == domain.id.writer);
                self.row(configured.max_by_key(|member| member.weight)?, hostgroup)
            }
        }
    }

    /// Adds a server to the layout. An OFFLINE status that an operator gave the row wins over
    /// `out`.
    fn insert(
        &mut self,
        row: &'a ServerRow,
        attributes: &'a ServerRow,
        hostgroup: HostgroupId,
        out: Option<(ServerStatus, String)>,
    ) -> &mut Placed<'a> {
        let (status, trouble) = out
            .filter(|_| !row.is_offline())
            .map_or((row.status, None), |(status, why)| {
                (status, Some(why.into()))
            });
        let latency_us = self
            .conditions
            .observed(&row.address)
            .map_or(0, |seen| seen.local.latency_us);
        let placed = Placed {
            row,
            attributes,
            hostgroup,
            status,
            latency_us,
            trouble,
            probed_at: None,
        };
        let key = (hostgroup, &row.address);
        self.layout.servers.remove(&key);
        self.layout.servers.entry(key).or_insert(placed)
    }
}

#[cfg(test)]
mod tests;
