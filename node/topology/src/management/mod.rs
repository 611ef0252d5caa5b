//! Decides whether this cluster manages a domain's servers, or leaves them to another cluster.
//!
//! Two clusters share no log, so they meet on the servers. Each leader keeps a session on every
//! server, which shows whether its cluster *claims* that server or only watches it.
//!
//! 1. No executor works on a server that another cluster claims.
//! 2. A cluster claims only servers that no other cluster claims, so the incumbent keeps its own.
//!    The exception is `FAILOVER TAKE OVER`, after which the incumbent lets go by this same rule.
//! 3. A cluster gives up the whole domain when another claims the writer, or half of the servers
//!    that answer. A single wrong row therefore stops no domain.
//! 4. A claim lapses during an election. So a cluster that may be a copy, or has given the domain
//!    up, first needs [`WATCH_TIME`] without any claim, on enough servers.
//!
//! A claim counts only if the session's account could change replication anyway. MySQL and MariaDB
//! do not show another account's privileges, so any user could forge such a *stranger's* claim. It
//! keeps a cluster from beginning to manage, and never stops a cluster that already does.

mod alerts;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use quorumsql_types::ServerAddress;

/// How long no other executor must have been active. This outlasts an election, and the restart of
/// a cluster's only node.
pub const WATCH_TIME: Duration = Duration::from_secs(20);
/// A session that has been idle for this long may belong to a dead host, and proves nothing.
pub const MAX_IDLE: Duration = Duration::from_secs(10);
/// MySQL shows idle times in whole seconds.
const IDLE_PRECISION: Duration = Duration::from_secs(1);

/// A cluster's relation to the servers of a managed domain.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Management {
    /// The cluster was restored or forced, and has not managed the domain yet.
    Watching,
    /// The cluster has left the domain to another cluster.
    Yielded,
    /// The executor runs.
    Managing,
    /// The executor runs since a `FAILOVER TAKE OVER`.
    TakenOver,
}

impl Management {
    /// Whether the executor runs.
    pub fn is_active(self) -> bool {
        matches!(self, Self::Managing | Self::TakenOver)
    }
}

crate::words! {
    /// What a session says about its cluster.
    Mark {
        Claims = "claims",
        Watches = "watches",
        /// MySQL and MariaDB: a session of another account claims the server.
        Stranger = "stranger",
    }
}

/// A recently active session of an executor that is not known to be this cluster's.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ForeignSession {
    /// What the session says about its cluster.
    pub mark: Mark,
    /// The client's address as the server sees it, or the session's id if the server hides that.
    pub host: String,
    /// The time since the session's last statement; below [`MAX_IDLE`].
    pub idle: Duration,
}

/// The result of looking at one server.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Look {
    /// The server has listed these sessions.
    Sessions(Vec<ForeignSession>),
    /// Nothing listens on the server's port, so no executor works there.
    Stopped,
    /// The server has not answered, or has refused the account.
    Unknown,
}

/// One leader's observations of a domain's servers since its [`Management`] last changed.
#[derive(Debug)]
pub struct Watch {
    management: Management,
    began: Instant,
    servers: BTreeMap<ServerAddress, Observed>,
    /// When another executor was last active on any server.
    rival_at: Option<Instant>,
    /// The cluster has never worked on the servers, and has not yet seen that they are free.
    is_newcomer: bool,
    /// A stranger has claimed a server. It would not let go after an absence, so only an operator
    /// ends the watch.
    has_met_stranger: bool,
}

#[derive(Debug, Default)]
struct Observed {
    /// Since when the server has answered every look.
    answers_since: Option<Instant>,
    is_stopped: bool,
    /// The sessions of the last look that count as evidence.
    sessions: Vec<ForeignSession>,
}

impl Observed {
    fn has(&self, mark: Mark) -> bool {
        self.sessions.iter().any(|session| session.mark == mark)
    }
}

impl Watch {
    /// Begins without observations.
    pub fn new(management: Management, now: Instant) -> Self {
        Self {
            management,
            began: now,
            servers: BTreeMap::new(),
            rival_at: None,
            is_newcomer: false,
            has_met_stranger: false,
        }
    }

