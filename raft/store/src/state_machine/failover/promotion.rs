//! The executor's columns of `failover_state`.

use quorumsql_proto::log::{self as pb, decision::Effect};
use rusqlite::{Connection, params};

use crate::failover::DomainRecord;

/// The domains that RUNTIME hands to the executor.
const MANAGED: &str = "SELECT protocol, writer_hostgroup FROM base_runtime_failover_domains WHERE executor = 'managed'";

/// Ends protection and promotion. The ackers stay, because their servers can still confirm.
const UNPROTECT: &str = "protected = 0, step = NULL, target = NULL, old_writer = NULL, position = NULL, by_operator = 0, forced = 0";

/// The executor's state that a decision sets.
pub(crate) fn of(op: &pb::Decision) -> Option<&pb::Promotion> {
    match &op.effect {
        Some(Effect::Roles(change)) => change.promotion.as_ref(),
        _ => None,
    }
}

/// Whether the decision's domain is managed. A LOAD may have overtaken the decision.
pub(super) fn is_managed(connection: &Connection, op: &pb::Decision) -> rusqlite::Result<bool> {
    connection
        .prepare_cached(&format!(
            "SELECT EXISTS ({MANAGED} AND protocol = ?1 AND writer_hostgroup = ?2)"
        ))?
        .query_row(params![op.protocol, op.writer_hostgroup], |row| row.get(0))
}

pub(super) fn store(
    connection: &Connection,
    op: &pb::Decision,
    promotion: &pb::Promotion,
) -> rusqlite::Result<()> {
    let sql = "UPDATE failover_state SET protected = ?3, ackers = ?4, step = ?5, target = ?6, old_writer = ?7, position = ?8,
               by_operator = ?9, forced = ?10 WHERE protocol = ?1 AND writer_hostgroup = ?2";
    let values = params![
        op.protocol,
        op.writer_hostgroup,
        promotion.protected,
        serde_json::Value::from(promotion.ackers.clone()).to_string(),
        promotion.step,
        promotion.target,
        promotion.old_writer,
        promotion.position,
        promotion.by_operator,
        promotion.forced,
    ];
    connection.prepare_cached(sql)?.execute(values).map(drop)
}

/// Clears the state of domains that are no longer managed, since nobody keeps it true. Returns
/// their number.
pub(super) fn clear_unmanaged(connection: &Connection) -> rusqlite::Result<usize> {
    let sql = format!(
        "UPDATE failover_state SET {UNPROTECT}, ackers = '[]', role_version = role_version + 1
         WHERE (protected OR ackers <> '[]' OR step IS NOT NULL) AND (protocol, writer_hostgroup) NOT IN ({MANAGED})"
    );
    connection.prepare_cached(&sql)?.execute([])
}

/// For a cluster that is made from a saved state, after which any promotion may have happened.
pub(crate) fn unprotect_all(connection: &Connection) -> rusqlite::Result<()> {
    connection.execute_batch(&format!("UPDATE failover_state SET {UNPROTECT}"))
}

/// Whether a change says no more than that the domain is unprotected, which no freeze may hide.
pub(super) fn only_unprotects(change: &pb::RoleChange) -> bool {
    let is_unprotected = |state: &pb::Promotion| !state.protected && state.step.is_none();
    change.roles.is_empty()
        && change.removed.is_empty()
        && change.promotion.as_ref().is_some_and(is_unprotected)
}

/// Whether a change says no more than which position the next writer must have. That evidence must
/// outlast the leader, also in a freeze.
pub(super) fn only_notes_position(change: &pb::RoleChange, domain: &DomainRecord) -> bool {
    let is_note = |state: &pb::Promotion| {
        let rest = pb::Promotion {
            position: domain.promotion.position.clone(),
            ..state.clone()
        };
        state.position != domain.promotion.position && rest == domain.promotion
    };
    change.roles.is_empty()
        && change.removed.is_empty()
        && !change.counts_as_opening
        && change.promotion.as_ref().is_some_and(is_note)
}
