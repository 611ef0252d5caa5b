//! Parses the `mcp_*` tables. Each function returns no rows if its table is not among the given
//! tables.

use quorumsql_config::TlsMode;
use quorumsql_proto::ai;
use quorumsql_store::command::TableRows;

use super::attributes::{self, RuleAttributes, TargetAttributes};
use super::{McpTarget, list, networks};
use crate::row::{Row, each};

/// The most rows of one table. The worker receives all rows in one message and keeps them in
/// memory.
const MAX_ROWS: usize = 2_000;
/// Longest name of a user, a target or a time zone.
const MAX_NAME: usize = 64;

const SCOPES: [&str; 15] = [
    "query:meta",
    "query:sql",
    "query:named",
    "catalog:write",
    "catalog:review",
    "stats",
    "config:read",
    "config:propose",
    "admin:read",
    "admin:kill",
    "cache:read",
    "cache:propose",
    "rag",
    "rag:admin",
    "ai",
];

pub(super) fn parse<T>(
    tables: &[TableRows],
    name: &str,
    parse: impl FnMut(Row<'_>) -> Result<Option<T>, String>,
) -> Result<Vec<T>, String> {
    let Some(table) = tables.iter().find(|table| table.table == name) else {
        return Ok(Vec::new());
    };
    if table.rows.len() > MAX_ROWS {
        return Err(format!("{name} has more than {MAX_ROWS} rows"));
    }
    Ok(each(table, parse)?.into_iter().flatten().collect())
}

fn name(row: &Row<'_>, column: &str) -> Result<String, String> {
    let name = row.text(column)?;
    let is_allowed = |sign: char| sign.is_ascii_alphanumeric() || "_.:-".contains(sign);
    if (1..=MAX_NAME).contains(&name.len()) && name.chars().all(is_allowed) {
        return Ok(name);
    }
    let form = format!("must have 1 to {MAX_NAME} letters, digits or the signs _ . : -");
    Err(row.error(column, &form))
}

/// Splits a list at commas only, because a schema's name may contain blanks.
fn globs(row: &Row<'_>, column: &str) -> Result<Vec<String>, String> {
    let text = row.text(column)?;
    let items = text.split(',').map(str::trim);
    Ok(items
        .filter(|item| !item.is_empty())
        .map(str::to_owned)
        .collect())
}

/// The active rows of `mcp_users`, by name.
///
/// # Errors
/// The first row that is not valid.
pub fn users(tables: &[TableRows]) -> Result<Vec<ai::User>, String> {
    let mut users = parse(tables, "mcp_users", |row| {
        let name = name(&row, "name")?;
        let scopes = list(&row.text("scopes")?);
        if name.starts_with("endpoint:") {
            return Err(row.error("name", "is reserved for the tokens mcp-*_endpoint_auth"));
        }
        if let Some(other) = scopes
            .iter()
            .find(|scope| !SCOPES.contains(&scope.as_str()))
        {
            let known = SCOPES.join(" ");
            return Err(row.error("scopes", &format!("has `{other}`; the scopes are {known}")));
        }
        let user = ai::User {
            name,
            scopes,
            targets: list(&row.text("targets")?),
            tool_allow: list(&row.text("tool_allow")?),
            tool_deny: list(&row.text("tool_deny")?),
            client_cidrs: networks(&row.text("client_cidrs")?)
                .map_err(|why| row.error("client_cidrs", &why))?,
            max_concurrency: row.number("max_concurrency")?,
            max_rps: row.number("max_rps")?,
            max_rows: row.optional_number("max_rows")?,
            max_bytes: row.optional_number("max_bytes")?,
            timeout_ms: row.optional_number("timeout_ms")?,
            claims: match row.has("claims") {
                true => row.text("claims")?,
                false => String::new(),
            },
        };
        Ok(row.flag("active")?.then_some(user))
    })?;
    users.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(users)
}

/// The active rows of `mcp_tools`, by name.
///
/// # Errors
/// The first row that is not valid.
pub fn tools(tables: &[TableRows]) -> Result<Vec<ai::CuratedTool>, String> {
    let mut tools = parse(tables, "mcp_tools", |row| {
        let tool = ai::CuratedTool {
            name: row.text("name")?,
            target_id: row.text("target_id")?,
            description: row.text("description")?,
            statement: row.text("statement")?,
            parameters: row.text("parameters")?,
        };
        Ok(row.flag("active")?.then_some(tool))
    })?;
    tools.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(tools)
}

/// A row of `mcp_auth_profiles`.
#[derive(Clone, PartialEq)]
pub(super) struct Account {
    pub(super) id: String,
    pub(super) username: String,
    pub(super) password: String,
    pub(super) default_schema: String,
    pub(super) tls: TlsMode,
}

impl std::fmt::Debug for Account {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.id.fmt(f)
    }
}

