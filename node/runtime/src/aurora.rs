//! Parses `mysql_aws_aurora_hostgroups`. Each row defines a writer and a reader hostgroup on shared
//! storage, and a discovery source.

use std::time::Duration;

use quorumsql_config::{HostgroupId, Protocol};
use quorumsql_store::command::TableRows;
use quorumsql_topology::discovery::{Aurora, LagLimit, Source, SourceKind};
use quorumsql_topology::{CheckType, Domain, DomainId, DomainKind, Policy};

use crate::discovery::checked_name;
use crate::domains::row_name;
use crate::row::{Row, each};

pub(crate) const TABLE: &str = "mysql_aws_aurora_hostgroups";

/// The default of `discovery_sources.remove_after_ms`, for which ProxySQL's table has no column.
const REMOVE_AFTER: Duration = Duration::from_secs(30);

/// Adds the active rows to `domains`, and returns the errors of the invalid rows. LOAD refuses
/// invalid rows, but a build only skips them, because older builds stored rows unchecked.
pub(crate) fn add(domains: &mut Vec<Domain>, table: &TableRows) -> Vec<String> {
    let added = each(table, |row| Ok(add_row(domains, &row).err()));
    added.into_iter().flatten().flatten().collect()
}

fn add_row(domains: &mut Vec<Domain>, row: &Row<'_>) -> Result<(), String> {
    if !row.flag("active")? {
        return Ok(());
    }
    let domain = domain(row)?;
    // A row of `mysql_replication_hostgroups` may describe the same pair.
    domains.retain(|other| other.aurora.is_some() || other.hostgroups() != domain.hostgroups());
    for hostgroup in domain.hostgroups() {
        if let Some(other) = (domains.iter()).find(|it| it.hostgroups().contains(&hostgroup)) {
            return Err(format!(
                "{}: hostgroup {} also belongs to {}; change or delete one of the two rows",
                row_name(&domain),
                hostgroup.0,
                row_name(other)
            ));
        }
    }
    domains.push(domain);
    Ok(())
}

fn domain(row: &Row<'_>) -> Result<Domain, String> {
    let millis = |column| row.number(column).map(Duration::from_millis);
    let reader = HostgroupId(row.number("reader_hostgroup")?);
    let port = row.number("aurora_port")?;
    if port == 0 {
        return Err(row.error("aurora_port", "is no TCP port"));
    }
    let aurora = Aurora {
        source: Source {
            protocol: Protocol::Mysql,
            hostgroup: reader,
            name: checked_name(row, "domain_name", SourceKind::Aurora)?,
            port,
            kind: SourceKind::Aurora,
            interval: millis("check_interval_ms")?,
            remove_after: REMOVE_AFTER,
            weight: Some(row.number("new_reader_weight")?),
            max_replication_lag: 0,
        },
        timeout: millis("check_timeout_ms")?,
        writer_is_also_reader: row.flag("writer_is_also_reader")?,
        lag_limit: LagLimit {
            max_ms: row.number("max_lag_ms")?,
            add_ms: row.number("add_lag_ms")?,
            min_ms: row.number("min_lag_ms")?,
            checks: row.number("lag_num_checks")?,
        },
    };
    Ok(Domain {
        id: DomainId {
            protocol: Protocol::Mysql,
            writer: HostgroupId(row.number("writer_hostgroup")?),
        },
        reader,
        kind: DomainKind::Pair(CheckType::InnodbReadOnly),
        policy: Policy::default(),
        members: Vec::new(),
        aurora: Some(aurora),
        is_discovered: false,
    })
}
