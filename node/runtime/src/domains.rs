//! Builds failover domains from the `*_hostgroups` tables, `failover_domains` and
//! `failover_servers`.

use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use quorumsql_config::{HostgroupId, Protocol, ServerAddress};
use quorumsql_store::command::TableRows;
use quorumsql_store::discovery::comment;
use quorumsql_topology::{
    Domain, DomainId, DomainKind, DomainMember, Group, Policy, PromotionRule,
};

use super::aurora;
use super::rows::ServerRow;
use crate::row::{Row, each, find_table};
use crate::variable_map::VariableMap;

/// The tables in which each row defines a domain, except Aurora's table.
pub(super) const fn tables(protocol: Protocol) -> &'static [&'static str] {
    match protocol {
        Protocol::Mysql => &[
            "mysql_replication_hostgroups",
            "mysql_galera_hostgroups",
            "mysql_group_replication_hostgroups",
        ],
        Protocol::Pgsql => &["pgsql_replication_hostgroups"],
    }
}

/// The row that defines a domain, as errors name it: `mysql_galera_hostgroups (10)`.
pub(super) fn row_name(domain: &Domain) -> String {
    if domain.aurora.is_some() {
        return format!("{} ({})", aurora::TABLE, domain.id.writer.0);
    }
    format!(
        "{}_{}_hostgroups ({})",
        domain.id.protocol_name(),
        domain.kind.as_str(),
        domain.id.writer.0
    )
}

/// The active domains that the module `… SERVERS` defines, ordered by id, with the default policy.
pub(super) fn parse(
    protocol: Protocol,
    module: &[TableRows],
    servers: &[ServerRow],
) -> Result<Vec<Domain>, String> {
    let (mut domains, _) = without_members(protocol, module)?;
    domains.retain(|domain| domain.policy.active);
    let mut by_hostgroup = HashMap::<_, Vec<_>>::new();
    for row in servers {
        by_hostgroup.entry(row.hostgroup).or_default().push(row);
    }
    for domain in &mut domains {
        domain.members = members(domain, &by_hostgroup);
    }
    Ok(domains)
}

/// Refuses the invalid Aurora rows that [`parse`] skips.
pub(super) fn check_aurora(module: &[TableRows]) -> Result<(), String> {
    let (_, mistakes) = without_members(Protocol::Mysql, module)?;
    mistakes.into_iter().next().map_or(Ok(()), Err)
}

/// Returns all domains, including inactive domains, and the errors of the skipped Aurora rows.
fn without_members(
    protocol: Protocol,
    module: &[TableRows],
) -> Result<(Vec<Domain>, Vec<String>), String> {
    let mut domains = Vec::new();
    for table in module
        .iter()
        .filter(|table| tables(protocol).contains(&table.table.as_str()))
    {
        domains.extend(each(table, |row| {
            let kind = match table.table.as_str() {
                "mysql_galera_hostgroups" => DomainKind::Galera(group(&row)?),
                "mysql_group_replication_hostgroups" => DomainKind::GroupReplication(group(&row)?),
                _ => DomainKind::Pair(row.word("check_type")?),
            };
            let id = DomainId {
                protocol,
                writer: HostgroupId(row.number("writer_hostgroup")?),
            };
            let policy = Policy {
                active: !row.has("active") || row.flag("active")?,
                ..Policy::default()
            };
            Ok(Domain {
                id,
                reader: HostgroupId(row.number("reader_hostgroup")?),
                kind,
                policy,
                members: Vec::new(),
                aurora: None,
                is_discovered: false,
            })
        })?);
    }
    domains.sort_by_key(|domain| domain.id);
    check_hostgroups(&domains)?;
    let table = find_table(module, aurora::TABLE).filter(|_| protocol == Protocol::Mysql);
    let mistakes = table.map(|table| aurora::add(&mut domains, table));
    domains.sort_by_key(|domain| domain.id);
    Ok((domains, mistakes.unwrap_or_default()))
}

fn group(row: &Row<'_>) -> Result<Group, String> {
    Ok(Group {
        backup: HostgroupId(row.number("backup_writer_hostgroup")?),
        offline: HostgroupId(row.number("offline_hostgroup")?),
        max_writers: row.number("max_writers")?,
        readers: row.word("writer_is_also_reader")?,
        max_transactions_behind: row.number("max_transactions_behind")?,
    })
}

/// Refuses a hostgroup that belongs to two domains. The tables' constraints cover only one column
/// each.
fn check_hostgroups(domains: &[Domain]) -> Result<(), String> {
    let mut owners = HashMap::new();
    for domain in domains {
        for hostgroup in domain.hostgroups() {
            if let Some(other) = owners.insert(hostgroup, domain) {
                let row = row_name(domain);
                let other = row_name(other);
                let number = hostgroup.0;
                return Err(format!(
                    "{row}: hostgroup {number} also belongs to {other}; change or delete one of the two rows"
                ));
            }
        }
    }
    Ok(())
}

