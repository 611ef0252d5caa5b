//! The input of the checks, and their sessions on each side.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use quorumsql_config::{ProbeAccount, ServerAddress};
use quorumsql_readiness::Users;
use quorumsql_replication::{Logins, TIMEOUTS_IF_FAR, within};
use quorumsql_servers::probe::ProbeConnector;
use quorumsql_store::command::TableRows;
use quorumsql_topology::cutover::{Cause, Finding};
use quorumsql_topology::verdict::Survey;
use quorumsql_topology::{Domain, PgsqlFacts, ServerFacts};
use tokio::sync::{mpsc, oneshot};

use super::catalog::Primary;
use super::database::Contents;
use super::finding::Place;
use super::{Depth, setup};
use crate::side::{Access, Side};

/// The leader's knowledge, for the thread on which the checks run.
pub struct Context {
    /// The domain that is to move.
    pub domain: Domain,
    /// The domain's primary.
    pub writer: Option<ServerAddress>,
    /// The nodes' observations of the members.
    pub survey: Survey,
    /// The rows of `pgsql_servers` and `pgsql_servers_ssl_params` in RUNTIME.
    pub server_tables: Vec<TableRows>,
    /// The server to check.
    pub target: ServerAddress,
    /// The executor's logins.
    pub logins: Box<Logins<'static>>,
    /// The executor's timeout.
    pub timeout: Duration,
    /// The accounts of the domain's clients.
    pub users: Users,
    /// The monitor's account on the target.
    pub monitor: Option<ProbeAccount>,
    /// Asks all nodes for their sessions.
    pub censuses: mpsc::Sender<oneshot::Sender<Census>>,
    /// The results that earlier checks have left.
    pub equal_schemas: Arc<super::EqualSchemas>,
}

/// All nodes' use of one domain.
#[derive(Debug, Default)]
pub struct Census {
    /// A clause about each session that a cutover would end.
    pub ending: Vec<String>,
    /// A clause about each statement that has run for longer than `drain_ms`.
    pub long_statements: Vec<String>,
    /// The process ids of the nodes' pooled connections, which are no direct clients.
    pub backends: BTreeSet<(ServerAddress, u32)>,
    /// The nodes that have not answered.
    pub silent: Vec<u64>,
}

/// A primary with its session, and the sessions on its standbys.
pub(super) struct Cluster {
    pub(super) side: Side,
    pub(super) primary: Primary,
    pub(super) standbys: Vec<Side>,
    pub(super) identity: String,
}

impl Context {
    pub(super) async fn open(
        &self,
        connector: &ProbeConnector,
        server: &ServerAddress,
        access: Access,
    ) -> Result<Cluster, Finding> {
        let place = Place::of(server);
        let mut side = self.connect(connector, server, access).await?;
        let read = async {
            let sql = "SELECT system_identifier, current_setting('server_version_num') AS version FROM pg_control_system()";
            let row = side.main().row(sql).await?;
            if let Some(too_old) = setup::version(place, row.number("version")?) {
                return Ok(Err(too_old));
            }
            Ok(Ok(Cluster {
                identity: row.required("system_identifier")?.into(),
                primary: Primary::read(&mut side).await?,
                standbys: Vec::new(),
                side,
            }))
        };
        within(self.patience(), read)
            .await
            .map_err(|error| place.unchecked(error))?
    }

    pub(super) async fn connect(
        &self,
        connector: &ProbeConnector,
        server: &ServerAddress,
        access: Access,
    ) -> Result<Side, Finding> {
        let place = Place::of(server);
        let login = (self.logins)(server).map_err(|problem| {
            let remedy = "SET pgsql-executor_username = 'executor'; SET pgsql-executor_password = '…'; LOAD PGSQL VARIABLES TO RUNTIME";
            place.advise(Cause::Setup, problem, remedy)
        })?;
        let side = within(self.patience(), Side::connect(connector, login, access));
        side.await.map_err(|error| place.unchecked(error))
    }

    /// The time for one login or one small query. No client waits for these.
    pub(super) fn patience(&self) -> Duration {
        (self.timeout * TIMEOUTS_IF_FAR).min(Depth::Catalogs.time_limit() / 2)
    }

    /// Whether the monitor or the executor logs in to the database `name`, which so cannot move.
    pub(super) fn keeps_open(&self, side: &Side, name: &str) -> bool {
        let is_monitored = (self.monitor.as_ref()).is_some_and(|monitor| monitor.database == name);
        is_monitored || name == side.server.login.account.database
    }

    /// The members' `primary_slot_name`.
    pub(super) fn standby_slots(&self) -> BTreeSet<&str> {
        let slots = self
            .members()
            .filter_map(|(_, facts)| facts.slot.as_deref());
        slots.collect()
    }

    /// The members that some node reaches, with their facts.
    pub(super) fn members(&self) -> impl Iterator<Item = (&ServerAddress, &PgsqlFacts)> {
        self.survey.servers.iter().filter_map(|(server, seen)| {
            match seen
                .iter()
                .find_map(|(_, observation)| observation.fresh_facts())?
            {
                ServerFacts::Pgsql(facts) => Some((server, facts)),
                _ => None,
            }
        })
    }
}

impl Cluster {
    /// `None` if the database does not exist.
    pub(super) async fn contents(&mut self, name: &str) -> Result<Option<Contents>, Finding> {
        if !self.primary.catalog.databases.contains_key(name) {
            return Ok(None);
        }
        let contents = Contents::visit(&mut self.side, name).await;
        contents
            .map(Some)
            .map_err(|error| self.primary.place().unchecked(error))
    }
}
