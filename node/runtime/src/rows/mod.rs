//! Converts rows from SQLite into typed values. Every error names the table, the row and the
//! column.

#[cfg(test)]
pub(super) mod tests;

use std::cell::RefCell;

use quorumsql_config::rules::{FastRoute, FastRoutes, RuleActions, RuleRow};
use quorumsql_config::workload::Class;
use quorumsql_config::{HostgroupId, Protocol, ReadConsistency, ServerAddress, ServerStatus, User};
use quorumsql_documents::password_hashes;
use quorumsql_store::command::{TableRows, Value};

use crate::row::{Row, attributes_of, each};
use crate::rule_attributes::{self, FLAG_OUTS_FORM, READ_CONSISTENCY, WORKLOAD_CLASS};

/// One row of `*_servers` as the operator wrote it.
#[derive(Clone, PartialEq, Debug)]
pub struct ServerRow {
    pub hostgroup: HostgroupId,
    pub address: ServerAddress,
    pub status: ServerStatus,
    pub weight: u32,
    pub max_connections: u32,
    pub max_replication_lag: u64,
    pub(crate) max_latency_ms: u64,
    pub use_ssl: bool,
    pub(crate) compression: bool,
    /// The comment, which marks a discovered row.
    pub comment: String,
    /// The raw values, for `runtime_*_servers`.
    pub values: Vec<Value>,
}

impl ServerRow {
    /// Whether the operator has set the row to OFFLINE_SOFT or OFFLINE_HARD.
    pub(crate) fn is_offline(&self) -> bool {
        matches!(
            self.status,
            ServerStatus::OfflineSoft | ServerStatus::OfflineHard
        )
    }
}

/// Parses `mysql_servers`, `pgsql_servers`.
pub(crate) fn servers(table: &TableRows) -> Result<Vec<ServerRow>, String> {
    each(table, |row| {
        Ok(ServerRow {
            hostgroup: HostgroupId(row.number("hostgroup_id")?),
            address: row.address()?,
            status: status(&row)?,
            weight: row.number("weight")?,
            max_connections: row.number("max_connections")?,
            max_replication_lag: if row.has("max_replication_lag") {
                row.number("max_replication_lag")?
            } else {
                0
            },
            max_latency_ms: row.number("max_latency_ms")?,
            use_ssl: row.flag("use_ssl")?,
            compression: row.has("compression") && row.flag("compression")?,
            comment: row.text("comment").unwrap_or_default(),
            values: row.values.to_vec(),
        })
    })
}

/// Parses `mysql_users`, `pgsql_users`: the active frontend rows.
pub(crate) fn users(table: &TableRows) -> Result<Vec<User>, String> {
    let users = each(table, |row| {
        if !(row.flag("active")? && row.flag("frontend")?) {
            return Ok(None);
        }
        let attributes = row.text("attributes")?;
        let attributes: serde_json::Value = if attributes.is_empty() {
            serde_json::Value::Null
        } else {
            serde_json::from_str(&attributes)
                .map_err(|error| row.error("attributes", &format!("no JSON: {error}")))?
        };
        if !(attributes.is_null() || attributes.is_object()) {
            return Err(row.error("attributes", "must be a JSON object"));
        }
        let name = row.text("username")?;
        if name.is_empty() {
            return Err(row.error("username", "must not be empty"));
        }
        let in_force = |stored| crate::hashes::in_force(table, &attributes, stored);
        Ok(Some(User {
            name,
            password: row
                .optional_text("password")?
                .map(in_force)
                .unwrap_or_default(),
            password_ref: crate::passwords::reference_of(&row)?,
            additional_password: attributes
                .get("additional_password")
                .and_then(|value| value.as_str())
                // As in ProxySQL, an empty text means none. It must not admit the empty password.
                .filter(|written| !written.is_empty())
                .map(password_hashes::additional_password)
                .map(in_force),
            sharing: match attributes.get("sharing") {
                None => Default::default(),
                Some(value) => value
                    .as_str()
                    .and_then(quorumsql_config::UserSharing::parse)
                    .ok_or_else(|| {
                        row.error(
                            "attributes",
                            "must have \"verified\", \"always\" or \"never\" for sharing",
                        )
                    })?,
            },
            require_tls: row.flag("use_ssl")?,
            access: super::access::in_force(&attributes),
            default_hostgroup: HostgroupId(row.number("default_hostgroup")?),
            default_schema: if row.has("default_schema") {
                row.optional_text("default_schema")?
                    .filter(|schema| !schema.is_empty())
            } else {
                None
            },
            options: super::options::of_user(&row, &attributes)?,
            transaction_persistent: row.flag("transaction_persistent")?,
            // Any value other than true or 1 was meant to forbid hints.
            hints: attributes
                .get("hints")
                .is_none_or(|hints| hints == true || hints == 1),
            read_consistency: read_consistency(&attributes),
            workload_class: workload_class(&attributes),
            max_connections: row.number("max_connections")?,
        }))
    })?;
    Ok(users.into_iter().flatten().collect())
}

