//! Turns the node's rows into a [`Config`], and checks the rows for a LOAD.

use std::mem::take;
use std::sync::Arc;

use quorumsql_ai_tool::plain_name;
use quorumsql_proto::ai;
use rustls::ServerConfig;
use rustls::pki_types::PrivateKeyDer;

use crate::config::Config;
use crate::curated::CuratedTool;
use crate::registry;
use crate::rules::Rules;
use crate::scope::Scope;
use crate::user::{Addresses, User};

/// Indexes the node's message, and compiles its rules and its certificate.
pub fn config(mut node: ai::Config) -> Config {
    let user = |row: ai::User| (row.name.clone(), Arc::new(User::new(row)));
    let token = |token: ai::Token| (token.id.clone(), token);
    let settings = node.settings.take().unwrap_or_default();
    Config {
        clients: Addresses::new(&settings.client_cidrs),
        tls: server_tls(
            take(&mut node.certificate_chain),
            take(&mut node.private_key),
        ),
        settings,
        targets: node.targets.drain(..).map(Arc::new).collect(),
        users: node.users.drain(..).map(user).collect(),
        tokens: node.tokens.drain(..).map(token).collect(),
        tools: node.tools.drain(..).filter_map(curated_tool).collect(),
        rules: Rules::compile(&node.rules),
        data_dir: node.data_dir.as_str().into(),
        node,
    }
}

/// Checks the active rows of `mcp_tools` for a LOAD. The error names the first row that is wrong.
pub fn check_tools(tools: &[ai::CuratedTool], targets: &[ai::Target]) -> Result<(), String> {
    tools.iter().try_for_each(|row| {
        parse_tool(row.clone())
            .and_then(|tool| tool.check_statement(targets))
            .map_err(|why| format!("mcp_tools ({}): {why}", row.name))
    })
}

/// Warns of each user who has a tool that binds a claim, and can read its target without that tool.
pub fn warnings(users: &[ai::User], tools: &[ai::CuratedTool]) -> Vec<String> {
    let parsed = tools.iter().cloned().flat_map(parse_tool);
    let personal: Vec<_> = parsed.filter(CuratedTool::binds_claim).collect();
    let warning = |user: User| {
        let curated = personal.iter().find(|tool| tool.is_offered_to(&user))?;
        let free = registry::tools().find(|tool| {
            matches!(tool.scope, Scope::QuerySql | Scope::Rag)
                && user.has_tool(tool.name, tool.scope)
        })?;
        Some(format!(
            "mcp_users ({}): the tool {} limits rows by a claim, but the scope {} reads the target \
             {} without that limit",
            user.name(),
            curated.row.name,
            free.scope.name(),
            curated.row.target_id
        ))
    };
    let users = users.iter().cloned().map(User::new);
    users.filter_map(warning).collect()
}

/// Parses a row of `mcp_tools`, whose name must not hide a built-in tool.
fn parse_tool(row: ai::CuratedTool) -> Result<CuratedTool, String> {
    if registry::tools().any(|tool| plain_name(tool.name) == row.name) {
        return Err("name is that of a built-in tool".into());
    }
    CuratedTool::parse(row)
}

/// LOAD has checked the row, but a later build may have a built-in tool of the same name.
fn curated_tool(row: ai::CuratedTool) -> Option<CuratedTool> {
    let name = row.name.clone();
    parse_tool(row)
        .inspect_err(|why| tracing::warn!("mcp_tools ({name}) is not offered: {why}"))
        .ok()
}

/// The TLS settings of the port, with the node's certificate.
fn server_tls(chain: Vec<Vec<u8>>, key: Vec<u8>) -> Result<Arc<ServerConfig>, String> {
    let chain = chain.into_iter().map(Into::into).collect();
    let key = PrivateKeyDer::try_from(key)?;
    let mut tls = ServerConfig::builder_with_provider(quorumsql_trust::ring_provider().into())
        .with_safe_default_protocol_versions()
        .and_then(|builder| builder.with_no_client_auth().with_single_cert(chain, key))
        .map_err(|error| error.to_string())?;
    tls.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    Ok(Arc::new(tls))
}
