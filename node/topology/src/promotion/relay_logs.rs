//! Keeps a MariaDB relay log that has the only copy of acknowledged writes.
//!
//! With GTIDs, MariaDB deletes its relay log when a replication thread starts while both are stopped
//! (`start_slave_threads` in `sql/slave.cc`). Step `revoke` stops the IO thread, so any error of the
//! SQL thread would make the repair lose the backlog. Such a replica is therefore cut off only when
//! its backlog is applied somewhere. Nothing is promoted until then.

use quorumsql_types::ServerAddress;

use super::{Backlog, Inspection, Situation};

/// Whether the IO thread of `server` must keep running for now.
pub(super) fn is_at_stake(situation: &Situation<'_>, server: &ServerAddress) -> bool {
    let promotion = situation.promotion();
    let Some(own) = situation.answer(server).filter(|own| own.is_mariadb()) else {
        return false;
    };
    let can_wait = match &own.backlog {
        Backlog::Applied => false,
        // A backlog that a live source refills would never end.
        Backlog::Applying => own.source.as_ref().is_some_and(|link| !link.is_receiving),
        Backlog::Stuck(_) => true,
    };
    let is_applied_elsewhere = (promotion.ackers.iter().chain(&promotion.old_writer))
        .filter_map(|other| situation.answer(other))
        .any(|other| other.has_all_of(own));
    can_wait
        && !own.is_revoked
        && !is_applied_elsewhere
        && !promotion.forced
        && promotion.ackers.contains(server)
}

/// The repair of a replica that cannot apply its backlog, while the writer is lost.
pub(super) fn repair(server: &ServerAddress, replica: &Inspection) -> Option<String> {
    if !matches!(replica.backlog, Backlog::Stuck(_)) {
        return None;
    }
    let start = format!(
        "fix the cause on {server} with sql_log_bin = 0, and run START REPLICA SQL_THREAD there"
    );
    Some(if !replica.is_mariadb() {
        start
    } else if replica.is_revoked {
        format!(
            "apply the relay log of {server} as docs/operate/failover.md#a-replicas-sql-thread-has-stopped says, and start no replication thread before, because MariaDB would discard that log"
        )
    } else {
        start + ", but leave its IO thread running, or MariaDB discards the relay log"
    })
}
