//! When a session with a server connection of its own ends, and what its client is told.

use quorumsql_config::HostgroupId;
use quorumsql_config::origin::Origin;
use quorumsql_servers::pool::{Dialect, PooledConnection};

use crate::worker::WorkerContext;

/// What such a session does.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Activity {
    Idle,
    /// Nothing runs, and a transaction is open.
    InTransaction,
    Running,
    /// It is a replication connection, which has no end of its own to wait for.
    Replicating,
}

/// Why it ends.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub(crate) enum Ending {
    #[error("the client has closed")]
    ClientGone,
    /// The server has said its last word, or the client good-bye.
    #[error("the server has closed")]
    Finished,
    #[error("the connection to the server was lost: {0}")]
    ServerLost(String),
    #[error("the writer of hostgroup {} changed; reconnect", .0.0)]
    WriterChanged(HostgroupId),
    #[error("the server was taken out of service; reconnect")]
    OutOfService,
    #[error("{0}")]
    Fenced(String),
    #[error(
        "the firewall protects this user, so it gets no replication or fast_forward connection"
    )]
    Protected,
    #[error("this node shuts down or restarts; reconnect")]
    Drain,
    #[error("the session was killed")]
    Killed,
    #[error("the session was idle for longer than wait_timeout")]
    IdleTimeout,
    #[error("the transaction was idle for longer than max_transaction_idle_time")]
    IdleTransaction,
    #[error("the transaction is older than max_transaction_time")]
    LongTransaction,
    #[error("the outcome of the statement is unknown: {0}")]
    Unknown(&'static str),
    #[error("protocol error: {0}")]
    Protocol(String),
}

/// Why a client cannot have a connection of its own to `hostgroup` now. Nobody reads what it sends,
/// so a fence takes it for a writer.
pub(crate) fn refusal<D: Dialect>(
    ctx: &WorkerContext,
    origin: &Origin,
    hostgroup: HostgroupId,
) -> Option<Ending> {
    if ctx.config().side(D::PROTOCOL).protects(origin) {
        return Some(Ending::Protected);
    }
    ctx.fenced(D::PROTOCOL, hostgroup, true).map(Ending::Fenced)
}

/// Why it cannot keep `server`.
pub(crate) fn review<D: Dialect>(
    ctx: &WorkerContext,
    origin: &Origin,
    server: &PooledConnection<D>,
    activity: Activity,
) -> Option<Ending> {
    // The fence first: a lease is renewed only when the placement that closes a writer is in force.
    refusal::<D>(ctx, origin, server.hostgroup()).or_else(|| {
        let (is_cut, is_demoted) = (server.is_cut(), server.row().is_demoted());
        of_server(server.hostgroup(), is_cut, is_demoted, activity)
    })
}

/// After a planned switchover, a transaction may finish until the server is cut.
fn of_server(
    hostgroup: HostgroupId,
    is_cut: bool,
    is_demoted: bool,
    activity: Activity,
) -> Option<Ending> {
    if is_demoted && (is_cut || activity.may_end()) {
        return Some(Ending::WriterChanged(hostgroup));
    }
    is_cut.then_some(Ending::OutOfService)
}

impl Activity {
    /// Whether nothing is gained by waiting.
    pub(crate) const fn may_end(self) -> bool {
        matches!(self, Self::Idle | Self::Replicating)
    }
}

#[cfg(test)]
mod tests {
    use super::Activity::{Idle, InTransaction, Replicating, Running};
    use super::*;

    #[test]
    fn only_open_work_outlasts_the_writer_role_and_only_until_the_cut() {
        let (writer, all) = (HostgroupId(10), [Idle, InTransaction, Running, Replicating]);
        let changed = Some(Ending::WriterChanged(writer));
        let of = |is_cut, is_demoted| all.map(|it| of_server(writer, is_cut, is_demoted, it));
        assert_eq!(of(false, false), [const { None }; 4]);
        assert_eq!(
            of(false, true),
            [changed.clone(), None, None, changed.clone()]
        );
        assert!(of(true, true).iter().all(|ending| *ending == changed));
        assert_eq!(of(true, false), [const { Some(Ending::OutOfService) }; 4]);
    }
}
