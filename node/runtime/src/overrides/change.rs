//! The content of a local override: how it is checked against the configuration, and how it changes
//! the placed servers. Pure.

use std::fmt;
use std::time::Duration;

use quorumsql_config::{Demotion, HostgroupId, Protocol, ServerAddress, ServerStatus};
use quorumsql_store::tables::{Schema, is_secret_variable};
use quorumsql_topology::Domain;
use serde::{Deserialize, Serialize};

use crate::placement::{Placed, ServerLayout};
use crate::rows::ServerRow;
use crate::source::Committed;
use crate::variable_map::VariableMap;

const PROTOCOLS: [Protocol; 2] = [Protocol::Mysql, Protocol::Pgsql];

/// The change that a local override makes. Servers are named `host:port`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum LocalChange {
    /// Another value for a variable.
    Variable {
        /// The variable.
        name: String,
        /// The variable's value on this node.
        value: String,
    },
    /// Another status for a server.
    Status {
        /// The server.
        server: String,
        /// The status, spelled as in the tables.
        status: String,
    },
    /// Another writer for a domain.
    Writer {
        /// `mysql` or `pgsql`.
        protocol: String,
        /// The domain's writer hostgroup.
        hostgroup: u32,
        /// The server that gets the writes.
        server: String,
    },
}

impl LocalChange {
    /// Names the overridden variable, server or writer. A node has at most one override for each
    /// subject.
    pub fn subject(&self) -> String {
        match self {
            Self::Variable { name, .. } => name.clone(),
            Self::Status { server, .. } => format!("status of server {server}"),
            Self::Writer {
                protocol,
                hostgroup,
                ..
            } => format!("writer of {protocol} hostgroup {hostgroup}"),
        }
    }

    /// The new value for tables and logs. A secret is masked.
    pub fn value(&self) -> &str {
        match self {
            Self::Variable { name, .. } if is_secret_variable(name) => "***",
            Self::Variable { value, .. }
            | Self::Status { status: value, .. }
            | Self::Writer { server: value, .. } => value,
        }
    }

    /// Checks the change against the configuration. For a writer, also fills in the protocol.
    pub fn resolve(mut self, committed: &Committed, schema: &Schema) -> Result<Self, String> {
        match &mut self {
            Self::Variable { name, value } => {
                crate::validate_variables::check_override(schema, name, value)?;
                let is_live = schema
                    .variable(name)
                    .is_some_and(|variable| variable.is_effective() && !variable.restart);
                if !is_live || !(name.starts_with("mysql-") || name.starts_with("pgsql-")) {
                    return Err(format!(
                        "{name} cannot be overridden: only mysql- and pgsql- variables that take effect at once can"
                    ));
                }
                let alone = VariableMap::new([(name.clone(), value.clone())], []);
                for protocol in PROTOCOLS {
                    let rules = &committed.side(protocol).rules;
                    rules
                        .engine_conflict(protocol, &alone)
                        .map_or(Ok(()), Err)?;
                }
            }
            Self::Status { server, status } => {
                parse_status(status)
                    .ok_or("the status is ONLINE, SHUNNED, OFFLINE_SOFT or OFFLINE_HARD")?;
                if !PROTOCOLS
                    .iter()
                    .flat_map(|protocol| &committed.side(*protocol).servers.rows)
                    .any(|row| is_named(row, server))
                {
                    return Err(format!(
                        "{server} is in neither runtime_mysql_servers nor runtime_pgsql_servers"
                    ));
                }
            }
            Self::Writer {
                protocol,
                hostgroup,
                server,
            } => {
                let found = PROTOCOLS.into_iter().find(|protocol| {
                    candidate(committed, *protocol, HostgroupId(*hostgroup), server).is_some()
                });
                let found = found.ok_or_else(|| {
                    format!(
                        "{server} is no server of a writer hostgroup {hostgroup} or of its readers"
                    )
                })?;
                *protocol = crate::variable_map::prefix(found).into();
            }
        }
        Ok(self)
    }

