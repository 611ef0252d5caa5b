//! The servers' own proof that a writer is still the writer, for a node that hears no leader.
//!
//! **In a managed domain, a member serves a `strong` read or acknowledges a write only while no
//! other writer has been opened without `FORCE`.** Synchronous replication does not ensure that,
//! because a write that changes nothing waits for no replica.
//!
//! 1. A node does either while it has a route lease, or for [`TESTIMONY_TIME`] after the
//!    servers have said one of two things.
//! 2. Either a replica that can confirm the writer's commits still follows the writer. That replica
//!    is an acker, and step `promote` begins only when no acker follows the old writer. The node's
//!    own list of ackers may be outdated, so the servers also say which replicas can confirm.
//! 3. Or the writer waits for no replica. The domain is then unprotected, and nothing is promoted.
//!    A MySQL or MariaDB server also stops waiting by a restart, which proves nothing.
//! 4. So all testimony for the old writer is older than step `promote`. The new writer is opened
//!    when every member has applied the close, or when the leases and that testimony have ended.
//!
//! Where another tool promotes, any replica that still receives from the writer testifies. That
//! tool waits for no node, so the proof only limits a loss to a few seconds, and not at all if a
//! replica is cut off together with the writer. A Galera cluster or a replication group testifies
//! by its own quorum.

use std::time::{Duration, Instant};

use quorumsql_types::ServerAddress;

use crate::{Domain, DomainMember, DomainState, MinorityPolicy, Role, ServerFacts};

/// How long the servers' answers count, from before they were asked. A promotion waits this long for
/// a silent node. No variable sets the time, because such a node would miss the change.
pub const TESTIMONY_TIME: Duration = Duration::from_millis(1500);

/// Allows for a node whose clock runs slower than the leader's.
const CLOCK_MARGIN: Duration = Duration::from_millis(75);

/// The semi-sync timeout that the executor sets, in milliseconds: 49 days, the most that every
/// platform takes. A server without this value has restarted since.
pub const SEMI_SYNC_TIMEOUT: &str = "4294967295";

/// What a server has said of itself in one probe.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Testimony {
    /// The server's role, identity and sources.
    pub facts: ServerFacts,
    /// The server's part in synchronous replication.
    pub synchrony: Synchrony,
}

/// A server's part in synchronous replication.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Synchrony {
    /// The server was not asked, does not tell, or is a replica that confirms no commit.
    Unknown,
    /// The server is a primary whose commits wait for no replica.
    WaitsForNone {
        /// MySQL and MariaDB: a restart may have ended the waiting.
        has_restarted: bool,
    },
    /// MySQL and MariaDB: the server is a primary that waits for any semi-synchronous replica.
    WaitsForAny,
    /// PostgreSQL: the server is a primary with this `synchronous_standby_names`.
    WaitsForNames(String),
    /// The server is a PostgreSQL standby or a semi-synchronous replica.
    Confirms,
}

/// Whether a writer of `domain` can be replaced and still acknowledge writes, and the operator
/// wants to prevent that. `facts` are those of the writer. Shared storage has only one writer.
pub fn may_be_replaced(domain: &Domain, facts: Option<&ServerFacts>) -> bool {
    domain.policy.minority != MinorityPolicy::ServeUnproven
        && domain.members.len() > 1
        && !domain.has_independent_writers()
        && domain.aurora.is_none()
        && !domain.shares_storage(facts)
}

/// The servers of a domain, as one node has heard them.
pub struct Witnesses<'a, Time> {
    /// The domain.
    pub domain: &'a Domain,
    /// The roles that the node knows.
    pub state: &'a DomainState,
    /// Gives a server's last testimony, and a time before the server was asked.
    pub testimony: &'a dyn Fn(&ServerAddress) -> Option<(Testimony, Time)>,
    /// Gives the name that the executor uses for a standby.
    pub standby_name: fn(&ServerAddress) -> String,
}

