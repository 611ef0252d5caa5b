//! Parses the sources of server discovery, and chooses the settings of discovered servers.

use std::time::Duration;

use quorumsql_config::HostgroupId;
use quorumsql_store::command::TableRows;
use quorumsql_topology::Domain;
use quorumsql_topology::discovery::{Source, SourceKind};

use crate::domains;
use crate::row::{Row, each, find_table};
use crate::rows::ServerRow;
use crate::source::Committed;

/// The most active rows of `discovery_sources`.
const MAX_SOURCES: usize = 64;
/// The longest name that DNS allows.
const MAX_NAME: usize = 253;

/// The settings of a discovered server's row. `None` leaves the column's default.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct NewServer {
    /// The row's `weight`.
    pub weight: Option<u32>,
    /// The row's `max_connections`.
    pub max_connections: Option<u32>,
    /// The row's `use_ssl`.
    pub use_ssl: bool,
}

/// Why discovery cannot keep a source's rows up to date.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum DiscoveryFault {
    /// The lookup failed or found no server. Holds the reason.
    NoAnswer(String),
    /// The cluster refused to change the rows. Holds the reason.
    Refused(String),
    /// The source has more servers than it may add.
    TooManyServers,
}

/// The active rows of `discovery_sources`, if that is among `tables`.
pub(crate) fn parse(tables: &[TableRows]) -> Result<Vec<Source>, String> {
    let Some(table) = find_table(tables, "discovery_sources") else {
        return Ok(Vec::new());
    };
    let rows = each(table, |row| {
        row.flag("active")?.then(|| source(&row)).transpose()
    })?;
    let sources: Vec<Source> = rows.into_iter().flatten().collect();
    if sources.len() > MAX_SOURCES {
        return Err(format!(
            "discovery_sources has more than {MAX_SOURCES} active rows"
        ));
    }
    Ok(sources)
}

fn source(row: &Row<'_>) -> Result<Source, String> {
    let millis = |column| row.number(column).map(Duration::from_millis);
    let kind = row.word("kind")?;
    Ok(Source {
        protocol: domains::protocol(row)?,
        hostgroup: HostgroupId(row.number("hostgroup_id")?),
        name: checked_name(row, "name", kind)?,
        port: row.number("port")?,
        kind,
        interval: millis("check_interval_ms")?,
        remove_after: millis("remove_after_ms")?,
        weight: None,
        max_replication_lag: row.number("max_replication_lag")?,
    })
}

/// Reads a source's name from `column`, and checks that the name fits `kind`.
pub(crate) fn checked_name(
    row: &Row<'_>,
    column: &str,
    kind: SourceKind,
) -> Result<String, String> {
    let name = row.text(column)?;
    let mistake = match kind {
        _ if !is_host_name(&name) => {
            "is no DNS name: it may have letters, digits, '-', '_' and '.'"
        }
        SourceKind::Dns if name.starts_with('.') => {
            "begins with a dot, which needs kind = 'aurora'"
        }
        SourceKind::Aurora if !name.starts_with('.') => {
            "must be what follows an instance's name in its endpoint, such as \
             '.abc123.eu-west-1.rds.amazonaws.com'"
        }
        SourceKind::Dns | SourceKind::Aurora => return Ok(name),
    };
    Err(row.error(column, mistake))
}

/// Whether `text` can be a host name or a part of one.
pub fn is_host_name(text: &str) -> bool {
    let is_allowed = |sign: u8| sign.is_ascii_alphanumeric() || b"-_.".contains(&sign);
    (1..=MAX_NAME).contains(&text.len()) && text.bytes().all(is_allowed)
}

/// Merges the sources of `table` with Aurora's, and marks the domains that they feed. Sources of a
/// managed domain are dropped, because the executor would reconfigure the discovered servers.
pub(crate) fn in_force(table: Vec<Source>, domains: &mut [Domain]) -> Vec<Source> {
    let of_aurora = domains.iter().filter_map(|domain| domain.aurora.as_ref());
    let mut sources: Vec<Source> = of_aurora.map(|it| it.source.clone()).chain(table).collect();
    for domain in domains {
        sources.retain(|source| !(domain.is_managed() && source.feeds(domain)));
        domain.is_discovered = sources.iter().any(|source| source.feeds(domain));
    }
    sources
}

impl Committed {
    /// The domain to which `source` adds members.
    pub fn domain_of(&self, source: &Source) -> Option<&Domain> {
        self.domains.iter().find(|domain| source.feeds(domain))
    }

    /// The hostgroups in which a row counts as a row of `source`: all hostgroups of the source's
    /// domain, or else the source's own hostgroup.
    pub fn hostgroups_of(&self, source: &Source) -> Vec<HostgroupId> {
        let domain = self.domain_of(source);
        domain.map_or_else(|| vec![source.hostgroup], Domain::hostgroups)
    }

    /// The rows in [`Self::hostgroups_of`].
    pub fn rows_of(&self, source: &Source) -> Vec<&ServerRow> {
        let hostgroups = self.hostgroups_of(source);
        let rows = self.side(source.protocol).servers.rows.iter();
        rows.filter(|row| hostgroups.contains(&row.hostgroup))
            .collect()
    }

    /// The settings for a newly discovered server: `servers_defaults`, or else the lowest
    /// `max_connections` of the existing servers. The new server gets TLS if any existing server
    /// uses TLS.
    pub fn new_server(&self, source: &Source) -> NewServer {
        let attributes = &self.side(source.protocol).servers.attributes;
        let defaults = attributes.get(&source.hostgroup);
        let defaults = defaults.map(|row| row.servers_defaults).unwrap_or_default();
        let rows = self.rows_of(source);
        let limits = rows.iter().map(|row| row.max_connections);
        NewServer {
            weight: source.weight.or(defaults.weight),
            max_connections: (defaults.max_connections).or(limits.filter(|it| *it > 0).min()),
            use_ssl: defaults.use_ssl || rows.iter().any(|row| row.use_ssl),
        }
    }
}
