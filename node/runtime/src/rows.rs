//! From rows as SQLite stores them to values with types. Every error names table, row and column.

use std::cell::RefCell;
use std::str::FromStr;

use quorumsql_dataplane::config::{
    HostgroupId, Protocol, ReadConsistency, ServerAddress, ServerStatus, User,
};
use quorumsql_dataplane::rules::{FastRoute, FastRoutes, RuleActions, RuleRow};
use quorumsql_dataplane::workload::Class;
use quorumsql_documents::password_hashes;
use quorumsql_raft::command::{TableRows, Value};

use crate::rule_attributes::{self, FLAG_OUTS_FORM, READ_CONSISTENCY, WORKLOAD_CLASS};

/// One row of `*_servers` as the operator wrote it.
#[derive(Clone, PartialEq, Debug)]
pub struct ServerRow {
    pub hostgroup: HostgroupId,
    pub address: ServerAddress,
    pub status: ServerStatus,
    pub weight: u32,
    pub max_connections: u32,
    pub(crate) max_replication_lag: u64,
    pub(crate) max_latency_ms: u64,
    pub(crate) use_ssl: bool,
    pub(crate) compression: bool,
    /// The row itself, for `runtime_*_servers`.
    pub values: Vec<Value>,
}

impl ServerRow {
    /// Whether the operator has set it OFFLINE_SOFT or OFFLINE_HARD.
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
        Ok(Some(User {
            name,
            password: row.optional_text("password")?.unwrap_or_default(),
            additional_password: attributes
                .get("additional_password")
                .and_then(|value| value.as_str())
                .map(password_hashes::additional_password),
            sharing: match attributes.get("sharing") {
                None => Default::default(),
                Some(value) => value
                    .as_str()
                    .and_then(quorumsql_dataplane::config::UserSharing::parse)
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
            // Whatever else is written there was meant to forbid them.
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
                ..rule_actions(&row, &mut warnings)
            },
            read_consistency: read_consistency(&attributes),
        }))
    })?;
    let mut rules: Vec<RuleRow> = rules.into_iter().flatten().collect();
    rules.sort_by_key(|rule| rule.rule_id);
    Ok((rules, warnings))
}

/// A value that is no number counts as NULL: an older build may have put the row in force.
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

/// `Null` where a rule has none.
pub(super) fn attributes_of(row: &Row<'_>) -> Result<serde_json::Value, String> {
    if !row.has("attributes") {
        return Ok(serde_json::Value::Null);
    }
    let text = row.optional_text("attributes")?.unwrap_or_default();
    Ok(serde_json::from_str(&text).unwrap_or_default())
}

/// Refuses a LOAD of users or rules whose `read_consistency` is none of the levels. Rows that are
/// in force already are not checked: an older build may have loaded them.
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

/// Refuses a LOAD of users or rules whose `workload_class` is no class. In rows that are in force
/// it counts as none.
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

/// Refuses a LOAD of rules with malformed `flagOUTs`. In rows that are in force they count as none.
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

/// Parses `*_query_rules_fast_routing`, if it is among `tables`.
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

pub(super) fn each<T>(
    table: &TableRows,
    mut parse: impl FnMut(Row<'_>) -> Result<T, String>,
) -> Result<Vec<T>, String> {
    table
        .rows
        .iter()
        .map(|values| parse(Row { table, values }))
        .collect()
}

/// A row whose columns are asked for by name.
pub(super) struct Row<'a> {
    table: &'a TableRows,
    values: &'a [Value],
}