    /// The name and the value, if the change overrides a variable.
    pub fn variable(&self) -> Option<(String, String)> {
        if let Self::Variable { name, value } = self {
            Some((name.clone(), value.clone()))
        } else {
            None
        }
    }

    /// Whether the change overrides the writer of `domain`.
    pub fn names_writer_of(&self, domain: &Domain) -> bool {
        matches!(self, Self::Writer { protocol, hostgroup, .. } if protocol == domain.id.protocol_name() && *hostgroup == domain.id.writer.0)
    }

    /// The member of `domain` that the change makes the writer.
    pub fn named_writer<'d>(&self, domain: &'d Domain) -> Option<&'d ServerAddress> {
        let mut members = domain.members.iter().map(|member| &member.address);
        members.find(|address| self.names_writer_of(domain) && address.to_string() == self.value())
    }

    /// Applies the change to the placed servers, after all other placement. The committed roles
    /// stay unchanged.
    pub(crate) fn apply<'a>(
        &self,
        committed: &'a Committed,
        protocol: Protocol,
        layout: &mut ServerLayout<'a>,
    ) {
        match self {
            Self::Variable { .. } => {}
            Self::Status { server, status } => {
                let Some(status) = parse_status(status) else {
                    return;
                };
                // A Galera member that stands by in the writer hostgroup must not become a second writer.
                let stands_by = |one: &Placed<'_>| {
                    layout
                        .demotions
                        .iter()
                        .any(|out| out.hostgroup == one.hostgroup && out.address == one.row.address)
                };
                for placed in layout
                    .servers
                    .values_mut()
                    .filter(|placed| is_named(placed.row, server) && !stands_by(placed))
                {
                    (placed.status, placed.trouble) = (
                        status,
                        (status != ServerStatus::Online).then(|| "a local override".into()),
                    );
                }
            }
            Self::Writer {
                hostgroup, server, ..
            } => {
                let hostgroup = HostgroupId(*hostgroup);
                let Some(row) = candidate(committed, protocol, hostgroup, server) else {
                    return;
                };
                let former: Vec<_> = layout
                    .servers
                    .keys()
                    .filter(|(there, _)| *there == hostgroup)
                    .copied()
                    .collect();
                for key @ (_, address) in former {
                    layout.servers.remove(&key);
                    layout.demotions.push(Demotion {
                        protocol,
                        hostgroup,
                        address: address.clone(),
                        drain: Duration::ZERO,
                    });
                }
                layout
                    .demotions
                    .retain(|out| out.hostgroup != hostgroup || out.address != row.address);
                let writer = Placed {
                    row,
                    attributes: row,
                    hostgroup,
                    status: ServerStatus::Online,
                    latency_us: 0,
                    trouble: None,
                    probed_at: None,
                };
                layout.servers.insert((hostgroup, &row.address), writer);
            }
        }
    }
}

impl fmt::Display for LocalChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} = {}", self.subject(), self.value())
    }
}

fn is_named(row: &ServerRow, server: &str) -> bool {
    row.address.to_string() == server
}

fn parse_status(word: &str) -> Option<ServerStatus> {
    use ServerStatus::{OfflineHard, OfflineSoft, Online, Shunned};
    [Online, Shunned, OfflineSoft, OfflineHard]
        .into_iter()
        .find(|status| status.as_str() == word)
}

/// The row of `server` in the domain whose writer hostgroup is `writer`, or in that hostgroup if it belongs to no domain.
fn candidate<'a>(
    committed: &'a Committed,
    protocol: Protocol,
    writer: HostgroupId,
    server: &str,
) -> Option<&'a ServerRow> {
    let hostgroups = match committed
        .domains
        .iter()
        .find(|domain| domain.id.protocol == protocol && domain.hostgroups().contains(&writer))
    {
        Some(domain) => (domain.id.writer == writer).then(|| domain.hostgroups())?,
        None => vec![writer],
    };
    let rows = committed
        .side(protocol)
        .servers
        .rows
        .iter()
        .filter(|row| hostgroups.contains(&row.hostgroup) && is_named(row, server));
    rows.min_by_key(|row| row.hostgroup != writer)
}
