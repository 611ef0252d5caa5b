//! Passes a connection between the rows that one server has in several hostgroups.

use std::rc::Rc;
use std::sync::Arc;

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
    #[cold]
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
        let mut writers = candidates.of(D::PROTOCOL, pair.writer).iter();
        if let Some(writer) =
            writers.find(|writer| writer.row.server_id() == connection.slot.server_id())
            && writer.takes_work()
            && connection.is_made_for(&writer.server)
            && !self.is_paused(&connection.key, pair.writer)
        {
            self.move_to(&writer.row, connection);
        }
    }
}

impl<D: Dialect> PooledConnection<D> {
    /// Like [`Pool::follow_writer`], for a connection that counts as used while no statement runs.
    pub(crate) fn follow_writer(&mut self) {
        if !self.row().is_online() {
            self.cells().used.sub(1);
            Rc::clone(&self.pool).follow_writer(self.inner_mut());
            self.cells().used.add(1);
        }
    }
}
