//! Applies `Decision`: a compare-and-set on one failover domain, recorded in `failover_decisions`.
//!
//! The entry carries a fencing token, the expected role version and the evidence. A rejected
//! decision is still an applied entry: it changes no role, and its audit row gives the reason.
//!
//! No clock is read here. The leader ends freezes, downtimes and the flapping window with further
//! decisions.

use std::collections::BTreeSet;

use quorumsql_proto::log::{self as pb, decision::Effect};
use rusqlite::{OptionalExtension, ToSql, params, params_from_iter};

use super::{cutover, promotion};
use crate::failover::{self, DecisionResult, DomainRecord, OF_DOMAIN};
use crate::integer::signed;
use crate::state_machine::apply::Context;
use crate::state_machine::result::ApplyResult;
use crate::state_machine::{StorageError, hash};
use crate::tables::Schema;

pub(crate) fn apply(
    context: &mut Context<'_>,
    op: &pb::Decision,
) -> Result<ApplyResult, StorageError> {
    if failover::receipt(context.connection, &op.id)?.is_some() {
        return Ok(ApplyResult::ok(context.index));
    }
    let effect = op
        .effect
        .as_ref()
        .ok_or_else(|| context.damaged("a decision without an effect"))?;
    let read = || failover::read_domain(context.connection, &op.protocol, op.writer_hostgroup);
    let before = read()?;
    let domain = (op.protocol.as_str(), op.writer_hostgroup);
    let hashed = hash::failover_hashes(context.connection, Some(domain))?;
    let result = if promotion::of(op).is_some() && !promotion::is_managed(context.connection, op)? {
        DecisionResult::VersionConflict
    } else {
        check(
            op,
            &before,
            context.term,
            Schema::at(context.meta.schema_version),
            limit(context, "failover-openings_max")?,
        )
    };
    match result {
        DecisionResult::Committed => apply_effect(context, op, effect, &before)?,
        DecisionResult::Blocked => update_state(context, op, "blocked = 1", &[])?,
        DecisionResult::Fenced | DecisionResult::VersionConflict | DecisionResult::Frozen => {}
    }
    let after = read()?;
    if !writers(&before).is_subset(&writers(&after)) {
        update_state(
            context,
            op,
            "closed_index = ?3",
            params![signed(context.index)],
        )?;
    }
    if !writers(&after).is_subset(&writers(&before)) {
        update_state(context, op, "last_position = NULL", &[])?;
    }
    if result == DecisionResult::Committed {
        update_state(
            context,
            op,
            "last_decision_id = ?3, writers = ?4",
            params![op.id, writers_json(&after)],
        )?;
    }
    audit(context, op, result, [&before, &after])?;
    let hashes = hash::rehash_domain(context.connection, domain, &hashed)?;
    context.changes.hashes.extend(hashes);
    context.meta.failover_index = context.index;
    Ok(ApplyResult::ok(context.index))
}

fn check(
    op: &pb::Decision,
    domain: &DomainRecord,
    term: u64,
    schema: &Schema,
    openings_max: u32,
) -> DecisionResult {
    if domain
        .lock
        .is_none_or(|lock| (lock.token, lock.term) != (op.token, term))
    {
        return DecisionResult::Fenced;
    }
    if domain.role_version != op.expected_role_version {
        return DecisionResult::VersionConflict;
    }
    match &op.effect {
        _ if op.by_operator => DecisionResult::Committed,
        Some(Effect::Roles(change))
            if schema.takes_position_while_frozen()
                && promotion::only_notes_position(change, domain) =>
        {
            DecisionResult::Committed
        }
        Some(Effect::Roles(change))
            if domain.freeze.is_some() && !promotion::only_unprotects(change) =>
        {
            DecisionResult::Frozen
        }
        Some(Effect::Roles(change))
            if change.counts_as_opening
                && (domain.blocked || domain.openings_in_window >= openings_max) =>
        {
            DecisionResult::Blocked
        }
        _ => DecisionResult::Committed,
    }
}

fn apply_effect(
    context: &Context<'_>,
    op: &pb::Decision,
    effect: &Effect,
    before: &DomainRecord,
) -> rusqlite::Result<()> {
    let author = context.author();
    let index = signed(context.index);
    match effect {
        Effect::Roles(change) => cutover::with_step_hidden(context, Some(op), || {
            change_roles(context, op, change, before.role_version + 1)
        }),
        Effect::Freeze(pb::Freeze { reason, duration_s }) => {
            let columns = "frozen = 1, frozen_by = ?3, frozen_reason = ?4, frozen_for_s = ?5, frozen_index = ?6";
            update_state(
                context,
                op,
                columns,
                params![author, reason, duration_s, index],
            )
        }
        Effect::Unfreeze(_) => update_state(
            context,
            op,
            "frozen = 0, frozen_by = NULL, frozen_reason = NULL, frozen_for_s = NULL, frozen_index = NULL",
            &[],
        ),
        Effect::ResetOpenings(_) => {
            if op.by_operator && before.abandoned_cutover.is_some() {
                cutover::store(context.connection, op, &pb::Cutover::default())?;
            }
            update_state(
                context,
                op,
                "openings_in_window = 0, blocked = ?3",
                params![before.blocked && !op.by_operator],
            )
        }
        Effect::Downtime(pb::Downtime {
            hostname,
            port,
            duration_s,
            reason,
        }) => {
            let sql =
                "INSERT OR REPLACE INTO failover_downtimes VALUES (?1, ?2, ?3, ?4, ?5, ?6, ?7, ?8)";
            execute(
                context,
                op,
                sql,
                params![hostname, port, duration_s, index, reason, author],
            )
        }
        Effect::EndDowntime(server) => delete_server(context, op, "failover_downtimes", server),
        Effect::Rebuilds(orders) => update_state(context, op, "rebuilds = ?3", params![orders]),
        Effect::LastPosition(position) => {
            update_state(context, op, "last_position = ?3", params![position])
        }
    }
}