pub(super) fn accounts(tables: &[TableRows]) -> Result<Vec<Account>, String> {
    parse(tables, "mcp_auth_profiles", account)
}

fn account(row: Row<'_>) -> Result<Option<Account>, String> {
    let mode = row.optional_text("ssl_mode")?.unwrap_or_default();
    let tls = match mode.to_ascii_lowercase().as_str() {
        "" | "disable" | "prefer" if row.flag("use_ssl")? => TlsMode::Require,
        "" | "disable" | "prefer" => TlsMode::Disable,
        "require" => TlsMode::Require,
        "verify-ca" => TlsMode::VerifyCa,
        "verify-full" => TlsMode::VerifyFull,
        _ => {
            let modes = "must be empty, disable, prefer, require, verify-ca or verify-full";
            return Err(row.error("ssl_mode", modes));
        }
    };
    let username = row.text("db_username")?;
    if username.is_empty() {
        return Err(row.error("db_username", "must not be empty"));
    }
    Ok(Some(Account {
        id: row.text("auth_profile_id")?,
        username,
        password: row.text("db_password")?,
        default_schema: row.text("default_schema")?,
        tls,
    }))
}

/// All rows of `mcp_target_profiles`, with their accounts.
///
/// # Errors
/// The first row that is not valid.
pub fn targets(tables: &[TableRows]) -> Result<Vec<McpTarget>, String> {
    let accounts = accounts(tables)?;
    parse(tables, "mcp_target_profiles", |row| {
        let profile = row.text("auth_profile_id")?;
        let account = accounts.iter().find(|account| account.id == profile);
        target(&row, account.cloned()).map(Some)
    })
}

fn target(row: &Row<'_>, account: Option<Account>) -> Result<McpTarget, String> {
    let attributes: TargetAttributes = attributes::of(row)?;
    let protocol = match row.text("protocol")?.as_str() {
        "pgsql" => ai::Protocol::Pgsql,
        _ => ai::Protocol::Mysql,
    };
    let skip_reason = match account {
        _ if !row.flag("active")? => "inactive",
        None => "auth_profile_id not found",
        Some(_) => "",
    };
    let account = account.unwrap_or(Account {
        id: String::new(),
        username: String::new(),
        password: String::new(),
        default_schema: String::new(),
        tls: TlsMode::Disable,
    });
    let public = ai::Target {
        id: name(row, "target_id")?,
        protocol: protocol.into(),
        socket: String::new(),
        skip_reason: skip_reason.into(),
        version: 0,
        description: row.optional_text("description")?.unwrap_or_default(),
        db_username: account.username,
        default_schema: account.default_schema,
        hostgroup: row.number("hostgroup_id")?,
        max_rows: row.number("max_rows")?,
        timeout_ms: row.number("timeout_ms")?,
        max_bytes: row.number("max_bytes")?,
        max_cell_bytes: row.number("max_cell_bytes")?,
        max_concurrency: row.number("max_concurrency")?,
        max_cost: row.number("max_cost")?,
        allow_explain: row.flag("allow_explain")?,
        allow_discovery: row.flag("allow_discovery")?,
        schemas_allow: globs(row, "schemas_allow")?,
        schemas_deny: globs(row, "schemas_deny")?,
        time_zone: time_zone(row)?,
        accept_writable_account: attributes.accept_writable_account,
        allow_functions: attributes.allow_functions,
        deny_functions: attributes.deny_functions,
        allow_analyze: attributes.allow_analyze,
        allow_cloud: attributes.allow_cloud,
    };
    Ok(McpTarget {
        public,
        password: account.password,
        tls: account.tls,
        avoids_writers: attributes.require_read_only_server,
    })
}

