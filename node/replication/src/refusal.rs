//! The states of a server, and the settings, that rule a step of the executor out.

use quorumsql_config::ServerAddress;
use quorumsql_topology::Position;

/// Why a step cannot be taken. The text is a clause about the server for the operator.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the messages say it")]
pub enum Refusal {
    /// The problem of an unmet requirement, which is the likely cause of a failure.
    #[error("{0}")]
    Lack(String),
    #[error("it has applied {applied}, and {primary} has {within}")]
    AppliedMore {
        applied: Position,
        primary: ServerAddress,
        within: Position,
    },
    #[error("its SQL thread is stopped at {0}")]
    ApplierStopped(Position),
    #[error("it has the replication channel '{0}'")]
    NamedChannel(String),
    /// The IO thread's error, or the source's silence.
    #[error("{0}")]
    NoStream(String),
    #[error("no replica has confirmed the last {count} statements {statement}")]
    UnconfirmedBarriers {
        count: usize,
        statement: &'static str,
    },
    #[error("the failover user's statements are not written to the binary log")]
    NotLogged,
    #[error("its commits do not wait for a replica")]
    WaitsForNoReplica,
    #[error("another session holds the failover user's named lock")]
    LockTaken,
    /// Another session's mark is none of this version's.
    #[error("{0}")]
    UnknownMark(String),
    #[error("it has replayed {applied}, and {primary} has {within}")]
    ReplayedMore {
        applied: Position,
        primary: ServerAddress,
        within: Position,
    },
    #[error("it is a primary, which only quorumsql rejoin makes a standby")]
    IsPrimary,
    #[error("its commits do not wait for a standby")]
    WaitsForNoStandby,
    #[error("it has no standby that could confirm")]
    NoStandby,
    #[error("{0} is no position of PostgreSQL")]
    NoLsn(Position),
    #[error("the failover user is no member of pg_monitor")]
    LacksPgMonitor,
    #[error("primary_conninfo cannot hold a line break or a zero byte")]
    ConninfoCharacter,
    #[error("primary_conninfo would exceed {0} bytes")]
    ConninfoLength(usize),
    #[error("the server shows impossible sizes of its WAL")]
    WalSizes,
    #[error("the target has no subscription")]
    NoSubscription,
    /// The fault of a subscription's slot.
    #[error("{0}")]
    SlotFault(String),
    #[error("the primary's position is unknown")]
    NoPosition,
    #[error("its catalogs are unreadable: {0}")]
    UnreadableCatalogs(String),
    #[error("a database's connection has ended")]
    DatabaseLost,
    #[error("there are too many objects to compare")]
    TooManyObjects,
}
