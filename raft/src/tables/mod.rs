//! What the replicated admin tables are: descriptions only, no behaviour of their own.
//!
//! Everything else (DML, LOAD and SAVE, hashes, history, snapshots, upgrades) is one generic path over the [`Schema`] that a cluster
//! has: a new module is a new description here (admin-tables.md sections 2 to 5).
//!
//! **To add** a table, a column, a value or a variable, describe it with `since` = `LEVEL` + 1 and raise `LEVEL`; if a commit with
//! the raised level has not landed yet, use that. What has landed never changes: clusters have it.

mod cluster_hostgroups;
mod description;
mod failover;
mod global_variables;
mod hostgroup_attributes;
#[cfg(debug_assertions)]
mod next_level;
mod query_rules;
mod replication_hostgroups;
mod schema;
mod servers;
mod users;
mod variables;

pub use description::{ColumnDescription, TableDescription};
pub use schema::{Schema, needs_upgrade, newest_level};
pub use variables::{VariableDescription, VariableKind, is_secret_variable};

/// The feature level of this build and its newest schema version, one number for both. It counts what a member must know to take part:
/// tables and what is in them, and operations of the log (`state_machine::apply::level_of`).
const LEVEL: u32 = 4;

/// A group of tables, or of variables with one prefix, that moves between layers as a whole.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ModuleDescription {
    /// Name in commands, e.g. `MYSQL SERVERS`.
    pub name: &'static str,
    /// Its tables.
    pub tables: &'static [&'static str],
    /// For modules of variables: the prefix of `variable_name` of their rows of `global_variables`.
    pub variable_prefix: Option<&'static str>,
}

impl ModuleDescription {
    /// The name in tables and texts, e.g. `mysql_servers`.
    #[must_use]
    pub fn key(&self) -> String {
        self.name.to_ascii_lowercase().replace(' ', "_")
    }
}

const fn module(name: &'static str, tables: &'static [&'static str]) -> ModuleDescription {
    ModuleDescription { name, tables, variable_prefix: None }
}

const fn variables_module(name: &'static str, prefix: &'static str) -> ModuleDescription {
    ModuleDescription { name, tables: &["global_variables"], variable_prefix: Some(prefix) }
}

/// All modules, in the order in which `LOAD ALL` takes them; a cluster has those of which it has tables and variables.
static MODULES: [ModuleDescription; 11] = [
    module(
        "MYSQL SERVERS",
        &[
            "mysql_servers",
            "mysql_replication_hostgroups",
            "mysql_group_replication_hostgroups",
            "mysql_galera_hostgroups",
            "mysql_hostgroup_attributes",
        ],
    ),
    module("MYSQL USERS", &["mysql_users"]),
    module("MYSQL QUERY RULES", &["mysql_query_rules"]),
    variables_module("MYSQL VARIABLES", "mysql-"),
    module("PGSQL SERVERS", &["pgsql_servers", "pgsql_replication_hostgroups", "pgsql_hostgroup_attributes"]),
    module("PGSQL USERS", &["pgsql_users"]),
    module("PGSQL QUERY RULES", &["pgsql_query_rules"]),
    variables_module("PGSQL VARIABLES", "pgsql-"),
    variables_module("ADMIN VARIABLES", "admin-"),
    module("FAILOVER", &["failover_domains", "failover_servers"]),
    variables_module("FAILOVER VARIABLES", "failover-"),
];

/// All tables.
static TABLES: [&TableDescription; 15] = [
    &failover::FAILOVER_DOMAINS,
    &failover::FAILOVER_SERVERS,
    &global_variables::GLOBAL_VARIABLES,
    &cluster_hostgroups::MYSQL_GALERA_HOSTGROUPS,
    &cluster_hostgroups::MYSQL_GROUP_REPLICATION_HOSTGROUPS,
    &hostgroup_attributes::MYSQL_HOSTGROUP_ATTRIBUTES,
    &query_rules::MYSQL_QUERY_RULES,
    &replication_hostgroups::MYSQL_REPLICATION_HOSTGROUPS,
    &servers::MYSQL_SERVERS,
    &users::MYSQL_USERS,
    &hostgroup_attributes::PGSQL_HOSTGROUP_ATTRIBUTES,
    &query_rules::PGSQL_QUERY_RULES,
    &replication_hostgroups::PGSQL_REPLICATION_HOSTGROUPS,
    &servers::PGSQL_SERVERS,
    &users::PGSQL_USERS,
];
