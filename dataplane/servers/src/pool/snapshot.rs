//! What one worker derives from the configuration and from where servers stand. A statement takes one snapshot of the configuration
//! and keeps it to its end; the pool takes the newest candidates at each attempt.

use std::cell::OnceCell;
use std::ops::Deref;
use std::sync::Arc;
use std::time::Instant;

use super::pick::is_candidate;
use super::{ServerRow, ServerRows};
use crate::config::{ANY_NAME, HostgroupId, Placement, Protocol, RuntimeConfig, Server, Variables};
use crate::logins::accounts::StandIns;
use crate::logins::lookup::pass_through;
use crate::logins::{Account, Secret};

/// A configuration as this worker uses it; derefs to it. Held behind an `Rc`, so that no reference count is shared among
/// workers per statement.
#[derive(Debug)]
pub struct Snapshot {
    config: Arc<RuntimeConfig>,
    /// Made for the first login.
    stand_ins: [OnceCell<StandIns>; 2],
}

/// A server of a hostgroup with what all workers share of it.
#[derive(Debug)]
pub struct Candidate {
    /// The row as it stands.
    pub server: Arc<Server>,
    /// Limits, health and counters.
    pub row: Arc<ServerRow>,
    /// Whether new work may go there.
    pub open: bool,
}

/// A placement as one worker uses it: MySQL's and PostgreSQL's servers in the order of their hostgroups.
#[derive(Debug, Default)]
pub struct Candidates([Vec<Candidate>; 2]);

impl Candidate {
    /// Whether new work may go there, also by a placement that this worker has not seen yet.
    pub(crate) fn is_open(&self) -> bool {
        self.open && self.row.is_online()
    }

    /// Whether it is open and not shunned.
    pub(crate) fn takes_work(&self) -> bool {
        self.is_open() && !self.row.health.is_shunned()
    }

    /// Whether this data plane has not shunned it, or takes it back now.
    pub(super) fn is_healthy(&self, variables: &Variables) -> bool {
        !self.row.health.is_shunned() || self.row.health.try_recover(Instant::now(), variables)
    }
}

impl Candidates {
    pub(super) fn new(placement: &Placement, rows: &ServerRows) -> Self {
        Self([Protocol::Mysql, Protocol::Pgsql].map(|protocol| {
            let candidate = |server: &Arc<Server>| Candidate {
                server: Arc::clone(server),
                row: rows.row(protocol, server),
                open: is_candidate(server),
            };
            placement.servers(protocol).iter().map(candidate).collect()
        }))
    }

    /// All servers of a protocol.
    #[must_use]
    pub fn all(&self, protocol: Protocol) -> &[Candidate] {
        &self.0[protocol.index()]
    }

    /// The servers of a hostgroup; none if there is no such hostgroup.
    #[must_use]
    pub fn of(&self, protocol: Protocol, hostgroup: HostgroupId) -> &[Candidate] {
        let all = self.all(protocol);
        let start = all.partition_point(|candidate| candidate.server.hostgroup < hostgroup);
        let count =
            all[start..].partition_point(|candidate| candidate.server.hostgroup == hostgroup);
        &all[start..start + count]
    }
}

impl Snapshot {
    pub(super) fn new(config: Arc<RuntimeConfig>) -> Self {
        Self {
            config,
            stand_ins: Default::default(),
        }
    }

    /// The account behind a name, be it a user's or not.
    pub(crate) fn account(&self, protocol: Protocol, name: &str, secret: &Secret) -> Account {
        let side = self.side(protocol);
        let users = &side.users;
        // For those who exist too, so that the first login under a configuration takes as long for all.
        let stand_ins =
            self.stand_ins[protocol.index()].get_or_init(|| StandIns::among(users, secret));
        if protocol == Protocol::Mysql
            && let Some(account) = pass_through::account(side, name)
        {
            return account;
        }
        match users.get(name).filter(|_| name != ANY_NAME) {
            Some(user) => Account {
                user: Arc::clone(user),
                exists: true,
                lookup: None,
            },
            None => stand_ins.account(protocol, side.accounts.settings.method, name, secret),
        }
    }

    /// The account that `name` would have if it were no user's.
    pub(crate) fn stand_in(&self, protocol: Protocol, name: &str, secret: &Secret) -> Account {
        let among = || StandIns::among(&self.side(protocol).users, secret);
        let stand_ins = self.stand_ins[protocol.index()].get_or_init(among);
        let method = self.side(protocol).accounts.settings.method;
        stand_ins.account(protocol, method, name, secret)
    }

    /// One protocol's variables. Borrow them from the snapshot on the query path: a clone of the `Arc` behind them writes to
    /// memory that all workers share.
    #[must_use]
    pub fn variables(&self, protocol: Protocol) -> &Variables {
        &self.config.side(protocol).variables
    }
}

impl Deref for Snapshot {
    type Target = RuntimeConfig;

    fn deref(&self) -> &RuntimeConfig {
        &self.config
    }
}

#[cfg(test)]
mod tests {
    use std::rc::Rc;

    use super::*;
    use crate::config::RuntimeState;
    use crate::worker::testing::{Workers, config, server};

    #[test]
    fn an_observation_derives_nothing_from_the_configuration_anew() {
        let first = config(1, &[server(1, "a", 1)]);
        let workers = Workers::new(1, first.clone());
        let ctx = &workers.contexts[0];
        let snapshot = ctx.config();
        let slower = Arc::new(Placement::new(
            vec![Server {
                latency_us: 700,
                ..server(1, "a", 1)
            }],
            Vec::new(),
        ));
        workers.swap(RuntimeState {
            placement: Arc::clone(&slower),
            ..first
        });
        assert!(Rc::ptr_eq(&snapshot, &ctx.config()));
        let candidates = ctx.candidates();
        assert_eq!(
            candidates.of(Protocol::Mysql, HostgroupId(1))[0]
                .server
                .latency_us,
            700
        );
        workers.swap(RuntimeState {
            placement: slower,
            ..config(2, &[])
        });
        assert_eq!(ctx.config().index, 2);
        assert!(
            Rc::ptr_eq(&candidates, &ctx.candidates()),
            "nor the other way round"
        );
    }
}