fn members(domain: &Domain, rows: &HashMap<HostgroupId, Vec<&ServerRow>>) -> Vec<DomainMember> {
    let mut first_rows = BTreeMap::new();
    for hostgroup in domain.hostgroups() {
        for &row in rows.get(&hostgroup).into_iter().flatten() {
            first_rows.entry(&row.address).or_insert(row);
        }
    }
    let mark = comment("");
    let member = |row: &ServerRow| DomainMember {
        address: row.address.clone(),
        hostgroup: row.hostgroup,
        disabled: row.is_offline(),
        rule: PromotionRule::Neutral,
        weight: row.weight,
        segment: None,
        max_lag: row.max_replication_lag,
        is_discovered: row.comment.starts_with(&mark),
    };
    first_rows.into_values().map(member).collect()
}

/// The parsed module `FAILOVER`, with the defaults from the `failover-*` variables.
#[derive(Clone, Debug, Default)]
pub(super) struct Policies {
    default: Policy,
    pub(super) domains: BTreeMap<DomainId, Policy>,
    pub(super) servers: BTreeMap<(Protocol, ServerAddress), Promotion>,
}

/// A row of `failover_servers`.
#[derive(Clone, Copy, Debug)]
pub(super) struct Promotion {
    rule: PromotionRule,
    weight: Option<u32>,
    pub(super) segment: Option<u32>,
}

impl Policies {
    /// Parses `failover_domains` and `failover_servers`, if `module` has these tables.
    pub(super) fn parse(module: &[TableRows], variables: &VariableMap) -> Result<Self, String> {
        let mut policies = Self {
            default: variables.default_policy(),
            ..Self::default()
        };
        for table in module {
            match table.table.as_str() {
                "failover_domains" => policies
                    .domains
                    .extend(each(table, |row| policy(&row, &policies.default))?),
                "failover_servers" => policies.servers.extend(each(table, |row| {
                    let weight = row.optional_number("promotion_weight")?;
                    let segment = row.optional_number("segment")?;
                    Ok((
                        (protocol(&row)?, row.address()?),
                        Promotion {
                            rule: row.word("promotion_rule")?,
                            weight,
                            segment,
                        },
                    ))
                })?),
                _ => {}
            }
        }
        Ok(policies)
    }

    /// Returns `domain` with its policy and its members' promotion rules filled in.
    pub(super) fn apply(&self, domain: &Domain, variables: &VariableMap) -> Domain {
        let mut domain = Domain {
            policy: self
                .domains
                .get(&domain.id)
                .unwrap_or(&self.default)
                .clone(),
            ..domain.clone()
        };
        domain.policy.active &= variables
            .of(domain.id.protocol)
            .flag("monitor_enabled", true);
        for member in &mut domain.members {
            if let Some(promotion) = self
                .servers
                .get(&(domain.id.protocol, member.address.clone()))
            {
                (member.rule, member.weight, member.segment) = (
                    promotion.rule,
                    promotion.weight.unwrap_or(member.weight),
                    promotion.segment,
                );
            }
        }
        domain
    }
}

fn policy(row: &Row<'_>, default: &Policy) -> Result<(DomainId, Policy), String> {
    let mut policy = Policy {
        active: default.active && row.flag("active")?,
        writers: row.optional_word("writers")?.unwrap_or(default.writers),
        minority: row
            .optional_word("minority_policy")?
            .unwrap_or(default.minority),
        route_lease: row
            .optional_number("route_lease_ms")?
            .map_or(default.route_lease, Duration::from_millis),
        retry_down: row.number("retry_down")?,
        retry_up: row.number("retry_up")?,
        fail_back: row.flag("fail_back")?,
        partial_visibility: row.word("partial_visibility")?,
        drain: Duration::from_millis(row.number("drain_ms")?),
        role_attributes: row.word("role_attributes")?,
        segment: row.number("segment")?,
        segment_policy: row.word("segment_policy")?,
        ..Policy::default()
    };
    if row.has("executor") {
        policy.executor = row.word("executor")?;
        policy.min_copies = row.number("min_copies")?;
        policy.replication_options = row.text("replication_options")?;
    }
    if row.has("confirm_from") {
        policy.confirm_from = row.word("confirm_from")?;
    }
    Ok((
        DomainId {
            protocol: protocol(row)?,
            writer: HostgroupId(row.number("writer_hostgroup")?),
        },
        policy,
    ))
}

pub(super) fn protocol(row: &Row<'_>) -> Result<Protocol, String> {
    Ok(if row.text("protocol")? == "pgsql" {
        Protocol::Pgsql
    } else {
        Protocol::Mysql
    })
}
