//! The results of one member's checks. Answers travel between members as JSON and hold no secret. A
//! member may run the previous release, so a new field needs `#[serde(default)]`, and enums get no
//! new variants.

use std::collections::BTreeMap;
use std::net::IpAddr;

use quorumsql_readiness::login::{Cause, LoginFailure};
use quorumsql_topology::ServerFacts;
use quorumsql_topology::proof::Report;
use serde::{Deserialize, Serialize};

use crate::facts::bypass::Bypass;
use crate::facts::group::Kind;
use crate::facts::lack::Lacks;
use crate::facts::product::Product;

#[derive(Serialize, Deserialize)]
pub(crate) struct Answer {
    pub(crate) listeners: Listeners,
    /// The visits by group and server; `None` if the time ran out.
    pub(crate) visits: Vec<Vec<Option<Visit>>>,
    /// The problems that the member's traffic shows, by protocol.
    pub(crate) symptoms: [Vec<Symptom>; 2],
}

/// A member's finding.
#[derive(Serialize, Deserialize)]
pub(crate) struct Symptom {
    pub(crate) client: String,
    pub(crate) message: String,
    /// The counts that show it.
    pub(crate) detail: String,
    pub(crate) action: String,
    /// The replicas are the cause, which a finding about replication explains better.
    pub(crate) is_of_replicas: bool,
}

/// A member's addresses, as its bootstrap file spells them.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct Listeners {
    /// The client listeners, by protocol. Several addresses are separated by `;`.
    pub(crate) clients: [String; 2],
    pub(crate) http: String,
    pub(crate) web: String,
    pub(crate) web_has_tls: bool,
    pub(crate) grpc: String,
    pub(crate) grpc_has_tls: bool,
    /// The health port answers the service for database hosts.
    pub(crate) http_serves_hosts: bool,
}

/// The results of one member's logins to one server.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Visit {
    /// The product that a MySQL greeting has named.
    pub(crate) product: Option<Product>,
    pub(crate) monitor: Login,
    /// The logins, in the order of the group's users; `None` if no login was tried.
    pub(crate) users: Vec<Option<Login>>,
    /// `None` if no account could log in.
    pub(crate) state: Option<State>,
    /// The server's unmet requirements for promotion; `None` if the executor's login was not tried.
    pub(crate) executor: Option<Result<Lacks, Refusal>>,
    /// If the executor cannot log in, the unmet requirements that another account has seen.
    pub(crate) settings: Lacks,
}

pub(crate) type Login = Result<Access, Refusal>;

/// A login that has worked.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct Access {
    /// MySQL: the host part of the account that the server chose.
    pub(crate) host: String,
    /// The selected database; empty if none was selected.
    pub(crate) database: String,
    pub(crate) defects: Vec<Defect>,
    /// The cause of [`Defect::BypassesReadOnly`].
    pub(crate) bypass: Bypass,
    /// Another grant could compete with the monitor's on one of the [`Defect::HiddenSchemas`].
    pub(crate) has_competing_grant: bool,
    /// PostgreSQL, in a managed domain: the `synchronous_commit` with which the user's sessions
    /// begin.
    pub(crate) synchronous_commit: Option<Setting>,
}

/// A row of `pg_settings`.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Setting {
    pub(crate) setting: String,
    pub(crate) source: String,
}

/// A problem with an account's privileges.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) enum Defect {
    /// The monitor lacks `pg_monitor`, or may not read MySQL's replica status.
    ReplicaStatus,
    /// The monitor may not read the tables of Group Replication.
    GroupTables,
    /// The monitor lacks `PROCESS`.
    Process,
    /// Neither the user nor the monitor certainly sees the triggers and views of these schemas.
    HiddenSchemas(Vec<String>),
    /// The monitor cannot connect to the user's database.
    CatalogLogin(Refusal),
    /// The user sees no schema.
    NoSchema,
    /// The user can write on a server with `read_only = 1`.
    BypassesReadOnly,
}

