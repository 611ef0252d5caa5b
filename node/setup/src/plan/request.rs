//! Validates a request of `ctl setup`, and finds the group of servers that the request is about.

use std::net::{Ipv6Addr, SocketAddr};

use quorumsql_config::Protocol;
use quorumsql_proto::admin::SetupRequest;

use crate::facts::account::{Account, Origin};
use crate::facts::group::{Group, Kind, Server};
use crate::facts::own_accounts::{EXECUTOR, EXECUTOR_DATABASE, OwnAccounts};
use crate::facts::survey::Survey;
use crate::facts::tables::{self, Tables, number, text};

/// The most servers in one request.
const MAX_SERVERS: usize = 32;
/// The most bytes of a host name, a user name or a database name.
const MAX_NAME: usize = 255;
const MAX_PASSWORD: usize = 1024;

/// Why nothing was checked.
#[derive(thiserror::Error, Debug)]
pub enum SetupError {
    /// The request has a mistake. The text never repeats a password.
    #[error("{0}")]
    Invalid(String),
    /// The node is at its limit of concurrent checks.
    #[error("this node is already running several checks; try again in a minute")]
    Busy,
}

/// A valid request.
pub(crate) struct Request {
    pub(crate) protocol: Protocol,
    servers: Vec<Server>,
    pub(crate) user: String,
    pub(crate) password: Option<String>,
    pub(crate) database: String,
    pub(crate) split: bool,
    /// `None` keeps the user's own level, or else sets `strong`.
    pub(crate) read_consistency: Option<String>,
    monitor_user: String,
    monitor_password: Option<String>,
    pub(crate) managed: bool,
    pub(crate) executor_password: Option<String>,
    pub(crate) dba: Option<DbaLogin>,
    pub(crate) requires_tls: bool,
    pub(crate) is_dry_run: bool,
}

/// The administrator's login that the operator has lent.
pub(crate) struct DbaLogin {
    pub(crate) user: String,
    pub(crate) password: String,
}

fn ensure(holds: bool, message: impl FnOnce() -> String) -> Result<(), SetupError> {
    holds
        .then_some(())
        .ok_or_else(|| SetupError::Invalid(message()))
}

impl Request {
    pub(crate) fn parse(request: &SetupRequest) -> Result<Self, SetupError> {
        let (protocol, port) = match request.protocol.as_str() {
            "mysql" => (Protocol::Mysql, 3306),
            "pgsql" => (Protocol::Pgsql, 5432),
            _ => return Err(SetupError::Invalid("the protocol is mysql or pgsql".into())),
        };
        let mut servers = Vec::new();
        for text in request
            .servers
            .iter()
            .filter(|text| !text.trim().is_empty())
        {
            let server = parse_server(text.trim(), port)?;
            if !servers.contains(&server) {
                servers.push(server);
            }
        }
        ensure((1..=MAX_SERVERS).contains(&servers.len()), || {
            format!("name 1 to {MAX_SERVERS} servers, as in db1,db2:{port}")
        })?;
        ensure(!["", "*"].contains(&request.user.as_str()), || {
            "name the application's account with --user".into()
        })?;
        for (flag, name) in [
            ("--user", &request.user),
            ("--database", &request.database),
            ("--dba-user", &request.dba_user),
            ("--monitor-user", &request.monitor_user),
        ] {
            ensure(
                name.len() <= MAX_NAME && !name.contains(char::is_control),
                || format!("{flag} takes up to {MAX_NAME} bytes, without control characters"),
            )?;
        }
        for (whose, password) in [
            ("application", &request.password),
            ("monitor", &request.monitor_password),
            ("executor", &request.executor_password),
        ] {
            let is_valid = |password: &String| {
                (1..=MAX_PASSWORD).contains(&password.len())
                    && !password.contains(['\0', '\n'])
                    // A document reads the mask as "keep the present value".
                    && password != "********"
            };
            ensure(password.as_ref().is_none_or(is_valid), || {
                format!(
                    "the {whose}'s password must be one line of 1 to {MAX_PASSWORD} bytes, and not eight asterisks"
                )
            })?;
        }
        ensure(
            request.managed || request.executor_password.is_none(),
            || "the failover user's password needs --managed".into(),
        )?;
        ensure(request.dba_password.len() <= MAX_PASSWORD, || {
            format!("the password of --dba-user takes up to {MAX_PASSWORD} bytes")
        })?;
        let level = Some(&request.read_consistency).filter(|level| !level.is_empty());
        ensure(
            level.is_none_or(|level| request.split && (level == "strong" || level == "session")),
            || "--read-consistency is strong or session, and needs --split".into(),
        )?;
        Ok(Self {
            protocol,
            servers,
            user: request.user.clone(),
            password: request.password.clone(),
            database: request.database.clone(),
            split: request.split,
            read_consistency: level.cloned(),
            monitor_user: request.monitor_user.clone(),
            monitor_password: request.monitor_password.clone(),
            managed: request.managed,
            dba: (!request.dba_user.is_empty()).then(|| DbaLogin {
                user: request.dba_user.clone(),
                password: request.dba_password.clone(),
            }),
            requires_tls: request.require_tls,
            executor_password: request.executor_password.clone(),
            is_dry_run: request.dry_run,
        })
    }

