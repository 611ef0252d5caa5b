//! The subject of the checks: groups of related servers.
//! Groups are sent to the other members over mutual TLS.

use std::collections::BTreeSet;
use std::fmt;
use std::net::IpAddr;

use quorumsql_config::{Protocol, ServerAddress};
use quorumsql_documents::Row;
use quorumsql_host::config::is_loopback;
use quorumsql_runtime::Effective;
use quorumsql_topology::proof::VOUCHED_REPLICAS;
use quorumsql_topology::{Domain, DomainKind};
use serde::{Deserialize, Serialize};

use crate::facts::account::Account;
use crate::facts::databases::ANY;
use crate::facts::tables::{DOMAINS, Tables, number, prefix, text};

/// A failover domain, or a hostgroup outside the domains.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Group {
    #[serde(with = "ProtocolName")]
    pub(crate) protocol: Protocol,
    pub(crate) kind: Kind,
    /// In the order writer, backup, reader, offline; a replication domain has only writer and reader.
    pub(crate) hostgroups: Vec<u32>,
    /// The `check_type` of a replication domain.
    pub(crate) check_type: String,
    /// The domain has `writers = many`.
    pub(crate) has_many_writers: bool,
    /// The server that the cluster has made the writer.
    pub(crate) decided_writer: Option<String>,
    /// The operator has chosen TLS, so a new server never goes without it.
    pub(crate) demands_tls: bool,
    pub(crate) servers: Vec<Server>,
    /// The hosts that setup has found to be empty. They are not among `servers`.
    #[serde(skip)]
    pub(crate) empty: Vec<EmptyHost>,
    /// The servers that the cluster knows to have data: present and former primaries, and the
    /// synchronous replicas.
    #[serde(skip)]
    pub(crate) with_data: Vec<String>,
    /// The `vouched_replicas` of the readers' hostgroup.
    #[serde(skip)]
    pub(crate) vouched: Vec<String>,
    pub(crate) monitor: Account,
    /// The servers get no health checks, so a refusal of the monitor's account is no finding.
    #[serde(skip)]
    pub(crate) needs_no_monitor: bool,
    /// The executor's account, if the domain is managed or is to become managed.
    pub(crate) executor: Option<Account>,
    pub(crate) users: Vec<Account>,
    /// The rules that send reads to the readers; `None` if traffic is not to be judged.
    pub(crate) splits: Option<Vec<Split>>,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "Protocol")]
enum ProtocolName {
    Mysql,
    Pgsql,
}

/// How the servers of a group replicate.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum Kind {
    /// The domain is not configured yet.
    Unknown,
    Replication,
    Galera,
    GroupReplication,
    /// The servers are in no domain, and may be unrelated.
    Hostgroup,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Server {
    pub(crate) host: String,
    pub(crate) port: u16,
    pub(crate) use_ssl: bool,
    /// The server has no row yet from which the group could take its TLS.
    pub(crate) is_new: bool,
}

/// A rule that sends reads to a domain's readers.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Split {
    pub(crate) rule: i64,
    /// Empty for all users.
    pub(crate) user: String,
    /// Empty for all databases.
    pub(crate) database: String,
}

/// A listed host on whose port nothing listens.
#[derive(Clone)]
pub(crate) struct EmptyHost {
    pub(crate) server: Server,
    /// The addresses from which the host will replicate, as far as this node can tell.
    pub(crate) addresses: Vec<IpAddr>,
}

impl Server {
    pub(crate) fn address(&self) -> ServerAddress {
        ServerAddress {
            host: self.host.as_str().into(),
            port: self.port,
        }
    }

    pub(crate) fn is_loopback(&self) -> bool {
        self.host == "localhost" || self.host.parse().is_ok_and(is_loopback)
    }

    pub(crate) fn is(&self, other: &Self) -> bool {
        self.host.eq_ignore_ascii_case(&other.host) && self.port == other.port
    }

