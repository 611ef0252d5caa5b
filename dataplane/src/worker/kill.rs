//! KILL and cancel requests, by which one client stops the work of another. Behind a load balancer
//! they may reach any node. The id tells which node has the session, and that node alone decides.

use std::future::Future;
use std::pin::Pin;
use std::sync::OnceLock;
use std::time::Instant;

use quorumsql_config::Protocol;
use quorumsql_wire::pgsql::password;
use tokio::sync::Semaphore;

use super::find::RemoteFind;
use super::runtime::SharedState;
use super::session::{SessionEntry, Signal};
use super::sessions::slot_of;

/// The most requests to other nodes at a time; further ones are dropped. The bound matters because
/// cancel requests need no login.
const MAX_REMOTE: usize = 64;

/// A client's request to end a session or its statement.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct KillRequest {
    /// The id of the target session.
    pub session: u32,
    /// The proof that the client may do so.
    pub authority: KillAuthority,
}

/// The proof that a client may end another client's work.
#[derive(Clone, PartialEq, Eq)]
pub enum KillAuthority {
    /// The key that a PostgreSQL session got at its login. The key can only cancel the running
    /// statement.
    CancelKey(Vec<u8>),
    /// The client is logged in as the session's user.
    User {
        /// Users of the two protocols are different accounts, whatever their names.
        protocol: Protocol,
        /// The user's name.
        name: String,
        /// Only the running statement is to end.
        query_only: bool,
    },
    /// The client is logged in as the session's MySQL user, and the session holds a certain server
    /// connection.
    Holder {
        /// The user's name.
        name: String,
        /// Only the running statement is to end.
        query_only: bool,
        /// The id of the connection on its server.
        server_id: u32,
        /// When the client last read the ids of a server's connections, as in its process list.
        listed_at: Option<Instant>,
    },
}

/// The outcome of a [`KillRequest`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum KillOutcome {
    /// The session has been signalled.
    Killed,
    /// The session belongs to another user, or has another key.
    Denied,
    /// There is no such session, or its node does not answer.
    NoSession,
}

/// Passes a request on to the node that has the session.
pub type RemoteKill =
    Box<dyn Fn(KillRequest) -> Pin<Box<dyn Future<Output = KillOutcome> + Send>> + Send + Sync>;

/// The means to reach the sessions of other nodes.
pub(crate) struct OtherNodes {
    pub(crate) kill: OnceLock<RemoteKill>,
    pub(crate) find: OnceLock<RemoteFind>,
    places: Semaphore,
    /// Separate from `places`, so that searches at a silent node leave room for requests to the
    /// others.
    pub(super) searches: Semaphore,
}

impl Default for OtherNodes {
    fn default() -> Self {
        Self {
            kill: OnceLock::new(),
            find: OnceLock::new(),
            searches: Semaphore::new(MAX_REMOTE),
            places: Semaphore::new(MAX_REMOTE),
        }
    }
}

impl SharedState {
    /// Carries out a request of one of this node's clients, wherever the session is.
    pub(crate) async fn kill(&self, request: KillRequest) -> KillOutcome {
        if slot_of(request.session) == self.slot {
            return self.kill_here(request).await;
        }
        match (
            self.other_nodes.kill.get(),
            self.other_nodes.places.try_acquire(),
        ) {
            (Some(kill), Ok(_place)) => kill(request).await,
            _ => KillOutcome::NoSession,
        }
    }

    /// Like [`Self::kill`], for a session on any worker of this node.
    pub(crate) async fn kill_here(&self, request: KillRequest) -> KillOutcome {
        let mut outcomes = self.ask(move |ctx| ctx.sessions().kill(&request)).await;
        while let Some(outcome) = outcomes.recv().await {
            if outcome != KillOutcome::NoSession {
                return outcome;
            }
        }
        KillOutcome::NoSession
    }
}