impl Row<'_> {
    pub(super) fn has(&self, column: &str) -> bool {
        self.table.columns.iter().any(|name| name == column)
    }

    fn value(&self, column: &str) -> Result<&Value, String> {
        let position = self.table.columns.iter().position(|name| name == column);
        position
            .and_then(|at| self.values.get(at))
            .ok_or_else(|| format!("{}: no column {column}", self.table.table))
    }

    pub(super) fn optional_text(&self, column: &str) -> Result<Option<String>, String> {
        Ok(match self.value(column)? {
            Value::Null => None,
            Value::Integer(number) => Some(number.to_string()),
            Value::Real(number) => Some(number.to_string()),
            Value::Text(text) => Some(text.clone()),
            Value::Blob(bytes) => Some(
                String::from_utf8(bytes.clone()).map_err(|_| self.error(column, "is no text"))?,
            ),
        })
    }

    pub(super) fn text(&self, column: &str) -> Result<String, String> {
        self.optional_text(column)?
            .ok_or_else(|| self.error(column, "must not be NULL"))
    }

    pub(super) fn optional_number<N: TryFrom<i64>>(
        &self,
        column: &str,
    ) -> Result<Option<N>, String> {
        let number = match self.value(column)? {
            Value::Null => return Ok(None),
            Value::Integer(number) => Some(*number),
            // INT affinity turns numbers into integers; what is still text is no number.
            Value::Real(_) | Value::Text(_) | Value::Blob(_) => None,
        };
        match number.and_then(|number| N::try_from(number).ok()) {
            Some(number) => Ok(Some(number)),
            None => Err(self.error(column, "is no number in range")),
        }
    }

    pub(super) fn number<N: TryFrom<i64>>(&self, column: &str) -> Result<N, String> {
        self.optional_number(column)?
            .ok_or_else(|| self.error(column, "must not be NULL"))
    }

    pub(super) fn flag(&self, column: &str) -> Result<bool, String> {
        Ok(self.number::<i64>(column)? != 0)
    }

    pub(super) fn optional_word<W: FromStr<Err = String>>(
        &self,
        column: &str,
    ) -> Result<Option<W>, String> {
        self.optional_text(column)?
            .map(|text| {
                text.parse()
                    .map_err(|error: String| self.error(column, &error))
            })
            .transpose()
    }

    pub(super) fn word<W: FromStr<Err = String>>(&self, column: &str) -> Result<W, String> {
        self.optional_word(column)?
            .ok_or_else(|| self.error(column, "must not be NULL"))
    }

    /// The columns `hostname` and `port`.
    pub(super) fn address(&self) -> Result<ServerAddress, String> {
        let host = self.text("hostname")?;
        if host.is_empty() {
            return Err(self.error("hostname", "must not be empty"));
        }
        Ok(ServerAddress {
            host: host.into(),
            port: self.number("port")?,
        })
    }

    /// `mysql_query_rules (7): digest must be …`; the first columns name the row.
    pub(super) fn error(&self, column: &str, message: &str) -> String {
        let width = match self.table.table.as_str() {
            "failover_domains" => 2,
            "workload_routes" | "workload_tenants" => 3,
            "workload_limits" => 6,
            name if name.ends_with("_ssl_params") => 3,
            name if name.ends_with("_servers") || name.ends_with("_fast_routing") => 3,
            _ => 1,
        };
        let key: Vec<String> = self.values.iter().take(width).map(show).collect();
        format!(
            "{} ({}): {column} {message}",
            self.table.table,
            key.join(", ")
        )
    }
}

