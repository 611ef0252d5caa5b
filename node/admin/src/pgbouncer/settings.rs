//! The configuration in force, in PgBouncer's terms. Per-node limits are multiplied by the number
//! of members, to be comparable with the cluster's counts.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use quorumsql_config::{AuthMethod, HostgroupId, Paused, Placement, Protocol, ProtocolConfig};
use quorumsql_documents::import::pgbouncer::{TIMES, VALUES};
use quorumsql_servers::pool::STATS_PERIOD;
use quorumsql_sql::SqlError;
use quorumsql_store::tables::Schema;
use rusqlite::Connection;

use super::{Row, row};
use crate::context::Context;
use crate::variables::value_or_default;

/// The name of the row that applies to all databases without a row of their own.
pub(super) const ANY: &str = "*";

/// A row of `runtime_pgsql_databases`.
pub(crate) struct Database {
    pub(crate) is_active: bool,
    pub(super) dbname: String,
    hostgroup: Option<u32>,
    pub(super) backend_user: String,
}

pub(crate) struct Settings {
    pub(super) side: Arc<ProtocolConfig>,
    pub(super) placement: Arc<Placement>,
    pub(crate) databases: BTreeMap<String, Database>,
    pub(super) paused: Paused,
    pub(super) members: u64,
    variables: Arc<BTreeMap<String, String>>,
    /// The lowest `default_hostgroup` of all users.
    usual_hostgroup: u32,
}

/// The servers of a database, and the pool limits.
pub(super) struct Destination {
    pub(super) hosts: Vec<String>,
    pub(super) port: u16,
    pub(super) size: u64,
    pub(super) minimum: u64,
    pub(super) reserve: u64,
    /// The most connections of all users together.
    pub(super) limit: u64,
    reserve_timeout: Duration,
    pub(super) mode: &'static str,
}

impl Settings {
    pub(crate) async fn read(context: &Arc<Context>) -> Result<Self, SqlError> {
        let side = Arc::clone(&context.dataplane.config().pgsql);
        let hostgroups = side.users.values().map(|user| user.default_hostgroup.0);
        Ok(Self {
            usual_hostgroup: hostgroups.min().unwrap_or(0),
            side,
            placement: context.dataplane.placement(),
            databases: context
                .read(None, |_, tables| Ok(databases(tables)?))
                .await?,
            paused: context.dataplane.paused(),
            members: context.consensus.status().expected_members().len() as u64,
            variables: context.variables().await?,
        })
    }

    /// The row that decides about logins to `name`.
    pub(crate) fn database(&self, name: &str) -> Option<&Database> {
        self.databases.get(name).or_else(|| self.databases.get(ANY))
    }

    /// The destination of database `name`. A database without a configured hostgroup uses the
    /// hostgroup `seen` in its connections.
    pub(super) fn destination(&self, name: &str, seen: Option<u32>) -> Destination {
        let own = self.database(name).and_then(|database| database.hostgroup);
        let seen = seen.map(|seen| {
            let pair = self.side.pairs.iter().find(|pair| pair.reader.0 == seen);
            pair.map_or(seen, |pair| pair.writer.0)
        });
        let hostgroup = HostgroupId(own.or(seen).unwrap_or(self.usual_hostgroup));
        let attributes = self.side.hostgroups.of(hostgroup);
        let servers = self.placement.servers(Protocol::Pgsql).iter();
        let servers: Vec<_> = servers
            .filter(|server| server.hostgroup == hostgroup)
            .collect();
        let size: u64 = servers
            .iter()
            .map(|server| u64::from(server.max_connections))
            .sum();
        let pools = servers.len() as u64 * self.members;
        let own = self.side.accounts.pools.of(ANY, name);
        let of_nodes = |size| self.of_nodes(size);
        let of_servers = size * self.members + u64::from(attributes.reserve_pool_size) * pools;
        let limit = own.database_limit.filter(|limit| *limit > 0);
        let (size, reserve) = match own.size.filter(|size| *size > 0) {
            Some(size) => (of_nodes(size), of_nodes(own.reserve.unwrap_or(0))),
            None => (
                size * self.members,
                u64::from(attributes.reserve_pool_size) * pools,
            ),
        };
        Destination {
            hosts: servers
                .iter()
                .map(|server| server.address.host.to_string())
                .collect(),
            port: servers.first().map_or(0, |server| server.address.port),
            size,
            minimum: u64::from(attributes.min_pool_size) * pools,
            reserve,
            limit: limit.map_or(of_servers, of_nodes),
            reserve_timeout: attributes.reserve_pool_timeout,
            mode: mode_name(own.multiplex.unwrap_or(attributes.multiplex)),
        }
    }

