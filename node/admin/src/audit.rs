//! `admin_audit`: who logged in, who changed or tried which statement, and from where.
//!
//! Changes come from the replicated state and are the same on all nodes. Other events are kept only by the node that
//! saw the event, so a read of the table asks all members.

use quorumsql_stats::Statistics;
use quorumsql_stats::audit::AuditRecord;
use rusqlite::Connection;

pub(super) const COLUMNS: &str = "time VARCHAR NOT NULL , event VARCHAR NOT NULL , username VARCHAR NOT NULL , client_addr VARCHAR NOT NULL , \
    node_id INT NOT NULL , channel VARCHAR NOT NULL , statement VARCHAR NOT NULL , result VARCHAR NOT NULL , comment VARCHAR NOT NULL , \
    log_index INT , revision INT";

/// Fills `table`, which has [`COLUMNS`], with the cluster's changes and the events of all members. Blocks.
pub(super) fn fill(
    statistics: &Statistics,
    connection: &Connection,
    table: &str,
    warnings: &mut Vec<String>,
) -> rusqlite::Result<()> {
    connection.execute_batch(&format!(
            "INSERT INTO {table} SELECT {}, 'change', actor, client_addr, node, channel, statement, result, reason, log_index, revision
             FROM main.config_audit ORDER BY id",
            utc_time("at_ms")
        ))?;
    let sql = format!(
        "INSERT INTO {table} VALUES ({}, ?2, ?3, ?4, ?5, ?6, ?7, ?8, '', NULL, NULL)",
        utc_time("?1")
    );
    let mut insert = connection.prepare(&sql)?;
    for (member, records) in statistics.audit_of_members(warnings) {
        for AuditRecord {
            at_ms,
            event,
            actor,
            client,
            channel,
            statement,
            result,
        } in records.into_iter().rev()
        {
            insert.execute((
                at_ms.cast_signed(),
                event,
                actor,
                client,
                member.node_id.cast_signed(),
                channel,
                statement,
                result,
            ))?;
        }
    }
    Ok(())
}

/// The SQL expression that shows milliseconds since 1970 as date and time.
pub(super) fn utc_time(milliseconds: &str) -> String {
    format!("strftime('%Y-%m-%d %H:%M:%f', {milliseconds} / 1000.0, 'unixepoch')")
}
