//! Creates and deletes the state of failover domains, and grants their locks. Decisions are in
//! [`decision`].

pub(super) mod cutover;
pub(super) mod decision;
pub(super) mod promotion;

use quorumsql_proto::log as pb;

use super::apply::Context;
use super::result::ApplyResult;
use super::{ApplyOutcome, StorageError};
use crate::failover::{LEVEL, PROMOTION_LEVEL};
use crate::integer::{signed, unsigned};

/// Protocol, writer hostgroup and kind of every domain in RUNTIME.
const CONFIGURED: &str = "
    SELECT 'mysql', writer_hostgroup, 'replication' FROM base_runtime_mysql_replication_hostgroups
    UNION ALL SELECT 'pgsql', writer_hostgroup, 'replication' FROM base_runtime_pgsql_replication_hostgroups
    UNION ALL SELECT 'mysql', writer_hostgroup, 'galera' FROM base_runtime_mysql_galera_hostgroups WHERE active
    UNION ALL SELECT 'mysql', writer_hostgroup, 'group_replication' FROM base_runtime_mysql_group_replication_hostgroups WHERE active";

/// Continues [`CONFIGURED`] from the level of discovery on. An Aurora cluster is a replication
/// domain, and gives way to a group with its writer hostgroup.
const AURORA: &str = "
    UNION ALL SELECT 'mysql', writer_hostgroup, 'replication' FROM base_runtime_mysql_aws_aurora_hostgroups WHERE active
        AND writer_hostgroup NOT IN (SELECT writer_hostgroup FROM base_runtime_mysql_galera_hostgroups
            UNION ALL SELECT writer_hostgroup FROM base_runtime_mysql_group_replication_hostgroups)";

/// Aligns the failover state with RUNTIME: deletes the state of a removed domain, and creates an
/// empty state for a new one. A domain whose kind changed is treated as removed and new. The lock
/// is deleted with the state, so that a decision about the former domain is fenced.
pub(super) fn sync_with_runtime(context: &mut Context<'_>) -> Result<(), StorageError> {
    if context.meta.schema_version < LEVEL {
        return Ok(());
    }
    let execute = |sql: String| context.connection.prepare_cached(&sql)?.execute([]);
    let has_aurora = context.meta.schema_version >= crate::discovery::LEVEL;
    let aurora = if has_aurora { AURORA } else { "" };
    let deleted = execute(format!(
        "DELETE FROM failover_state WHERE (protocol, writer_hostgroup, kind) NOT IN ({CONFIGURED}{aurora})"
    ))?;
    if deleted > 0 {
        let remaining = "SELECT protocol, writer_hostgroup FROM failover_state";
        for table in ["failover_roles", "failover_locks", "failover_downtimes"] {
            execute(format!(
                "DELETE FROM {table} WHERE (protocol, writer_hostgroup) NOT IN ({remaining})"
            ))?;
        }
    }
    let added = execute(format!(
        "INSERT OR IGNORE INTO failover_state (protocol, writer_hostgroup, kind) {CONFIGURED}{aurora}"
    ))?;
    let is_cleared = context.meta.schema_version >= PROMOTION_LEVEL
        && cutover::with_step_hidden(context, None, || {
            promotion::clear_unmanaged(context.connection)
        })? > 0;
    // The entry that creates the tables counts as their first change.
    if deleted + added > 0 || is_cleared || context.meta.failover_index == 0 {
        context.meta.failover_index = context.index;
    }
    Ok(())
}

/// Applies `LockAcquire`. A lock of an earlier term needs no expiry, because its holder can no
/// longer commit.
pub(super) fn acquire_locks(
    context: &mut Context<'_>,
    op: &pb::LockAcquire,
) -> Result<ApplyResult, StorageError> {
    let sql = "SELECT coalesce(max(token), 0) FROM failover_locks";
    let highest = unsigned(
        context
            .connection
            .prepare_cached(sql)?
            .query_row([], |row| row.get(0))?,
    );
    if highest > op.expected_token {
        return Ok(context.refused(
            ApplyOutcome::Conflict,
            format!("locks were taken meanwhile, with token {highest}"),
        ));
    }
    let sql = "INSERT OR REPLACE INTO failover_locks SELECT protocol, writer_hostgroup, ?1, ?2, ?2, ?3, 'held' FROM failover_state
               WHERE (protocol, writer_hostgroup) NOT IN (SELECT protocol, writer_hostgroup FROM failover_locks WHERE holder = ?1 AND term = ?3)";
    context
        .connection
        .prepare_cached(sql)?
        .execute([op.node_id, context.index, context.term].map(signed))?;
    context.meta.failover_index = context.index;
    Ok(ApplyResult::ok(context.index))
}