    /// Like [`Self::new`], for a cluster that is about to manage the servers for the first time.
    pub fn of_newcomer(now: Instant) -> Self {
        Self {
            is_newcomer: true,
            ..Self::new(Management::Managing, now)
        }
    }

    /// Whether a stranger's claim would still keep this cluster from the servers.
    pub fn is_newcomer(&self) -> bool {
        self.is_newcomer
    }

    /// Whether this cluster is a newcomer, and must leave the domain to a stranger.
    pub fn is_preempted(&self) -> bool {
        self.is_newcomer && self.has_met_stranger
    }

    /// The state under which the observations are judged.
    pub fn management(&self) -> Management {
        self.management
    }

    /// Takes one look at each of the domain's servers.
    pub fn observe(
        &mut self,
        looks: impl IntoIterator<Item = (ServerAddress, Look)>,
        now: Instant,
    ) {
        let mut before = std::mem::take(&mut self.servers);
        for (server, look) in looks {
            let mut observed = before.remove(&server).unwrap_or_default();
            observed.is_stopped = look == Look::Stopped;
            if let Look::Sessions(sessions) = look {
                observed.answers_since.get_or_insert(now);
                observed.sessions = sessions;
            } else {
                observed.answers_since = None;
                observed.sessions.clear();
            }
            if self.management == Management::Watching {
                // The last statements of the cluster that has just been lost are no sign of life.
                observed
                    .sessions
                    .retain(|session| session.idle + IDLE_PRECISION < now - self.began);
            }
            let rivals = observed
                .sessions
                .iter()
                .filter(|session| session.mark != Mark::Watches);
            self.rival_at = rivals
                .map(|session| now - session.idle)
                .chain(self.rival_at)
                .max();
            self.has_met_stranger |= observed.has(Mark::Stranger);
            self.servers.insert(server, observed);
        }
        if !self.has_met_stranger && self.do_enough_answer(Duration::ZERO, now) {
            self.is_newcomer = false;
        }
    }

    /// The servers that another cluster claims.
    pub fn claimed(&self) -> impl Iterator<Item = &ServerAddress> {
        let claimed = self
            .servers
            .iter()
            .filter(|(_, server)| server.has(Mark::Claims));
        claimed.map(|(address, _)| address)
    }

    /// The state that the cluster must change to, if any.
    pub fn next(&self, writer: Option<&ServerAddress>, now: Instant) -> Option<Management> {
        match self.management {
            Management::Watching if self.rival_at.is_some() => Some(Management::Yielded),
            Management::Watching | Management::Yielded => {
                let is_quiet = self.rival_at.is_none_or(|at| now - at >= WATCH_TIME);
                let is_free = is_quiet && !self.has_met_stranger;
                (is_free && self.do_enough_answer(WATCH_TIME, now)).then_some(Management::Managing)
            }
            Management::Managing | Management::TakenOver => {
                self.is_displaced(writer).then_some(Management::Yielded)
            }
        }
    }

    fn count(&self, is_counted: impl Fn(&Observed) -> bool) -> usize {
        self.servers
            .values()
            .filter(|server| is_counted(server))
            .count()
    }

    /// Whether most of the servers that may be running have answered for `time`. Another executor
    /// could otherwise work on the far side of a partition.
    fn do_enough_answer(&self, time: Duration, now: Instant) -> bool {
        let answering =
            self.count(|server| server.answers_since.is_some_and(|at| now - at >= time));
        2 * answering > self.count(|server| !server.is_stopped)
    }

    fn is_displaced(&self, writer: Option<&ServerAddress>) -> bool {
        let answering = self.count(|server| server.answers_since.is_some());
        let claimed = self.claimed().count();
        let has_lost_half = claimed > 0 && 2 * claimed >= answering;
        let has_lost_writer = self.claimed().any(|server| Some(server) == writer);
        has_lost_half || has_lost_writer || self.is_preempted()
    }
}
