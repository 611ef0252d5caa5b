//! The cutover's columns of `failover_state`.
//!
//! A promotion can run beside a cutover that is ending, so the cutover has its own step and target.
//! While no promotion has a step, `step` and `target` show the cutover's, and `in_cutover` is set.

use quorumsql_proto::log::{self as pb, log_entry::Op};
use rusqlite::{Connection, params};

use super::CONFIGURED;
use crate::failover::{ABANDONED, CUTOVER_LEVEL};
use crate::state_machine::apply::Context;
use crate::state_machine::{ApplyOutcome, ApplyResult, transaction};

/// Runs `write`, for which `step` and `target` hold only the promotion's values: in the domain of
/// `decision`, or else in all domains.
pub(super) fn with_step_hidden<T>(
    context: &Context<'_>,
    decision: Option<&pb::Decision>,
    write: impl FnOnce() -> rusqlite::Result<T>,
) -> rusqlite::Result<T> {
    if context.meta.schema_version < CUTOVER_LEVEL {
        return write();
    }
    let update = |change: &str| {
        let sql = format!("UPDATE failover_state SET {change}");
        let Some(op) = decision else {
            return context.connection.prepare_cached(&sql)?.execute([]);
        };
        let sql = format!("{sql} AND protocol = ?1 AND writer_hostgroup = ?2");
        let domain = params![op.protocol, op.writer_hostgroup];
        context.connection.prepare_cached(&sql)?.execute(domain)
    };
    update("step = NULL, target = NULL, in_cutover = 0 WHERE in_cutover")?;
    let result = write()?;
    update(&format!(
        "step = cutover_step, target = cutover_target, in_cutover = 1 WHERE step IS NULL AND cutover_step <> '{ABANDONED}'"
    ))?;
    Ok(result)
}

pub(super) fn store(
    connection: &Connection,
    op: &pb::Decision,
    cutover: &pb::Cutover,
) -> rusqlite::Result<()> {
    let sql = "UPDATE failover_state SET cutover = ?3, cutover_step = ?4, cutover_target = ?5, type_changes = type_changes + ?6
               WHERE protocol = ?1 AND writer_hostgroup = ?2";
    let values = params![
        op.protocol,
        op.writer_hostgroup,
        cutover.record,
        cutover.step,
        cutover.target,
        cutover.changes_types,
    ];
    connection.prepare_cached(sql)?.execute(values).map(drop)
}

/// Keeps a cluster that is made from a saved state from acting on that state's cutovers.
pub(crate) fn abandon_all(connection: &Connection) -> rusqlite::Result<()> {
    let sql = "UPDATE failover_state SET cutover_step = ?1, step = NULL, target = NULL, in_cutover = 0 WHERE cutover IS NOT NULL";
    connection.execute(sql, [ABANDONED]).map(drop)
}

/// Refuses a LOAD that removes a domain in a cutover, because nobody would lift the fence. With
/// FORCE, the LOAD's `result` gets a warning with the record instead.
pub(crate) fn check_removal(
    context: &Context<'_>,
    mut result: ApplyResult,
) -> rusqlite::Result<ApplyResult> {
    let loads: Vec<_> = match &context.entry.op {
        Some(Op::LayerCopy(op)) => vec![op],
        Some(Op::Transaction(op)) => op.steps.iter().filter_map(transaction::load_of).collect(),
        _ => return Ok(result),
    };
    if result.outcome != ApplyOutcome::Ok || context.meta.schema_version < CUTOVER_LEVEL {
        return Ok(result);
    }
    let mut statement = context.connection.prepare_cached(&format!(
        "SELECT writer_hostgroup, cutover FROM failover_state
         WHERE cutover_step <> ?1 AND (protocol, writer_hostgroup, kind) NOT IN ({CONFIGURED})"
    ))?;
    for row in statement.query_map([ABANDONED], |row| Ok((row.get(0)?, row.get(1)?)))? {
        let (hostgroup, record): (u32, String) = row?;
        if !loads.iter().any(|load| load.allow_empty) {
            let message = format!(
                "this LOAD would remove pgsql hostgroup {hostgroup} during a cutover, and its databases could stay closed; \
                 wait for the end, run FAILOVER ABORT PGSQL HOSTGROUP {hostgroup}, or add FORCE"
            );
            return Ok(context.refused(ApplyOutcome::Refused, message));
        }
        result.warnings.push(format!(
            "pgsql hostgroup {hostgroup} was removed during a cutover, and both sides may have CONNECTION LIMIT 0; \
             restore the limits on its last writer only. The cutover's record was {record}"
        ));
    }
    Ok(result)
}
