//! The node's configuration, prepared for calls. A request sees one from its start to its end.

use std::collections::HashMap;
use std::mem::take;
use std::path::PathBuf;
use std::sync::Arc;

use quorumsql_proto::ai;

use super::User;
use super::http::listener::server_tls;
use super::rules::Rules;
use super::user::Addresses;

/// One version of the configuration.
pub struct Config {
    /// The variables.
    pub settings: ai::Settings,
    /// All targets, by id; also those that cannot be used.
    pub targets: Vec<Arc<ai::Target>>,
    /// The active users, by name.
    pub users: HashMap<String, Arc<User>>,
    /// The valid tokens, by id.
    pub tokens: HashMap<String, ai::Token>,
    /// The MCP query rules, or why they cannot be used.
    pub rules: Result<Rules, String>,
    /// The clients that `mcp-client_cidrs` admits.
    pub(super) clients: Addresses,
    /// The node's certificate, or why it cannot be used.
    pub(super) tls: Result<Arc<rustls::ServerConfig>, String>,
    /// The node's data directory.
    pub data_dir: PathBuf,
    /// The rest of the node's message: its id, name, quorum and so on.
    pub node: ai::Config,
}

impl Config {
    /// Prepares what the node has sent.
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
            rules: Rules::compile(&node.rules),
            data_dir: node.data_dir.as_str().into(),
            node,
        }
    }

    /// The target with this id, whoever may use it.
    pub fn target(&self, id: &str) -> Option<&Arc<ai::Target>> {
        self.targets.iter().find(|target| target.id == id)
    }

    /// The targets that `user` may use.
    pub fn targets_of<'a>(&'a self, user: &'a User) -> impl Iterator<Item = &'a Arc<ai::Target>> {
        self.targets
            .iter()
            .filter(|target| user.has_target(&target.id))
    }
}