/// Checks only the form of `time_zone`, because only the server knows which zones exist. The
/// allowed characters need no escaping in a literal.
fn time_zone(row: &Row<'_>) -> Result<String, String> {
    if !row.has("time_zone") {
        return Ok(String::new());
    }
    let zone = row.text("time_zone")?;
    let is_allowed = |sign: char| sign.is_ascii_alphanumeric() || "/_+-:".contains(sign);
    if zone.len() <= MAX_NAME && zone.chars().all(is_allowed) && is_name_or_offset(&zone) {
        return Ok(zone);
    }
    let form = "must be empty, a name such as UTC or Europe/Paris, or an offset such as +05:30";
    Err(row.error("time_zone", form))
}

/// Whether `zone` is a zone name or a plain offset. Other forms with a number are refused, because
/// PostgreSQL reads them as POSIX does: `UTC+3` is west of Greenwich.
fn is_name_or_offset(zone: &str) -> bool {
    match zone.strip_prefix(['+', '-']) {
        Some(offset) => offset.split(':').all(|part| part.parse::<u8>().is_ok()),
        None => {
            !zone.contains(|sign: char| sign.is_ascii_digit())
                || zone
                    .strip_prefix("Etc/GMT")
                    .is_some_and(|hours| hours.parse::<i8>().is_ok())
                || matches!(zone, "EST5EDT" | "CST6CDT" | "MST7MDT" | "PST8PDT")
        }
    }
}

/// The active rows of `mcp_query_rules`, by id.
///
/// # Errors
/// The first row that is not valid.
pub fn rules(tables: &[TableRows]) -> Result<Vec<ai::Rule>, String> {
    let mut rules = parse(tables, "mcp_query_rules", |row| {
        row.flag("active")?.then(|| rule(&row)).transpose()
    })?;
    rules.sort_by_key(|rule| rule.rule_id);
    Ok(rules)
}

fn rule(row: &Row<'_>) -> Result<ai::Rule, String> {
    let attributes: RuleAttributes = attributes::of(row)?;
    let modifiers = row.optional_text("re_modifiers")?.unwrap_or_default();
    let modifiers = list(&modifiers.to_ascii_uppercase());
    if modifiers
        .iter()
        .any(|one| one != "CASELESS" && one != "GLOBAL")
    {
        return Err(row.error("re_modifiers", "may have CASELESS and GLOBAL"));
    }
    let rule = ai::Rule {
        rule_id: row.number("rule_id")?,
        username: row.optional_text("username")?,
        target_id: row.optional_text("target_id")?,
        schemaname: row.optional_text("schemaname")?,
        tool_name: row.optional_text("tool_name")?,
        match_pattern: row.optional_text("match_pattern")?,
        negate_match_pattern: row.flag("negate_match_pattern")?,
        caseless: modifiers.iter().any(|one| one == "CASELESS"),
        global: modifiers.iter().any(|one| one == "GLOBAL"),
        flag_in: row.number("flagIN")?,
        flag_out: row.optional_number("flagOUT")?,
        replace_pattern: row.optional_text("replace_pattern")?,
        timeout_ms: row.optional_number("timeout_ms")?,
        error_msg: row.optional_text("error_msg")?,
        ok_msg: row.optional_text("OK_msg")?,
        log: row.optional_number::<i64>("log")?.map(|log| log != 0),
        apply: row.flag("apply")?,
        db_username: row.optional_text("db_username")?,
        max_rows: attributes.max_rows,
        max_bytes: attributes.max_bytes,
        max_cost: attributes.max_cost,
        require_where: attributes.require_where,
        shadow: attributes.shadow,
    };
    if rule.replace_pattern.is_some() && rule.match_pattern.is_none() {
        return Err(row.error("replace_pattern", "needs a match_pattern"));
    }
    Ok(rule)
}

#[cfg(test)]
mod tests {
    use super::is_name_or_offset;

    #[test]
    fn a_zone_in_posix_form_is_refused() {
        for zone in ["", "UTC", "America/Port-au-Prince", "Etc/GMT+3", "-05:30"] {
            assert!(is_name_or_offset(zone), "{zone}");
        }
        for zone in ["UTC+3", "GMT-03:00", "UTC3", "05:30", "Europe/Paris+1"] {
            assert!(!is_name_or_offset(zone), "{zone}");
        }
    }
}
