//! Decides when a session with a dedicated server connection ends, and what its client is told.

use quorumsql_config::HostgroupId;
use quorumsql_config::origin::Origin;
use quorumsql_servers::pool::{Dialect, PooledConnection};

use crate::session::parts::CannotFollow;
use crate::worker::WorkerContext;

/// The current activity of a session with a dedicated connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Activity {
    Idle,
    /// Nothing runs, and a transaction is open.
    InTransaction,
    Running,
    /// A replication stream, which never ends by itself.
    Replicating,
}

/// Why a session with a dedicated connection ends.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub(crate) enum Ending {
    #[error("the client has closed")]
    ClientGone,
    /// The server has sent its last message, or the client has quit.
    #[error("the server has closed")]
    Finished,
    #[error("the connection to the server was lost: {0}")]
    ServerLost(String),
    #[error("the writer of hostgroup {} changed; reconnect", .0.0)]
    WriterChanged(HostgroupId),
    #[error("the server was taken out of service; reconnect")]
    OutOfService,
    #[error(transparent)]
    Moved(#[from] CannotFollow),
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

/// Why a client cannot have a dedicated connection to `hostgroup` now. The proxy does not read such
/// a client's statements, so the fence treats them as writes.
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

/// Why a session cannot keep its dedicated connection to `server`.
pub(crate) fn review<D: Dialect>(
    ctx: &WorkerContext,
    origin: &Origin,
    server: &PooledConnection<D>,
    activity: Activity,
) -> Option<Ending> {
    // Check the fence first: a lease is renewed only after the placement that closes a former
    // writer has taken effect.
    refusal::<D>(ctx, origin, server.hostgroup()).or_else(|| {
        let is_cut = server.is_cut();
        let is_demoted = server.row().is_demoted();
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
    /// Whether the session can end now without interrupting work that would finish.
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
        let writer = HostgroupId(10);
        let all = [Idle, InTransaction, Running, Replicating];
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
