//! MCP users, and the tools, targets and addresses that each may use.

use std::net::IpAddr;

use quorumsql_ai_tool::{glob, plain_name};
use quorumsql_proto::ai;
use quorumsql_wire::proxy_protocol::Networks;

use crate::oauth::claims::{Claims, Condition};
use crate::scope::Scope;

/// A row of `mcp_users`.
#[derive(Clone, Debug)]
pub(crate) struct User {
    pub row: ai::User,
    networks: Addresses,
    claims: Condition,
}

impl User {
    pub(crate) fn new(row: ai::User) -> Self {
        Self {
            networks: Addresses::new(&row.client_cidrs),
            claims: Condition::parse(&row.claims).unwrap_or_default(),
            row,
        }
    }

    /// The user for a caller with the shared token `mcp-GROUP_endpoint_auth`. This user has the
    /// group's tools on all targets, with the default limits of `mcp_users`.
    pub(crate) fn of_endpoint(group: &str) -> Self {
        let of_group = Scope::OF_TOOLS
            .iter()
            .filter(|scope| scope.group() == group);
        Self::new(ai::User {
            name: format!("endpoint:{group}"),
            scopes: of_group.map(|scope| scope.name().into()).collect(),
            targets: vec!["*".into()],
            max_concurrency: 4,
            max_rps: 20,
            ..ai::User::default()
        })
    }

    pub(crate) fn name(&self) -> &str {
        &self.row.name
    }

    /// Whether the user has this right.
    pub(crate) fn has(&self, scope: Scope) -> bool {
        self.row.scopes.iter().any(|word| word == scope.name())
    }

    /// Whether the user may use this target.
    pub(crate) fn has_target(&self, id: &str) -> bool {
        self.row.targets.iter().any(|pattern| glob(pattern, id))
    }

    /// Whether the user's scopes, `tool_allow` and `tool_deny` admit the tool with this name and
    /// scope.
    pub(crate) fn has_tool(&self, tool: &str, scope: Scope) -> bool {
        let name = plain_name(tool);
        let listed = |patterns: &[String]| patterns.iter().any(|p| glob(&plain_name(p), &name));
        self.has(scope)
            && !listed(&self.row.tool_deny)
            && (self.row.tool_allow.is_empty() || listed(&self.row.tool_allow))
    }

    /// Whether the user's `claims` match those of an OAuth token.
    pub(crate) fn matches(&self, claims: &Claims) -> bool {
        self.claims.matches(claims)
    }

    /// Whether the user may call from `address`.
    pub(crate) fn may_call_from(&self, address: IpAddr) -> bool {
        self.networks.admit(address)
    }
}

/// A list of networks. An empty list admits every address; a list that cannot be parsed admits
/// none.
#[derive(Clone, Debug)]
pub(crate) struct Addresses(Option<Networks>);

impl Addresses {
    pub(crate) fn new(list: &[String]) -> Self {
        Self((!list.is_empty()).then(|| list.join(",").parse().unwrap_or_default()))
    }

    pub(crate) fn admit(&self, address: IpAddr) -> bool {
        let contains = |networks: &Networks| networks.contains(address.to_canonical());
        self.0.as_ref().is_none_or(contains)
    }
}
