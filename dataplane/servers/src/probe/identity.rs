//! Identifies a server independently of its host name and hostgroup: which machine it is, and which
//! servers it replicates from.

use quorumsql_config::Protocol;
use quorumsql_positions::Gtid;
use quorumsql_positions::status::mysql::{self, Channel};
use quorumsql_positions::status::{Columns as _, TextRow, pgsql};

use super::{ProbeConnection, QueryRows};
use crate::machine::{self, Machine};
use crate::pool::ConnectError;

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
    /// The server's part of its [`Machine`], which a restart of MySQL does not change.
    pub server: u64,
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
    /// Whether both are one server. Containers may differ in nothing but their `server_uuid`.
    pub(crate) fn is_same_server(&self, other: &Self) -> bool {
        self.server == other.server && self.id == other.id
    }

    /// Whether both are the same server, or members of the same cluster.
    pub fn is_peer_of(&self, other: &Self) -> bool {
        self.is_same_server(other) || self.cluster.is_some() && self.cluster == other.cluster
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
        let state = self.query(pgsql::IDENTITY).await?;
        let subscribers = self.query(PGSQL_SUBSCRIBERS).await?;
        let id = self.system_identifier().await?;
        let state = pgsql::State(state.first());
        let mut identity = Identity {
            server: Machine::server_of([state.machine()]),
            id,
            subscribers: (subscribers.named())
                .filter_map(|row| Some(row.get("datname")?.into()))
                .collect(),
            ..Identity::default()
        };
        if state.is_standby() {
            (identity.replication, identity.is_read_only) = (Replication::Standby, true);
            identity.sources.extend(identity.id.clone());
        }
        Ok(identity)
    }

    async fn identify_mysql(&mut self) -> Result<Identity, ConnectError> {
        let values = self.show(&[mysql::VARIABLES, mysql::STATUS]).await?;
        let channels = self.replica_status().await?.map(|(_, channels)| channels);
        Ok(mysql_identity(values.first(), channels.as_ref()))
    }

    /// PostgreSQL's system identifier; `None` if the account may not read it.
    pub(crate) async fn system_identifier(&mut self) -> Result<Option<String>, ConnectError> {
        let answer = self.query_if_allowed(pgsql::SYSTEM).await?;
        Ok(answer.and_then(|rows| Some(pgsql::State(rows.first()).system_identifier()?.into())))
    }

    /// Runs each of MySQL's `SHOW` `statements`, and returns all their values as one row.
    pub async fn show(&mut self, statements: &[&str]) -> Result<QueryRows, ConnectError> {
        let mut pairs = Vec::new();
        for sql in statements {
            pairs.extend(self.query(sql).await?.rows);
        }
        Ok(QueryRows::pivot(pairs))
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
    async fn query_if_allowed(&mut self, sql: &str) -> Result<Option<QueryRows>, ConnectError> {
        match self.query(sql).await {
            Err(ConnectError::Server { .. }) => Ok(None),
            answer => answer.map(Some),
        }
    }
}

/// Builds the identity from a server's variables and status (`values`) and from its replica status
/// (`channels`), which is `None` if the account may not read it.
fn mysql_identity(values: TextRow<'_>, channels: Option<&QueryRows>) -> Identity {
    let state = mysql::State(values);
    let applied = values.text("gtid_slave_pos");
    let replication = match (channels, state.running_channels()) {
        // Replicas on the writer's storage have no channel.
        _ if state.is_storage_read_only() => Replication::Replica,
        (Some(channels), _) if channels.rows.is_empty() => Replication::Primary,
        (None, Some(0)) if applied.is_none() && state.is_writable() => Replication::Primary,
        (None, None | Some(0)) => Replication::Unknown,
        _ => Replication::Replica,
    };
    let mut sources = Vec::new();
    if replication != Replication::Primary {
        // A GTID names the server on which the transaction originated.
        let gtids = applied
            .unwrap_or_default()
            .split(',')
            .filter_map(Gtid::parse);
        sources.extend(gtids.map(|gtid| gtid.server_id.to_string()));
        let channels = channels.into_iter().flat_map(QueryRows::named);
        sources.extend(channels.flat_map(|row| Channel(row).origins().map(String::from)));
    }
    Identity {
        server: Machine::server_of(state.machine()),
        cluster: state.galera_cluster().or(state.group()).map(String::from),
        replication,
        is_read_only: !state.is_writable(),
        id: (state.uuid().map(String::from)).or_else(|| Some(state.server_id()?.to_string())),
        sources,
        subscribers: Vec::new(),
    }
}