impl SessionEntry {
    pub(super) fn kill(&self, authority: &KillAuthority) -> KillOutcome {
        let signal = |query_only| {
            if query_only {
                Signal::KillQuery
            } else {
                Signal::Kill
            }
        };
        let (is_entitled, signal) = match (authority, self.protocol()) {
            (KillAuthority::CancelKey(key), Protocol::Pgsql) => (
                self.cancel_key
                    .get()
                    .is_some_and(|own| password::equal(&own, key)),
                Signal::KillQuery,
            ),
            (
                KillAuthority::User {
                    protocol,
                    name,
                    query_only,
                },
                own,
            ) if *protocol == own => (self.is_of(name), signal(*query_only)),
            (
                KillAuthority::Holder {
                    name,
                    query_only,
                    server_id,
                    listed_at,
                },
                Protocol::Mysql,
            ) if self.view.is_meant_by(*server_id, *listed_at) => {
                (self.is_of(name), signal(*query_only))
            }
            _ => return KillOutcome::NoSession,
        };
        if !is_entitled {
            return KillOutcome::Denied;
        }
        self.signal(signal);
        KillOutcome::Killed
    }
}

impl std::fmt::Debug for KillAuthority {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::CancelKey(_) => f.write_str("CancelKey"),
            Self::User {
                name, query_only, ..
            }
            | Self::Holder {
                name, query_only, ..
            } => f
                .debug_struct("User")
                .field("name", name)
                .field("query_only", query_only)
                .finish(),
        }
    }
}

#[cfg(test)]
mod tests {
    use quorumsql_servers::testing::{block_on, config, poll_once};

    use super::*;
    use crate::worker::testing::{Workers, client};

    #[test]
    fn who_may_end_what() {
        block_on(async { try_them() });
    }

    #[test]
    fn only_so_many_requests_are_on_their_way_to_other_nodes() {
        block_on(async {
            let workers = Workers::new(1, config(1, &[]));
            let shared = workers.contexts[0].shared();
            assert!(
                shared
                    .other_nodes
                    .kill
                    .set(Box::new(|_| Box::pin(std::future::pending())))
                    .is_ok()
            );
            let ask = || {
                Box::pin(shared.kill(KillRequest {
                    session: 2 << 24 | 1,
                    authority: KillAuthority::CancelKey(Vec::new()),
                }))
            };
            let mut waiting: Vec<_> = (0..MAX_REMOTE).map(|_| ask()).collect();
            assert!(
                waiting
                    .iter_mut()
                    .all(|request| poll_once(request.as_mut()).is_pending())
            );
            assert_eq!(poll_once(ask().as_mut()), KillOutcome::NoSession.into());
            waiting.pop();
            assert!(poll_once(ask().as_mut()).is_pending());
        });
    }

    fn try_them() {
        let workers = Workers::new(1, config(1, &[]));
        let ctx = &workers.contexts[0];
        let (_far, front, mysql) = client(ctx, Protocol::Mysql);
        let postgres = client(ctx, Protocol::Pgsql).2;
        let kill = |session, authority| ctx.sessions().kill(&KillRequest { session, authority });
        let by = |name: &str, query_only| KillAuthority::User {
            protocol: Protocol::Mysql,
            name: name.into(),
            query_only,
        };
        let with = |key: &[u8]| KillAuthority::CancelKey(key.into());
        assert_eq!(
            kill(mysql.id(), by("", false)),
            KillOutcome::Denied,
            "it has not logged in"
        );
        mysql.set_origin(&ctx.origin(&front, "anna", "", false));
        assert_eq!(
            (kill(mysql.id(), by("bert", false)), mysql.take_signal()),
            (KillOutcome::Denied, None)
        );
        assert_eq!(
            (kill(mysql.id(), by("anna", true)), mysql.take_signal()),
            (KillOutcome::Killed, Some(Signal::KillQuery))
        );
        assert_eq!(
            (kill(mysql.id(), by("anna", false)), mysql.take_signal()),
            (KillOutcome::Killed, Some(Signal::Kill))
        );
        assert_eq!(
            kill(postgres.id(), with(b"")),
            KillOutcome::Denied,
            "it has no key yet"
        );
        postgres.cancel_key.set(Some(*b"1234"));
        assert_eq!(
            (kill(postgres.id(), with(b"1235")), postgres.take_signal()),
            (KillOutcome::Denied, None)
        );
        assert_eq!(
            (kill(postgres.id(), with(b"1234")), postgres.take_signal()),
            (KillOutcome::Killed, Some(Signal::KillQuery))
        );
        let namesake = KillAuthority::User {
            protocol: Protocol::Pgsql,
            name: "anna".into(),
            query_only: false,
        };
        for (session, authority) in [
            (postgres.id(), by("anna", false)),
            (mysql.id(), namesake),
            (mysql.id(), with(b"1234")),
            (7, by("anna", false)),
        ] {
            assert_eq!(kill(session, authority), KillOutcome::NoSession);
        }
    }
}
