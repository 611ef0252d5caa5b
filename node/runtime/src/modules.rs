//! Builds one module from its rows. The leader builds the module before it commits a LOAD, and
//! every node builds it afterwards.
//!
//! Whether a build succeeds depends only on the module's own rows, so no module can break another.
//! Agreement between modules is checked only before the commit, by `Validator::check_references`.

use std::collections::HashMap;
use std::sync::Arc;

use quorumsql_config::whitelist::Whitelist;
use quorumsql_config::workload::WorkloadConfig;
use quorumsql_config::{Accounts, Protocol, User};
use quorumsql_store::command::TableRows;
use quorumsql_store::discovery::MODULE as DISCOVERY;
use quorumsql_store::invalid_rows;
use quorumsql_store::tables::{MCP_PROFILES, WORKLOAD};

use crate::domains::{self, Policies};
use crate::mcp::Mcp;
use crate::row::{each, find_table};
use crate::rules::Rules;
use crate::scope::RowIndex;
use crate::source::Servers;
use crate::tls::params;
use crate::variable_map::{VariableMap, prefix};
use crate::{accounts, attributes, caught, discovery, firewall, jobs, routes, rows, workload};

/// A built module.
pub(crate) enum Module {
    Servers(Protocol, Servers),
    Users(Protocol, Box<Users>),
    Rules(Protocol, Rules),
    Firewall(Protocol, Whitelist),
    /// The workload configuration, by protocol.
    Workload([Option<Arc<WorkloadConfig>>; 2]),
    /// The rows of a small module, which are known to parse. The parsed values also depend on
    /// variables, so each refresh parses the rows again.
    Rows(Vec<TableRows>),
}

/// Module `… USERS`.
pub(crate) struct Users {
    /// The active frontend rows.
    pub(crate) by_name: HashMap<String, Arc<User>>,
    /// The accounts before the login variables are applied.
    pub(crate) accounts: Accounts,
}

impl Module {
    /// Builds the module `name`, e.g. `MYSQL USERS`. The error names the first invalid row.
    pub(crate) fn build(
        name: &str,
        tables: &[TableRows],
        variables: &VariableMap,
        warnings: &mut Vec<String>,
    ) -> Result<Self, String> {
        caught(|| {
            Ok(match split_name(name) {
                (Some(protocol), "SERVERS") => {
                    Self::Servers(protocol, servers(tables, protocol, warnings)?)
                }
                (Some(protocol), "USERS") => {
                    Self::Users(protocol, Users::build(tables, protocol)?.into())
                }
                (Some(protocol), "QUERY RULES") => Self::Rules(
                    protocol,
                    Rules::build(tables, protocol, variables, warnings)?,
                ),
                (Some(protocol), "FIREWALL") => {
                    let (whitelist, notes) = firewall::parse(tables)?;
                    warnings.extend(notes);
                    Self::Firewall(protocol, whitelist)
                }
                (None, WORKLOAD) => Self::Workload([
                    workload::parse(tables, Protocol::Mysql)?,
                    workload::parse(tables, Protocol::Pgsql)?,
                ]),
                _ => {
                    parse_small(name, tables, variables)?;
                    Self::Rows(tables.to_vec())
                }
            })
        })
    }

    /// Builds the substitute for a module with invalid rows. The substitute allows nothing that an
    /// invalid row may have been meant to forbid.
    pub(crate) fn closed(
        name: &str,
        tables: &[TableRows],
        variables: &VariableMap,
    ) -> Result<Self, String> {
        let invalid = || {
            invalid_rows::find(tables, |rows| {
                Self::build(name, rows, variables, &mut Vec::new()).is_ok()
            })
        };
        Ok(match split_name(name) {
            (Some(protocol), "USERS") => Self::Users(
                protocol,
                Users::closed(tables, &invalid(), protocol)?.into(),
            ),
            (Some(protocol), "QUERY RULES") => Self::Rules(
                protocol,
                Rules::closed(tables, &invalid(), protocol, variables)?,
            ),
            _ if name.ends_with(" VARIABLES") => {
                Self::Rows(invalid_rows::without(tables, &invalid()))
            }
            // Leaving out single rows would lift their restrictions, such as TLS, a role or a
            // firewall mode.
            _ => Self::build(
                name,
                &invalid_rows::emptied(tables),
                variables,
                &mut Vec::new(),
            )?,
        })
    }
}

/// Splits `MYSQL USERS` into its protocol and `USERS`. Modules without a protocol keep their whole
/// name.
pub(crate) fn split_name(name: &str) -> (Option<Protocol>, &str) {
    match name.split_once(' ') {
        Some(("MYSQL", rest)) => (Some(Protocol::Mysql), rest),
        Some(("PGSQL", rest)) => (Some(Protocol::Pgsql), rest),
        _ => (None, name),
    }
}

fn parse_small(name: &str, tables: &[TableRows], variables: &VariableMap) -> Result<(), String> {
    match name {
        "FAILOVER" => Policies::parse(tables, variables).map(drop),
        DISCOVERY => discovery::parse(tables).map(drop),
        "SCHEDULER" => jobs::parse(tables).map(drop),
        "RESTAPI" => routes::parse(tables).map(drop),
        MCP_PROFILES | "MCP USERS" | "MCP QUERY RULES" | "RAG" => Mcp::parse(tables).map(drop),
        _ => find_table(tables, "global_variables")
            .map_or(Ok(()), |table| rows::variables(table).map(drop)),
    }
}

fn servers(
    tables: &[TableRows],
    protocol: Protocol,
    warnings: &mut Vec<String>,
) -> Result<Servers, String> {
    let table = |end: &str| find_table(tables, &format!("{}_{end}", prefix(protocol)));
    let mut servers = Servers {
        tables: tables.to_vec(),
        ..Servers::default()
    };
    if let Some(table) = table("servers") {
        (servers.rows, servers.columns) = (rows::servers(table)?, table.columns.clone());
    }
    servers.domains = domains::parse(protocol, tables, &servers.rows)?;
    servers.index = RowIndex::new(&servers.rows, &servers.domains);
    if let Some(table) = table("hostgroup_attributes") {
        servers.attributes = attributes::parse(table, protocol, warnings)?;
    }
    if let Some(table) = table("servers_ssl_params") {
        servers.ssl_params = params::parse(table)?;
    }
    Ok(servers)
}

impl Users {
    fn build(tables: &[TableRows], protocol: Protocol) -> Result<Self, String> {
        let table = find_table(tables, &format!("{}_users", prefix(protocol)));
        let users = table.map(rows::users).transpose()?.into_iter().flatten();
        Ok(Self {
            by_name: users
                .map(|user| (user.name.clone(), Arc::new(user)))
                .collect(),
            accounts: accounts::parse(tables)?,
        })
    }

    fn closed(
        tables: &[TableRows],
        invalid: &[TableRows],
        protocol: Protocol,
    ) -> Result<Self, String> {
        let mut users = Self::build(&invalid_rows::without(tables, invalid), protocol)?;
        for table in invalid {
            each(table, |row| {
                accounts::close(&mut users.accounts, &table.table, &row);
                Ok(())
            })?;
        }
        Ok(users)
    }
}