impl<Time: Ord> Witnesses<'_, Time> {
    /// The latest time at which the servers have proven that the writer was still the writer.
    pub fn writer_proven_at(&self) -> Option<Time> {
        if self.domain.kind.group().is_some() {
            self.quorum_at()
        } else if self.domain.is_managed() {
            self.confirmed_at()
        } else {
            self.followed_at()
        }
    }

    /// When a writer was last part of its group's majority. One writer is enough, because the node
    /// stops using the others by itself when they leave that majority.
    fn quorum_at(&self) -> Option<Time> {
        let has_quorum = |(testimony, _): &(Testimony, Time)| match &testimony.facts {
            ServerFacts::Galera(facts) => facts.primary,
            ServerFacts::Group(facts) => facts.is_viable(),
            ServerFacts::Mysql(_) | ServerFacts::Pgsql(_) => false,
        };
        let testimonies = self.state.writers().filter_map(self.testimony);
        testimonies.filter(has_quorum).map(|(_, at)| at).max()
    }

    /// When the writer last waited for no replica, or was followed by one for which it waits.
    fn confirmed_at(&self) -> Option<Time> {
        let writer = self.state.writers().next()?;
        let (Testimony { facts, synchrony }, writer_asked) = (self.testimony)(writer)?;
        let names = match synchrony {
            Synchrony::Unknown | Synchrony::Confirms => return None,
            Synchrony::WaitsForNone { has_restarted } => {
                let may_be_deposed = has_restarted && self.state.promotion.protected;
                return (!may_be_deposed).then_some(writer_asked);
            }
            Synchrony::WaitsForAny => None,
            Synchrony::WaitsForNames(names) => Some(names),
        };
        let confirms = |member: &DomainMember| {
            let (replica, asked) = (self.testimony)(&member.address)?;
            let is_awaited = (names.as_ref())
                .is_none_or(|names| names.contains(&(self.standby_name)(&member.address)));
            let confirms = is_awaited && replica.synchrony == Synchrony::Confirms;
            (confirms && self.follows(&replica.facts, writer, &facts)).then_some(asked)
        };
        let replica_asked = self.domain.members.iter().filter_map(confirms).max()?;
        Some(replica_asked.min(writer_asked))
    }

    /// When any replica last received from the writer. `None` once a reader has been promoted,
    /// because the other replicas may follow the old writer for a while.
    pub fn followed_at(&self) -> Option<Time> {
        let writer = self.state.writers().next()?;
        let is_writable = |facts: &ServerFacts| facts.read_only() == Some(false);
        let (own, _) = (self.testimony)(writer).filter(|(own, _)| is_writable(&own.facts))?;
        let mut latest: Option<Time> = None;
        for member in &self.domain.members {
            let testimony = (self.testimony)(&member.address);
            let Some((other, asked)) = testimony.filter(|_| member.address != *writer) else {
                continue;
            };
            if self.follows(&other.facts, writer, &own.facts) {
                latest = latest.max(Some(asked));
            } else if is_writable(&other.facts)
                && self.state.assignment(self.domain, member).role == Role::Reader
            {
                return None;
            }
        }
        latest
    }

    /// Whether a server with `facts` receives from `writer`, whose facts are `theirs`. Servers often
    /// know each other by other names than the nodes use, so identities count where there are any.
    fn follows(&self, facts: &ServerFacts, writer: &ServerAddress, theirs: &ServerFacts) -> bool {
        let mut sources = facts.sources().unwrap_or_default().iter();
        sources.any(|source| {
            let is_writer = match (facts, theirs) {
                // Each promotion begins a new timeline.
                (ServerFacts::Pgsql(own), ServerFacts::Pgsql(theirs))
                    if own.timeline.is_some() && theirs.timeline.is_some() =>
                {
                    own.timeline == theirs.timeline
                        && own.system_identifier == theirs.system_identifier
                }
                _ => source.is(writer, Some(theirs)),
            };
            // A replica, or the writer's successor, can pass the writer's timeline on.
            let is_other =
                |other: &DomainMember| other.address != *writer && source.is(&other.address, None);
            source.receiving && is_writer && !self.domain.members.iter().any(is_other)
        })
    }
}

/// The time by which the leader knows that all testimony from before `promoting_since` has ended.
pub(super) fn end(promoting_since: Instant) -> Instant {
    promoting_since + TESTIMONY_TIME + CLOCK_MARGIN
}
