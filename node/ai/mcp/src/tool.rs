//! How tools, resources and prompts are described. Each module keeps constant lists of its own,
//! and `registry` joins them. No text here ever comes from a database.

use futures::future::BoxFuture;

use super::{Arguments, Call, Output, Parameter, ToolError};

/// What runs a call: `|call| Box::pin(function(call))`.
pub type Handler = for<'a> fn(&'a Call) -> BoxFuture<'a, Result<Output, ToolError>>;

/// A right that `mcp_users.scopes` gives.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Scope {
    /// Read schemas and the catalogue.
    QueryMeta,
    /// Read rows.
    QuerySql,
    /// Harvest, and write to the catalogue.
    CatalogWrite,
    /// Mark a summary as reviewed.
    CatalogReview,
    /// Read statistics.
    Stats,
    /// Read the configuration.
    ConfigRead,
    /// Try a change of the configuration.
    ConfigPropose,
    /// List users and sessions.
    AdminRead,
    /// Read what the caches hold.
    CacheRead,
    /// Search and fetch indexed rows.
    Rag,
    /// See the state of sources, and have them read.
    RagAdmin,
}

impl Scope {
    /// The word in `mcp_users.scopes`.
    pub fn name(self) -> &'static str {
        match self {
            Self::QueryMeta => "query:meta",
            Self::QuerySql => "query:sql",
            Self::CatalogWrite => "catalog:write",
            Self::CatalogReview => "catalog:review",
            Self::Stats => "stats",
            Self::ConfigRead => "config:read",
            Self::ConfigPropose => "config:propose",
            Self::AdminRead => "admin:read",
            Self::CacheRead => "cache:read",
            Self::Rag => "rag",
            Self::RagAdmin => "rag:admin",
        }
    }

    /// The compatible path `/mcp/GROUP` that lists the tools of this scope.
    pub fn group(self) -> &'static str {
        match self {
            Self::QueryMeta | Self::QuerySql | Self::CatalogWrite | Self::CatalogReview => "query",
            Self::Stats => "stats",
            Self::ConfigRead | Self::ConfigPropose => "config",
            Self::AdminRead => "admin",
            Self::CacheRead => "cache",
            Self::Rag | Self::RagAdmin => "rag",
        }
    }
}

/// What a tool has to do with targets. All but `None` get the parameter `target_id`, which a
/// caller with one target may leave out.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TargetUse {
    /// Nothing.
    None,
    /// It reads or writes what is stored about a target, and needs no server.
    Catalog,
    /// It connects to the target, which must be effective and have room (`max_concurrency`).
    Connection,
}

/// What a tool changes. No tool changes a database or the configuration.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Effect {
    /// Nothing.
    Reads,
    /// It sets a row of the catalogue; a second equal call changes nothing more.
    Sets,
    /// It adds to the catalogue or the audit with each call.
    Adds,
    /// It removes a row of the catalog.
    Removes,
}

/// A tool.
#[derive(Clone, Copy, Debug)]
pub struct Tool {
    /// The name with dots, as in `catalog.search`. Calls and rules may write `_` for a dot.
    pub name: &'static str,
    /// When to use it and what it returns, in at most 400 characters.
    pub description: &'static str,
    /// The right that it takes, which also gives its group.
    pub scope: Scope,
    /// Whether it has a target.
    pub target: TargetUse,
    /// What it changes.
    pub effect: Effect,
    /// Its parameters, without `target_id`. These names have a meaning before the tool runs:
    /// rules match `sql` and `schema`, and `timeout_sec` lowers the time limit.
    pub parameters: &'static [Parameter],
    /// What runs it.
    pub run: Handler,
}

/// A resource, or a template of resources. Reading one is a call of `tool`, with the same rights,
/// rules and audit; the content is the result's text.
#[derive(Clone, Copy, Debug)]
pub struct Resource {
    /// The URI. Each `{name}` stands for one path segment and becomes the argument of that name.
    pub uri: &'static str,
    /// The type of the content.
    pub mime_type: &'static str,
    /// Its name, description, rights and handler. It need not be in any list of tools.
    pub tool: Tool,
}

/// A prompt: a fixed text that leads the client's model through the tools.
#[derive(Clone, Copy, Debug)]
pub struct Prompt {
    /// Its name.
    pub name: &'static str,
    /// What it is for.
    pub description: &'static str,
    /// The right that its tools take.
    pub scope: Scope,
    /// Its parameters, all of them `Text`.
    pub parameters: &'static [Parameter],
    /// Makes the user's message.
    pub text: fn(&Arguments) -> String,
}