fn change_roles(
    context: &Context<'_>,
    op: &pb::Decision,
    change: &pb::RoleChange,
    version: u64,
) -> rusqlite::Result<()> {
    for server in &change.removed {
        delete_server(context, op, "failover_roles", server)?;
    }
    for pb::ServerRole {
        hostname,
        port,
        role,
        reason,
        latched,
        identity,
    } in &change.roles
    {
        let sql = "INSERT INTO failover_roles (protocol, writer_hostgroup, hostname, port, role, reason, since_version, latched)
                   VALUES (?1, ?2, ?3, ?4, ?5, ?6, ?7, ?8)
                   ON CONFLICT DO UPDATE SET since_version = iif(role = ?5, since_version, ?7), role = ?5, reason = ?6, latched = ?8";
        execute(
            context,
            op,
            sql,
            params![hostname, port, role, reason, signed(version), latched],
        )?;
        if let Some(identity) = identity {
            let sql = "UPDATE failover_roles SET identity = ?5
                       WHERE (protocol, writer_hostgroup, hostname, port) = (?1, ?2, ?3, ?4)";
            execute(context, op, sql, params![hostname, port, identity])?;
        }
    }
    if let Some(state) = &change.promotion {
        promotion::store(context.connection, op, state)?;
    }
    if let Some(state) = &change.cutover {
        cutover::store(context.connection, op, state)?;
    }
    let columns = "role_version = ?3, phase = ?4, cluster_identity = ?5, highest_timeline = ?6, \
                   openings_in_window = openings_in_window + ?7";
    let pb::RoleChange {
        phase,
        cluster_identity,
        highest_timeline,
        ..
    } = change;
    let opening = change.counts_as_opening && !op.by_operator;
    update_state(
        context,
        op,
        columns,
        params![
            signed(version),
            phase,
            cluster_identity,
            highest_timeline,
            opening
        ],
    )
}

/// Adds the row of `failover_decisions`, and deletes the oldest rows beyond
/// `failover-history_max_rows`.
fn audit(
    context: &Context<'_>,
    op: &pb::Decision,
    result: DecisionResult,
    [before, after]: [&DomainRecord; 2],
) -> rusqlite::Result<()> {
    let sql = "INSERT INTO failover_decisions VALUES (NULL, ?3, ?4, ?1, ?2, ?5, ?6, ?7, ?8, ?9, ?10, ?11, ?12, ?13, ?14, ?15, ?16, ?17, ?18)";
    let values = params![
        op.id,
        signed(context.index),
        signed(before.role_version),
        signed(after.role_version),
        op.action,
        op.reason,
        context.author(),
        signed(op.token),
        result.as_str(),
        writers_json(before),
        writers_json(after),
        signed(context.entry.proposed_at_ms),
        op.detect_ms,
        op.decide_ms,
        op.fence_wait_ms,
        op.evidence,
    ];
    execute(context, op, sql, values)?;
    let sql = "DELETE FROM failover_decisions WHERE seq <= (SELECT max(seq) FROM failover_decisions) - ?1";
    context
        .connection
        .prepare_cached(sql)?
        .execute([limit(context, "failover-history_max_rows")?])
        .map(drop)
}

/// The cluster-wide value of a variable in RUNTIME. Node overrides are ignored, because all nodes
/// must apply an entry alike.
fn limit(context: &Context<'_>, name: &str) -> rusqlite::Result<u32> {
    let sql = "SELECT CAST(variable_value AS INTEGER) FROM base_runtime_global_variables WHERE variable_name = ?1";
    let value = context
        .connection
        .prepare_cached(sql)?
        .query_row([name], |row| row.get(0))
        .optional()?;
    Ok(value.unwrap_or(u32::MAX))
}

fn writers(domain: &DomainRecord) -> BTreeSet<&(String, u16)> {
    domain
        .roles
        .iter()
        .filter(|(_, record)| record.role == "writer")
        .map(|(server, _)| server)
        .collect()
}

fn writers_json(domain: &DomainRecord) -> String {
    writers(domain)
        .into_iter()
        .map(|(host, port)| format!("{host}:{port}"))
        .collect::<serde_json::Value>()
        .to_string()
}

fn update_state(
    context: &Context<'_>,
    op: &pb::Decision,
    columns: &str,
    values: &[&dyn ToSql],
) -> rusqlite::Result<()> {
    execute(
        context,
        op,
        &format!("UPDATE failover_state SET {columns} {OF_DOMAIN}"),
        values,
    )
}

fn delete_server(
    context: &Context<'_>,
    op: &pb::Decision,
    table: &str,
    server: &pb::Server,
) -> rusqlite::Result<()> {
    execute(
        context,
        op,
        &format!("DELETE FROM {table} {OF_DOMAIN} AND hostname = ?3 AND port = ?4"),
        params![server.hostname, server.port],
    )
}

/// Runs a statement whose first two parameters name the domain; `values` are `?3` and up.
fn execute(
    context: &Context<'_>,
    op: &pb::Decision,
    sql: &str,
    values: &[&dyn ToSql],
) -> rusqlite::Result<()> {
    let domain: [&dyn ToSql; 2] = [&op.protocol, &op.writer_hostgroup];
    context
        .connection
        .prepare_cached(sql)?
        .execute(params_from_iter(domain.iter().chain(values)))
        .map(drop)
}
