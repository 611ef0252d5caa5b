//! The executor's connection to one server: one trait, with SQL for each protocol.

use std::collections::BTreeSet;
use std::time::Duration;

use quorumsql_config::{ProbeAccount, ServerAddress};
use quorumsql_servers::probe::{ProbeConnection, ProbeConnector, ProbedServer};
use quorumsql_topology::Domain;
use quorumsql_topology::promotion::{Inspection, Lack, LongStatement, Operation};

use crate::connection::Connection;
use crate::error::ExecutorError;
use crate::secrets::Secrets;

/// How long a replica gets to stream in a takeover, and again after it was put back. A standby first
/// asks its archive, which may be slow.
pub(crate) const TRIAL_TIME: Duration = Duration::from_secs(15);

/// The most waits of [`TRIAL_TIME`] in a takeover: for three password files, for the password
/// itself, and after the replica was put back.
pub(crate) const MAX_TRIALS: u32 = 5;

/// The timeouts that a replica with `must_not` gets for work of many round trips, while no write
/// waits for it.
pub const TIMEOUTS_IF_FAR: u32 = 3;

/// The settings with which the executor reaches a server, and the server reaches its source.
#[derive(Clone, PartialEq, Eq)]
pub struct Login {
    /// The server's address and TLS settings.
    pub server: ProbedServer,
    /// The executor's account.
    pub account: ProbeAccount,
    /// `failover_domains.replication_options`.
    pub replication_options: String,
    /// The server has `promotion_rule = 'must_not'`, and so may be delayed or far away.
    pub may_lag: bool,
}

impl Login {
    /// The login for a server of `domain`, which is `None` before the domain is configured.
    pub fn new(server: ProbedServer, account: ProbeAccount, domain: Option<&Domain>) -> Self {
        Self {
            may_lag: domain.is_some_and(|domain| domain.never_promotes(&server.address)),
            server,
            account,
            replication_options: domain
                .map(|domain| domain.policy.replication_options.clone())
                .unwrap_or_default(),
        }
    }
}

/// Gives the executor's current login for a server.
pub type Logins<'a> = dyn Fn(&ServerAddress) -> Result<Login, ExecutorError> + Send + 'a;

/// The means to ask a server as the monitor, which sees a setting that the executor may not.
#[derive(Clone, Copy)]
pub struct Monitor<'a> {
    /// Opens the connection.
    pub connector: &'a ProbeConnector,
    /// The monitor's account.
    pub account: &'a ProbeAccount,
    /// The executor's timeout.
    pub timeout: Duration,
}

/// The executor's work on one server. No method has a deadline: on a timeout the caller drops the
/// future, and this value too.
#[expect(async_fn_in_trait, reason = "sessions never leave their thread")]
pub trait Server {
    /// Takes a connection that is logged in as `login` says, and sends nothing.
    fn new(connection: ProbeConnection, login: Login) -> Self;

    /// The connection, for queries that change nothing.
    fn connection(&mut self) -> &mut Connection;

    /// Gives the session what earlier sessions have learned about the password on this server.
    fn recall(&mut self, secrets: Secrets);

    /// Ends the account's other sessions, except those that replicate, rewind, watch or are barriers,
    /// and returns when they are gone. No statement of a former leader can take effect afterwards.
    async fn end_other_sessions(&mut self) -> Result<(), ExecutorError>;

    /// The grants and settings that the server lacks. Changes nothing, and needs no privilege.
    async fn lacks(&mut self, monitor: Option<Monitor<'_>>) -> Result<Vec<Lack>, ExecutorError>;

    /// Reads the state of replication, with `lacks` and `fitness` left empty. The names of standbys
    /// are looked up among `known`.
    async fn inspect(
        &mut self,
        known: &BTreeSet<ServerAddress>,
    ) -> Result<Inspection, ExecutorError>;

    /// The clients' statements that have run for a second or more, as far as the account sees them.
    async fn long_statements(&mut self) -> Result<Vec<LongStatement>, ExecutorError>;

    /// Tries a write that changes no data, and returns whether the server has no room for it.
    async fn fails_write_probe(
        &mut self,
        connector: &ProbeConnector,
    ) -> Result<bool, ExecutorError>;

    /// Carries out one operation. `connector` opens the connection of a barrier.
    async fn run(
        &mut self,
        operation: &Operation,
        connector: &ProbeConnector,
    ) -> Result<(), ExecutorError>;
}