/// A login that has failed.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Refusal {
    pub(crate) cause: Cause,
    /// The error message of the server or the operating system.
    pub(crate) text: String,
    /// The requested database; empty if the database was only a guess.
    pub(crate) database: String,
    /// Whether the server has the account; `None` if unknown.
    pub(crate) account_exists: Option<bool>,
    /// MySQL: the host part of the account, if the server admits the account without a password.
    pub(crate) passwordless_host: Option<String>,
    /// MySQL: the host part of the account, if only the database was refused.
    pub(crate) host: Option<String>,
    /// The host has answered that nothing listens on the port.
    pub(crate) is_port_closed: bool,
}

impl Refusal {
    pub(crate) fn new(failure: LoginFailure, database: &str) -> Self {
        Self {
            cause: failure.cause,
            text: failure.text,
            database: database.into(),
            account_exists: None,
            passwordless_host: None,
            host: None,
            is_port_closed: failure.is_port_closed,
        }
    }
}

/// The state that a server reports.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct State {
    pub(crate) kind: Kind,
    pub(crate) is_mariadb: bool,
    /// The state was read with the monitor's account instead of a user's account.
    pub(crate) is_from_monitor: bool,
    pub(crate) facts: Result<ServerFacts, String>,
    /// An id that is equal only for the same server.
    pub(crate) machine: Option<String>,
    /// The replication lag in seconds. The lag in `facts` is lost when the facts are serialized.
    pub(crate) lag: Option<u64>,
    /// The server's own port, which may differ from a forwarded port.
    pub(crate) port: Option<u16>,
    /// The number of connected replicas; `None` if unknown.
    pub(crate) replicas: Option<u32>,
    pub(crate) traits: Traits,
}

/// The properties in which servers of the same product differ.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct Traits {
    /// The version as the server writes it.
    pub(crate) version: String,
    /// The server is an instance of Aurora, or a reader like Aurora's.
    pub(crate) shares_storage: bool,
    /// The schema in a GRANT is a plain name, not a pattern.
    pub(crate) has_partial_revokes: bool,
    /// The position that read consistency needs, as the monitor sees it; `None` if unknown.
    pub(crate) report: Option<Report>,
    /// The server's answer to the read of a [`crate::Trial`].
    pub(crate) identity: Option<String>,
    pub(crate) capacity: Option<Capacity>,
    /// The connection that read the state was encrypted.
    pub(crate) has_tls: bool,
    /// The settings that end long reads, by name.
    pub(crate) read_limits: BTreeMap<String, String>,
    /// PostgreSQL: the server's own end of the node's connection.
    pub(crate) address: Option<IpAddr>,
    /// PostgreSQL: the addresses from which standbys are connected.
    pub(crate) standbys: Vec<IpAddr>,
    /// The names of the sessions that seem to be another failover manager's.
    pub(crate) manager_sessions: Vec<String>,
    /// PostgreSQL 17 or later: logical slots can outlast a failover.
    pub(crate) has_failover_slots: bool,
}

/// The server's limit on connections.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(crate) struct Capacity {
    pub(crate) max_connections: u32,
    /// The part of `max_connections` that only superusers or the service may use.
    pub(crate) reserved: u32,
    /// The number of databases. PostgreSQL only.
    pub(crate) databases: u32,
}

impl Visit {
    pub(crate) fn logins(&self) -> impl Iterator<Item = &Login> {
        std::iter::once(&self.monitor).chain(self.users.iter().flatten())
    }

    /// A score for how far the logins got, by which a visit with TLS and a visit without TLS are
    /// compared.
    pub(crate) fn progress(&self) -> u32 {
        let of_login = |login: &Login| match login.as_ref().map_err(|refusal| refusal.cause) {
            Ok(_) => 4,
            Err(Cause::NoLogin | Cause::NoDatabase | Cause::DatabaseDenied) => 3,
            Err(Cause::Password) => 2,
            Err(Cause::Hba(_) | Cause::NeedsTls | Cause::Other) => 1,
            Err(Cause::Unreachable | Cause::Tls) => 0,
        };
        self.logins().map(of_login).sum()
    }
}