    /// Returns the domain that gets the servers and the user, and the other `configured` groups.
    /// The domain is that of a named server, or else the user's domain, or else a new domain.
    pub(crate) fn group(
        &self,
        tables: Tables<'_>,
        mut configured: Vec<Group>,
        stored_monitor: &Account,
    ) -> Result<(Group, Vec<Group>), SetupError> {
        let rows = tables.rows("servers");
        let is_member = |group: &Group, server: &Server| {
            (rows.iter()).any(|row| server.is_row(row) && group.has(row, "hostgroup_id"))
        };
        let domains = || {
            let all = configured.iter().enumerate();
            all.filter(|(_, group)| group.kind != Kind::Hostgroup)
        };
        let named: Vec<_> = domains()
            .filter(|(_, group)| self.servers.iter().any(|server| is_member(group, server)))
            .collect();
        if let [(_, one), (_, other), ..] = named[..] {
            return Err(SetupError::Invalid(format!(
                "the servers belong to two failover domains, hostgroups {} and {}: name those of one",
                one.hostgroups[0], other.hostgroups[0]
            )));
        }
        let home = self.home(tables);
        let of_user =
            domains().find(|(_, group)| home.is_some_and(|id| group.hostgroups.contains(&id)));
        let found = named.first().copied().or(of_user).map(|(index, _)| index);
        let mut group = found.map_or_else(
            || {
                let writer = tables.free_hostgroup();
                let hostgroups = vec![writer, writer + 1, writer + 10, writer + 2];
                Group::new(self.protocol, Kind::Unknown, hostgroups, stored_monitor)
            },
            |index| configured.remove(index),
        );
        for server in &self.servers {
            if !is_member(&group, server) {
                let row = rows
                    .iter()
                    .find(|row| group.kind == Kind::Unknown && server.is_row(row));
                group.servers.push(Server {
                    use_ssl: row.is_none_or(|row| text(row, "use_ssl") == "1"),
                    is_new: row.is_none(),
                    ..server.clone()
                });
            }
        }
        group.demands_tls = self.requires_tls
            || group
                .servers
                .iter()
                .any(|server| server.use_ssl && !server.is_new)
            || !tables.variable("ssl_p2s_ca").is_empty();
        if !self.monitor_user.is_empty() && self.monitor_user != group.monitor.name {
            group.monitor.name = self.monitor_user.clone();
            group.monitor.origin = Origin::Stored;
        }
        if let Some(password) = &self.monitor_password {
            if !group.monitor.password_ref.is_empty() {
                let message = "monitor_password_ref is set, so give no password for the monitor";
                return Err(SetupError::Invalid(message.into()));
            }
            group.monitor.password = password.clone();
            group.monitor.origin = Origin::Given;
        }
        group.users = vec![
            self.account(tables)
                .mapped(tables, &group.databases(tables)),
        ];
        configured.retain(|other| !other.servers.is_empty());
        Ok((group, configured))
    }

    /// The executor's account for `--managed`, with the given, the stored or a generated password.
    pub(crate) fn executor(&self, own: OwnAccounts<'_>) -> Result<Account, SetupError> {
        let mut account = own.stored("executor", EXECUTOR_DATABASE);
        if account.name.is_empty() {
            account.name = EXECUTOR.into();
        }
        if let Some(password) = &self.executor_password {
            account.password = password.clone();
            account.origin = Origin::Given;
        } else if account.password.is_empty() {
            let generated = own.generated_password("executor", self.protocol, &account.name);
            account.password = generated.ok_or_else(|| {
                SetupError::Invalid(
                    "give the failover user's password: --executor-password-file".into(),
                )
            })?;
            account.origin = Origin::Generated;
        }
        Ok(account)
    }

    /// Whether the request lists `server`.
    pub(crate) fn names(&self, server: &Server) -> bool {
        self.servers.iter().any(|named| named.is(server))
    }

    /// The database that the request or the user's row names; empty if neither does.
    pub(crate) fn database<'a>(&'a self, tables: Tables<'a>) -> &'a str {
        let user = tables.user(&self.user).filter(|_| self.database.is_empty());
        user.map_or(&self.database, |user| tables.database_of(user))
    }

    /// The hostgroup that the user's statements go to. Without `--database`, a database that is
    /// mapped to a named server decides.
    pub(crate) fn home(&self, tables: Tables<'_>) -> Option<u32> {
        let usual = tables.home(tables.user(&self.user), self.database(tables));
        let held: Vec<_> = self
            .servers
            .iter()
            .flat_map(|server| server.hostgroups(tables))
            .collect();
        let mapped = tables
            .databases()
            .filter_map(|row| number(row, "hostgroup"));
        let mapped = mapped.filter(|_| self.database.is_empty());
        usual
            .into_iter()
            .chain(mapped)
            .find(|id| held.contains(id))
            .or(usual)
    }

