//! Identifies a server independently of its host name and hostgroup: which machine it is, and which
//! servers it replicates from.

use quorumsql_config::Protocol;
use quorumsql_positions::pgsql_status;
use quorumsql_positions::status::mysql::{self, Channel};
use quorumsql_positions::status::{Columns as _, pgsql};

use super::{ProbeConnection, QueryRows};
use crate::machine::{self, Machine};
use crate::pool::ConnectError;

/// SHOW leaves out the variables that a product lacks, and needs no privilege.
const MYSQL_VARIABLES: &str = "SHOW GLOBAL VARIABLES WHERE Variable_name IN ('hostname', 'port', \
    'datadir', 'server_id', 'server_uuid', 'read_only', 'innodb_read_only', 'gtid_slave_pos', \
    'group_replication_group_name')";
const MYSQL_STATUS: &str = "SHOW GLOBAL STATUS WHERE Variable_name IN \
    ('wsrep_cluster_state_uuid', 'Slaves_running')";
const PGSQL: &str = concat!(
    "SELECT ",
    pgsql_status!(started),
    ", pg_catalog.pg_is_in_recovery() AS in_recovery"
);
const PGSQL_SUBSCRIBERS: &str = "SELECT DISTINCT datname FROM pg_catalog.pg_subscription \
    JOIN pg_catalog.pg_database d ON d.oid = subdbid";

/// Whether a server applies another server's writes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Replication {
    /// The server follows no other server.
    #[default]
    Primary,
    /// A PostgreSQL server in recovery, on which no statement can write.
    Standby,
    /// A MySQL server with a replication channel, running or not.
    Replica,
    /// The account may not read the replica status.
    Unknown,
}

/// A server's identity and replication role, as the server reports them.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Identity {
    /// A fingerprint that is equal only for the same server.
    pub machine: String,
    /// The Galera cluster or replication group.
    pub cluster: Option<String>,
    /// The server's role in replication.
    pub replication: Replication,
    /// The server has `read_only` set, or is in recovery.
    pub is_read_only: bool,
    /// The id by which replicas know this server: system identifier, `server_uuid` or `server_id`.
    pub id: Option<String>,
    /// The ids of the servers that a replica follows, directly or through other replicas.
    pub sources: Vec<String>,
    /// The PostgreSQL databases that have a logical subscription.
    pub subscribers: Vec<String>,
}

impl Identity {
    /// Whether both are the same server, or members of the same cluster.
    pub fn is_peer_of(&self, other: &Self) -> bool {
        self.machine == other.machine || self.cluster.is_some() && self.cluster == other.cluster
    }

    /// Whether this server replicates from `other` or from its cluster.
    pub fn is_replica_of(&self, other: &Self) -> bool {
        let mut ids = other.id.iter().chain(&other.cluster);
        ids.any(|id| self.sources.contains(id))
    }

    /// Whether all of the server's data is written on the server itself, so that its reads never
    /// lag.
    pub(crate) fn is_sole_writer(&self) -> bool {
        self.replication == Replication::Primary
            && self.cluster.is_none()
            && self.subscribers.is_empty()
    }
}

impl ProbeConnection {
    /// Asks the server for its identity.
    pub async fn identify(&mut self) -> Result<Identity, ConnectError> {
        match self.protocol {
            Protocol::Mysql => self.identify_mysql().await,
            Protocol::Pgsql => self.identify_pgsql().await,
        }
    }

    /// Asks which machine the connection has reached, as pooled connections do.
    pub(crate) async fn machine(&mut self) -> Result<Option<Machine>, ConnectError> {
        let sql = match self.protocol {
            Protocol::Mysql => machine::MYSQL_QUERY,
            Protocol::Pgsql => machine::PGSQL_QUERY,
        };
        let answer = self.query_if_allowed(sql).await?;
        Ok(answer.and_then(|answer| Machine::of_row(answer.rows.first()?)))
    }

