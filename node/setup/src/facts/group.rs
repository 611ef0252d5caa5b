//! The subject of the checks: groups of related servers, and the accounts that log in to those
//! servers. Groups are sent to the other members over mutual TLS.

use std::collections::BTreeSet;
use std::fmt;

use quorumsql_config::{Protocol, ServerAddress};
use quorumsql_documents::Row;
use quorumsql_host::config::is_loopback;
use quorumsql_runtime::Effective;
use quorumsql_topology::proof::VOUCHED_REPLICAS;
use quorumsql_topology::{Domain, DomainKind};
use quorumsql_wire::{mysql, pgsql};
use serde::{Deserialize, Serialize};

use crate::checks::findings::{Check, Finding, Findings};
use crate::facts::databases::ANY;
use crate::facts::tables::{self, Tables, number, text};
use crate::facts::traffic::Split;
use crate::plan::empty::EmptyHost;

/// The most servers in one survey.
const MAX_SERVERS: usize = 128;
/// The most users of one group.
const MAX_USERS: usize = 50;
/// The default of `*-monitor_password`.
pub(crate) const DEFAULT_MONITOR_PASSWORD: &str = "monitor";
/// The prefix of a PostgreSQL user's comment that records `--database`. `pgsql_users` has no column
/// for the database, and `ctl doctor` must check the same database.
pub(crate) const DATABASE_COMMENT: &str = "ctl setup, database ";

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
    #[serde(default)]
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

#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Account {
    pub(crate) name: String,
    pub(crate) password: String,
    /// A reference that replaces `password`, or empty. Each node resolves the reference for itself.
    #[serde(default)]
    pub(crate) password_ref: String,
    /// The database to log in to; empty for any database of the user.
    pub(crate) database: String,
    pub(crate) origin: Origin,
}

/// Where a password comes from, which decides how printed SQL shows the password.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum Origin {
    /// The caller gave the password. SQL shows the hash.
    Given,
    /// The configuration holds the password. SQL shows a placeholder, because the API hides stored
    /// secrets.
    Stored,
    /// Setup generated the password. SQL shows the password in clear.
    Generated,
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

impl Account {
    /// The account with which the statements of `user`, a row of `*_users`, run on the servers.
    pub(crate) fn of_user(tables: Tables<'_>, user: &Row) -> Self {
        let attributes = tables::attributes(user);
        let mapped = attributes.get("backend_user").and_then(|it| it.as_str());
        let name = mapped.unwrap_or(text(user, "username"));
        let rows = tables.rows("users").iter();
        let row = rows
            .filter(|row| text(row, "username") == name)
            .max_by_key(|row| text(row, "backend") != "0");
        Self {
            name: name.into(),
            password: text(row.unwrap_or(user), "password").into(),
            password_ref: tables::password_ref(row.unwrap_or(user)),
            database: tables.database_of(user).into(),
            origin: Origin::Stored,
        }
    }

    /// Applies `pgsql_databases`, which may rename the database and force an account.
    pub(crate) fn mapped(mut self, tables: Tables<'_>, group: &Group) -> Self {
        let row = if self.database.is_empty() {
            let rows = tables.databases_on(group);
            let are_forced = rows.iter().all(|row| !text(row, "backend_user").is_empty());
            rows.last().copied().filter(|_| are_forced)
        } else {
            tables.database(&self.database)
        };
        let Some(row) = row else { return self };
        let names = [text(row, "dbname"), text(row, "name")];
        if let Some(name) = names.into_iter().find(|name| !["", ANY].contains(name)) {
            self.database = name.into();
        }
        match tables.user(text(row, "backend_user")) {
            Some(forced) => Self {
                database: self.database,
                ..Self::of_user(tables, forced)
            },
            None => self,
        }
    }

    /// Whether the password is a hash, with which a node can log in only after a client has.
    pub(crate) fn is_hashed(&self, protocol: Protocol) -> bool {
        use mysql::auth::StoredPassword as Mysql;
        use pgsql::password::StoredPassword as Pgsql;
        match protocol {
            Protocol::Mysql => matches!(
                Mysql::parse(self.password.as_bytes()),
                Mysql::Native(_) | Mysql::Sha2(_)
            ),
            Protocol::Pgsql => matches!(
                Pgsql::parse(&self.password),
                Pgsql::Md5(_) | Pgsql::Scram(_)
            ),
        }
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

    /// Adds the users whose default hostgroup belongs to the group.
    pub(crate) fn add_users(&mut self, tables: Tables<'_>, findings: &mut Findings) {
        let rows = tables.active_users().filter(|row| {
            let home = tables.home(Some(row), tables.database_of(row));
            home.is_some_and(|id| self.hostgroups.contains(&id))
        });
        self.users = rows
            .map(|row| Account::of_user(tables, row).mapped(tables, self))
            .collect();
        if self.users.len() > MAX_USERS {
            let message = format!(
                "only {MAX_USERS} of the {} users of hostgroup {} were checked",
                self.users.len(),
                self.hostgroups[0]
            );
            findings.add(Finding::warning(Check::Login, message).of(self.protocol));
            self.users.truncate(MAX_USERS);
        }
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

/// Drops the servers beyond [`MAX_SERVERS`], and adds a warning.
pub(crate) fn cap_servers(groups: &mut [Group], findings: &mut Findings) {
    let total: usize = groups.iter().map(|group| group.servers.len()).sum();
    if total > MAX_SERVERS {
        let message = format!("only {MAX_SERVERS} of {total} servers were checked");
        findings.add(Finding::warning(Check::Connection, message));
    }
    let mut left = MAX_SERVERS;
    for group in groups {
        if group.servers.len() > left {
            group.servers.truncate(left);
            // A truncated domain might seem to lack its writer.
            group.kind = Kind::Hostgroup;
        }
        left -= group.servers.len();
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
            origin: Origin::Stored,
        };
        Self::new(protocol, kind, vec![10, 20], &monitor)
    }
}