/// Parses `mysql_query_rules`, `pgsql_query_rules`: the active rows, and their warnings.
pub(crate) fn rules(
    table: &TableRows,
    protocol: Protocol,
) -> Result<(Vec<RuleRow>, Vec<String>), String> {
    let mut warnings = Vec::new();
    let schema = match protocol {
        Protocol::Mysql => "schemaname",
        Protocol::Pgsql => "database",
    };
    let rules = each(table, |row| {
        if !row.flag("active")? {
            return Ok(None);
        }
        let attributes = attributes_of(&row)?;
        let unknown = rule_attributes::warning(&attributes);
        warnings.extend(unknown.map(|text| row.error("attributes", &text)));
        let modifiers = row.optional_text("re_modifiers")?.unwrap_or_default();
        let modifiers = modifiers.to_ascii_uppercase();
        let digest = match row.optional_text("digest")? {
            Some(text) if !text.is_empty() => Some(
                parse_digest(&text)
                    .ok_or_else(|| row.error("digest", "must be 0x and 16 hexadecimal digits"))?,
            ),
            _ => None,
        };
        let client_addr = row.optional_text("client_addr")?;
        if client_addr
            .as_deref()
            .is_some_and(|addr| addr.find('%').is_some_and(|at| at + 1 != addr.len()))
        {
            return Err(row.error("client_addr", "may contain `%` only at its end"));
        }
        Ok(Some(RuleRow {
            rule_id: row.number("rule_id")?,
            username: row.optional_text("username")?,
            schemaname: row.optional_text(schema)?,
            flag_in: row.number("flagIN")?,
            client_addr,
            proxy_addr: row.optional_text("proxy_addr")?,
            proxy_port: row.optional_number("proxy_port")?,
            digest,
            match_digest: row.optional_text("match_digest")?,
            match_pattern: row.optional_text("match_pattern")?,
            negate_match_pattern: row.flag("negate_match_pattern")?,
            caseless: modifiers.contains("CASELESS"),
            global: modifiers.contains("GLOBAL"),
            replace_pattern: row.optional_text("replace_pattern").ok().flatten(),
            flag_outs: rule_attributes::flag_outs(&attributes).unwrap_or_default(),
            flag_out: row.optional_number("flagOUT")?,
            destination_hostgroup: row
                .optional_number("destination_hostgroup")?
                .map(HostgroupId),
            apply: row.flag("apply")?,
            error_msg: row.optional_text("error_msg")?,
            ok_msg: row.optional_text("OK_msg")?,
            timeout: row
                .optional_number::<u64>("timeout")?
                .map(|millis| u32::try_from(millis).unwrap_or(u32::MAX)),
            multiplex: row.optional_number("multiplex")?,
            actions: RuleActions {
                workload_class: workload_class(&attributes),
                plan_reuse: rule_attributes::allows(&attributes, rule_attributes::PLAN_REUSE),
                pipeline_reads: rule_attributes::allows(
                    &attributes,
                    rule_attributes::PIPELINE_READS,
                ),
                ..rule_actions(&row, &mut warnings)
            },
            read_consistency: read_consistency(&attributes),
        }))
    })?;
    let mut rules: Vec<RuleRow> = rules.into_iter().flatten().collect();
    rules.sort_by_key(|rule| rule.rule_id);
    Ok((rules, warnings))
}

/// Reads a rule's actions. An invalid number counts as NULL, because an older build may have loaded
/// the row.
fn rule_actions(row: &Row<'_>, warnings: &mut Vec<String>) -> RuleActions {
    let warnings = RefCell::new(warnings);
    let read = |column: &str, limit: u64| {
        let number = row
            .has(column)
            .then(|| row.optional_number::<u64>(column))?;
        let number = number.ok().filter(|number| *number <= Some(limit));
        if number.is_none() {
            let warning = row.error(column, "is no number in range, and counts as NULL");
            warnings.borrow_mut().push(warning);
        }
        number?
    };
    let number = |column| read(column, u64::MAX);
    let small = |column| read(column, u32::MAX.into())?.try_into().ok();
    let flag = |column| number(column).map(|number| number != 0);
    RuleActions {
        cache_ttl: number("cache_ttl"),
        cache_empty_result: flag("cache_empty_result"),
        cache_timeout: number("cache_timeout"),
        retries: small("retries"),
        delay: number("delay"),
        reconnect: flag("reconnect"),
        sticky_conn: flag("sticky_conn"),
        next_query_flag_in: small("next_query_flagIN"),
        mirror_hostgroup: small("mirror_hostgroup").map(HostgroupId),
        mirror_flag_out: small("mirror_flagOUT"),
        gtid_from_hostgroup: small("gtid_from_hostgroup").map(HostgroupId),
        log: flag("log"),
        ..RuleActions::default()
    }
}

