//! Where a statement goes: one pure function for both protocols and for EXPLAIN RULES, and the choice of a server by weight.

pub(crate) mod hints;
mod route;
pub(crate) mod statement_cache;

use std::cell::Cell;

use quorumsql_wire::sql::StatementFacts;

pub(crate) use route::{
    Affinity, Destination, HeldConnection, Route, RouteError, RouteInput, route,
};

use crate::config::{HostgroupId, Protocol, RuntimeConfig, Server, ServerStatus, User};

/// The default hostgroup of a session: that of its user's row in force. A session whose user is gone keeps the last one.
#[derive(Debug)]
pub(crate) struct DefaultHostgroup {
    hostgroup: Cell<HostgroupId>,
    /// Log index of the configuration in which it was looked up.
    index: Cell<u64>,
}

impl DefaultHostgroup {
    /// Of a user that logs in.
    pub(crate) fn new(user: &User) -> Self {
        Self {
            hostgroup: Cell::new(user.default_hostgroup),
            index: Cell::new(0),
        }
    }

    /// As `config` has it for the user called `name`.
    #[inline]
    pub(crate) fn under(
        &self,
        config: &RuntimeConfig,
        protocol: Protocol,
        name: &str,
    ) -> HostgroupId {
        if self.index.replace(config.index) != config.index
            && let Some(user) = config.side(protocol).users.get(name)
        {
            self.hostgroup.set(user.default_hostgroup);
        }
        self.hostgroup.get()
    }
}

/// Whether the configuration lets new work go to `server`. Weight 0 = never.
#[must_use]
pub fn is_candidate(server: &Server) -> bool {
    server.status == ServerStatus::Online && server.weight > 0
}

/// Chooses among the indexes for which `weight` is not 0, each with the probability weight / sum of weights.
/// `random` should be evenly distributed over all 64-bit numbers.
#[must_use]
pub fn pick(count: usize, weight: impl Fn(usize) -> u32, random: u64) -> Option<usize> {
    if count == 1 {
        return (weight(0) > 0).then_some(0);
    }
    let sum: u64 = (0..count).map(|index| u64::from(weight(index))).sum();
    if sum == 0 {
        return None;
    }
    let mut point = random % sum;
    (0..count).find(|&index| {
        let share = u64::from(weight(index));
        let here = point < share;
        point = point.saturating_sub(share);
        here
    })
}

/// Logs what becomes of a statement that the routing guard has moved or refused.
pub(crate) fn log_guarded(facts: &StatementFacts, route: &Route) {
    const SHOWN: usize = 200;
    let text = String::from_utf8_lossy(&facts.digest_text[..facts.digest_text.len().min(SHOWN)]);
    let digest = format!("digest 0x{:016X} {text}", facts.digest);
    match route {
        Route::Server(Destination {
            hostgroup,
            guarded: Some(reason),
            ..
        }) => {
            tracing::warn!(
                "routing guard: the rules send {reason} to a reader, and it goes to writer hostgroup {}: {digest}",
                hostgroup.0
            )
        }
        Route::Refuse(refusal) => tracing::warn!("{refusal}: {digest}"),
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::config::{ProtocolConfig, ServerAddress};

    fn user(default_hostgroup: u32) -> User {
        User {
            name: "app".into(),
            password: String::new(),
            additional_password: None,
            require_tls: false,
            default_hostgroup: HostgroupId(default_hostgroup),
            default_schema: None,
            transaction_persistent: true,
            hints: true,
            max_connections: 1,
        }
    }

    #[test]
    fn the_default_hostgroup_is_that_of_the_row_in_force() {
        let sessions = [Protocol::Mysql, Protocol::Pgsql]
            .map(|protocol| (protocol, DefaultHostgroup::new(&user(10))));
        for (index, row, want) in [(2, Some(20), 20), (3, None, 20), (4, Some(30), 30)] {
            let users = row
                .map(|hostgroup| ("app".to_owned(), Arc::new(user(hostgroup))))
                .into_iter()
                .collect();
            let side = Arc::new(ProtocolConfig {
                users,
                ..ProtocolConfig::default()
            });
            let config = RuntimeConfig {
                index,
                revision: index,
                mysql: Arc::clone(&side),
                pgsql: side,
            };
            for (protocol, session) in &sessions {
                assert_eq!(
                    session.under(&config, *protocol, "app"),
                    HostgroupId(want),
                    "{protocol:?} {index}"
                );
            }
        }
    }

    #[test]
    fn only_online_servers_with_weight_are_candidates() {
        let server = Server::new(
            HostgroupId(1),
            ServerAddress {
                host: "db".into(),
                port: 3306,
            },
            10,
        );
        assert!(!is_candidate(&Server {
            weight: 0,
            ..server.clone()
        }));
        for status in ServerStatus::ALL {
            assert_eq!(
                is_candidate(&Server {
                    status,
                    ..server.clone()
                }),
                status == ServerStatus::Online,
                "{status:?}"
            );
        }
    }

    #[test]
    fn each_gets_its_share_and_weight_zero_nothing() {
        let weights = [3, 0, 1, 6];
        let mut counts = [0; 4];
        for random in 0..1000 {
            counts[pick(4, |index| weights[index], random).unwrap()] += 1;
        }
        assert_eq!(counts, [300, 0, 100, 600]);
        assert_eq!(pick(2, |_| 0, 7), None);
        assert_eq!(pick(0, |_| 1, 7), None);
        assert_eq!(pick(3, |_| u32::MAX, u64::MAX), Some(2), "no overflow");
    }
}
