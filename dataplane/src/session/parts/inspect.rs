//! A session's server connection in process lists.

use quorumsql_observe::stats::inventory::{ConnectionEnds, SessionRow};
use quorumsql_servers::pins::PinTickets;
use quorumsql_servers::pool::PooledConnection;

use super::SessionDialect;

/// Adds to `row` the connection that a session uses, and why it holds that. `flags` has the bits of
/// ProxySQL's `status_flags`, each with whether it is set.
pub(crate) fn describe_held<D: SessionDialect>(
    connection: &PooledConnection<D>,
    pins: &PinTickets,
    flags: &[(bool, u32)],
    row: &mut SessionRow,
) {
    row.server = Some(ConnectionEnds {
        address: connection.address().clone(),
        local: D::local_address(connection),
        id: D::id_on_server(connection),
    });
    row.held = connection.held_for();
    row.pins = pins.causes().collect();
    let set = flags.iter().filter(|(is_set, _)| *is_set);
    row.status_flags = Some(set.map(|(_, bit)| bit).sum());
}
