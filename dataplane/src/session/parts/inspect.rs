//! A session's server connection in process lists.

use quorumsql_io::Endpoint;
use quorumsql_observe::stats::inventory::{ConnectionEnds, SessionRow};
use quorumsql_servers::pins::PinTickets;
use quorumsql_servers::pool::{Dialect, PooledConnection};

/// The server connection that a session holds, and why it holds the connection.
pub(crate) struct HeldServer<'a, D: Dialect> {
    pub(crate) connection: &'a PooledConnection<D>,
    pub(crate) local: Endpoint,
    /// The id by which the server knows the connection.
    pub(crate) id: Option<u32>,
    pub(crate) pins: &'a PinTickets,
    /// The bits of ProxySQL's `status_flags`, each with whether it is set.
    pub(crate) flags: &'a [(bool, u32)],
}

impl<D: Dialect> HeldServer<'_, D> {
    pub(crate) fn describe(&self, row: &mut SessionRow) {
        row.server = Some(ConnectionEnds {
            address: self.connection.address().clone(),
            local: self.local,
            id: self.id,
        });
        row.held = self.connection.held_for();
        row.pins = self.pins.causes().collect();
        let set = self.flags.iter().filter(|(is_set, _)| *is_set);
        row.status_flags = Some(set.map(|(_, bit)| bit).sum());
    }
}