    /// The account with which a client logs in to a node that has the `planned` tables.
    pub(crate) fn client(&self, planned: Tables<'_>, survey: &Survey) -> Account {
        let database = match self.database(planned) {
            "" => survey.groups[0].client_database(planned, survey.database()),
            named => named,
        };
        let row = planned.user(&self.user);
        let stored = || row.map_or("", |row| text(row, "password")).to_owned();
        Account {
            name: self.user.clone(),
            password: self.password.clone().unwrap_or_else(stored),
            password_ref: (row.filter(|_| self.password.is_none()))
                .map(tables::password_ref)
                .unwrap_or_default(),
            database: database.into(),
            origin: Origin::Stored,
        }
    }

    /// The account with which the user will log in to the servers.
    fn account(&self, tables: Tables<'_>) -> Account {
        let row = tables.user(&self.user);
        let mut account = row.map_or_else(
            || Account {
                name: self.user.clone(),
                password: String::new(),
                password_ref: String::new(),
                database: String::new(),
                origin: Origin::Given,
            },
            |row| Account::of_user(tables, row),
        );
        if !self.database.is_empty() {
            account.database.clone_from(&self.database);
        }
        // A mapped user's own password is unknown to the servers.
        let is_mapped = row.is_some_and(|row| text(row, "username") != account.name);
        let is_used = !is_mapped && account.password_ref.is_empty();
        if let Some(password) = self.password.as_ref().filter(|_| is_used) {
            account.password = password.clone();
            account.origin = Origin::Given;
        }
        account
    }
}

/// Reads `host`, `host:port`, an IPv6 address, or such an address in brackets with or without a port.
fn parse_server(text: &str, default_port: u16) -> Result<Server, SetupError> {
    let is_name = |host: &str| {
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b".-_".contains(&byte);
        (1..=MAX_NAME).contains(&host.len()) && host.bytes().all(is_allowed)
    };
    let found = if let Ok(address) = text.parse::<SocketAddr>() {
        Some((address.ip().to_string(), address.port()))
    } else if let Ok(address) = text.trim_matches(['[', ']']).parse::<Ipv6Addr>() {
        Some((address.to_string(), default_port))
    } else {
        let (host, port) = text
            .split_once(':')
            .map_or((text, Some(default_port)), |(host, port)| {
                (host, port.parse().ok())
            });
        is_name(host).then(|| host.to_owned()).zip(port)
    };
    // Do not repeat a text that may be a URI, because a URI can hold a password.
    let shown = if text.contains(['@', '=']) {
        "a server"
    } else {
        text
    };
    let (host, port) = found.filter(|(_, port)| *port != 0).ok_or_else(|| {
        SetupError::Invalid(format!(
            "{shown} is not HOST or HOST:PORT, as in db1,db2:{default_port}"
        ))
    })?;
    Ok(Server {
        host,
        port,
        use_ssl: false,
        is_new: true,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn servers_are_hosts_with_or_without_a_port() {
        for (text, expected) in [
            ("db1", Some(("db1", 5432))),
            ("db-1.example:6432", Some(("db-1.example", 6432))),
            ("10.0.0.1", Some(("10.0.0.1", 5432))),
            ("::1", Some(("::1", 5432))),
            ("[::1]", Some(("::1", 5432))),
            ("[::1]:7", Some(("::1", 7))),
            ("db1:", None),
            ("db1:0", None),
            ("db1:65536", None),
            (":5432", None),
            ("db1 db2", None),
            ("/run/postgresql", None),
        ] {
            let server = parse_server(text, 5432).ok();
            let found = server
                .as_ref()
                .map(|server| (server.host.as_str(), server.port));
            assert_eq!(found, expected, "{text}");
        }
        let error = parse_server("postgresql://app:secret@db1", 5432).unwrap_err();
        assert!(!error.to_string().contains("secret"), "{error}");
    }

    #[test]
    fn a_request_has_caps() {
        let request = |servers: usize, password: &str| SetupRequest {
            protocol: "mysql".into(),
            servers: (0..servers).map(|number| format!("db{number}")).collect(),
            user: "app".into(),
            password: Some(password.into()),
            ..SetupRequest::default()
        };
        assert!(Request::parse(&request(MAX_SERVERS, "p")).is_ok());
        let long = "p".repeat(MAX_PASSWORD + 1);
        for (servers, password) in [(0, "p"), (MAX_SERVERS + 1, "p"), (1, ""), (1, &long)] {
            assert!(
                Request::parse(&request(servers, password)).is_err(),
                "{servers}"
            );
        }
    }
}
