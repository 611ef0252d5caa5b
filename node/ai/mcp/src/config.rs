//! The node's configuration, prepared for calls. A request uses one version from its start to its
//! end.

use std::collections::HashMap;
use std::mem::take;
use std::path::PathBuf;
use std::sync::Arc;

use quorumsql_ai_tool::{ErrorCode, ToolError};
use quorumsql_proto::ai;
use rustls::ServerConfig;
use rustls::pki_types::PrivateKeyDer;

use crate::curated::CuratedTool;
use crate::rules::Rules;
use crate::user::{Addresses, User};

/// One version of the configuration.
pub struct Config {
    /// The values of the `mcp-*` variables.
    pub(crate) settings: ai::Settings,
    /// All targets in the order of their ids, including those that cannot be used.
    pub targets: Vec<Arc<ai::Target>>,
    /// The active users, by name.
    pub(crate) users: HashMap<String, Arc<User>>,
    /// The valid tokens, by id.
    pub(crate) tokens: HashMap<String, ai::Token>,
    /// The active curated tools.
    pub(crate) tools: Vec<CuratedTool>,
    /// The MCP query rules, or why they cannot be used.
    pub(crate) rules: Result<Rules, String>,
    /// The clients that `mcp-client_cidrs` admits.
    pub(crate) clients: Addresses,
    /// The node's certificate, or why it cannot be used.
    pub(crate) tls: Result<Arc<ServerConfig>, String>,
    /// The node's data directory.
    pub data_dir: PathBuf,
    /// The rest of the node's message: the node's id and name, the quorum, and so on.
    pub node: ai::Config,
}

impl Config {
    /// Indexes the node's message, and compiles its rules and its certificate.
    pub fn new(mut node: ai::Config) -> Self {
        let user = |row: ai::User| (row.name.clone(), Arc::new(User::new(row)));
        let token = |token: ai::Token| (token.id.clone(), token);
        let settings = node.settings.take().unwrap_or_default();
        Self {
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

    /// The target with this id, without a check of any user's rights.
    pub(crate) fn target(&self, id: &str) -> Option<&Arc<ai::Target>> {
        self.targets.iter().find(|target| target.id == id)
    }

    /// The targets that `user` may use.
    pub(crate) fn targets_of<'a>(
        &'a self,
        user: &'a User,
    ) -> impl Iterator<Item = &'a Arc<ai::Target>> {
        self.targets
            .iter()
            .filter(|target| user.has_target(&target.id))
    }
}

/// LOAD has checked the row, but a later build may have a built-in tool of the same name.
fn curated_tool(row: ai::CuratedTool) -> Option<CuratedTool> {
    let name = row.name.clone();
    CuratedTool::parse(row)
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

/// The error for a call on a target that the node has given a `skip_reason`.
pub(crate) fn target_unavailable(target: &ai::Target) -> ToolError {
    let message = format!(
        "target {} cannot be used: {}",
        target.id, target.skip_reason
    );
    ToolError::new(ErrorCode::BackendUnavailable, message)
}