fn read_consistency(attributes: &serde_json::Value) -> Option<ReadConsistency> {
    attributes.get(READ_CONSISTENCY)?.as_str()?.parse().ok()
}

fn workload_class(attributes: &serde_json::Value) -> Option<Class> {
    Class::parse(attributes.get(WORKLOAD_CLASS)?.as_str()?)
}

/// Refuses a LOAD of users or rules with an unknown `read_consistency`. Rows that are already in
/// force are not checked, because an older build may have loaded them.
pub(crate) fn check_read_consistency(table: &TableRows) -> Result<(), String> {
    let checked = each(table, |row| {
        let attributes = attributes_of(&row)?;
        if attributes.get(READ_CONSISTENCY).is_some() && read_consistency(&attributes).is_none() {
            let text = "has a read_consistency that is not eventual, session or strong";
            return Err(row.error("attributes", text));
        }
        Ok(())
    });
    checked.map(drop)
}

/// Refuses a LOAD of users or rules with an unknown `workload_class`. In a row that is already in
/// force, an unknown class is ignored.
pub(crate) fn check_workload_class(table: &TableRows) -> Result<(), String> {
    let checked = each(table, |row| {
        let attributes = attributes_of(&row)?;
        if attributes.get(WORKLOAD_CLASS).is_some() && workload_class(&attributes).is_none() {
            let classes = Class::ALL.map(Class::name).join(", ");
            let text = format!("has a workload_class that is none of {classes}");
            return Err(row.error("attributes", &text));
        }
        Ok(())
    });
    checked.map(drop)
}

/// Refuses a LOAD of rules with malformed `flagOUTs`. In a row that is already in force, malformed
/// `flagOUTs` are ignored.
pub(crate) fn check_flag_outs(table: &TableRows) -> Result<(), String> {
    let checked = each(table, |row| {
        let is_good = rule_attributes::flag_outs(&attributes_of(&row)?).is_some();
        if is_good || !row.flag("active")? {
            return Ok(());
        }
        Err(row.error("attributes", FLAG_OUTS_FORM))
    });
    checked.map(drop)
}

/// Parses `*_query_rules_fast_routing`, if that table is among `tables`.
pub(crate) fn fast_routes(tables: &[TableRows]) -> Result<FastRoutes, String> {
    let Some(table) = tables
        .iter()
        .find(|table| table.table.ends_with("_fast_routing"))
    else {
        return Ok(FastRoutes::default());
    };
    let routes = each(table, |row| {
        let schema = row.text(if row.has("database") {
            "database"
        } else {
            "schemaname"
        })?;
        let destination = HostgroupId(row.number("destination_hostgroup")?);
        Ok((
            schema,
            FastRoute {
                user: row.text("username")?.into(),
                flag: row.number("flagIN")?,
                destination,
            },
        ))
    })?;
    Ok(routes.into_iter().collect())
}

/// Parses `global_variables`.
pub(crate) fn variables(table: &TableRows) -> Result<Vec<(String, String)>, String> {
    each(table, |row| {
        Ok((
            row.text("variable_name")?,
            row.optional_text("variable_value")?.unwrap_or_default(),
        ))
    })
}

fn status(row: &Row<'_>) -> Result<ServerStatus, String> {
    match row.text("status")?.to_ascii_uppercase().as_str() {
        "ONLINE" => Ok(ServerStatus::Online),
        "SHUNNED" => Ok(ServerStatus::Shunned),
        "OFFLINE_SOFT" => Ok(ServerStatus::OfflineSoft),
        "OFFLINE_HARD" => Ok(ServerStatus::OfflineHard),
        other => Err(row.error("status", &format!("`{other}` is no status"))),
    }
}

pub(super) fn parse_digest(text: &str) -> Option<u64> {
    let digits = text
        .strip_prefix("0x")
        .or_else(|| text.strip_prefix("0X"))?;
    (digits.len() == 16 && digits.bytes().all(|b| b.is_ascii_hexdigit()))
        .then(|| u64::from_str_radix(digits, 16).ok())?
}
