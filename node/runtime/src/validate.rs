//! The leader's checks before it commits a change of RUNTIME: the nodes must be able to build each
//! module, and the modules must agree with each other.

use std::collections::HashMap;

use quorumsql_store::command::{ModuleChange, ReadTable, TableRows, Validator};
use quorumsql_topology::{Domain, DomainKind};

use super::domains::row_name;
use super::rows;
use crate::modules::{Module, Users, split_name};
use crate::row::{each, find_table};
use crate::variable_map::{VariableMap, prefix};

/// The end of each refusal that FORCE overrides.
pub const CONFIRM_WITH_FORCE: &str = "confirm with FORCE";

/// Builds a module as the nodes will. Also refuses mistakes that a build must tolerate because
/// older builds stored them. Pure.
pub struct RowValidator;

impl Validator for RowValidator {
    fn validate(&self, module: &str, tables: &[TableRows]) -> Result<Vec<String>, String> {
        let mut of_build = Vec::new();
        let built = Module::build(module, tables, &VariableMap::default(), &mut of_build)?;
        let mut warnings = super::mcp::warnings(tables)?;
        warnings.extend(super::workload::check(tables)?);
        for table in tables {
            warnings.extend(super::unbuilt::warning(table));
            warnings.extend(super::tls::check_params(table)?);
            warnings.extend(super::unbuilt::ignored_values(table));
            warnings.extend(check_line_breaks(table)?);
            match (table.table.as_str(), &built) {
                ("mysql_servers" | "pgsql_servers", Module::Servers(_, servers)) => {
                    warnings.extend(check_hostnames(table)?);
                    warnings.extend(check_domains(&servers.domains)?);
                }
                ("mysql_users" | "pgsql_users", Module::Users(protocol, users)) => {
                    super::access::check(table)?;
                    let of_accounts = super::accounts::check(&users.accounts, tables, *protocol)?;
                    warnings
                        .extend(check_users(table, users).map_or(of_accounts, |text| vec![text]));
                    warnings.extend(super::passwords::check(table)?);
                    warnings.extend(super::hashes::check(table, *protocol)?);
                    warnings.extend(super::access::unknown_keys(table)?);
                    warnings.extend(super::options::check_users(table)?);
                    rows::check_read_consistency(table)?;
                    rows::check_workload_class(table)?;
                }
                ("mysql_query_rules" | "pgsql_query_rules", _) => {
                    rows::check_read_consistency(table)?;
                    rows::check_workload_class(table)?;
                    rows::check_flag_outs(table)?;
                }
                (super::aurora::TABLE, _) => super::domains::check_aurora(tables)?,
                ("restapi_routes", _) => super::routes::check(table)?,
                ("global_variables", _) => {
                    super::validate_variables::global_variables(table)?;
                    warnings.extend(super::validate_variables::without_effect(table));
                }
                _ => {}
            }
        }
        warnings.extend(of_build);
        Ok(warnings)
    }

    fn check_change(&self, change: &ModuleChange<'_>) -> Result<Vec<String>, String> {
        match split_name(change.module) {
            (Some(protocol), "SERVERS") => super::server_changes::check(protocol, change),
            (Some(protocol), "USERS") => {
                let name = format!("{}_users", prefix(protocol));
                match find_table(change.before, &name).zip(find_table(change.after, &name)) {
                    Some((before, after)) => {
                        super::user_changes::check(before, after, change.is_forced)
                    }
                    None => Ok(Vec::new()),
                }
            }
            _ => Ok(Vec::new()),
        }
    }

    fn check_references(
        &self,
        _module: &str,
        tables: &[TableRows],
        referred: &[TableRows],
    ) -> Result<(), String> {
        super::managed::check(tables, referred)?;
        super::rules::check_engines(tables, referred)?;
        super::workload::check_hostgroups(tables, referred)
    }

    fn conflicts(&self, loaded: &[&str], runtime: &ReadTable<'_>) -> Vec<String> {
        super::conflicts::warnings(loaded, runtime)
    }

    fn stored_secret(&self, table: &str, column: &str, clear: &str) -> Option<String> {
        quorumsql_documents::password_hashes::stored(table, column, clear)
    }
}

