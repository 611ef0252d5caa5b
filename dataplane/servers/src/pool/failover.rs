//! What sessions of both protocols ask and tell through their connection when its server fails or changes its role.

use quorumsql_config::{HostgroupId, Server};
use quorumsql_io::TICK;
use quorumsql_wire::sql::{StatementClass, Transaction};

use super::acquire::describe;
use super::connection::PooledConnection;
use super::handover::Handover;
use super::row::ServerRow;
use super::snapshot::Candidate;
use super::{Dialect, Pool};

/// What a client reads of a transaction that was lost with its connection.
pub const ROLLED_BACK: &str = "transaction rolled back: the connection to its server was lost";

/// Ticks for which a statement stays away from a server that it has lost: other connections to it may be about to end, too.
const AFTER_LOSS: u64 = 2;
/// The same if the server has refused it. By then the monitor has taken the server out, if it is read-only or not ready.
const AFTER_REFUSAL: u64 = 15;

/// A server that one statement is not sent to before a tick of its worker's clock, and then only if there is no other.
#[derive(Clone, Copy, Debug)]
pub struct Avoid {
    pub(super) row: u64,
    pub(super) until: u64,
}

impl<D: Dialect> Pool<D> {
    /// Whether a writer's name has moved since the monitor checked it; asks for a check then.
    pub(super) fn awaits_probe(&self, server: &Server, row: &ServerRow) -> bool {
        let names = &self.worker.dialer.names[D::PROTOCOL.index()];
        let has_moved = server
            .probed_at
            .is_some_and(|address| names.has_left(&server.address, address));
        if has_moved {
            self.worker.rows.suspect(row);
        }
        has_moved
    }

    /// Why a statement has waited in vain, given what it met last. If an alert leaves the
    /// hostgroup without a server, that is the cause, whatever came before.
    #[cold]
    pub(super) fn present_cause(&self, hostgroup: HostgroupId, last: String) -> String {
        let candidates = self.worker.candidates();
        let candidates = candidates.of(D::PROTOCOL, hostgroup);
        match self.worker.rows.holds.lock().get(&(D::PROTOCOL, hostgroup)) {
            Some(alert) if !candidates.iter().any(Candidate::is_open) => format!(
                "writes are held by the alert {alert}, see SHOW FAILOVER STATUS; {}",
                describe(candidates)
            ),
            _ => last,
        }
    }
}

impl<D: Dialect> PooledConnection<D> {
    /// Whether it was chosen by the writer hostgroup of a domain.
    #[cold]
    pub(super) fn is_of_writer(&self) -> bool {
        let config = self.pool.worker.config();
        config.side(D::PROTOCOL).is_writer(self.hostgroup())
    }

    /// The connection is given up because the writer is read-only.
    pub fn note_read_only(&mut self) {
        if let Some(connection) = &mut self.connection {
            connection.is_refused = true;
        }
    }

    /// Asks the monitor for a probe of its server.
    pub fn suspect(&self) {
        self.pool.worker.rows.suspect(self.row());
    }

    /// For a statement that runs again because this connection was lost.
    pub fn avoid_lost(&self) -> Avoid {
        self.avoid(AFTER_LOSS)
    }

    /// For a statement that runs again because this server has refused it.
    pub fn avoid_refusing(&self) -> Avoid {
        self.avoid(AFTER_REFUSAL)
    }

    /// Half of the statement's wait is left for this server.
    fn avoid(&self, ticks: u64) -> Avoid {
        let limit = self
            .pool
            .worker
            .config()
            .variables(D::PROTOCOL)
            .connect_timeout_server_max;
        let half = u64::try_from(limit.as_millis() / TICK.as_millis() / 2).unwrap_or(u64::MAX);
        Avoid {
            row: self.row().id,
            until: self.pool.worker.ticker().now() + ticks.min(half),
        }
    }

    /// What the client reads of a transaction that ends with this connection.
    pub fn rollback_text(&self) -> String {
        let (hostgroup, inner) = (self.hostgroup().0, self.inner());
        if self.row().is_demoted() || inner.has_left() && self.is_of_writer() {
            format!("transaction rolled back: the writer of hostgroup {hostgroup} changed")
        } else if inner.is_refused {
            format!("transaction rolled back: the writer of hostgroup {hostgroup} is read-only")
        } else {
            ROLLED_BACK.into()
        }
    }

    /// Whether the cluster may have opened another writer in place of its server: this node is fenced, or knows of a failover.
    pub fn may_be_replaced(&self) -> bool {
        self.pool
            .worker
            .fenced(D::PROTOCOL, self.hostgroup(), true)
            .is_some()
            || self.is_cut() && self.row().handover() == Handover::Deposed
    }

    /// A statement is sent. A write, and the COMMIT behind one, count towards a stall of the server until they are answered.
    pub fn begin_write(&mut self, class: StatementClass) {
        let Some(connection) = &mut self.connection else {
            return;
        };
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

    /// The server has answered what was sent last, be it a write or not.
    pub fn end_write(&mut self, is_storage_full: bool) {
        if self
            .connection
            .as_mut()
            .is_some_and(|connection| std::mem::take(&mut connection.is_writing))
        {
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

    /// Whether its session is the one that is to ask the server why writes stall.
    pub fn claim_stall_inquiry(&self) -> bool {
        self.inner().is_writing && std::mem::take(&mut self.row().stall.lock().wants_cause)
    }
}
