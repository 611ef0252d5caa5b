//! The pool's side of failover: what sessions of both protocols ask and report when their server
//! fails, stalls or changes its role.

use quorumsql_config::{HostgroupId, Server};
use quorumsql_io::TICK;
use quorumsql_wire::sql::{StatementClass, Transaction};

use super::PooledConnection;
use crate::pool::acquire::offer::describe_servers;
use crate::pool::rows::handover::Handover;
use crate::pool::snapshot::Candidate;
use crate::pool::{Dialect, Pool};

/// The error message for a transaction that was lost with its server connection.
pub const ROLLED_BACK: &str = "transaction rolled back: the connection to its server was lost";

/// Ticks for which a retry avoids a server after losing a connection to it. The server's other
/// connections may be about to fail too.
const AFTER_LOSS: u64 = 2;
/// Ticks for which a retry avoids a server that rejected the statement. By then the monitor has
/// taken the server out of service if it is read-only or not ready.
const AFTER_REFUSAL: u64 = 15;

/// A server that a retried statement skips until a given tick of the worker's clock. After that
/// tick, the statement uses the server only if there is no other.
#[derive(Clone, Copy, Debug)]
pub struct AvoidedServer {
    pub(crate) row: u64,
    pub(crate) until: u64,
}

impl<D: Dialect> Pool<D> {
    /// Whether a writer's host name has changed its address since the monitor checked it.
    pub(crate) fn has_unchecked_address(&self, server: &Server) -> bool {
        let names = &self.worker.dialer.names[D::PROTOCOL.index()];
        (server.probed_at).is_some_and(|address| names.has_stale_address(&server.address, address))
    }

    /// The cause to report for a timeout. If a failover alert leaves the hostgroup without a
    /// server, that is the cause; otherwise it is `last`, the last obstacle that the request met.
    #[cold]
    pub(crate) fn timeout_cause(&self, hostgroup: HostgroupId, last: String) -> String {
        let candidates = self.worker.candidates();
        let candidates = candidates.of(D::PROTOCOL, hostgroup);
        match self.worker.rows.holds.lock().get(&(D::PROTOCOL, hostgroup)) {
            Some(alert) if !candidates.iter().any(Candidate::is_open) => format!(
                "writes are held by the alert {alert}, see SHOW FAILOVER STATUS; {}",
                describe_servers(candidates)
            ),
            _ => last,
        }
    }
}

impl<D: Dialect> PooledConnection<D> {
    /// Whether the connection belongs to the writer hostgroup of a failover domain.
    #[cold]
    pub(crate) fn is_of_writer(&self) -> bool {
        let config = self.pool.worker.config();
        config.side(D::PROTOCOL).is_writer(self.hostgroup())
    }

    /// Records that the connection is given up because the writer is read-only.
    /// [`Self::rollback_text`] then says so.
    pub fn note_read_only(&mut self) {
        self.inner_mut().was_read_only = true;
    }

    /// Asks the monitor to probe this connection's server.
    pub fn suspect(&self) {
        self.pool.worker.rows.suspect(self.row());
    }

    /// Keeps a retry away from this server after the connection was lost.
    pub fn avoid_lost(&self) -> AvoidedServer {
        self.avoid(AFTER_LOSS)
    }

    /// Keeps a retry away from this server after it rejected the statement.
    pub fn avoid_refusing(&self) -> AvoidedServer {
        self.avoid(AFTER_REFUSAL)
    }

    /// Caps `ticks` at half of `connect_timeout_server_max`, so that the retry has time left to try
    /// this server again.
    fn avoid(&self, ticks: u64) -> AvoidedServer {
        let config = self.pool.worker.config();
        let limit = config.variables(D::PROTOCOL).connect_timeout_server_max;
        let half = u64::try_from(limit.as_millis() / TICK.as_millis() / 2).unwrap_or(u64::MAX);
        AvoidedServer {
            row: self.row().id,
            until: self.pool.worker.ticker().now() + ticks.min(half),
        }
    }

    /// The error message for a transaction that ends with this connection.
    pub fn rollback_text(&self) -> String {
        let hostgroup = self.hostgroup().0;
        let inner = self.inner();
        if self.row().is_demoted() || inner.has_stale_address() && self.is_of_writer() {
            format!("transaction rolled back: the writer of hostgroup {hostgroup} changed")
        } else if inner.was_read_only {
            format!("transaction rolled back: the writer of hostgroup {hostgroup} is read-only")
        } else {
            ROLLED_BACK.into()
        }
    }

    /// Whether the cluster may have promoted another writer in place of this server: this node is
    /// fenced, or knows of a failover.
    pub fn may_be_replaced(&self) -> bool {
        self.pool
            .worker
            .fenced(D::PROTOCOL, self.hostgroup(), true)
            .is_some()
            || self.is_cut() && self.row().handover() == Handover::Deposed
    }

    /// Records that a statement is sent. A write, and the `COMMIT` after a write, count towards a
    /// write stall until the server answers them.
    pub fn begin_write(&mut self, class: StatementClass) {
        let connection = self.inner_mut();
        match class {
            StatementClass::Write => connection.has_written = true,
            StatementClass::Transaction(Transaction::Commit)
                if std::mem::take(&mut connection.has_written) => {}
            _ => return,
        }
        if !std::mem::replace(&mut connection.is_writing, true) {
            self.cells().writes_waiting.add(1);
        }
    }

    /// Records the answer to the last statement. Does nothing unless that counted as a write.
    pub fn end_write(&mut self, is_storage_full: bool) {
        if std::mem::take(&mut self.inner_mut().is_writing) {
            let cells = self.cells();
            cells.writes_waiting.sub(1);
            if is_storage_full {
                &cells.writes_full
            } else {
                &cells.writes_answered
            }
            .add(1);
        }
    }

    /// Records that a write found its table full, which counts neither as an answer nor as a full
    /// disk. Returns whether this session should ask the server which it is: one may for each sample.
    pub fn claim_table_inquiry(&mut self) -> bool {
        if !std::mem::take(&mut self.inner_mut().is_writing) {
            return false;
        }
        self.cells().writes_waiting.sub(1);
        !std::mem::replace(&mut self.row().stall.lock().has_asked_about_table, true)
    }

    /// Whether this session should ask the server why writes stall. Only one waiting session gets
    /// `true` for each inquiry.
    pub fn claim_stall_inquiry(&self) -> bool {
        self.inner().is_writing && std::mem::take(&mut self.row().stall.lock().wants_cause)
    }
}
