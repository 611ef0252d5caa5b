//! Passes a connection between the rows that one server has in several hostgroups.

use std::sync::Arc;

use quorumsql_observe::stats::RowCells;
use quorumsql_types::Counter;

use super::ServerConnection;
use crate::pool::{Dialect, Pool, PooledConnection, ServerRow};

impl<D: Dialect> Pool<D> {
    /// Moves a connection to another row of its server. Returns `false` if that row, or a limit of
    /// its hostgroup, has no room.
    pub(crate) fn move_to(
        &self,
        row: &Arc<ServerRow>,
        connection: &mut ServerConnection<D>,
    ) -> bool {
        debug_assert_eq!(row.server_id(), connection.slot.server_id());
        let Some(mut slot) = self.take_slot(row, &connection.key) else {
            return false;
        };
        slot.assign(Some(connection.key.hash()));
        connection.slot = slot;
        true
    }

    /// Moves a connection whose server has left the readers to that server's row as the writer, if it
    /// has one.
    ///
    /// A writer is among the readers while no replica is, as after a failover, and reads then take its
    /// connections along. Closing those would cost logins, which a full server refuses.
    pub(crate) fn follow_writer(&self, connection: &mut ServerConnection<D>) {
        if connection.slot.is_online() || connection.slot.is_cut() {
            return;
        }
        let config = self.worker.config();
        let pairs = &config.side(D::PROTOCOL).pairs;
        let Some(pair) = pairs.of_reader(connection.slot.hostgroup()) else {
            return;
        };
        let candidates = self.worker.candidates();
        let writer = candidates
            .of(D::PROTOCOL, pair.writer)
            .iter()
            .find(|writer| {
                writer.row.server_id() == connection.slot.server_id()
                    && writer.takes_work()
                    && connection.is_made_for(&writer.server)
            });
        if let Some(writer) = writer
            && !self.is_paused(&connection.key, pair.writer)
        {
            self.move_to(&writer.row, connection);
        }
    }

    /// Like [`Self::follow_writer`], for a connection that its row counts in `counter`.
    pub(crate) fn follow_writer_counted(
        &self,
        connection: &mut ServerConnection<D>,
        counter: fn(&RowCells) -> &Counter,
    ) {
        if !connection.slot.is_online() {
            counter(self.worker.row_cells(&connection.slot)).sub(1);
            self.follow_writer(connection);
            counter(self.worker.row_cells(&connection.slot)).add(1);
        }
    }
}

impl<D: Dialect> PooledConnection<D> {
    /// Like [`Pool::follow_writer`], for a connection that counts as used while no statement runs.
    pub(crate) fn follow_writer(&mut self) {
        if let Some(connection) = &mut self.connection {
            (self.pool).follow_writer_counted(connection, |cells| &cells.used);
        }
    }
}
