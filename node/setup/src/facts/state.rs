//! Reads a server's role, its kind of storage and its limit on connections.

use quorumsql_config::Protocol;
use quorumsql_runtime::RoleCheck;
use quorumsql_servers::consistency::read_report;
use quorumsql_servers::probe::{ProbeConnection, QueryRows};
use quorumsql_topology::status::{Columns as _, mysql};
use quorumsql_topology::{CheckType, ServerFacts};
use tokio::time::Instant;

use crate::facts::answer::{Capacity, State, Traits};
use crate::facts::group::{Group, Kind};
use crate::facts::managers;
use crate::facts::probe::identity;

/// Each statement returns names and values. If the server refuses a statement, only that
/// statement's values are missing.
const MYSQL_VALUES: &[&str] = &[
    mysql::VARIABLES,
    "SHOW GLOBAL VARIABLES WHERE Variable_name IN ('wsrep_on', 'wsrep_provider', 'max_connections', \
     'aurora_version', 'partial_revokes', 'max_execution_time', 'max_statement_time', 'version')",
    "SHOW GLOBAL STATUS WHERE Variable_name = 'Slaves_connected'",
];
/// Managed services reserve connections in settings of their own, such as
/// `rds.rds_reserved_connections`.
const PGSQL_VALUES: &[&str] = &[
    "SELECT name, setting FROM pg_catalog.pg_settings WHERE name IN ('port', 'max_connections', \
     'sync_replication_slots', 'server_version') \
     UNION ALL SELECT 'reserved', sum(setting::int)::text FROM pg_catalog.pg_settings \
     WHERE name LIKE '%reserved_connections' AND vartype = 'integer' \
     UNION ALL SELECT 'databases', count(*)::text FROM pg_catalog.pg_database \
     WHERE datallowconn AND NOT datistemplate",
    "SELECT 'address', pg_catalog.host(pg_catalog.inet_server_addr()) \
     UNION ALL SELECT 'standbys', string_agg(pg_catalog.host(client_addr), ' ') \
     FROM (SELECT client_addr FROM pg_catalog.pg_stat_replication LIMIT 64) AS standby",
    "SELECT name, reset_val FROM pg_catalog.pg_settings WHERE name IN ('hot_standby_feedback', \
     'max_standby_streaming_delay', 'statement_timeout', 'transaction_timeout')",
    "SELECT 'Slaves_connected', count(*) FROM pg_catalog.pg_stat_replication",
];

pub(crate) const FEEDBACK: &str = "hot_standby_feedback";
pub(crate) const DELAY: &str = "max_standby_streaming_delay";
/// Time limits of PostgreSQL, MySQL and MariaDB. 0 is no limit.
pub(crate) const LIMITS: [&str; 4] = [
    "statement_timeout",
    "transaction_timeout",
    "max_execution_time",
    "max_statement_time",
];

/// Reads the state of a server of `group`.
pub(crate) struct StateReader<'a> {
    pub(crate) group: &'a Group,
    /// The value of `mysql-monitor_replication_channels`.
    pub(crate) channels: &'a [String],
    /// This cluster's id.
    pub(crate) cluster: &'a str,
    pub(crate) deadline: Instant,
}

impl StateReader<'_> {
    pub(crate) async fn read(
        &self,
        connection: &mut ProbeConnection,
        is_from_monitor: bool,
    ) -> State {
        let protocol = self.group.protocol;
        let statements = match protocol {
            Protocol::Mysql => MYSQL_VALUES,
            Protocol::Pgsql => PGSQL_VALUES,
        };
        let has_tls = connection.has_tls();
        let mut pairs = Vec::new();
        for sql in statements {
            pairs.extend(connection.query(sql).await.unwrap_or_default().rows);
        }
        let values = QueryRows::pivot(pairs);
        let values = values.first();
        let state = mysql::State(values);
        let value = |name: &str| values.get(name).unwrap_or_default();
        let number = |name: &str| values.number::<u32>(name);
        let has_galera =
            !["", "none"].contains(&value("wsrep_provider")) && value("wsrep_on") != "OFF";
        let kind = match self.group.kind {
            Kind::Unknown if has_galera => Kind::Galera,
            Kind::Unknown if state.group().is_some() => Kind::GroupReplication,
            Kind::Unknown => Kind::Replication,
            configured => configured,
        };
        let is_storage_read_only = state.is_storage_read_only();
        let check = match kind {
            Kind::Galera => RoleCheck::Galera,
            Kind::GroupReplication => RoleCheck::Group,
            // Aurora's readers may have `read_only = 0`.
            _ if is_storage_read_only => RoleCheck::ReadOnly(CheckType::Either),
            _ => RoleCheck::ReadOnly(self.group.check_type.parse().unwrap_or(CheckType::ReadOnly)),
        };
        let found =
            quorumsql_monitor::examine(connection, protocol, check, self.channels, self.deadline)
                .await;
        let facts = found.as_ref().ok().map(|found| &found.facts);
        let is_writable = facts.and_then(ServerFacts::read_only) == Some(false);
        let has_source =
            (facts.and_then(ServerFacts::sources)).is_some_and(|sources| !sources.is_empty());
        let is_aurora = !value("aurora_version").is_empty();
        let traits = Traits {
            version: [value("version"), value("server_version")].concat(),
            has_tls,
            read_limits: LIMITS
                .into_iter()
                .chain([FEEDBACK, DELAY])
                .map(|name| (name.into(), value(name).into()))
                .collect(),
            shares_storage: match protocol {
                Protocol::Mysql => is_storage_read_only && !has_source || is_aurora && is_writable,
                Protocol::Pgsql => facts.is_some_and(ServerFacts::has_shared_storage),
            },
            address: value("address").parse().ok(),
            standbys: value("standbys")
                .split(' ')
                .filter_map(|address| address.parse().ok())
                .collect(),
            manager_sessions: match self.group.executor {
                Some(_) => managers::sessions(connection, protocol, self.cluster).await,
                None => Vec::new(),
            },
            has_failover_slots: !value("sync_replication_slots").is_empty(),
            has_partial_revokes: value("partial_revokes") == "ON",
            report: if is_from_monitor && kind != Kind::Hostgroup && facts.is_some() {
                // A Galera writer's query would wait for the cluster.
                read_report(connection, protocol, is_writable && kind != Kind::Galera).await
            } else {
                None
            },
            identity: identity(connection, protocol).await.ok(),
            capacity: number("max_connections").map(|max_connections| Capacity {
                max_connections,
                reserved: number("reserved").unwrap_or(0),
                databases: number("databases").unwrap_or(0),
            }),
        };
        State {
            kind,
            is_mariadb: connection.is_mariadb(),
            is_from_monitor,
            machine: found.as_ref().ok().and_then(|found| found.machine.clone()),
            lag: facts.and_then(ServerFacts::lag),
            facts: (found.map(|found| found.facts)).map_err(|error| error.to_string()),
            port: value("port").parse().ok(),
            replicas: number("Slaves_connected"),
            traits,
        }
    }
}
