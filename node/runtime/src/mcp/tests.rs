use quorumsql_store::command::{Layer, Validator as _};
use quorumsql_store::tables::Schema;

use super::*;
use crate::RowValidator;
use crate::source::existing_tables;

const TABLES: [&str; 7] = [
    "mcp_auth_profiles",
    "mcp_target_profiles",
    "mcp_users",
    "mcp_query_rules",
    "rag_sources",
    "genai_endpoints",
    "vector_columns",
];

/// Runs `sql`, and returns LOAD's warnings or error for the resulting rows.
fn load(sql: &str) -> Result<Vec<String>, String> {
    let connection = Connection::open_in_memory().unwrap();
    for name in TABLES {
        let table = Schema::newest().table(name).unwrap();
        connection
            .execute_batch(&table.ddl(Layer::Runtime))
            .unwrap();
    }
    let sql = format!("INSERT INTO base_runtime_{sql}");
    connection.execute_batch(&sql).unwrap();
    let tables = existing_tables(&connection, &TABLES).unwrap();
    RowValidator.validate("MCP USERS", &tables)
}

#[test]
fn what_would_be_misread_refuses_the_load() {
    let target =
        "mcp_target_profiles (target_id, protocol, hostgroup_id, auth_profile_id, attributes)";
    for (sql, expected) in [
        (
            "mcp_users (name) VALUES ('a b')".into(),
            "mcp_users (a b): name must have",
        ),
        (
            "mcp_users (name) VALUES ('endpoint:query')".into(),
            "is reserved",
        ),
        (
            "mcp_users (name, scopes) VALUES ('a', 'stat')".into(),
            "scopes has `stat`",
        ),
        (
            "mcp_users (name, client_cidrs) VALUES ('a', '10.0.0.0/33')".into(),
            "no network",
        ),
        (
            "mcp_auth_profiles VALUES ('p', 'u', 'x', '', 0, 'yes', '')".into(),
            "ssl_mode must be",
        ),
        (
            format!(r#"{target} VALUES ('t', 'mysql', 1, 'p', '{{"deny_function": []}}')"#),
            "unknown field `deny_function`",
        ),
        (
            format!("{target} VALUES ('t', 'mysql', 1, 'p', '[]')"),
            "must be a JSON object",
        ),
        (
            "mcp_query_rules (rule_id, active, replace_pattern) VALUES (7, 1, 'x')".into(),
            "mcp_query_rules (7): replace_pattern needs a match_pattern",
        ),
    ] {
        let sql: String = sql;
        let refusal = load(&sql).unwrap_err();
        assert!(refusal.contains(expected), "{sql}: {refusal}");
    }
    let warnings = load("mcp_users (name) VALUES ('ann')").unwrap();
    assert!(warnings[0].contains("targets is empty"), "{warnings:?}");
    assert_eq!(
        load("mcp_users (name, targets) VALUES ('ann', '*')"),
        Ok(vec![])
    );
}

#[test]
fn every_variable_is_read_by_its_name() {
    let settings = McpSettings::of(&VariableMap::default());
    let shown = format!("{settings:?}");
    // A misspelt name would give 0.
    assert!(!shown.contains(": 0"), "{shown}");
    assert!(settings.of_worker.use_ssl && settings.of_worker.legacy_enabled);
    assert!(!settings.is_enabled && settings.port.is_none());
}

#[test]
fn only_an_issuer_on_loopback_goes_without_tls() {
    let check = |issuer| check_variables(|name| (name == "mcp-oauth_issuer").then_some(issuer));
    for issuer in [
        "",
        "https://id.test",
        "http://localhost:1",
        "http://[::1]/a",
    ] {
        assert_eq!(check(issuer), Ok(()), "{issuer}");
    }
    for issuer in [
        "http://id.test",
        "http://127.0.0.1.id.test",
        "http://127.0.0.1@id.test",
        "https://id.test?a",
        " https://id.test",
        "id.test",
    ] {
        assert!(check(issuer).is_err(), "{issuer}");
    }
}
