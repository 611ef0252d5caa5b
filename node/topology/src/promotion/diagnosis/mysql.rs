//! Diagnoses a MySQL or MariaDB replica, by its GTIDs and the errors of its replication threads.

use quorumsql_errors::ServerErrorKind;
use quorumsql_types::ServerAddress;

use super::{Diagnosis, Pair, ReplicaFault, detached, other_cluster, rebuild_command, shortened};
use crate::Position;
use crate::promotion::{Backlog, Inspection, Source};

/// A source cannot read its binary log for many causes, so only the text tells that logs are missing.
/// Both products say "purged" with GTIDs, and name the file without GTIDs.
const LOGS_ARE_MISSING: [&str; 2] = ["purged", "Could not find first log file"];

const MYSQL_ERRANT_REMEDY: &str = "read them in its binary log. If they changed no data, as FLUSH does, \
    run for each on the primary: SET gtid_next = 'UUID:NUMBER'; BEGIN; COMMIT; \
    SET gtid_next = 'AUTOMATIC'";

const MARIADB_ERRANT_REMEDY: &str = "read them in its binary log. If they changed no data, as FLUSH does, \
    and while the primary is up, run on the replica: RESET MASTER; START SLAVE SQL_THREAD";

pub(super) fn diagnose(pair: Pair<'_>) -> Option<Diagnosis> {
    // Extra transactions come first, because they make either thread fail.
    if let Some(extra) = pair.replica.applied.beyond(&pair.primary.history) {
        return Some(extra_transactions(pair, &extra));
    }
    let Some(link) = &pair.replica.source else {
        return Some(detached(pair));
    };
    missing_logs(pair, link)
        .or_else(|| stopped_applier(pair.server, pair.replica))
        .or_else(|| missing_connection(pair, link))
}

fn extra_transactions(pair: Pair<'_>, extra: &Position) -> Diagnosis {
    let Pair {
        server, replica, ..
    } = pair;
    if !replica.receives_from(pair.writer) && is_unrelated(replica, pair.primary) {
        return other_cluster(server, "they share no GTID");
    }
    let gtids = shortened(&extra.to_string());
    let rebuild = rebuild_command(server);
    if !replica.has_made_any_of(extra) {
        return Diagnosis {
            fault: ReplicaFault::PastFork,
            problem: format!(
                "is past the fork: it has applied another server's transactions, which the primary lacks ({gtids})"
            ),
            remedy: format!("run {rebuild}, which keeps the old data"),
        };
    }
    let remedy = match extra {
        Position::GtidList(_) => MARIADB_ERRANT_REMEDY,
        _ => MYSQL_ERRANT_REMEDY,
    };
    Diagnosis {
        fault: ReplicaFault::WasWritable,
        problem: format!("has errant transactions, which the primary lacks ({gtids})"),
        remedy: format!("{remedy}. Otherwise run {rebuild}"),
    }
}

/// Whether no server has made transactions of both histories. Most MariaDB clusters use the
/// replication domain 0, so the `server_id` must agree too.
fn is_unrelated(replica: &Inspection, primary: &Inspection) -> bool {
    let shares_origin = match &replica.history {
        Position::GtidList(_) => replica.history.gtids().any(|own| {
            let mut others = primary.history.gtids();
            others.any(|other| other.domain == own.domain && other.server_id == own.server_id)
        }),
        history => history.shares_origin_with(&primary.history),
    };
    primary.history.progress() > 0 && !shares_origin
}

fn missing_logs(pair: Pair<'_>, link: &Source) -> Option<Diagnosis> {
    let error = link.error.as_ref()?;
    let is_missing =
        source_cannot_read(error) && LOGS_ARE_MISSING.iter().any(|text| error.contains(text));
    (is_missing && link.address == *pair.writer).then(|| Diagnosis {
        fault: ReplicaFault::LacksLog,
        problem: format!("lacks binary logs that {} has purged", pair.writer),
        remedy: format!("run {}", rebuild_command(pair.server)),
    })
}

pub(super) fn stopped_applier(server: &ServerAddress, replica: &Inspection) -> Option<Diagnosis> {
    let link = replica.source.as_ref()?;
    let start = "run on the replica: START REPLICA SQL_THREAD";
    let rebuild = rebuild_command(server);
    let (cause, remedy) = match &replica.backlog {
        Backlog::Stuck(error) if link.is_receiving => (
            shortened(error),
            format!(
                "fix the cause on the replica, with sql_log_bin = 0, and {start}. Otherwise run {rebuild}"
            ),
        ),
        // A start by hand would drop MariaDB's relay log, which may hold confirmed commits.
        Backlog::Stuck(error) => (
            shortened(error),
            format!("wait while the cluster attaches it. If the fault lasts, run {rebuild}"),
        ),
        _ if link.is_receiving && !link.is_running => {
            ("its SQL thread is stopped".into(), start.into())
        }
        Backlog::Applied | Backlog::Applying => return None,
    };
    Some(Diagnosis {
        fault: ReplicaFault::CannotApply,
        problem: format!("cannot apply what it has received ({cause})"),
        remedy,
    })
}

fn missing_connection(pair: Pair<'_>, link: &Source) -> Option<Diagnosis> {
    let is_connecting = link.is_running && link.error.is_none();
    if link.is_receiving || is_connecting {
        return None;
    }
    let Some(error) = link.error.as_ref().filter(|_| link.address == *pair.writer) else {
        return Some(detached(pair));
    };
    // The text before the cause counts the attempts, and would change the alert every second.
    let cause = ["Message: ", "message: "]
        .into_iter()
        .find_map(|label| error.split_once(label))
        .map_or(error.as_str(), |(_, cause)| cause);
    let remedy = if source_cannot_read(error) {
        format!("fix that error, or run {}", rebuild_command(pair.server))
    } else {
        "fix that error: the failover user must be able to replicate from the replica's host, with replication_options".into()
    };
    Some(Diagnosis {
        fault: ReplicaFault::CannotConnect,
        problem: format!("cannot connect to {} ({})", pair.writer, shortened(cause)),
        remedy,
    })
}

/// Whether the IO thread's `error` quotes the source's error for a binary log that it cannot read.
fn source_cannot_read(error: &str) -> bool {
    let quotes = error.split("error ").skip(1);
    let mut numbers = quotes.filter_map(|rest| rest.get(..4)?.parse().ok());
    numbers.any(|number| ServerErrorKind::of_mysql(number) == ServerErrorKind::BinlogUnreadable)
}
