//! Reads what a server says about synchronous replication.

use quorumsql_topology::PgsqlFacts;
use quorumsql_topology::promotion::{SEMI_SYNC_TIMEOUT, Synchrony};
use quorumsql_topology::status::{Columns as _, TextRow};

/// MySQL and MariaDB name these values differently, and MySQL has none without its plugins.
pub(super) const PRIMARY_STATEMENT: &str = "SHOW GLOBAL VARIABLES LIKE 'rpl_semi_sync_%'";
/// Unlike the variable, the status tells how the running IO thread has connected.
pub(super) const REPLICA_STATEMENT: &str = "SHOW GLOBAL STATUS LIKE 'Rpl_semi_sync_%_status'";

pub(super) fn of_pgsql(facts: &PgsqlFacts, standby_names: Option<&str>) -> Synchrony {
    match standby_names {
        _ if facts.in_recovery => Synchrony::Confirms,
        Some(names) => Synchrony::WaitsForNames(names.into()),
        None => Synchrony::WaitsForNone {
            has_restarted: false,
        },
    }
}

/// `variables` is the answer to [`PRIMARY_STATEMENT`].
pub(super) fn of_mysql_primary(variables: TextRow<'_>) -> Synchrony {
    let value = |name: &str| {
        let under = |role| variables.text(&format!("rpl_semi_sync_{role}_{name}"));
        under("source").or_else(|| under("master"))
    };
    if value("enabled") == Some("ON") {
        return Synchrony::WaitsForAny;
    }
    Synchrony::WaitsForNone {
        has_restarted: value("timeout") != Some(SEMI_SYNC_TIMEOUT),
    }
}

/// `status` is the answer to [`REPLICA_STATEMENT`].
pub(super) fn of_mysql_replica(status: TextRow<'_>) -> Synchrony {
    let names = ["Rpl_semi_sync_replica_status", "Rpl_semi_sync_slave_status"];
    if names.iter().any(|name| status.flag(name) == Some(true)) {
        Synchrony::Confirms
    } else {
        Synchrony::Unknown
    }
}
