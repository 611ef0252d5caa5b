//! Applies changes of `mcp_tokens`. The table has no layers and no entry reactivates a row, so
//! neither a LOAD nor a rollback revives a token.

use quorumsql_proto::log as pb;

use super::apply::Context;
use super::result::ApplyResult;
use super::{ApplyOutcome, StorageError};
use crate::integer::signed;
use crate::mcp_tokens::LEVEL;
use crate::tables::needs_upgrade;

/// The most rows in the table. Revoked and expired tokens stay until the table is full.
const MAX_TOKENS: u32 = 10_000;

pub(super) fn apply(
    context: &mut Context<'_>,
    op: &pb::McpToken,
) -> Result<ApplyResult, StorageError> {
    let refusal = match &op.grant {
        _ if context.meta.schema_version < LEVEL => Some(needs_upgrade("MCP TOKEN")),
        Some(grant) => create(context, &op.id, grant)?,
        None => revoke(context, &op.id)?,
    };
    if let Some(message) = refusal {
        return Ok(context.refused(ApplyOutcome::Refused, message));
    }
    context.meta.runtime_index = context.index;
    Ok(ApplyResult {
        affected: 1,
        ..ApplyResult::ok(context.index)
    })
}

/// Stores a token, or returns the reason for refusing it.
fn create(
    context: &Context<'_>,
    id: &str,
    grant: &pb::McpGrant,
) -> rusqlite::Result<Option<String>> {
    let connection = context.connection;
    let now = signed(context.entry.proposed_at_ms / 1000);
    let mut user = connection.prepare("SELECT 1 FROM base_runtime_mcp_users WHERE name = ?1")?;
    if !user.exists([&grant.user])? {
        return Ok(Some(format!(
            "runtime_mcp_users has no user '{}': INSERT it INTO mcp_users and LOAD MCP USERS TO RUNTIME first",
            grant.user
        )));
    }
    let is_full = || {
        let sql = "SELECT count(*) >= ?1 FROM mcp_tokens";
        connection.query_row(sql, [MAX_TOKENS], |row| row.get::<_, bool>(0))
    };
    if is_full()? {
        let sql = "DELETE FROM mcp_tokens WHERE NOT active OR expires_at BETWEEN 1 AND ?1";
        connection.execute(sql, [now])?;
    }
    if is_full()? {
        return Ok(Some(format!(
            "there are {MAX_TOKENS} MCP tokens: revoke some first"
        )));
    }
    let sql = "INSERT OR IGNORE INTO mcp_tokens VALUES (?1, ?2, ?3, ?4, ?5, 1, ?6, ?7)";
    let sha256 = &grant.sha256[..];
    let expires_at = signed(grant.expires_at);
    let row = (
        id,
        &grant.user,
        sha256,
        now,
        expires_at,
        &grant.comment,
        context.author(),
    );
    let is_taken = connection.execute(sql, row)? == 0;
    Ok(is_taken.then(|| format!("there is a token {id} already")))
}

/// Revokes a token, or returns the reason for refusing. A second revocation succeeds, because the
/// first answer may have been lost.
fn revoke(context: &Context<'_>, id: &str) -> rusqlite::Result<Option<String>> {
    let sql = "UPDATE mcp_tokens SET active = 0 WHERE token_id = ?1";
    let is_unknown = context.connection.execute(sql, [id])? == 0;
    Ok(is_unknown.then(|| format!("there is no token {id}; mcp_user_tokens lists them")))
}

/// Revokes the tokens of users that are no longer in RUNTIME. A later user of the same name may be
/// another person.
pub(super) fn revoke_orphans(context: &Context<'_>) -> rusqlite::Result<()> {
    if context.meta.schema_version >= LEVEL {
        let sql = "UPDATE mcp_tokens SET active = 0 \
                   WHERE active AND user_name NOT IN (SELECT name FROM base_runtime_mcp_users)";
        context.connection.prepare_cached(sql)?.execute([])?;
    }
    Ok(())
}
