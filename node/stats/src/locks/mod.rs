//! Who blocks whom. The server names the blocking connection, and the nodes name its client.
//!
//! ```text
//! slow statements ─► watch ─► LockReader ─► the server's waits ─┐
//!                      └────► all members ─► their sessions ────┴─► tree ─► LockTree
//! ```
//! Each node asks only the servers on which its own statements are slow, and gets the waits of all
//! nodes' clients. Its alerts and its log use that tree; `stats_*_lock_waits`, `ctl top` and the
//! console take the newest tree that any node has. Nothing needs a leader or a quorum.

mod guess;
mod sessions;
mod tree;
mod watch;

use std::collections::BTreeMap;
use std::time::Duration;

use quorumsql_config::{Protocol, ServerAddress};
use serde::{Deserialize, Serialize};

pub(crate) use self::sessions::SessionsRequest;
pub(crate) use self::watch::{SLOW, Watched, watch};
use crate::members::StatsRequest;
use crate::{PROTOCOLS, Statistics};

/// The lock waits of one server, as one node has read them.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct LockTree {
    /// Each blocker is followed by the connections that wait for it. The blocker with the most
    /// waiters is first.
    pub connections: Vec<Connection>,
    /// Why the server names no blocker for some waits, or lists no waits at all.
    pub gap: Option<Gap>,
    /// The server has more waits than were read.
    pub is_cut: bool,
}

/// Something that a server does not tell.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Gap {
    /// The cause, as a clause.
    pub problem: String,
    /// The remedy, as a sentence.
    pub remedy: String,
}

/// A server connection that waits for a lock, or holds one that others wait for.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Connection {
    /// The server's thread id or process id.
    pub backend_id: u64,
    /// The way by which the client has reached the server.
    pub origin: Origin,
    /// The node and the session's id, if `origin` is a node.
    pub session: Option<(String, u32)>,
    /// The client's user.
    pub user: String,
    /// The client's address and port.
    pub client: String,
    /// The client's name for itself, or the name of the server's own work.
    pub application: String,
    /// What the connection does.
    pub state: State,
    /// The digest text of the running or the last statement. Only a node knows it.
    pub statement: Option<String>,
    /// The age of the transaction, the lock or the statement.
    pub busy_ms: Option<u64>,
    /// The time since the session's statement began or ended. Only a node knows it.
    pub time_ms: Option<u64>,
    /// The kind of lock that the connection waits for.
    pub waits_for: Option<String>,
    /// The `backend_id` of the connection above this one in the tree.
    pub blocked_by: Option<u64>,
    /// 0 at the top of the tree.
    pub depth: usize,
    /// The connections that wait for this one, directly or behind others. Counted only at the top.
    pub blocks: usize,
    /// The server has not said that this connection blocks, or for whom it waits.
    pub is_guess: bool,
}

/// The way by which a connection's client has reached the server.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Origin {
    /// Through a node.
    Node,
    /// Through no node.
    Direct,
    /// The connection is the server's own work.
    Server,
    /// A node has not answered, or the connection has just changed hands.
    #[default]
    Unknown,
}

impl Origin {
    /// The word in tables.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Node => "node",
            Self::Direct => "direct",
            Self::Server => "server",
            Self::Unknown => "unknown",
        }
    }
}

/// What a connection does.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum State {
    /// Waits for a lock.
    Waiting,
    /// Waits for its client, outside a transaction or without the node knowing of one.
    Idle,
    /// Waits for its client in a transaction.
    IdleInTransaction,
    /// Runs a statement.
    Running,
    /// Waits for the disk or for a replica.
    Committing,
    /// The server does not tell.
    #[default]
    Unknown,
}

impl State {
    /// The words in tables.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Waiting => "waiting",
            Self::Idle => "idle",
            Self::IdleInTransaction => "idle in transaction",
            Self::Running => "running",
            Self::Committing => "committing",
            Self::Unknown => "unknown",
        }
    }
}

impl LockTree {
    /// The connections that wait.
    pub fn waiters(&self) -> impl Iterator<Item = &Connection> {
        let all = self.connections.iter();
        all.filter(|connection| connection.waits_for.is_some())
    }

