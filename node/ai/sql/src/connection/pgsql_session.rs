//! The settings of a PostgreSQL session. The account's own settings apply, except for those that
//! the read-only check and the decoding of values depend on.

use std::time::Duration;

use quorumsql_proto::ai::Target;
use quorumsql_wire::sql::{Dialect, quote};
use serde_json::{Value, json};

use super::failure::Failure;
use super::pgsql::Client;
use super::{DESCRIPTION, Texts};
use crate::dialect::is_schema_allowed;
use crate::rows::Collector;

/// Sets the transaction's zone, path, timeout and date style. Each builds on the role's own value,
/// which a start-up parameter would hide. `ISO` does not change the order in which days and months
/// are parsed. The last column lists the types of pgvector.
const SETTINGS: &str = "
SELECT pg_catalog.set_config('TimeZone', coalesce($1, pg_catalog.current_setting('TimeZone')), true),
  pg_catalog.array_to_json(pg_catalog.current_schemas(false)),
  pg_catalog.set_config('search_path', pg_catalog.concat_ws(', ', $2::text,
    nullif(coalesce($3, pg_catalog.current_setting('search_path')), '')), true),
  pg_catalog.set_config('statement_timeout', least($4::int, nullif(1000 * extract(epoch FROM
    pg_catalog.current_setting('statement_timeout')::interval), 0)::int)::text, true),
  pg_catalog.set_config('DateStyle', 'ISO', true),
  pg_catalog.array_to_json(ARRAY(SELECT oid::bigint FROM pg_catalog.pg_type
    WHERE typname IN ('vector', 'halfvec', 'sparsevec') AND typtype = 'b'))";

/// Lists each schema of the search path, and whether the account can read a table or call a
/// function there that belongs to no extension.
const PATH: &str = "
SELECT p.name, EXISTS (
  SELECT FROM pg_catalog.pg_class c JOIN pg_catalog.pg_namespace n ON n.oid = c.relnamespace
  WHERE n.nspname = p.name AND c.relkind IN ('r', 'v', 'm', 'f', 'p')
    AND pg_catalog.has_any_column_privilege(c.oid, 'SELECT')
    AND NOT EXISTS (SELECT FROM pg_catalog.pg_depend d
      WHERE d.classid = c.tableoid AND d.objid = c.oid AND d.deptype = 'e'))
OR p.name <> 'pg_catalog' AND EXISTS (
  SELECT FROM pg_catalog.pg_proc f JOIN pg_catalog.pg_namespace n ON n.oid = f.pronamespace
  WHERE n.nspname = p.name AND pg_catalog.has_function_privilege(f.oid, 'EXECUTE')
    AND NOT EXISTS (SELECT FROM pg_catalog.pg_depend d
      WHERE d.classid = f.tableoid AND d.objid = f.oid AND d.deptype = 'e'))
FROM pg_catalog.unnest(pg_catalog.current_schemas(false)) WITH ORDINALITY p(name, place)
ORDER BY p.place";

pub(super) async fn connect(target: &Target, server: Option<&str>) -> Result<Client, Failure> {
    let mut parameters = vec![
        ("user", target.id.as_str()),
        ("application_name", "quorumsql-mcp"),
        // The read-only check assumes these settings when it finds the end of a string.
        ("client_encoding", "UTF8"),
        ("standard_conforming_strings", "on"),
        ("default_transaction_read_only", "on"),
        ("bytea_output", "hex"),
        ("extra_float_digits", "3"),
    ];
    if !target.default_schema.is_empty() {
        parameters.push(("database", &target.default_schema));
    }
    parameters.extend(server.map(|server| ("quorumsql.server", server)));
    Client::connect(&target.socket, &parameters).await
}

/// Applies the settings to the open transaction, with `schema` at the front of the search path.
/// Returns the time zone, and the schemas of the path that the target allows.
pub(super) async fn configure(
    client: &mut Client,
    target: &Target,
    schema: Option<&str>,
    limit: Duration,
) -> Result<(String, Vec<String>), Failure> {
    let parameters = [
        json!((!target.time_zone.is_empty()).then(|| posix_zone(&target.time_zone))),
        json!(schema.map(|name| quote::identifier(Dialect::Pgsql, name))),
        json!(narrowed_path(client, target).await?),
        json!(limit.as_millis() as u64),
    ];
    let row = texts(client, SETTINGS, &parameters).await?.pop();
    let row = row.ok_or_else(|| Failure::protocol("no row of settings"))?;
    let mut path: Vec<String> = serde_json::from_str(&row.text(1)).map_err(Failure::protocol)?;
    client.vector_types = serde_json::from_str(&row.text(5)).map_err(Failure::protocol)?;
    path.retain(|name| is_schema_allowed(target, name));
    path.splice(..0, schema.map(str::to_owned));
    let zone = match target.time_zone.as_str() {
        "" => row.text(0),
        of_profile => of_profile.into(),
    };
    Ok((zone, path))
}

/// The search path without the schemas that the target forbids; `None` if it forbids none of them.
/// A schema of extensions stays: without its operators, a `citext` would silently be compared as a
/// `text`.
async fn narrowed_path(client: &mut Client, target: &Target) -> Result<Option<String>, Failure> {
    if target.schemas_allow.is_empty() && target.schemas_deny.is_empty() {
        return Ok(None);
    }
    let all = texts(client, PATH, &[]).await?;
    let kept: Vec<_> = all
        .iter()
        .filter(|row| !row.flag(1) || is_schema_allowed(target, &row.text(0)))
        .map(|row| quote::identifier(Dialect::Pgsql, &row.text(0)))
        .collect();
    Ok((kept.len() < all.len()).then(|| kept.join(", ")))
}

/// Spells an offset for PostgreSQL, which follows POSIX and would take `+05:30` for west of
/// Greenwich.
fn posix_zone(zone: &str) -> String {
    match zone.split_at_checked(1) {
        Some(("+", offset)) => format!("<{zone}>-{offset}"),
        Some(("-", offset)) => format!("<{zone}>+{offset}"),
        _ => zone.into(),
    }
}

async fn texts(
    client: &mut Client,
    sql: &str,
    parameters: &[Value],
) -> Result<Vec<Texts>, Failure> {
    let mut collector = Collector::new(DESCRIPTION);
    client
        .query(sql, parameters, usize::MAX, &mut collector)
        .await?;
    Ok(collector.result.rows.into_iter().map(Texts).collect())
}