    /// The hostgroups in which the server has a row that is in service.
    pub(crate) fn hostgroups(&self, tables: Tables<'_>) -> Vec<u32> {
        let rows = tables.rows("servers").iter().filter(|row| self.is_row(row));
        let rows = rows.filter(|row| !text(row, "status").starts_with("OFFLINE"));
        rows.filter_map(|row| number(row, "hostgroup_id")).collect()
    }

    pub(crate) fn is_row(&self, row: &Row) -> bool {
        text(row, "hostname").eq_ignore_ascii_case(&self.host)
            && number(row, "port") == Some(self.port.into())
    }
}

impl fmt::Display for Server {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.address().fmt(f)
    }
}

impl Group {
    pub(crate) fn new(
        protocol: Protocol,
        kind: Kind,
        hostgroups: Vec<u32>,
        monitor: &Account,
    ) -> Self {
        Self {
            protocol,
            kind,
            hostgroups,
            check_type: String::new(),
            has_many_writers: false,
            decided_writer: None,
            demands_tls: false,
            servers: Vec::new(),
            empty: Vec::new(),
            with_data: Vec::new(),
            vouched: Vec::new(),
            needs_no_monitor: false,
            monitor: monitor.clone(),
            executor: None,
            users: Vec::new(),
            splits: None,
        }
    }

    /// The configured groups of one protocol, without users.
    pub(crate) fn all(
        tables: Tables<'_>,
        effective: &Effective,
        monitor: &Account,
        executor: Option<&Account>,
    ) -> Vec<Self> {
        let protocol = tables.protocol;
        let rows = tables.rows("servers");
        let domains = effective.committed.domains.iter();
        let mut groups: Vec<_> = domains
            .filter(|domain| domain.id.protocol == protocol)
            .map(|domain| Self {
                executor: executor.filter(|_| domain.is_managed()).cloned(),
                ..Self::of_domain(domain, effective, monitor)
            })
            .collect();
        let hostgroups = rows.iter().filter_map(|row| number(row, "hostgroup_id"));
        for id in hostgroups.collect::<BTreeSet<_>>() {
            if !groups.iter().any(|group| group.hostgroups.contains(&id)) {
                groups.push(Self::new(protocol, Kind::Hostgroup, vec![id], monitor));
            }
        }
        for group in &mut groups {
            group.add_servers(tables);
        }
        groups
    }

    fn of_domain(domain: &Domain, effective: &Effective, monitor: &Account) -> Self {
        let (kind, check_type) = match domain.kind {
            DomainKind::Pair(check_type) => (Kind::Replication, check_type.as_str()),
            DomainKind::Galera(_) => (Kind::Galera, ""),
            DomainKind::GroupReplication(_) => (Kind::GroupReplication, ""),
        };
        let hostgroups = domain.hostgroups().iter().map(|id| id.0).collect();
        let state = effective.states.of(domain);
        let writer = state.writers().next();
        let primaries = (state.roles.iter())
            .filter(|(server, _)| domain.member(server).is_some())
            .filter(|(_, assignment)| assignment.latched || assignment.was_primary(None))
            .map(|(server, _)| server);
        let with_data = primaries.chain(&state.promotion.ackers);
        Self {
            check_type: check_type.into(),
            has_many_writers: domain.has_independent_writers(),
            decided_writer: writer.map(ToString::to_string),
            with_data: with_data.map(ToString::to_string).collect(),
            ..Self::new(domain.id.protocol, kind, hostgroups, monitor)
        }
    }

    /// The number of servers, once the empty hosts are filled.
    pub(crate) fn size(&self) -> usize {
        self.servers.len() + self.empty.len()
    }

    /// The readers' hostgroup.
    pub(crate) fn reader(&self) -> u32 {
        match self.hostgroups[..] {
            [_, _, reader, _] | [.., reader] => reader,
            [] => 0,
        }
    }

    /// Adds the servers of the group's hostgroups. The operator has taken offline servers out of
    /// service, and may have stopped them.
    pub(crate) fn add_servers(&mut self, tables: Tables<'_>) {
        self.vouched = self.vouched_replicas(tables).unwrap_or_default();
        for row in tables.rows("servers") {
            if self.has(row, "hostgroup_id") && !text(row, "status").starts_with("OFFLINE") {
                self.add_server(row);
            }
        }
    }

