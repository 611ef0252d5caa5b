//! Passes a connection between the rows that one server has in several hostgroups.

use std::sync::Arc;

use super::ServerConnection;
use crate::pool::limits::slots::Slot;
use crate::pool::limits::wait::Connection;
use crate::pool::{Dialect, Pool, ServerRow};

impl<D: Dialect> Pool<D> {
    /// Moves a connection to another row of its server. Returns `false` if that row, or a limit of
    /// its hostgroup, has no room.
    pub(crate) fn move_to(
        &self,
        row: &Arc<ServerRow>,
        connection: &mut ServerConnection<D>,
    ) -> bool {
        let Some(mut slot) = Slot::take(row) else {
            return false;
        };
        let key = &connection.key;
        if (self.limits().take(key, row.hostgroup(), &mut slot.permits)).is_err() {
            return false;
        }
        slot.assign(Some(key.hash()));
        connection.slot = slot;
        true
    }

    /// Closes a clean connection that its row does not keep, unless the writer's row needs it.
    ///
    /// A writer is among the readers while no replica is, as after a failover, and a read may take a
    /// user's only connection there. A full server would not replace that connection.
    #[cold]
    pub(crate) fn close_or_return_to_writer(&self, mut connection: Connection<D>) {
        let now = self.worker.ticker().now();
        let has_left = !connection.slot.is_online() && !connection.slot.is_cut();
        if has_left
            && connection.is_in_use(now)
            && !self.is_retired_at_gate(&connection)
            && let Some(row) = self.writer_that_lacks(&connection)
            && connection.is_alive()
            && self.move_to(&row, &mut connection)
            && !self.is_unwanted(&connection, now)
        {
            self.give_back(connection);
        } else {
            connection.close();
        }
    }

    /// The writer's row of a reader's server, if it has no open connection like this one.
    fn writer_that_lacks(&self, connection: &ServerConnection<D>) -> Option<Arc<ServerRow>> {
        let (config, candidates) = (self.worker.config(), self.worker.candidates());
        let pairs = &config.side(D::PROTOCOL).pairs;
        let hostgroup = pairs.of_reader(connection.slot.hostgroup())?.writer;
        let mut writers = candidates.of(D::PROTOCOL, hostgroup).iter();
        let writer = writers.find(|it| it.row.peer == connection.slot.peer)?;
        let (row, key) = (&writer.row, &connection.key);
        let is_lacking = row.slots.connections(key.hash()) <= u64::from(row.logins());
        let may_serve = writer.takes_work()
            && connection.is_made_for(&writer.server)
            && !self.is_paused(key, hostgroup);
        (is_lacking && may_serve).then(|| Arc::clone(row))
    }
}
