//! Describes the replicated admin tables, their modules and the global variables, as plain data.
//!
//! DML, LOAD and SAVE, hashes, history, snapshots and upgrades are generic over a cluster's
//! [`Schema`], so a new module needs only a description here.
//!
//! To add a table, a column, a value or a variable, see `CONTRIBUTING.md#add-a-table-column-or-variable`. The descriptions
//! of closed levels never change: clusters have stored them.

mod cluster_hostgroups;
mod description;
mod discovery;
mod failover;
mod firewall;
mod global_variables;
mod hostgroup_attributes;
mod mcp;
#[cfg(debug_assertions)]
mod next_level;
mod nodes;
mod query_rules;
mod rag;
mod replication_hostgroups;
mod schema;
mod servers;
mod ssl_params;
mod user_attributes;
mod users;
mod variables;
mod workload;

use crate::command::Value;
use crate::discovery::MODULE as DISCOVERY;

pub use description::{ColumnDescription, TableDescription};
pub use schema::{Schema, needs_upgrade, newest_level, oldest_level};
pub use user_attributes::UserAttribute;
pub use variables::{
    ADMIN_VERSION, NEW_CLUSTER_VALUES, NO_TIME_LIMIT_MS, VariableDescription, VariableEffect,
    VariableKind, is_secret_variable,
};

/// The feature level of this build, which is also its newest schema version. The level rises with
/// anything that a member must know to take part: tables, their values, and log operations
/// (`state_machine::apply::level_of`).
pub(crate) const LEVEL: u32 = 12;

/// The module of the MCP server's targets, their accounts and their curated tools.
pub const MCP_PROFILES: &str = "MCP PROFILES";

/// The module of routes, limits, tenants and breakers.
pub const WORKLOAD: &str = "WORKLOAD";

/// A group of tables, or of variables with one prefix, that moves between layers as a whole.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ModuleDescription {
    /// Name in commands, e.g. `MYSQL SERVERS`.
    pub name: &'static str,
    /// The module's tables.
    pub tables: &'static [&'static str],
    /// For modules of variables: the prefix of `variable_name` of their rows of `global_variables`.
    pub variable_prefix: Option<&'static str>,
}

impl ModuleDescription {
    /// The modules whose RUNTIME rows this module's rows refer to, or must agree with.
    #[must_use]
    pub fn refers_to(&self) -> &'static [&'static str] {
        match self.name {
            WORKLOAD => &["MYSQL SERVERS", "PGSQL SERVERS"],
            // Together these five decide whether a domain can be managed.
            "MYSQL SERVERS" | "PGSQL SERVERS" => &["FAILOVER", "FAILOVER VARIABLES", DISCOVERY],
            "FAILOVER" => &[
                "MYSQL SERVERS",
                "PGSQL SERVERS",
                "FAILOVER VARIABLES",
                DISCOVERY,
            ],
            DISCOVERY => &[
                "MYSQL SERVERS",
                "PGSQL SERVERS",
                "FAILOVER",
                "FAILOVER VARIABLES",
            ],
            "FAILOVER VARIABLES" => &["MYSQL SERVERS", "PGSQL SERVERS", "FAILOVER"],
            // The variables choose the engine of the rules' patterns.
            "MYSQL QUERY RULES" => &["MYSQL VARIABLES"],
            "PGSQL QUERY RULES" => &["PGSQL VARIABLES"],
            "MYSQL VARIABLES" => &["MYSQL QUERY RULES"],
            "PGSQL VARIABLES" => &["PGSQL QUERY RULES"],
            _ => &[],
        }
    }

    /// The module's only variable that concerns [`Self::refers_to`], where there is just one. A
    /// change of another variable need not read those modules, which may be large.
    #[must_use]
    pub fn referring_variable(&self) -> Option<&'static str> {
        match self.name {
            "MYSQL VARIABLES" => Some("mysql-query_processor_regex"),
            "PGSQL VARIABLES" => Some("pgsql-query_processor_regex"),
            _ => None,
        }
    }

    /// Whether a row of one of the module's tables belongs to the module. The modules of variables
    /// share one table, so the prefix of the row's first key column decides.
    #[must_use]
    pub fn owns(&self, first_key: Option<&Value>) -> bool {
        self.variable_prefix.is_none_or(
            |prefix| matches!(first_key, Some(Value::Text(name)) if name.starts_with(prefix)),
        )
    }

    /// The module's name in tables and messages, e.g. `mysql_servers`.
    #[must_use]
    pub fn key(&self) -> String {
        self.name.to_ascii_lowercase().replace(' ', "_")
    }
}

