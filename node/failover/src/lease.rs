//! Route leases. A lease limits how long a node may rely on its writer without hearing from the
//! leader, and so how long the leader must wait between closing one writer and opening another.
//!
//! A node counts its lease from before it sent the request. The leader counts from the answer, and
//! adds a margin. So the node's lease ends first, whatever the two clocks show. One renewal covers
//! all domains, and each domain has its own lease time.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use quorumsql_runtime::Effective;
use quorumsql_servers::fence::{BootTime, Fence, FenceScope};
use quorumsql_topology::{Domain, MinorityPolicy};

/// A node's last granted request for a route lease.
#[derive(Clone, Copy, Debug, serde::Serialize, serde::Deserialize)]
pub struct Renewal {
    /// When the request was sent, as [`BootTime`].
    pub(super) sent: Duration,
    /// The time since a quorum last confirmed the leader. Another leader may have been elected
    /// meanwhile, so this time is taken off the lease.
    pub(super) confirmed_ago: Duration,
}

impl Renewal {
    /// The part of each lease that has passed.
    pub(super) fn age(self) -> Duration {
        BootTime(self.sent).elapsed() + self.confirmed_ago
    }

    /// The end of a lease of this length.
    pub(super) fn end(self, lease: Duration) -> BootTime {
        BootTime(self.sent + lease.saturating_sub(self.confirmed_ago))
    }
}

/// The domains in which a lease counts. A local override that names a domain's writer takes the
/// place of the lease.
pub(super) fn leased_domains(effective: &Effective) -> impl Iterator<Item = &Domain> {
    let is_overruled = |domain: &Domain| {
        effective
            .overrides
            .iter()
            .any(|local| local.change.names_writer_of(domain))
    };
    effective
        .committed
        .domains
        .iter()
        .filter(move |domain| !is_overruled(domain))
}

/// The fences for the data plane to enforce.
pub(super) fn fences(effective: &Effective, renewal: Option<Renewal>) -> Vec<Fence> {
    leased_domains(effective)
        .filter_map(|domain| fence(domain, renewal))
        .collect()
}

/// The fence of one domain; `None` if the domain's policy is to serve without a lease. Under the
/// default, `serve_last_known`, it is `writer_proof` that holds back writes after the lease.
fn fence(domain: &Domain, renewal: Option<Renewal>) -> Option<Fence> {
    let scope = match domain.policy.minority {
        MinorityPolicy::ServeLastKnown | MinorityPolicy::ServeUnproven => return None,
        MinorityPolicy::FenceWrites => FenceScope::Writes,
        MinorityPolicy::FenceAll => FenceScope::All,
    };
    Some(Fence {
        protocol: domain.id.protocol,
        writer: domain.id.writer,
        hostgroups: domain.hostgroups(),
        scope,
        renewed: renewal.map(|renewal| BootTime(renewal.sent)),
        lease: domain
            .policy
            .route_lease
            .saturating_sub(renewal.map_or(Duration::ZERO, |renewal| renewal.confirmed_ago)),
    })
}

/// The time by which the leader knows that a `lease` has ended which it has `granted`.
pub(super) fn end(granted: Instant, lease: Duration) -> Instant {
    let margin = (lease / 20).max(Duration::from_millis(50));
    granted + lease + margin
}

/// The leader's record of the leases that nodes may have, by node id. A node that is removed from
/// the cluster keeps its lease.
#[derive(Debug)]
pub(super) struct Grants(BTreeMap<u64, Grant>);

#[derive(Debug)]
struct Grant {
    at: Instant,
    /// Index of the state by which the node routes.
    in_force: u64,
}

impl Grants {
    /// A new leader assumes that its predecessor renewed every member's lease at the last moment.
    pub(super) fn new(members: &[u64], elected: Instant) -> Self {
        Self(
            members
                .iter()
                .map(|node| {
                    (
                        *node,
                        Grant {
                            at: elected,
                            in_force: 0,
                        },
                    )
                })
                .collect(),
        )
    }

    /// Records the index that `node` has in force, and renews the node's lease if that index has
    /// reached `newest`.
    pub(super) fn renew(&mut self, node: u64, in_force: u64, newest: u64, now: Instant) -> bool {
        if in_force >= newest {
            self.0.insert(node, Grant { at: now, in_force });
        } else if let Some(grant) = self.0.get_mut(&node) {
            grant.in_force = in_force;
        }
        in_force >= newest
    }

    /// Whether `node` is known to route without the writer that was closed at `closed_index`.
    pub(super) fn has_obeyed(&self, node: u64, closed_index: u64) -> bool {
        (self.0.get(&node)).is_some_and(|grant| grant.in_force >= closed_index)
    }

    /// The time until which some node may write to the writer that was closed at `closed_index`;
    /// `None` once no node can.
    pub(super) fn outstanding(
        &self,
        closed_index: u64,
        lease: Duration,
        now: Instant,
    ) -> Option<Instant> {
        let unaware = self
            .0
            .values()
            .filter(|grant| grant.in_force < closed_index);
        unaware
            .map(|grant| end(grant.at, lease))
            .max()
            .filter(|end| *end > now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LEASE: Duration = Duration::from_secs(3);
    const CLOSE: u64 = 40;

    #[test]
    fn a_lease_ends_first_on_a_node_whose_clock_is_four_percent_slower() {
        let mut grants = Grants(BTreeMap::new());
        let now = Instant::now();
        // The worst case: the request took no time.
        assert!(grants.renew(1, CLOSE - 1, CLOSE - 1, now));
        for lease in (500..=60_000).map(Duration::from_millis) {
            assert!(
                grants
                    .outstanding(CLOSE, lease, now + lease.div_f64(0.96))
                    .is_some(),
                "{lease:?}"
            );
        }
    }

    #[test]
    fn a_new_holder_waits_for_a_silent_node_from_its_election_and_not_at_all_if_all_acknowledge() {
        let elected = Instant::now();
        let at = |ms| elected + Duration::from_millis(ms);
        let mut grants = Grants::new(&[1, 2, 3], elected);
        assert!(grants.renew(1, CLOSE, CLOSE, at(700)) && grants.renew(2, CLOSE, CLOSE, at(700)));
        assert_eq!(grants.outstanding(CLOSE, LEASE, at(3149)), Some(at(3150)));
        assert_eq!(grants.outstanding(CLOSE, LEASE, at(3150)), None);

        assert!(
            !grants.renew(3, CLOSE - 1, CLOSE, at(800)),
            "a node that lags gets no lease"
        );
        assert_eq!(grants.outstanding(CLOSE, LEASE, at(800)), Some(at(3150)));
        assert!(!grants.renew(3, CLOSE, CLOSE + 1, at(900)));
        assert_eq!(
            grants.outstanding(CLOSE, LEASE, at(900)),
            None,
            "it knows of the close"
        );
    }
}
