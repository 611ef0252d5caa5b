//! The node's configuration, prepared for calls. A request uses one version from its start to its
//! end.

use std::collections::HashMap;
use std::path::PathBuf;
use std::sync::Arc;

use quorumsql_ai_tool::{ErrorCode, ToolError};
use quorumsql_proto::ai;
use rustls::ServerConfig;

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

/// The error for a call on a target that the node has given a `skip_reason`.
pub(crate) fn target_unavailable(target: &ai::Target) -> ToolError {
    let message = format!(
        "target {} cannot be used: {}",
        target.id, target.skip_reason
    );
    ToolError::new(ErrorCode::BackendUnavailable, message)
}