const fn module(name: &'static str, tables: &'static [&'static str]) -> ModuleDescription {
    ModuleDescription {
        name,
        tables,
        variable_prefix: None,
    }
}

const fn variables_module(name: &'static str, prefix: &'static str) -> ModuleDescription {
    ModuleDescription {
        name,
        tables: &["global_variables"],
        variable_prefix: Some(prefix),
    }
}

/// All modules, in the order in which `LOAD ALL` takes them. A cluster has a module once its schema
/// version has the module's tables or variables.
static MODULES: &[ModuleDescription] = &[
    module(
        "MYSQL SERVERS",
        &[
            "mysql_servers",
            "mysql_replication_hostgroups",
            "mysql_group_replication_hostgroups",
            "mysql_galera_hostgroups",
            "mysql_aws_aurora_hostgroups",
            "mysql_hostgroup_attributes",
            "mysql_servers_ssl_params",
        ],
    ),
    module("MYSQL USERS", &["mysql_users", "mysql_ldap_mapping"]),
    module(
        "MYSQL QUERY RULES",
        &["mysql_query_rules", "mysql_query_rules_fast_routing"],
    ),
    variables_module("MYSQL VARIABLES", "mysql-"),
    module(
        "PGSQL SERVERS",
        &[
            "pgsql_servers",
            "pgsql_replication_hostgroups",
            "pgsql_hostgroup_attributes",
            "pgsql_servers_ssl_params",
        ],
    ),
    module(
        "PGSQL USERS",
        &[
            "pgsql_users",
            "pgsql_ldap_mapping",
            "pgsql_databases",
            "pgsql_pools",
        ],
    ),
    module(
        "PGSQL QUERY RULES",
        &["pgsql_query_rules", "pgsql_query_rules_fast_routing"],
    ),
    variables_module("PGSQL VARIABLES", "pgsql-"),
    variables_module("ADMIN VARIABLES", "admin-"),
    module("FAILOVER", &["failover_domains", "failover_servers"]),
    variables_module("FAILOVER VARIABLES", "failover-"),
    module(
        "MYSQL FIREWALL",
        &[
            "mysql_firewall_whitelist_users",
            "mysql_firewall_whitelist_rules",
            "mysql_firewall_whitelist_sqli_fingerprints",
        ],
    ),
    module(
        "PGSQL FIREWALL",
        &[
            "pgsql_firewall_whitelist_users",
            "pgsql_firewall_whitelist_rules",
            "pgsql_firewall_whitelist_sqli_fingerprints",
        ],
    ),
    module(
        WORKLOAD,
        &[
            "workload_routes",
            "workload_limits",
            "workload_tenants",
            "workload_breakers",
        ],
    ),
    module("PROXYSQL SERVERS", &["proxysql_servers"]),
    module("SCHEDULER", &["scheduler"]),
    module("RESTAPI", &["restapi_routes"]),
    module("COREDUMP", &["coredump_filters"]),
    module(
        MCP_PROFILES,
        &["mcp_auth_profiles", "mcp_target_profiles", "mcp_tools"],
    ),
    module("MCP USERS", &["mcp_users"]),
    module("MCP QUERY RULES", &["mcp_query_rules"]),
    variables_module("MCP VARIABLES", "mcp-"),
    variables_module("GENAI VARIABLES", "genai-"),
    module("RAG", &["genai_endpoints", "rag_sources", "vector_columns"]),
    module(DISCOVERY, &["discovery_sources"]),
];

/// All tables.
static TABLES: &[&TableDescription] = &[
    &nodes::COREDUMP_FILTERS,
    &discovery::DISCOVERY_SOURCES,
    &failover::FAILOVER_DOMAINS,
    &failover::FAILOVER_SERVERS,
    &rag::GENAI_ENDPOINTS,
    &global_variables::GLOBAL_VARIABLES,
    &mcp::MCP_AUTH_PROFILES,
    &mcp::MCP_QUERY_RULES,
    &mcp::MCP_TARGET_PROFILES,
    &mcp::MCP_TOOLS,
    &mcp::MCP_USERS,
    &cluster_hostgroups::MYSQL_AWS_AURORA_HOSTGROUPS,
    &firewall::MYSQL_FIREWALL_WHITELIST_RULES,
    &firewall::MYSQL_FIREWALL_WHITELIST_SQLI_FINGERPRINTS,
    &firewall::MYSQL_FIREWALL_WHITELIST_USERS,
    &cluster_hostgroups::MYSQL_GALERA_HOSTGROUPS,
    &cluster_hostgroups::MYSQL_GROUP_REPLICATION_HOSTGROUPS,
    &hostgroup_attributes::MYSQL_HOSTGROUP_ATTRIBUTES,
    &users::MYSQL_LDAP_MAPPING,
    &query_rules::MYSQL_QUERY_RULES,
    &query_rules::MYSQL_QUERY_RULES_FAST_ROUTING,
    &replication_hostgroups::MYSQL_REPLICATION_HOSTGROUPS,
    &servers::MYSQL_SERVERS,
    &ssl_params::MYSQL_SERVERS_SSL_PARAMS,
    &users::MYSQL_USERS,
    &users::PGSQL_DATABASES,
    &firewall::PGSQL_FIREWALL_WHITELIST_RULES,
    &firewall::PGSQL_FIREWALL_WHITELIST_SQLI_FINGERPRINTS,
    &firewall::PGSQL_FIREWALL_WHITELIST_USERS,
    &hostgroup_attributes::PGSQL_HOSTGROUP_ATTRIBUTES,
    &users::PGSQL_LDAP_MAPPING,
    &users::PGSQL_POOLS,
    &query_rules::PGSQL_QUERY_RULES,
    &query_rules::PGSQL_QUERY_RULES_FAST_ROUTING,
    &replication_hostgroups::PGSQL_REPLICATION_HOSTGROUPS,
    &servers::PGSQL_SERVERS,
    &ssl_params::PGSQL_SERVERS_SSL_PARAMS,
    &users::PGSQL_USERS,
    &nodes::PROXYSQL_SERVERS,
    &rag::RAG_SOURCES,
    &nodes::RESTAPI_ROUTES,
    &nodes::SCHEDULER,
    &rag::VECTOR_COLUMNS,
    &workload::WORKLOAD_BREAKERS,
    &workload::WORKLOAD_LIMITS,
    &workload::WORKLOAD_ROUTES,
    &workload::WORKLOAD_TENANTS,
];
