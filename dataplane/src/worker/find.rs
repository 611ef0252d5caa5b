//! Finds the session that the id in a MySQL client's KILL names.
//!
//! The id is a session's own, or that of a server connection that a session holds. Servers count
//! independently of each other and of the nodes, so all nodes are asked before anything is ended.

use std::collections::VecDeque;
use std::pin::Pin;
use std::rc::Rc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use quorumsql_config::Protocol;

use super::WorkerContext;
use super::kill::{KillAuthority, KillOutcome, KillRequest};
use super::runtime::SharedState;
use super::session::SessionEntry;
use super::sessions::slot_of;

/// Longest wait for the other nodes.
const SEARCH_LIMIT: Duration = Duration::from_secs(2);
/// The limit for an id that may be a session's own. Drivers cancel statements by such ids, and a
/// silent node must not delay them for long.
const SHORT_SEARCH_LIMIT: Duration = Duration::from_millis(250);

/// The most ids that [`ToldIds`] remembers.
const MAX_TOLD: usize = 16_384;

/// The latest ids of server connections that clients have been told as their own.
///
/// Another server, or the same after a restart, gives the same ids again. A told id goes on naming
/// its session, so that a late KILL finds nobody or is ambiguous.
#[derive(Default)]
pub(crate) struct ToldIds(Mutex<VecDeque<ToldId>>);

struct ToldId {
    id: u32,
    session: u32,
    user: Box<str>,
}

impl ToldIds {
    pub(crate) fn add(&self, id: u32, session: u32, user: &str) {
        let user = user.into();
        let mut all = self.0.lock();
        if all.len() == MAX_TOLD {
            all.pop_front();
        }
        all.push_back(ToldId { id, session, user });
    }

    /// The sessions of `user` that have been told `id`.
    fn sessions(&self, id: u32, user: &str) -> Vec<u32> {
        let all = self.0.lock();
        let told = all
            .iter()
            .filter(|told| told.id == id && *told.user == *user);
        told.map(|told| told.session).collect()
    }
}

/// The sessions that an id names.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Found {
    /// The session ids of the matches that belong to the asking user.
    pub sessions: Vec<u32>,
    /// The id names a session of another user.
    pub has_other_user: bool,
}

/// Asks all other nodes about an id and a user. Returns the answers that come within the limit.
pub type RemoteFind = Box<
    dyn Fn(u32, String, Duration) -> Pin<Box<dyn Future<Output = Vec<Found>> + Send>> + Send + Sync,
>;

#[derive(Debug, thiserror::Error)]
#[error("Thread id {id} is ambiguous, and nothing was killed: it names the sessions {sessions:?}")]
pub(crate) struct AmbiguousId {
    id: u32,
    sessions: Vec<u32>,
}

impl Found {
    fn add(&mut self, other: Self) {
        self.sessions.extend(other.sessions);
        self.has_other_user |= other.has_other_user;
    }
}

impl SharedState {
    /// Carries out a MySQL client's KILL. Returns the id of the session that was meant.
    pub(crate) async fn kill_by_id(
        &self,
        id: u32,
        user: &str,
        query_only: bool,
        listed_at: Option<Instant>,
    ) -> Result<(u32, KillOutcome), AmbiguousId> {
        let Found {
            sessions,
            has_other_user,
        } = self.find(id, user).await;
        let session = match sessions[..] {
            [] if has_other_user => return Ok((id, KillOutcome::Denied)),
            // The session's node may be slow, or may run a version that cannot search.
            [] => id,
            [session] => session,
            _ => return Err(AmbiguousId { id, sessions }),
        };
        let name = user.to_owned();
        let authority = if session == id {
            KillAuthority::User {
                protocol: Protocol::Mysql,
                name,
                query_only,
            }
        } else {
            KillAuthority::Holder {
                name,
                query_only,
                server_id: id,
                listed_at,
            }
        };
        Ok((session, self.kill(KillRequest { session, authority }).await))
    }

    async fn find(&self, id: u32, user: &str) -> Found {
        let mut found = self.find_here(id, user.into()).await;
        let Some(find) = self.other_nodes.find.get() else {
            return found;
        };
        let limit = if slot_of(id) == 0 {
            SEARCH_LIMIT
        } else {
            SHORT_SEARCH_LIMIT
        };
        let _place = self.other_nodes.searches.acquire().await;
        for answer in find(id, user.into(), limit).await {
            found.add(answer);
        }
        found
    }

    /// The sessions of this node that `id` names.
    pub(crate) async fn find_here(&self, id: u32, user: String) -> Found {
        let told = self.told_ids.sessions(id, &user);
        let search = move |ctx: &Rc<WorkerContext>| {
            let mut found = Found::default();
            let mut add = |entry: &SessionEntry| {
                if entry.is_of(&user) {
                    found.sessions.push(entry.id());
                } else {
                    found.has_other_user = true;
                }
            };
            let own = ctx.sessions().get(id);
            if let Some(entry) = own.filter(|entry| entry.protocol() == Protocol::Mysql) {
                add(&entry);
            }
            ctx.sessions().each_active(Protocol::Mysql, |entry| {
                if entry.id() != id && entry.view.server_ids().contains(id) {
                    add(entry);
                }
            });
            found
        };
        let mut answers = self.ask(search).await;
        let mut found = Found {
            sessions: told,
            has_other_user: false,
        };
        while let Some(answer) = answers.recv().await {
            found.add(answer);
        }
        found.sessions.sort_unstable();
        found.sessions.dedup();
        found
    }
}
