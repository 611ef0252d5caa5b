//! The facts that decide whether one server could follow another: one trait, with SQL and rules for
//! each protocol.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use quorumsql_config::ServerAddress;
use quorumsql_replication::{ExecutorError, Server};
use quorumsql_topology::promotion::{Fitness, Harm, Obstacle, ReplicationOption};

use crate::parity::Settings;

/// The verifier's work on one server. Nothing here changes the server.
pub(crate) trait Profiled: Server {
    /// The server's access rules, settings and version.
    type Facts;

    /// Reads the server's profile. `earlier` is the result of the previous call.
    async fn profile(
        &mut self,
        earlier: Option<&Profile<Self::Facts>>,
    ) -> Result<Profile<Self::Facts>, ExecutorError>;

    /// The databases for a login of `user`, the likeliest first, with those in `used` marked as
    /// used. `None` if a login needs no database.
    async fn databases(
        &mut self,
        user: &str,
        used: &[String],
    ) -> Result<Option<Vec<Database>>, ExecutorError>;

    /// Records in `pair` why the follower could not replicate from the candidate, and which checks
    /// have no result.
    fn judge(pair: &mut Pair<'_, Self::Facts>);
}

/// A database that a user may connect to.
pub(crate) struct Database {
    pub(crate) name: String,
    /// The user has been seen in the database.
    pub(crate) is_used: bool,
}

/// One server, as the verifier last saw it.
pub(crate) struct Profile<F> {
    pub(crate) epoch: Epoch,
    pub(crate) settings: Settings,
    pub(crate) facts: F,
}

/// A period in which a server is likely to answer a login in the same way. A refused login is
/// tried again in the next period.
#[derive(Clone, Default)]
pub(crate) struct Epoch {
    /// Changes with MySQL's account statements, and with PostgreSQL's reloads.
    pub(crate) stamp: String,
    /// A moment just before the server's start.
    pub(crate) started: Option<Instant>,
}

impl Epoch {
    /// `asked_at` is a moment before the server gave its `uptime`, in whole seconds.
    pub(crate) fn new(stamp: String, uptime: u32, asked_at: Instant) -> Self {
        // The extra second covers the rounding of `uptime`.
        let started = asked_at.checked_sub(Duration::from_secs(u64::from(uptime) + 1));
        Self { stamp, started }
    }
}

/// A server with its facts.
pub(crate) struct Member<'a, F> {
    pub(crate) address: &'a ServerAddress,
    pub(crate) facts: &'a F,
}

// A derived implementation would demand `F: Copy`.
impl<F> Copy for Member<'_, F> {}

impl<F> Clone for Member<'_, F> {
    fn clone(&self) -> Self {
        *self
    }
}

/// A server that may become the writer, and another that would then follow it.
pub(crate) struct Pair<'a, F> {
    pub(crate) candidate: Member<'a, F>,
    pub(crate) follower: Member<'a, F>,
    /// The last profile of each server, also of those that no longer answer.
    pub(crate) profiles: &'a BTreeMap<ServerAddress, Profile<F>>,
    /// The IP address at which this node reaches the follower.
    pub(crate) follower_ip: Option<IpAddr>,
    /// The domain's `replication_options`.
    pub(crate) options: &'a [ReplicationOption],
    /// The candidate's findings.
    pub(crate) fitness: &'a mut Fitness,
}

impl<'a, F> Pair<'a, F> {
    /// The value of an option in `replication_options`.
    pub(crate) fn option(&self, name: &str) -> Option<&'a str> {
        let found = self.options.iter().find(|option| option.name == name);
        found.map(|option| option.value.as_str())
    }

    /// Records that the follower could not replicate. `fault` and `remedy` concern `server`.
    pub(crate) fn cannot_follow(
        &mut self,
        server: &ServerAddress,
        fault: &str,
        remedy: impl Into<String>,
    ) {
        let candidate = self.candidate.address;
        let follower = self.follower.address;
        self.fitness.obstacles.push(Obstacle {
            cause: Harm::Strands(follower.clone()),
            server: server.clone(),
            problem: format!("{fault}, so {follower} could not follow {candidate}"),
            remedy: remedy.into(),
        });
    }

    /// Records that `what` could not be checked.
    pub(crate) fn unverified(&mut self, what: &str, why: &str) {
        self.fitness.unverified.push(format!("{what} ({why})"));
    }
}

/// Whether `address` is in the network with this mask.
pub(crate) fn is_in_network(address: IpAddr, network: IpAddr, mask: IpAddr) -> bool {
    match (address, network, mask) {
        (IpAddr::V4(address), IpAddr::V4(network), IpAddr::V4(mask)) => {
            address & mask == network & mask
        }
        (IpAddr::V6(address), IpAddr::V6(network), IpAddr::V6(mask)) => {
            address & mask == network & mask
        }
        _ => false,
    }
}
