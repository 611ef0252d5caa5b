//! The database server that a source is read from.
//!
//! An address may be a load balancer, or a server that has restarted. So each connection asks which
//! *machine* it has reached (`question`). `locator` knows where each machine is, and asks the data
//! plane for it by name. The [`Reader`] chooses one. This file compares machines, and is pure.

mod locator;
mod question;
mod reader;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

pub(crate) use self::reader::{Choice, ReadError, Reader};

/// Commits are not quite in the order of their times, and the times are rounded.
const COMMIT_MARGIN_S: i64 = 1;

/// One run of one database server, and its state at one moment. The cursor stores a machine.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Machine {
    /// A hash of what tells the server from others.
    server: u64,
    /// A hash of what changes when the server restarts or recovers from a crash.
    run: u64,
    /// MySQL's `server_id`.
    server_id: u32,
    role: Role,
    history: History,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
enum Role {
    /// The server takes writes.
    #[default]
    Primary,
    /// A replica that may have more to apply.
    Replica,
    /// A PostgreSQL standby that has replayed all that its primary has sent.
    Current,
    /// A PostgreSQL standby that streams from no server.
    Detached,
}

/// How far a machine has come.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
enum History {
    #[default]
    Unknown,
    /// PostgreSQL. An ordinary account cannot see a standby's timeline, so `lsn` never proves that
    /// a machine has another's data.
    Wal {
        system: String,
        lsn: u64,
        /// The time of the last commit that a standby has replayed; a primary's clock.
        commit_s: Option<i64>,
    },
    /// The transactions of each origin: MariaDB's last sequence number, or MySQL's count.
    Gtids(Vec<(Origin, u64)>),
}

/// MariaDB's domain and server id; for MySQL, a hash of the server's UUID and 0.
type Origin = (u32, u32);

impl Machine {
    /// Equal for two states of the same machine.
    pub(crate) fn id(&self) -> (u64, u64) {
        (self.server, self.run)
    }

    pub(crate) fn is_replica(&self) -> bool {
        self.role != Role::Primary
    }

    /// Makes the stored form small.
    pub(crate) fn forget_history(&mut self) {
        self.history = History::Unknown;
    }

    /// Whether this is a later state of the machine `former`.
    pub(crate) fn continues(&self, former: &Self) -> bool {
        self.id() == former.id() && !self.has_less_than(former)
    }

    /// Whether GTIDs prove that this machine has every transaction of `former`. A server that has
    /// restarted may have given the numbers of lost transactions to new ones.
    pub(crate) fn has_all_of(&self, former: &Self) -> bool {
        let both = (&self.history, &former.history);
        self.server != former.server
            && matches!(both, (History::Gtids(own), History::Gtids(other)) if !exceeds(other, own))
    }

    /// Whether this machine is a replica that has yet to apply what `former` had. Writes that a
    /// primary lacks, or a replica that has later ones, are lost instead.
    fn lags_behind(&self, former: &Self) -> bool {
        let has_later_writes = match (&self.history, &former.history) {
            (History::Gtids(own), History::Gtids(other)) => exceeds(own, other),
            _ => self.has_later_commit_than(former),
        };
        matches!(self.role, Role::Replica | Role::Detached)
            && self.has_less_than(former)
            && !has_later_writes
    }

    /// Whether any machine could be found to have newer data.
    fn can_be_overtaken(&self) -> bool {
        match self.history {
            History::Unknown => false,
            History::Wal { .. } => self.is_replica(),
            History::Gtids(_) => true,
        }
    }

    /// Whether `rival` has newer data. Two machines never overtake each other.
    fn is_overtaken_by(&self, rival: &Self) -> bool {
        let has_gtids = matches!(self.history, History::Gtids(_));
        match (self.role, rival.role) {
            // A MySQL replica may be writable. The positions of two PostgreSQL primaries are
            // unrelated.
            (Role::Primary, Role::Primary) => has_gtids && self.has_less_than(rival),
            (Role::Primary, _) => false,
            // A standby that was ahead of the promoted one cannot follow it.
            (Role::Detached, Role::Primary) => {
                self.has_less_than(rival) || rival.has_less_than(self)
            }
            // A replica that has kept lost writes may have more transactions, but lacks the new ones.
            (_, Role::Primary) => self.has_less_than(rival) || self.lacks_newest_of(rival),
            _ => {
                rival.has_later_commit_than(self)
                    || self.has_less_than(rival) && !self.has_later_commit_than(rival)
            }
        }
    }

    /// A number that grows with each transaction, and is equal on replicas with the same data.
    fn progress(&self) -> Option<u64> {
        match &self.history {
            History::Unknown => None,
            History::Wal { lsn, .. } => Some(*lsn),
            History::Gtids(counts) => {
                let mut domains = BTreeMap::new();
                for ((domain, _), count) in counts {
                    let last = domains.entry(domain).or_insert(0);
                    *last = (*count).max(*last);
                }
                Some(domains.into_values().fold(0, u64::saturating_add))
            }
        }
    }

    fn has_less_than(&self, other: &Self) -> bool {
        // The WAL positions of two clusters say nothing about each other.
        let is_unrelated = matches!(
            (&self.history, &other.history),
            (History::Wal { system: own, .. }, History::Wal { system, .. }) if own != system
        );
        let both = self.progress().zip(other.progress());
        both.is_some_and(|(own, other)| own < other) && !is_unrelated
    }

    /// Whether GTIDs prove that this machine lacks the newest transaction of one of `other`'s
    /// domains. Older origins prove nothing: a MariaDB replica that began with a backup omits them.
    fn lacks_newest_of(&self, other: &Self) -> bool {
        let (History::Gtids(own), History::Gtids(other)) = (&self.history, &other.history) else {
            return false;
        };
        other.iter().any(|(origin, last)| {
            let is_later = |((domain, _), n): &(Origin, u64)| *domain == origin.0 && n > last;
            *last > count(own, *origin) && !other.iter().any(is_later)
        })
    }

    fn has_later_commit_than(&self, other: &Self) -> bool {
        let commit_s = |machine: &Self| match machine.history {
            History::Wal { commit_s, .. } => commit_s,
            History::Unknown | History::Gtids(_) => None,
        };
        let both = commit_s(self).zip(commit_s(other));
        both.is_some_and(|(own, other)| own.saturating_sub(other) > COMMIT_MARGIN_S)
    }
}

fn count(counts: &[(Origin, u64)], origin: Origin) -> u64 {
    let found = counts.iter().find(|(known, _)| *known == origin);
    found.map_or(0, |(_, count)| *count)
}

/// Whether `own` has a transaction that `other` lacks.
fn exceeds(own: &[(Origin, u64)], other: &[(Origin, u64)]) -> bool {
    own.iter().any(|(origin, own)| *own > count(other, *origin))
}
