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
//! Where another tool promotes, `followed` has the rule. A Galera cluster or a replication group
//! testifies by its own quorum. `gaps` says why the servers prove nothing.

mod followed;
mod gaps;

use std::time::{Duration, Instant};

use quorumsql_types::ServerAddress;

pub use self::followed::KnownMachines;
pub use self::gaps::ProofGap;
use crate::{
    Domain, DomainMember, DomainState, MinorityPolicy, Reason, ServerFacts, is_same_machine,
    is_source,
};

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
    /// The machine that has answered; `None` if the server does not tell.
    pub machine: Option<String>,
    /// The server's part in synchronous replication.
    pub synchrony: Synchrony,
}

impl Testimony {
    fn is_writable(&self) -> bool {
        self.facts.read_only() == Some(false)
    }

    fn is_same_machine(&self, other: &Self) -> bool {
        is_same_machine(self.machine.as_deref(), other.machine.as_deref())
    }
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
    /// The machines that the servers' names have led to.
    pub known: &'a KnownMachines,
    /// Gives the name that the executor uses for a standby.
    pub standby_name: fn(&ServerAddress) -> String,
}

/// The writer, and its last testimony.
struct Writer<'a, Time> {
    address: &'a ServerAddress,
    said: Testimony,
    asked: Time,
}

impl<Time: Ord + Copy> Witnesses<'_, Time> {
    /// The latest time at which the servers have proven that the writer was still the writer.
    pub fn writer_proven_at(&self) -> Option<Time> {
        if self.domain.kind.group().is_some() {
            self.quorum_at()
        } else if self.domain.is_managed() {
            self.confirmed_at()
        } else {
            self.followed_at().max(self.unpromoted_at())
        }
    }

    /// The servers that get the writes. Before the first decision, as with the monitor off, the
    /// rows name them.
    pub fn writers(&self) -> Vec<&ServerAddress> {
        if self.state.is_decided(self.domain) {
            return self.state.writers().collect();
        }
        let members = self.domain.members.iter();
        members
            .filter(|member| member.hostgroup == self.domain.id.writer && !member.disabled)
            .map(|member| &member.address)
            .collect()
    }

    /// The first writer that has last said that it takes writes.
    fn writer(&self) -> Option<Writer<'_, Time>> {
        self.writers().into_iter().find_map(|address| {
            let (said, asked) = (self.testimony)(address)?;
            said.is_writable().then_some(Writer {
                address,
                said,
                asked,
            })
        })
    }

    /// Whether `server` is a name of the writer's machine.
    fn leads_to(&self, writer: &Writer<'_, Time>, server: &ServerAddress) -> bool {
        server == writer.address
            || (self.testimony)(server).is_some_and(|(said, _)| said.is_same_machine(&writer.said))
    }

    /// The members of the writer's database cluster. The other side of a cutover has a primary of its
    /// own, which says nothing about a promotion on this side.
    fn members(&self) -> impl Iterator<Item = &DomainMember> {
        let members = self.domain.members.iter();
        members.filter(|member| {
            self.state.assignment(self.domain, member).reason != Reason::WrongCluster
        })
    }

    /// The members that do not lead to the writer's machine.
    fn others(&self, writer: &Writer<'_, Time>) -> impl Iterator<Item = &DomainMember> {
        (self.members()).filter(move |member| !self.leads_to(writer, &member.address))
    }

    /// When a writer was last part of its group's majority. One writer is enough, because the node
    /// stops using the others by itself when they leave that majority.
    fn quorum_at(&self) -> Option<Time> {
        let has_quorum = |(testimony, _): &(Testimony, Time)| match &testimony.facts {
            ServerFacts::Galera(facts) => facts.primary,
            ServerFacts::Group(facts) => facts.is_viable(),
            ServerFacts::Mysql(_) | ServerFacts::Pgsql(_) => false,
        };
        let testimonies = self.writers().into_iter().filter_map(self.testimony);
        testimonies.filter(has_quorum).map(|(_, at)| at).max()
    }

    /// When the writer last waited for no replica, or was followed by one for which it waits.
    fn confirmed_at(&self) -> Option<Time> {
        let address = *self.writers().first()?;
        let (said, asked) = (self.testimony)(address)?;
        let writer = Writer {
            address,
            said,
            asked,
        };
        let names = match &writer.said.synchrony {
            Synchrony::Unknown | Synchrony::Confirms => return None,
            Synchrony::WaitsForNone { has_restarted } => {
                let may_be_deposed = *has_restarted && self.state.promotion.protected;
                return (!may_be_deposed).then_some(writer.asked);
            }
            Synchrony::WaitsForAny => None,
            Synchrony::WaitsForNames(names) => Some(names),
        };
        let confirms = |member: &DomainMember| {
            let (replica, asked) = (self.testimony)(&member.address)?;
            let is_awaited = (names.as_ref())
                .is_none_or(|names| names.contains(&(self.standby_name)(&member.address)));
            let confirms = is_awaited && replica.synchrony == Synchrony::Confirms;
            (confirms && self.follows(&replica.facts, &writer)).then_some(asked)
        };
        let replica_asked = self.members().filter_map(confirms).max()?;
        Some(replica_asked.min(writer.asked))
    }

    /// Whether a server with `facts` receives from the writer itself.
    fn follows(&self, facts: &ServerFacts, writer: &Writer<'_, Time>) -> bool {
        facts
            .streams_from(writer.address, &writer.said.facts)
            // A replica, or the writer's successor, can pass the writer's timeline on.
            .any(|source| {
                !(self.others(writer)).any(|other| is_source(source, &other.address, None))
            })
    }
}

/// The time by which the leader knows that all testimony from before `promoting_since` has ended.
pub(super) fn end(promoting_since: Instant) -> Instant {
    promoting_since + TESTIMONY_TIME + CLOCK_MARGIN
}