    /// Whether the server has not even told if anybody waits.
    pub(crate) fn is_unread(&self) -> bool {
        self.connections.is_empty() && self.gap.is_some()
    }

    /// The blockers that wait for nobody themselves, the worst first.
    pub fn roots(&self) -> impl Iterator<Item = &Connection> {
        let all = self.connections.iter();
        all.filter(|connection| connection.waits_for.is_none())
    }
}

impl Connection {
    /// The connection's client and activity, for an alert or the log. Has no full stop.
    pub(crate) fn describe(&self) -> String {
        /// An alert has room for the begin of a statement.
        const MAX_STATEMENT: usize = 120;
        let id = self.backend_id;
        let mut text = match (&self.session, self.origin) {
            (Some((node, session)), _) => format!("session {session} on {node}"),
            (None, Origin::Server) if id == 0 => return self.application.clone(),
            (None, Origin::Server) => return format!("{} (id {id})", self.application),
            (None, Origin::Direct) => {
                format!("the server's connection {id}, which came through no node,")
            }
            (None, _) => format!("the server's connection {id}, whose node is unknown,"),
        };
        for (before, value, after) in [
            (" of user ", &self.user, ""),
            (" from ", &self.client, ""),
            (" (", &self.application, ")"),
        ] {
            if !value.is_empty() {
                text += &format!("{before}{value}{after}");
            }
        }
        text.truncate(text.trim_end_matches(',').len());
        text += match self.state {
            State::Idle => ". It is idle",
            State::IdleInTransaction => ". It is idle in a transaction",
            State::Running => ". It runs a statement",
            State::Committing => ". It is committing",
            State::Waiting | State::Unknown => return text,
        };
        if let Some(statement) = &self.statement {
            let start = String::from_iter(statement.chars().take(MAX_STATEMENT));
            let label = match self.state {
                State::Idle | State::IdleInTransaction => "; its last statement was",
                _ => ":",
            };
            text += &format!("{label} {start}");
        }
        text
    }
}

/// A tree on its way to another node.
#[derive(Serialize, Deserialize)]
pub(crate) struct SharedTree {
    host: String,
    port: u16,
    age: Duration,
    tree: LockTree,
}

impl Statistics {
    /// The newest tree of each server on which any node has slow statements. Adds a warning for
    /// each member and each server that leaves something out. Blocks.
    pub fn lock_trees(
        &self,
        protocol: Protocol,
        warnings: &mut Vec<String>,
    ) -> BTreeMap<ServerAddress, LockTree> {
        let lists = self.lists::<SharedTree>(StatsRequest::LockTrees(protocol.index()), warnings);
        let mut shared = Vec::from_iter(lists.into_iter().flat_map(|(_, trees)| trees));
        // A node that could not ask the server must not hide the answer that another has got.
        shared.sort_by_key(|shared| (shared.tree.is_unread(), shared.age));
        let mut trees = BTreeMap::new();
        for SharedTree {
            host, port, tree, ..
        } in shared
        {
            let host = host.into();
            trees.entry(ServerAddress { host, port }).or_insert(tree);
        }
        for (server, tree) in &trees {
            warnings.extend(tree.gap.as_ref().map(|Gap { problem, remedy }| {
                format!("{server} does not say who blocks whom: {problem}. {remedy}")
            }));
            warnings.extend(tree.is_cut.then(|| {
                let count = tree.waiters().count();
                format!("{server} has more lock waits than the {count} that are listed")
            }));
        }
        trees
    }

    /// This node's trees of the protocol with the given index.
    pub(crate) fn own_lock_trees(&self, protocol: usize) -> Vec<SharedTree> {
        let watched = self.locks.lock().clone();
        let share = |((of, server), watched): (&(Protocol, ServerAddress), &Watched)| {
            let (tree, read_at) = watched.tree.as_ref()?;
            (PROTOCOLS.get(protocol) == Some(of)).then(|| SharedTree {
                host: server.host.to_string(),
                port: server.port,
                age: read_at.elapsed(),
                tree: LockTree::clone(tree),
            })
        };
        watched.iter().filter_map(share).collect()
    }
}
