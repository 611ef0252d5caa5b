//! The rights of MCP users.

/// A right that `mcp_users.scopes` gives.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Scope {
    /// Read schemas and the catalogue.
    QueryMeta,
    /// Read rows.
    QuerySql,
    /// Call curated tools.
    QueryNamed,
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
    /// Read the statistics of the caches.
    CacheRead,
    /// Search and fetch indexed rows.
    Rag,
    /// See the state of sources, and start their ingest.
    RagAdmin,
}

impl Scope {
    /// The scopes that make built-in tools visible, which the shared token of a path has.
    /// `CatalogReview` is missing: it only widens what other tools may do.
    pub(crate) const OF_TOOLS: [Self; 10] = [
        Self::QueryMeta,
        Self::QuerySql,
        Self::CatalogWrite,
        Self::Stats,
        Self::ConfigRead,
        Self::ConfigPropose,
        Self::AdminRead,
        Self::CacheRead,
        Self::Rag,
        Self::RagAdmin,
    ];

    /// The word in `mcp_users.scopes`.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::QueryMeta => "query:meta",
            Self::QuerySql => "query:sql",
            Self::QueryNamed => "query:named",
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

    /// The group whose path, `/mcp/GROUP`, lists the tools of this scope.
    pub(crate) fn group(self) -> &'static str {
        match self {
            Self::QueryMeta
            | Self::QuerySql
            | Self::QueryNamed
            | Self::CatalogWrite
            | Self::CatalogReview => "query",
            Self::Stats => "stats",
            Self::ConfigRead | Self::ConfigPropose => "config",
            Self::AdminRead => "admin",
            Self::CacheRead => "cache",
            Self::Rag | Self::RagAdmin => "rag",
        }
    }
}