    async fn identify_pgsql(&mut self) -> Result<Identity, ConnectError> {
        let state = self.query(PGSQL).await?;
        let subscribers = self.query(PGSQL_SUBSCRIBERS).await?;
        let system = self.query_if_allowed(pgsql::SYSTEM).await?;
        let id =
            system.and_then(|rows| Some(pgsql::State(rows.first()).system_identifier()?.into()));
        let state = pgsql::State(state.first());
        let mut identity = Identity {
            machine: state.started().unwrap_or_default().into(),
            id,
            subscribers: (subscribers.named())
                .filter_map(|row| Some(row.get("datname")?.into()))
                .collect(),
            ..Identity::default()
        };
        if state.in_recovery() == Some(true) {
            (identity.replication, identity.is_read_only) = (Replication::Standby, true);
            identity.sources.extend(identity.id.clone());
        }
        Ok(identity)
    }

    async fn identify_mysql(&mut self) -> Result<Identity, ConnectError> {
        let mut values = self.query(MYSQL_VARIABLES).await?;
        values.rows.extend(self.query(MYSQL_STATUS).await?.rows);
        let channels = self.replica_status().await?.map(|(_, channels)| channels);
        Ok(mysql_identity(&values, channels.as_ref()))
    }

    /// The statement for MySQL's replica status, with its answer; `None` if the account may not
    /// read the status.
    pub(crate) async fn replica_status(
        &mut self,
    ) -> Result<Option<(&'static str, QueryRows)>, ConnectError> {
        self.first_allowed(mysql::statements(self.is_mariadb)).await
    }

    /// The status of MySQL's binary log, with its filters; `None` if the account may not read it.
    pub async fn log_status(&mut self) -> Result<Option<QueryRows>, ConnectError> {
        let statements = mysql::log_statements(self.is_mariadb);
        Ok(self.first_allowed(statements).await?.map(|(_, log)| log))
    }

    /// The first of `statements` that the server accepts, with its answer.
    async fn first_allowed(
        &mut self,
        statements: &[&'static str],
    ) -> Result<Option<(&'static str, QueryRows)>, ConnectError> {
        for sql in statements {
            if let Some(answer) = self.query_if_allowed(sql).await? {
                return Ok(Some((sql, answer)));
            }
        }
        Ok(None)
    }

    /// Runs a query; `None` if the server rejects it.
    pub(crate) async fn query_if_allowed(
        &mut self,
        sql: &str,
    ) -> Result<Option<QueryRows>, ConnectError> {
        match self.query(sql).await {
            Err(ConnectError::Server { .. }) => Ok(None),
            answer => answer.map(Some),
        }
    }
}

/// Builds the identity from a server's variables and status (`values`) and from its replica status
/// (`channels`), which is `None` if the account may not read it.
fn mysql_identity(values: &QueryRows, channels: Option<&QueryRows>) -> Identity {
    let value = |name: &str| values.variable(name);
    let is_read_only = value("read_only") != Some("OFF");
    let applied = value("gtid_slave_pos");
    let replication = match (channels, value("Slaves_running")) {
        // Aurora's replicas share the writer's storage, and have no channel.
        _ if value("innodb_read_only") == Some("ON") => Replication::Replica,
        (Some(channels), _) if channels.rows.is_empty() => Replication::Primary,
        (None, Some("0")) if applied.is_none() && !is_read_only => Replication::Primary,
        (None, None | Some("0")) => Replication::Unknown,
        _ => Replication::Replica,
    };
    let mut sources = Vec::new();
    if replication != Replication::Primary {
        // A GTID names the server on which the transaction originated.
        let gtids = applied.into_iter().flat_map(|list| list.split(','));
        sources.extend(gtids.filter_map(|gtid| gtid.split('-').nth(1)));
        let channels = channels.into_iter().flat_map(QueryRows::named);
        sources.extend(channels.flat_map(|row| Channel(row).origins()));
    }
    // Restored backups may share both ids, and containers their host name.
    let machine = ["hostname", "port", "datadir", "server_id", "server_uuid"];
    let cluster = value("wsrep_cluster_state_uuid").or(value("group_replication_group_name"));
    Identity {
        machine: machine
            .map(|name| value(name).unwrap_or_default())
            .join(" "),
        cluster: cluster.map(String::from),
        replication,
        is_read_only,
        id: value("server_uuid")
            .or(value("server_id"))
            .map(String::from),
        sources: sources.into_iter().map(String::from).collect(),
        subscribers: Vec::new(),
    }
}
