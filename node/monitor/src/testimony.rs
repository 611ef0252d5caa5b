//! Reads what a server of a managed domain says about synchronous replication.

use quorumsql_config::ServerAddress;
use quorumsql_topology::promotion::{SEMI_SYNC_TIMEOUT, Testimony};
use quorumsql_topology::{PgsqlFacts, ReplicationSource};

use super::row::ProbeRow;

/// MySQL and MariaDB name these values differently, and MySQL has none without its plugins.
pub(super) const PRIMARY_STATEMENT: &str = "SHOW GLOBAL VARIABLES LIKE 'rpl_semi_sync_%'";
/// Unlike the variable, the status tells how the running IO thread has connected.
pub(super) const REPLICA_STATEMENT: &str = "SHOW GLOBAL STATUS LIKE 'Rpl_semi_sync_%_status'";

pub(super) fn of_pgsql(facts: &PgsqlFacts, standby_names: Option<&str>) -> Option<Testimony> {
    if facts.in_recovery {
        return follows(facts.sources.as_deref()?);
    }
    Some(match standby_names {
        Some(names) => Testimony::WaitsForNames(names.into()),
        None => Testimony::WaitsForNone {
            has_restarted: false,
        },
    })
}

/// `variables` is the answer to [`PRIMARY_STATEMENT`].
pub(super) fn of_mysql_primary(variables: ProbeRow<'_>) -> Testimony {
    let value = |name: &str| {
        let under = |role| variables.text(&format!("rpl_semi_sync_{role}_{name}"));
        under("source").or_else(|| under("master"))
    };
    if value("enabled") == Some("ON") {
        return Testimony::WaitsForAny;
    }
    Testimony::WaitsForNone {
        has_restarted: value("timeout") != Some(SEMI_SYNC_TIMEOUT),
    }
}

/// `status` is the answer to [`REPLICA_STATEMENT`].
pub(super) fn of_mysql_replica(
    status: ProbeRow<'_>,
    sources: &[ReplicationSource],
) -> Option<Testimony> {
    let names = ["Rpl_semi_sync_replica_status", "Rpl_semi_sync_slave_status"];
    let confirms = names.iter().any(|name| status.flag(name) == Some(true));
    follows(sources).filter(|_| confirms)
}

fn follows(sources: &[ReplicationSource]) -> Option<Testimony> {
    let source = sources.iter().find(|source| source.receiving)?;
    Some(Testimony::Follows(ServerAddress {
        host: source.host.as_str().into(),
        port: source.port,
    }))
}