fn show(value: &Value) -> String {
    match value {
        Value::Null => "NULL".into(),
        Value::Integer(number) => number.to_string(),
        Value::Real(number) => number.to_string(),
        Value::Text(text) => text.clone(),
        Value::Blob(_) => "BLOB".into(),
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    /// A table from `column=value` texts: numbers become integers, `NULL` NULL.
    pub(crate) fn table(name: &str, rows: &[&str]) -> TableRows {
        let pairs = |row: &str| -> Vec<(String, String)> {
            row.split(';')
                .map(|pair| pair.split_once('=').unwrap())
                .map(|(k, v)| (k.trim().to_owned(), v.trim().to_owned()))
                .collect()
        };
        let value = |text: String| match text.as_str() {
            "NULL" => Value::Null,
            number if number.parse::<i64>().is_ok() => Value::Integer(number.parse().unwrap()),
            _ => Value::Text(text),
        };
        TableRows {
            table: name.into(),
            columns: rows
                .first()
                .map(|row| pairs(row).into_iter().map(|(column, _)| column).collect())
                .unwrap_or_default(),
            rows: rows
                .iter()
                .map(|row| {
                    pairs(row)
                        .into_iter()
                        .map(|(_, text)| value(text))
                        .collect()
                })
                .collect(),
        }
    }

    /// A `mysql_servers` row with the columns that matter.
    pub(crate) fn server(hostgroup: u32, host: &str, status: &str) -> String {
        format!(
            "hostgroup_id={hostgroup};hostname={host};port=3306;status={status};weight=1;max_connections=100;max_latency_ms=0;use_ssl=0"
        )
    }

    const RULE: &str = "rule_id=7;active=1;username=NULL;schemaname=NULL;flagIN=0;client_addr=NULL;proxy_addr=NULL;proxy_port=NULL;digest=NULL;\
        match_digest=^SELECT;match_pattern=NULL;negate_match_pattern=0;re_modifiers=CASELESS;flagOUT=NULL;destination_hostgroup=20;\
        error_msg=NULL;OK_msg=NULL;multiplex=NULL;timeout=NULL;cache_ttl=NULL;apply=1";

    const USER: &str = "username=demo;password=demo;active=1;use_ssl=0;default_hostgroup=10;default_schema=NULL;transaction_persistent=1;\
        frontend=1;max_connections=10;attributes=";

    #[test]
    fn good_rows_become_values() {
        let servers = servers(&table(
            "mysql_servers",
            &[&server(10, "a", "online"), &server(20, "b", "OFFLINE_SOFT")],
        ))
        .unwrap();
        assert_eq!(servers[0].hostgroup, HostgroupId(10));
        assert_eq!(
            (servers[0].status, servers[1].status),
            (ServerStatus::Online, ServerStatus::OfflineSoft)
        );
        let (rules, warnings) = rules(
            &table(
                "mysql_query_rules",
                &[&RULE.replace("rule_id=7", "rule_id=9"), RULE],
            ),
            Protocol::Mysql,
        )
        .unwrap();
        assert_eq!(
            rules.iter().map(|rule| rule.rule_id).collect::<Vec<_>>(),
            [7, 9]
        );
        assert!(rules[0].apply && rules[0].caseless && warnings.is_empty());
        let with_password = USER.replace(
            "attributes=",
            r#"attributes={"additional_password":"6F6C64"}"#,
        );
        let users = users(&table(
            "mysql_users",
            &[USER, &with_password, &USER.replace("active=1", "active=0")],
        ))
        .unwrap();
        assert_eq!(users.len(), 2);
        assert_eq!(
            (
                users[0].default_schema.as_deref(),
                users[1].additional_password.as_deref()
            ),
            (None, Some("old"))
        );
    }

    #[test]
    fn bad_rules_are_refused_by_row_and_column() {
        for (change, expected) in [
            (
                ("digest=NULL", "digest=0x12"),
                "mysql_query_rules (7): digest must be 0x and 16 hexadecimal digits",
            ),
            (
                ("client_addr=NULL", "client_addr=10.%.1"),
                "mysql_query_rules (7): client_addr may contain `%` only at its end",
            ),
            (
                ("flagIN=0", "flagIN=-1"),
                "mysql_query_rules (7): flagIN is no number in range",
            ),
            (
                ("proxy_port=NULL", "proxy_port=70000"),
                "mysql_query_rules (7): proxy_port is no number in range",
            ),
            (
                ("multiplex=NULL", "multiplex=x"),
                "mysql_query_rules (7): multiplex is no number in range",
            ),
            (
                ("flagIN=0", "flagIN=NULL"),
                "mysql_query_rules (7): flagIN must not be NULL",
            ),
        ] {
            let row = RULE.replace(change.0, change.1);
            assert_eq!(
                rules(&table("mysql_query_rules", &[&row]), Protocol::Mysql).unwrap_err(),
                expected
            );
        }
    }

    #[test]
    fn users_and_rules_override_the_read_consistency() {
        let user = |json: &str| table("mysql_users", &[&format!("{USER}{json}")]);
        let rule = |json: &str| table("mysql_query_rules", &[&format!("{RULE};attributes={json}")]);
        let strong = Some(ReadConsistency::Strong);
        for (json, level, warnings, is_loaded) in [
            ("", None, 0, true),
            (r#"{"read_consistency": "strong"}"#, strong, 0, true),
            (
                r#"{"read_consistency": "STRONG", "flagOUTs": [], "other": 1}"#,
                strong,
                1,
                true,
            ),
            (r#"{"read_consistency": "strict"}"#, None, 0, false),
            (r#"{"read_consistency": 1}"#, None, 0, false),
        ] {
            let (rules, told) = rules(&rule(json), Protocol::Mysql).unwrap();
            assert_eq!(
                (rules[0].read_consistency, told.len()),
                (level, warnings),
                "{json}"
            );
            assert_eq!(
                users(&user(json)).unwrap()[0].read_consistency,
                level,
                "{json}"
            );
            for table in [user(json), rule(json)] {
                assert_eq!(check_read_consistency(&table).is_ok(), is_loaded, "{json}");
            }
        }
    }

    #[test]
    fn bad_servers_and_users_are_refused() {
        let wrong = servers(&table("mysql_servers", &[&server(10, "a", "UP")])).unwrap_err();
        assert_eq!(
            wrong,
            "mysql_servers (10, a, 3306): status `UP` is no status"
        );
        let wrong = users(&table(
            "mysql_users",
            &[&USER.replace("attributes=", "attributes=[1]")],
        ))
        .unwrap_err();
        assert_eq!(
            wrong,
            "mysql_users (demo): attributes must be a JSON object"
        );
    }
}