    fn vouched_replicas(&self, tables: Tables<'_>) -> Option<Vec<String>> {
        let row = tables.hostgroup(self.reader())?;
        let settings: serde_json::Value = text(row, "hostgroup_settings").parse().ok()?;
        Vec::deserialize(settings.get(VOUCHED_REPLICAS)?).ok()
    }

    fn add_server(&mut self, row: &Row) {
        let use_ssl = text(row, "use_ssl") == "1";
        match self.servers.iter_mut().find(|server| server.is_row(row)) {
            Some(server) => server.use_ssl |= use_ssl,
            None => self.servers.push(Server {
                host: text(row, "hostname").into(),
                port: text(row, "port").parse().unwrap_or(0),
                use_ssl,
                is_new: false,
            }),
        }
    }

    /// Whether `column` of `row` names one of the group's hostgroups.
    pub(crate) fn has(&self, row: &Row, column: &str) -> bool {
        number(row, column).is_some_and(|id| self.hostgroups.contains(&id))
    }

    /// The active rows of `pgsql_databases` that lead to a server of the group.
    pub(crate) fn databases<'a>(&self, tables: Tables<'a>) -> Vec<&'a Row> {
        let holders = self
            .servers
            .iter()
            .flat_map(|server| server.hostgroups(tables));
        let ids: Vec<_> = holders.chain(self.hostgroups.iter().copied()).collect();
        let is_here = |row: &&Row| number(row, "hostgroup").is_some_and(|id| ids.contains(&id));
        tables.databases().filter(is_here).collect()
    }

    /// A name by which clients reach the group, if possible in the servers' database `real`.
    pub(crate) fn client_database<'a>(&self, tables: Tables<'a>, real: &'a str) -> &'a str {
        let mut rows = self.databases(tables);
        let is_open = tables.database(real).is_none_or(|row| {
            rows.contains(&row) || text(row, "active") != "0" && text(row, "hostgroup").is_empty()
        });
        rows.retain(|row| !is_open && text(row, "name") != ANY);
        let alias = rows
            .into_iter()
            .min_by_key(|row| text(row, "dbname") != real);
        alias.map_or(real, |row| text(row, "name"))
    }

    /// Whether `row` of `failover_domains` belongs to the group.
    pub(crate) fn is_domain_row(&self, row: &Row) -> bool {
        text(row, "protocol") == prefix(self.protocol)
            && number(row, "writer_hostgroup") == Some(self.hostgroups[0])
    }

    /// The group's row of `failover_domains`, if the row has `executor = 'managed'`.
    pub(crate) fn managed_row<'a>(&self, tables: Tables<'a>) -> Option<&'a Row> {
        let mut rows = tables.document.tables.get(DOMAINS)?.iter();
        rows.find(|row| self.is_domain_row(row) && text(row, "executor") == "managed")
    }

    /// The rows of the users whose default hostgroup belongs to the group.
    pub(crate) fn user_rows<'a>(&self, tables: Tables<'a>) -> Vec<&'a Row> {
        let rows = tables.active_users().filter(|row| {
            let home = tables.home(Some(row), tables.database_of(row));
            home.is_some_and(|id| self.hostgroups.contains(&id))
        });
        rows.collect()
    }

    /// Reduces the group to a check of the accounts: `monitor` must work on its servers, and
    /// `executor` too if the group is managed.
    pub(crate) fn for_accounts(self, monitor: &Account, executor: Option<&Account>) -> Self {
        Self {
            kind: Kind::Hostgroup,
            monitor: monitor.clone(),
            executor: self.executor.and(executor.cloned()),
            ..self
        }
    }
}

#[cfg(test)]
impl Group {
    /// A group of the hostgroups 10 and 20, without servers.
    pub(crate) fn for_test(protocol: Protocol, kind: Kind) -> Self {
        let monitor = Account {
            name: String::new(),
            password: String::new(),
            password_ref: String::new(),
            database: String::new(),
            origin: crate::facts::account::Origin::Stored,
        };
        Self::new(protocol, kind, vec![10, 20], &monitor)
    }
}
