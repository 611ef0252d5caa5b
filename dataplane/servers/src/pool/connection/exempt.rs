//! Exempts pinned connections from their row's `max_connections`.
//!
//! A session that is pinned only because the node lacks a privilege probably has no state, but cannot
//! give way. While other clients wait, its connection stops counting against the pool, provided that a
//! tenth of the server's own connections stay free. The connection is closed when the session lets go.

use std::sync::Arc;
use std::time::{Duration, Instant};

use quorumsql_config::{HostgroupId, Protocol, ServerAddress};

use crate::pool::{Dialect, PooledConnection, ServerRow, ServerRows};

/// How long a server's answer about its connections is used, and the pause between two questions.
const ANSWER_LIFE: Duration = Duration::from_secs(1);

/// The further connections that a server can spare.
#[derive(Default)]
pub(crate) struct Room {
    spare: u64,
    /// When the server was last asked, or has answered.
    updated: Option<Instant>,
}

/// The duty to ask a server how many connections it has.
pub struct RoomQuestion {
    row: Arc<ServerRow>,
    /// The row's connections that the answer will certainly include.
    open: u64,
}

/// A row's connections that do not count against its `max_connections`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ExemptConnections {
    /// The row's protocol.
    pub protocol: Protocol,
    /// The row's hostgroup.
    pub hostgroup: HostgroupId,
    /// The row's server.
    pub address: ServerAddress,
    /// The number of connections.
    pub count: u32,
    /// The statement that would have spared the latest of them its pin.
    pub missing_grant: String,
}

impl RoomQuestion {
    /// Records the server's `max_connections`, and how many are `connected`, including the one that
    /// has asked.
    pub fn answer(self, max_connections: u64, connected: u64) {
        let opening = u64::from(self.row.slots.held()).saturating_sub(self.open);
        *self.row.server.room.lock() = Room {
            spare: spare(max_connections, connected.saturating_sub(1) + opening),
            updated: Some(Instant::now()),
        };
    }
}

fn spare(max_connections: u64, taken: u64) -> u64 {
    (max_connections - max_connections.div_ceil(10)).saturating_sub(taken)
}

impl<D: Dialect> PooledConnection<D> {
    /// Whether the connection has stopped counting against its row's `max_connections`.
    #[must_use]
    pub fn is_exempt(&self) -> bool {
        self.inner().slot.of_row.is_exempt()
    }

    /// Exempts the connection if a client waits at its row's limit, and the server has room. Returns a
    /// question if the room is not known; call this again after the answer.
    pub fn exempt(&mut self, missing_grant: impl FnOnce(&Self) -> String) -> Option<RoomQuestion> {
        let row = Arc::clone(self.row());
        if self.is_exempt() || !row.slots.has_waiters() {
            return None;
        }
        let mut room = row.server.room.lock();
        if (room.updated).is_none_or(|updated| updated.elapsed() >= ANSWER_LIFE) {
            *room = Room {
                spare: 0,
                updated: Some(Instant::now()),
            };
            drop(room);
            let open = row.open_connections();
            return Some(RoomQuestion { row, open });
        }
        room.spare = room.spare.checked_sub(1)?;
        drop(room);
        *row.missing_grant.lock() = missing_grant(self);
        self.inner_mut().slot.of_row.exempt();
        None
    }
}

impl ServerRows {
    /// The rows that have exempt connections.
    pub fn exempt_connections(&self) -> Vec<ExemptConnections> {
        let mut all = Vec::new();
        self.for_each(None, |row| {
            let count = row.slots.exempt();
            all.extend((count > 0).then(|| ExemptConnections {
                protocol: row.protocol,
                hostgroup: row.hostgroup(),
                address: row.address().clone(),
                count,
                missing_grant: row.missing_grant.lock().clone(),
            }));
        });
        all
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tenth_of_the_server_stays_free() {
        assert_eq!(spare(151, 20), 115);
        assert_eq!(spare(10, 8), 1);
        assert_eq!(spare(10, 9), 0);
        assert_eq!(spare(10, 11), 0);
    }
}
