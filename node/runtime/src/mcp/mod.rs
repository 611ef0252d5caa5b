//! The committed configuration of the MCP server and of retrieval, in the form that `ai-worker`
//! receives.

mod attributes;
mod rag;
mod rows;
mod settings;
#[cfg(test)]
mod tests;

use quorumsql_config::TlsMode;
use quorumsql_proto::ai;
use quorumsql_store::command::TableRows;
use quorumsql_store::tables::MCP_PROFILES;
use rusqlite::Connection;

use crate::source::SourceError;
use crate::variable_map::VariableMap;

pub use self::rag::rag;
pub use self::rows::{rules, targets, tools, users};
pub use self::settings::McpSettings;
pub(crate) use self::settings::check as check_variables;

/// Compiles `mcp_query_rules`, if that table is among the tables. The caller supplies the function,
/// because this crate cannot depend on the worker's code.
pub type RuleCheck = fn(&[TableRows]) -> Result<(), String>;

/// The committed MCP configuration. Below feature level 5, all fields have their defaults.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct Mcp {
    /// The variables.
    pub settings: McpSettings,
    /// The active users.
    pub users: Vec<ai::User>,
    /// The active users' tokens that are not revoked.
    pub tokens: Vec<ai::Token>,
    /// All targets.
    pub targets: Vec<McpTarget>,
    /// The log index of the last LOAD of the targets.
    pub targets_index: u64,
    /// The active curated tools.
    pub tools: Vec<ai::CuratedTool>,
    /// The active rules.
    pub rules: Vec<ai::Rule>,
    /// The rows of the module RAG, and its variables.
    pub rag: ai::Rag,
    accounts: Vec<rows::Account>,
}

/// A row of `mcp_target_profiles` with its account.
#[derive(Clone, PartialEq)]
pub struct McpTarget {
    /// The description that the worker receives. The socket and the version are filled in later.
    pub public: ai::Target,
    /// `db_password`: the password, `env:NAME` or `file:/path`.
    pub password: String,
    /// The weakest TLS mode that connections to the target's servers may have.
    pub tls: TlsMode,
    /// The attribute `require_read_only_server`.
    pub avoids_writers: bool,
}

impl std::fmt::Debug for McpTarget {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.public.fmt(f)
    }
}

impl Mcp {
    /// Parses `tables`, and adds the variables and the tokens.
    pub(crate) fn read(
        connection: &Connection,
        tables: &[TableRows],
        variables: &VariableMap,
        targets_index: u64,
    ) -> Result<Self, SourceError> {
        if tables.is_empty() {
            return Ok(Self::default());
        }
        let mut mcp = Self::parse(tables).map_err(SourceError::Row)?;
        mcp.rag.settings = Some(settings::of_rag(variables));
        Ok(Self {
            settings: McpSettings::of(variables),
            tokens: tokens(connection)?,
            targets_index,
            ..mcp
        })
    }

    /// Parses the MCP and RAG tables among `tables`. Rule patterns and the JSON of claims, tools
    /// and sources stay text, because only the worker's code can parse them.
    pub(crate) fn parse(tables: &[TableRows]) -> Result<Self, String> {
        Ok(Self {
            users: users(tables)?,
            targets: targets(tables)?,
            tools: tools(tables)?,
            rules: rules(tables)?,
            rag: rag(tables)?,
            accounts: rows::accounts(tables)?,
            ..Self::default()
        })
    }

    /// Disables MCP or retrieval if one of its modules is missing: without rules, every call would be allowed.
    pub(crate) fn switch_off_without(&mut self, is_missing: impl Fn(&str) -> bool) {
        let of_mcp = ["MCP VARIABLES", "MCP USERS", "MCP QUERY RULES"];
        if of_mcp.into_iter().any(&is_missing) {
            self.settings.is_enabled = false;
        }
        if ["GENAI VARIABLES", MCP_PROFILES, "RAG"]
            .into_iter()
            .any(&is_missing)
            && let Some(rag) = &mut self.rag.settings
        {
            rag.enabled = false;
        }
    }

    /// Whether `genai-rag_enabled` is on.
    #[must_use]
    pub fn has_rag(&self) -> bool {
        self.rag.settings.as_ref().is_some_and(|rag| rag.enabled)
    }

    /// Whether `ai-worker` has to run.
    #[must_use]
    pub fn needs_worker(&self) -> bool {
        self.settings.is_enabled || self.has_rag()
    }

    /// Builds the login `id` for a sink, which has no row in `mcp_target_profiles`.
    #[must_use]
    pub fn sink(
        &self,
        id: String,
        protocol: ai::Protocol,
        hostgroup: u32,
        auth_profile_id: &str,
    ) -> McpTarget {
        let mut sink = McpTarget {
            public: ai::Target {
                id,
                protocol: protocol.into(),
                hostgroup,
                ..ai::Target::default()
            },
            password: String::new(),
            tls: TlsMode::Disable,
            avoids_writers: false,
        };
        match self.accounts.iter().find(|one| one.id == auth_profile_id) {
            Some(account) => {
                sink.public.db_username.clone_from(&account.username);
                sink.public
                    .default_schema
                    .clone_from(&account.default_schema);
                (sink.password, sink.tls) = (account.password.clone(), account.tls);
            }
            None => sink.public.skip_reason = "auth_profile_id not found".into(),
        }
        sink
    }
}

fn tokens(connection: &Connection) -> rusqlite::Result<Vec<ai::Token>> {
    let sql = "SELECT token_id, user_name, sha256, expires_at FROM mcp_tokens AS token \
               JOIN base_runtime_mcp_users AS user ON user.name = token.user_name \
               WHERE token.active AND user.active ORDER BY token_id";
    let mut statement = connection.prepare(sql)?;
    let tokens = statement.query_map([], |row| {
        Ok(ai::Token {
            id: row.get(0)?,
            user: row.get(1)?,
            sha256: row.get(2)?,
            expires_at: row.get::<_, i64>(3)?.cast_unsigned(),
        })
    })?;
    tokens.collect()
}

/// Warns of users that have a query scope but no target.
pub(crate) fn warnings(tables: &[TableRows]) -> Result<Vec<String>, String> {
    let idle = users(tables)?.into_iter().filter(|user| {
        user.targets.is_empty() && user.scopes.iter().any(|scope| scope.starts_with("query:"))
    });
    let idle = idle.map(|user| {
        format!(
            "mcp_users ({}): targets is empty, so the user can query nothing; '*' allows all",
            user.name
        )
    });
    Ok(idle.collect())
}

/// Splits a list at commas and blanks.
fn list(text: &str) -> Vec<String> {
    let items = text.split(|sign: char| sign == ',' || sign.is_whitespace());
    items
        .filter(|item| !item.is_empty())
        .map(str::to_owned)
        .collect()
}

/// Splits a list of networks, and checks each network.
fn networks(text: &str) -> Result<Vec<String>, String> {
    let networks = list(text);
    let is_network = |one: &&String| {
        *one != "*"
            && one
                .parse::<quorumsql_wire::proxy_protocol::Networks>()
                .is_ok()
    };
    match networks.iter().find(|one| !is_network(one)) {
        Some(other) => Err(format!(
            "has `{other}`, which is no network such as 10.0.0.0/8"
        )),
        None => Ok(networks),
    }
}
