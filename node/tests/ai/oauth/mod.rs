//! Agents that act for a person: the tokens of an OAuth issuer, and curated tools.

mod curated;
pub(crate) mod flow;
mod issuer;
mod people;
mod tokens;
mod types;

use serde_json::{Value, json};

use self::issuer::{Issuer, RESOURCE};
use crate::lab::Lab;

#[has_steps]
pub(crate) fn check(lab: &mut Lab) {
    let mut issuer = Issuer::start();
    step!(an_issuer_needs_https = tokens::an_issuer_needs_https(lab, &issuer));
    set_issuer(lab, &issuer.url, RESOURCE);
    load_users(
        lab,
        r#"INSERT INTO mcp_users (name, targets, scopes, max_rps, claims)
           VALUES ('o-support', '*', 'query:named', 100000, '{"groups": "support"}')"#,
    );
    tokens::await_keys(lab, &issuer);
    steps!(tokens::check(lab, &issuer));
    steps!(curated::check(lab, &issuer));
    steps!(types::check(lab, &issuer));
    steps!(people::check(lab, &issuer));
    steps!(keys = tokens::check_keys(lab, &mut issuer));
    clean_up(lab);
}

fn set_issuer(lab: &Lab, issuer: &str, resource: &str) {
    lab.admin(
        1,
        &format!(
            "SET mcp-oauth_issuer = '{issuer}'; SET mcp-oauth_resource = '{resource}'; \
             LOAD MCP VARIABLES TO RUNTIME"
        ),
    );
}

/// Runs `change`, and loads the users on node 1. Returns the warnings.
fn load_users(lab: &Lab, change: &str) -> Vec<Vec<String>> {
    let sql = format!("{change}; LOAD MCP USERS TO RUNTIME; SHOW WARNINGS");
    lab.admin(1, &sql)
}

fn insert_tool(name: &str, target: &str, statement: &str, parameters: &Value) -> String {
    let statement = statement.replace('\'', "''");
    format!(
        "INSERT INTO mcp_tools (name, target_id, description, statement, parameters) \
         VALUES ('{name}', '{target}', 'For a test.', '{statement}', '{parameters}')"
    )
}

/// The tools that node 1 lists for a token.
fn tools(lab: &Lab, token: &str) -> Vec<Value> {
    let answer = lab.request(1, token, "tools/list", &json!({}));
    let tools = answer.body["result"]["tools"].as_array();
    tools.unwrap_or_else(|| panic!("{answer:?}")).clone()
}

fn clean_up(lab: &Lab) {
    lab.admin(1, "SET mcp-oauth_scopes = ''");
    set_issuer(lab, "", "");
    load_users(lab, "DELETE FROM mcp_users WHERE name LIKE 'o-%'");
    lab.admin(
        1,
        "DELETE FROM mcp_tools; LOAD MCP PROFILES TO RUNTIME FORCE",
    );
}
