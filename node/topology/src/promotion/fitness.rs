//! Judges whether a server could work as the writer: whether it can run the database, whether
//! accounts can log in there, and whether the other servers could follow it.
//!
//! The evidence can be outdated or wrong, so it only ranks the targets of a failover. A switchover
//! can wait, and is refused.

use std::collections::BTreeSet;

use quorumsql_types::ServerAddress;

use super::Situation;
use super::diagnosis::{Upstream, diagnose};

/// The evidence about one server as the next writer.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Fitness {
    /// The faults that would show after the server's promotion.
    pub obstacles: Vec<Obstacle>,
    /// The checks without a result, each as a phrase that can be read alone.
    pub unverified: Vec<String>,
    /// The first unlogged tables of a PostgreSQL writer.
    pub unlogged_tables: Vec<String>,
    /// The one piece of evidence that can refuse a failover; see `defects`.
    pub collations: super::Collations,
}

/// A fault that would show after a server's promotion.
pub type Obstacle = crate::Finding<Harm>;

/// The consequence of an [`Obstacle`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Harm {
    /// The server's host lacks a library or a locale that the database uses.
    CannotRun,
    /// The executor or a user could not log in.
    LocksOut,
    /// This server could not replicate.
    Strands(ServerAddress),
    /// This server's replication could stop later, as with a source of a newer version.
    Endangers(ServerAddress),
    /// The server has other defaults than the writer, so a statement could have another effect.
    Differs,
}

impl Harm {
    fn follower(&self) -> Option<&ServerAddress> {
        match self {
            Self::CannotRun | Self::LocksOut | Self::Differs => None,
            Self::Strands(server) | Self::Endangers(server) => Some(server),
        }
    }
}

impl Fitness {
    /// Whether the server is known to be unable to run the database.
    pub(super) fn cannot_run(&self) -> bool {
        self.obstacles
            .iter()
            .any(|one| one.cause == Harm::CannotRun)
    }

    /// Whether `follower` is known to be unable to replicate from this server.
    pub(super) fn strands(&self, follower: &ServerAddress) -> bool {
        (self.obstacles.iter()).any(|one| matches!(&one.cause, Harm::Strands(it) if it == follower))
    }
}

/// The obstacles of `target`, without those of followers that are away or left alone.
pub(super) fn obstacles<'a>(
    situation: &Situation<'a>,
    target: &ServerAddress,
) -> Vec<&'a Obstacle> {
    let counts = |follower: &ServerAddress| {
        situation.answer(follower).is_some() && situation.exemption(follower).is_none()
    };
    let own = situation.answer(target).into_iter();
    own.flat_map(|own| &own.fitness.obstacles)
        .filter(|one| one.cause.follower().is_none_or(counts))
        .collect()
}

/// The obstacles that would stop writes on `target`. `lost` is an old writer that could not confirm
/// the target's commits.
pub(super) fn fatal_obstacles<'a>(
    situation: &Situation<'a>,
    target: &ServerAddress,
    lost: Option<&ServerAddress>,
) -> Vec<&'a Obstacle> {
    let could_confirm = |server: &ServerAddress| {
        let is_replica = situation.answer(server).is_some_and(|own| !own.is_writable);
        let is_writer = situation.state.writers().any(|writer| writer == server);
        let is_available = server != target && Some(server) != lost;
        let is_fit = situation.objection(server).is_none()
            && diagnose(situation, server, Upstream::NextWriter).is_none();
        is_available && (is_replica || is_writer) && is_fit
    };
    let own = situation.answer(target);
    let mut confirmers = situation.members().filter(|server| could_confirm(server));
    let commits_wait = situation.domain.policy.min_copies > 1
        && confirmers.all(|server| own.is_some_and(|own| own.fitness.strands(server)));
    let mut found = obstacles(situation, target);
    found.retain(|one| match &one.cause {
        Harm::CannotRun | Harm::LocksOut => true,
        Harm::Strands(follower) => commits_wait && could_confirm(follower),
        Harm::Endangers(_) | Harm::Differs => false,
    });
    found
}

/// The damage of a failover to one target, ordered from none to the worst.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Damage {
    commits_wait: bool,
    locked_out: usize,
    stranded: usize,
    endangered: usize,
    differs: bool,
}

/// The damage that the promotion of `target` would do.
pub(super) fn damage(situation: &Situation<'_>, target: &ServerAddress) -> Damage {
    let old = situation.promotion().old_writer.as_ref();
    let fatal = fatal_obstacles(situation, target, old);
    let mut locked_out = 0;
    let mut stranded = BTreeSet::new();
    let mut endangered = BTreeSet::new();
    let mut differs = false;
    for obstacle in obstacles(situation, target) {
        match &obstacle.cause {
            Harm::LocksOut => locked_out += 1,
            Harm::Strands(follower) => stranded.extend([follower]),
            Harm::Endangers(follower) => endangered.extend([follower]),
            Harm::Differs => differs = true,
            // `choice::rank` puts this before all damage.
            Harm::CannotRun => {}
        }
    }
    Damage {
        commits_wait: fatal
            .iter()
            .any(|one| matches!(one.cause, Harm::Strands(_))),
        locked_out,
        stranded: stranded.len(),
        endangered: endangered.len(),
        differs,
    }
}