impl RowValidator {
    /// Checks the security settings, which even a partial LOAD must not skip.
    ///
    /// # Errors
    /// The first row whose TLS settings, networks, certificate identity or `password_ref` are
    /// invalid.
    pub fn check_protections(table: &TableRows) -> Result<(), String> {
        if matches!(table.table.as_str(), "mysql_users" | "pgsql_users") {
            super::access::check(table)?;
            super::passwords::check(table)?;
        }
        super::tls::check_params(table).map(drop)
    }
}

/// Warns of each `hostname` that no lookup will ever find.
fn check_hostnames(table: &TableRows) -> Result<Vec<String>, String> {
    let is_in_hosts = |sign: char| sign.is_ascii_alphanumeric() || "-_.:[]%".contains(sign);
    let warnings = each(table, |row| {
        let host = row.text("hostname")?;
        let mistake = match host.as_str() {
            _ if host.starts_with('/') => None,
            _ if !host.chars().all(is_in_hosts) => {
                Some("is no name or address: it has a blank or another sign that those lack")
            }
            _ if host.matches(':').count() == 1 || host.contains("]:") => {
                Some("is no name or address: the port belongs in the column port")
            }
            _ => None,
        };
        Ok(mistake.map(|mistake| row.error("hostname", mistake)))
    })?;
    Ok(warnings.into_iter().flatten().collect())
}

/// Warns of each pattern that ends in a line break, as a YAML block gives it.
fn check_line_breaks(table: &TableRows) -> Result<Vec<String>, String> {
    const MISTAKE: &str = "ends in a line break, so it matches only statements that have one there; \
        in YAML, begin the block with |- or >-";
    let mut warnings = Vec::new();
    for column in table
        .columns
        .iter()
        .filter(|name| name.starts_with("match_"))
    {
        let of_column = each(table, |row| {
            let pattern = row.optional_text(column)?.unwrap_or_default();
            Ok(pattern.ends_with('\n').then(|| row.error(column, MISTAKE)))
        })?;
        warnings.extend(of_column.into_iter().flatten());
    }
    Ok(warnings)
}

/// Warns if the table has rows but no user can log in.
fn check_users(table: &TableRows, users: &Users) -> Option<String> {
    (users.by_name.is_empty() && !table.rows.is_empty()).then(|| {
        format!(
            "no row of {} has active = 1 and frontend = 1: no client can log in",
            table.table
        )
    })
}

/// Refuses a server that two domains would check in different ways. A domain without servers is
/// only a warning, because tools create domains first.
fn check_domains(domains: &[Domain]) -> Result<Vec<String>, String> {
    let check = |domain: &Domain| {
        if let DomainKind::Pair(check) = domain.kind {
            check.as_str()
        } else {
            domain.kind.as_str()
        }
    };
    let mut owners = HashMap::new();
    for domain in domains {
        for address in domain.members.iter().map(|member| &member.address) {
            if let Some(other) = owners
                .insert(address, domain)
                .filter(|other| check(other) != check(domain))
            {
                return Err(format!(
                    "{}: {address} would be checked for {} here and for {} by {}; a server has one check, so take it out of one of them",
                    row_name(domain),
                    check(domain),
                    check(other),
                    row_name(other)
                ));
            }
        }
    }
    let empty = domains.iter().filter(|domain| domain.members.is_empty());
    Ok(empty
        .map(|domain| {
            format!(
                "{}: its hostgroups have no servers yet; add them to {}_servers",
                row_name(domain),
                domain.id.protocol_name()
            )
        })
        .collect())
}

#[cfg(test)]
mod tests {
    use super::super::rows::tests::{server, table};
    use super::*;

    #[test]
    fn an_invalid_row_refuses_the_load_and_is_named() {
        let good = table("mysql_servers", &[&server(10, "a", "ONLINE")]);
        assert_eq!(
            RowValidator.validate("MYSQL SERVERS", &[good]),
            Ok(Vec::new())
        );
        let bad = table("pgsql_servers", &[&server(10, "a", "UP")]);
        assert_eq!(
            RowValidator.validate("PGSQL SERVERS", &[bad]),
            Err("pgsql_servers (10, a, 3306): status `UP` is no status".into())
        );
    }
}
