//! Enables the MCP server for the sample tables of the embedded database.

use std::path::{Path, PathBuf};

use anyhow::Context as _;
use serde_json::json;

use super::args::ModelArgs;
use super::layout::{self, Layout};
use super::{load, rag};

const CONFIGURATION: [&str; 8] = [
    "REPLACE INTO mcp_auth_profiles (auth_profile_id, db_username, db_password, default_schema) VALUES ('agent', 'agent', 'agent', 'demo')",
    "REPLACE INTO mcp_target_profiles (target_id, protocol, hostgroup_id, auth_profile_id, description) VALUES \
     ('shop', 'mysql', 20, 'agent', 'Customers, products and orders'), \
     ('shop_pg', 'pgsql', 20, 'agent', 'The same tables, by the protocol of PostgreSQL')",
    "REPLACE INTO mcp_users (name, targets, scopes) VALUES ('demo', '*', \
     'query:meta query:sql catalog:write stats config:read config:propose admin:read cache:read rag rag:admin')",
    "UPDATE global_variables SET variable_value = 'true' WHERE variable_name = 'mcp-enabled'",
    "LOAD MCP PROFILES TO RUNTIME",
    "SAVE MCP PROFILES TO DISK",
    "LOAD MCP VARIABLES TO RUNTIME",
    "SAVE MCP VARIABLES TO DISK",
];
/// These statements run after the retrieval statements, which need the MCP target.
const LAST_LOADS: [&str; 4] = [
    "BEGIN; LOAD MCP USERS TO RUNTIME; LOAD RAG TO RUNTIME; LOAD GENAI VARIABLES TO RUNTIME; COMMIT",
    "SAVE MCP USERS TO DISK",
    "SAVE RAG TO DISK",
    "SAVE GENAI VARIABLES TO DISK",
];

/// The node that MCP clients use: the last one, because the advice suggests killing node 1.
fn node(layout: &Layout) -> u8 {
    *layout.nodes().end()
}

fn token_file(layout: &Layout) -> PathBuf {
    layout.root.join("mcp-token")
}

/// Enables the MCP server and retrieval, and returns a token. The token works at once on this node,
/// which applies each change before answering.
pub(super) async fn enable(layout: &Layout, model: &ModelArgs) -> anyhow::Result<String> {
    let host = layout.host(node(layout));
    let mut admin = load::connect(host, layout::ADMIN_MYSQL, ("admin", "admin")).await?;
    let retrieval = rag::configuration(model);
    let retrieval: Vec<_> = retrieval.iter().map(String::as_str).collect();
    for statement in [&CONFIGURATION[..], &retrieval, &LAST_LOADS].concat() {
        load::execute(&mut admin, statement)
            .await
            .with_context(|| statement.to_owned())?;
    }
    let created = load::execute(&mut admin, "MCP TOKEN CREATE FOR 'demo'").await?;
    let created = created.context("MCP TOKEN CREATE gave no token")?;
    let (_, token): (String, String) = mysql_async::from_row_opt(created)?;
    rag::await_index(&mut admin).await?;
    admin.disconnect().await?;
    layout::write_private(&token_file(layout), &format!("{token}\n"))?;
    Ok(token)
}

/// Returns the commands and client settings to suggest.
pub(super) fn advice(program: &Path, layout: &Layout, token: &str) -> String {
    let url = format!("https://{}/mcp", layout.address(node(layout), layout::MCP));
    let ca = layout
        .directory(node(layout))
        .join("data/tls/client-ca.pem");
    let [program, ca, token_file] =
        [program, &ca, &token_file(layout)].map(|path| path.display().to_string());
    let args = [
        "mcp-stdio",
        "--url",
        &url,
        "--ca",
        &ca,
        "--token-file",
        &token_file,
    ];
    let settings = json!({"mcpServers": {"quorumsql": {"command": program, "args": args}}});
    let for_code = json!({"name": "quorumsql", "command": program, "args": args});
    let call = r#"{"jsonrpc":"2.0","id":1,"method":"tools/call","params":{"name":"run_sql_readonly","arguments":{"target_id":"shop","sql":"SELECT * FROM customers LIMIT 3"}}}"#;
    format!(
        "
an AI agent reads the sample tables by MCP, at {url} with the token {token}
  curl -s --cacert {ca} {url} -H 'Authorization: Bearer {token}' -H 'Content-Type: application/json' -d '{call}'
add it to Claude Code or to VS Code, and ask \"Which customers of the shop order most?\":
  claude mcp add quorumsql -- {program} {}
  code --add-mcp '{for_code}'
or put this into the settings of Claude Desktop, Cursor or another client:
  {settings}
",
        args.join(" ")
    )
}
