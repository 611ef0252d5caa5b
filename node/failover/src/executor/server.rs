//! The executor's connection to one server: one trait, with SQL for each protocol.

use std::collections::BTreeSet;
use std::time::Duration;

use quorumsql_config::{ProbeAccount, ServerAddress};
use quorumsql_servers::probe::{ProbeConnection, ProbeConnector, ProbedServer};
use quorumsql_topology::promotion::{Inspection, Lack, LongStatement, Operation};

use super::connection::Connection;
use super::error::ExecutorError;
use super::secrets::Secrets;

/// How long a replica gets to stream in a takeover, and again after it was put back. A standby first
/// asks its archive, which may be slow.
pub(super) const TRIAL_TIME: Duration = Duration::from_secs(15);

/// The most waits of [`TRIAL_TIME`] in a takeover: for three password files, for the password
/// itself, and after the replica was put back.
pub(super) const MAX_TRIALS: u32 = 5;

/// The timeouts that a replica with `must_not` gets for work of many round trips, while no write
/// waits for it.
pub(super) const TIMEOUTS_IF_FAR: u32 = 3;

/// The settings with which the executor reaches a server, and the server reaches its source.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Login {
    pub(crate) server: ProbedServer,
    pub(crate) account: ProbeAccount,
    /// `failover_domains.replication_options`.
    pub(crate) replication_options: String,
    /// The server has `promotion_rule = 'must_not'`, and so may be delayed or far away.
    pub(crate) may_lag: bool,
}

/// The means to ask a server as the monitor, which sees a setting that the executor may not.
#[derive(Clone, Copy)]
pub(crate) struct Monitor<'a> {
    pub(super) connector: &'a ProbeConnector,
    pub(super) account: &'a ProbeAccount,
    /// The executor's timeout.
    pub(super) timeout: Duration,
}

/// The executor's work on one server. No method has a deadline: on a timeout the caller drops the
/// future, and this value too.
pub(crate) trait Server {
    /// Takes a connection that is logged in as `login` says, and sends nothing.
    fn new(connection: ProbeConnection, login: Login) -> Self;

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
