//! Reports a running event scheduler. Scheduled events do not follow the writer: a replica has its
//! events disabled, and a former primary keeps them enabled. The executor can neither see nor alter
//! events, so it reports the scheduler instead.

use quorumsql_topology::promotion::{Lack, LackKind};

use super::dialect::Dialect;
use super::inspection::Variables;

pub(super) const SCHEDULER: &str = "event_scheduler";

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