    /// The pool mode of a client's sessions.
    pub(super) fn pool_mode(&self, user: &str, database: &str, seen: Option<u32>) -> &'static str {
        let own = self
            .side
            .mapping(user, database)
            .ok()
            .and_then(|mapping| mapping.multiplex);
        own.map_or_else(|| self.destination(database, seen).mode, mode_name)
    }

    /// A per-node limit summed over all members, capped to the console's 32-bit columns.
    pub(super) fn of_nodes(&self, limit: u32) -> u64 {
        (u64::from(limit) * self.members).min(i32::MAX as u64)
    }

    pub(super) fn max_clients(&self) -> u64 {
        u64::from(self.side.variables.max_connections) * self.members
    }

    /// The maximum age of a server connection in seconds; 0 = no limit.
    pub(super) fn server_lifetime(&self) -> u64 {
        let millis = value_or_default(&self.variables, "pgsql-connection_max_age_ms");
        millis.parse::<u64>().unwrap_or(0).div_ceil(1000)
    }

    /// `SHOW CONFIG`: the settings that have a counterpart. None is a secret.
    pub(super) fn config(&self) -> Vec<Row> {
        let seconds = |millis: &str| {
            millis
                .parse()
                .map_or(millis.into(), |millis: f64| (millis / 1000.0).to_string())
        };
        let default = |name| {
            Schema::newest()
                .variable(name)
                .map_or("", |variable| variable.default)
        };
        let mut all = BTreeMap::new();
        for (key, name) in TIMES {
            let value = seconds(value_or_default(&self.variables, name));
            all.insert(key, (value, Some(seconds(default(name))), "yes"));
        }
        for (key, name) in VALUES {
            let value = value_or_default(&self.variables, name).to_owned();
            all.insert(key, (value, Some(default(name).to_owned()), "yes"));
        }
        let usual = self.destination(ANY, None);
        let common = self.side.accounts.pools.row(ANY, ANY);
        let limit = |limit: Option<u32>| self.of_nodes(limit.unwrap_or(0)).to_string();
        for (key, value) in [
            ("max_db_connections", limit(common.database_limit)),
            ("max_user_connections", limit(common.user_limit)),
            ("default_pool_size", usual.size.to_string()),
            ("max_client_conn", self.max_clients().to_string()),
            ("min_pool_size", usual.minimum.to_string()),
            ("pool_mode", usual.mode.into()),
            ("reserve_pool_size", usual.reserve.to_string()),
            (
                "reserve_pool_timeout",
                usual.reserve_timeout.as_secs_f64().to_string(),
            ),
        ] {
            all.insert(key, (value, None, "yes"));
        }
        let auth_type = match self.side.accounts.settings.method {
            AuthMethod::Cleartext => "plain",
            AuthMethod::Md5 => "md5",
            AuthMethod::Scram => "scram-sha-256",
        };
        all.insert("auth_type", (auth_type.into(), None, "yes"));
        let listener = value_or_default(&self.variables, "pgsql-interfaces")
            .split(';')
            .next();
        let (address, port) = listener
            .and_then(|first| first.rsplit_once(':'))
            .unwrap_or_default();
        for (key, value) in [
            ("listen_addr", address.into()),
            ("listen_port", port.into()),
            ("stats_period", STATS_PERIOD.as_secs().to_string()),
        ] {
            all.insert(key, (value, None, "no"));
        }
        let rows = all.iter();
        rows.map(|(key, (value, default, changeable))| {
            row![*key, &**value, default.as_deref(), *changeable]
        })
        .collect()
    }
}

pub(super) fn mode_name(multiplex: bool) -> &'static str {
    if multiplex { "transaction" } else { "session" }
}

/// Reads the `pgsql_databases` in force. A cluster that has not finalized its upgrade may lack the
/// table.
fn databases(tables: &Connection) -> rusqlite::Result<BTreeMap<String, Database>> {
    if Schema::of(tables)?.table("pgsql_databases").is_none() {
        return Ok(BTreeMap::new());
    }
    let sql = "SELECT name, active, dbname, hostgroup, backend_user FROM main.base_runtime_pgsql_databases";
    let mut statement = tables.prepare(sql)?;
    let rows = statement.query_map([], |row| {
        let database = Database {
            is_active: row.get(1)?,
            dbname: row.get(2)?,
            hostgroup: row.get(3)?,
            backend_user: row.get(4)?,
        };
        Ok((row.get(0)?, database))
    })?;
    rows.collect()
}
