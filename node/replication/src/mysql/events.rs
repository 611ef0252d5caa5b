//! Reports a running event scheduler. Scheduled events do not follow the writer: a replica has its
//! events disabled, and a former primary keeps them enabled. The executor can neither see nor alter
//! events, so it reports the scheduler instead. The state of the scheduler's thread tells whether
//! it has any event.

use quorumsql_servers::probe::ProbeConnection;
use quorumsql_topology::promotion::{Lack, LackKind};

use super::dialect::Dialect;
use super::inspection::Variables;
use crate::connection::Connection;
use crate::error::ExecutorError;

pub(super) const SCHEDULER: &str = "event_scheduler";

/// Only an account with `PROCESS` sees the scheduler's thread.
const THREAD: &str = "SELECT @@event_scheduler AS scheduler, (SELECT state \
    FROM information_schema.processlist WHERE user = 'event_scheduler' AND command = 'Daemon' \
    LIMIT 1) AS state";

/// The thread's state without an enabled event (manual, "Event Scheduler Thread States").
const IDLE: &str = "Waiting on empty queue";

/// The events that a server runs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Events {
    /// The scheduler is off, or has no enabled event, as by default on MySQL.
    Absent,
    /// The scheduler has an enabled event.
    Scheduled,
    /// The scheduler is on, and the account may not see its thread.
    Hidden,
}

impl Events {
    /// Asks the server, on a new connection of any account.
    pub async fn read(probe: ProbeConnection) -> Result<Self, ExecutorError> {
        let mut connection = Connection::new(probe, "DO 0");
        let row = connection.row(THREAD).await?;
        Ok(match row.get("state") {
            _ if !row.is_on("scheduler") => Self::Absent,
            Some(IDLE) => Self::Absent,
            Some(_) => Self::Scheduled,
            None => Self::Hidden,
        })
    }

    /// What a switchover would do to the events, as a clause about the server.
    pub fn problem(self) -> Option<&'static str> {
        match self {
            Self::Absent => None,
            Self::Scheduled => Some(
                "its scheduled events would not run on the new primary. To do: move them as FAILOVER PREPARE says",
            ),
            Self::Hidden => Some(
                "its event scheduler runs, and any events would not run on the new primary. To do: move them as FAILOVER PREPARE says, or grant the monitor PROCESS to show that there are none",
            ),
        }
    }
}

/// The reminder for a scheduler that is on and could run an event.
pub(super) fn running_scheduler(variables: &Variables, dialect: Dialect) -> Option<Lack> {
    if !variables.values.is_on(SCHEDULER) {
        return None;
    }
    let (problem, remedy) = match dialect {
        _ if variables.is_writable() => (
            "the event scheduler runs, and its events do not move to a new primary",
            "before a switchover, run here: SET GLOBAL event_scheduler = OFF; SELECT definer, \
             event_schema, event_name FROM information_schema.events WHERE status = 'ENABLED'. \
             After a switchover or failover, run on the new primary: ALTER DEFINER = definer EVENT \
             event_schema.event_name ENABLE for each, and SET GLOBAL event_scheduler = ON. \
             If you have no events, put event_scheduler = OFF into the option file",
        ),
        // The executor sets `super_read_only` on replicas, which stops MySQL's scheduler.
        Dialect::Mysql => return None,
        Dialect::Mariadb => (
            "the event scheduler runs although the server is read-only, so an event that is \
             enabled here, as on a former primary, makes errant commits or hangs",
            "SET GLOBAL event_scheduler = OFF; -- also in the option file",
        ),
    };
    Some(Lack {
        problem: problem.into(),
        remedy: remedy.into(),
        kind: LackKind::Reminder,
    })
}
